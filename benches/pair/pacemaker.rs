//! Pacemaker with Corosync's `two_node` and default timeouts. `priority-fencing-delay` gives the service's owner the same
//! head start as pkgctl's fence delay.

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode};

use crate::daemons::attributes;
use crate::{Manager, NODES, bmc, daemons, retry, run, service};

pub struct Pacemaker;

impl Manager for Pacemaker {
    const NAME: &str = "Pacemaker";

    fn command(place: &LabNode) -> Vec<String> {
        daemons::command(place)
    }

    fn set_up(lab: &Lab) -> Result<()> {
        retry(|| Self::check_settled(lab))?;
        set_property(lab, "stonith-enabled", "true")?;
        // The default, `reboot`, would add the power-on to the downtime.
        set_property(lab, "stonith-action", "off")?;
        run(lab, NODES[0], &["cibadmin", "--replace", "--scope", "resources", "--xml-text", &resources(lab)]).map(drop)
    }

    fn set_fence_delay(lab: &Lab, delay: &str) -> Result<()> {
        set_property(lab, "priority-fencing-delay", delay)
    }

    fn check_settled(lab: &Lab) -> Result<()> {
        for node in NODES {
            let status = run(lab, node, &["crm_mon", "--one-shot", "--output-as", "xml"])?;
            let are_online = status.matches("online=\"true\"").count() == NODES.len();
            ensure!(are_online && !status.contains("role=\"Stopped\""), "{node} has not settled: {status}");
            let state = run(lab, node, &["crmadmin", "--status", node])?;
            ensure!(state.contains("S_IDLE") || state.contains("S_NOT_DC"), "{node} has not settled: {state}");
        }
        Ok(())
    }
}

fn set_property(lab: &Lab, name: &str, value: &str) -> Result<()> {
    run(lab, NODES[0], &["crm_attribute", "--type", "crm_config", "--name", name, "--update", value]).map(drop)
}

fn resources(lab: &Lab) -> String {
    let ocf = |agent: &str| format!("class='ocf' provider='heartbeat' type='{agent}'");
    let address =
        primitive("address", &ocf("IPaddr2"), &[&format!("ip={}", service().ip()), "cidr_netmask=24", "nic=eth0"]);
    let binary = format!("binfile={}", lab.place(NODES[0]).binary.display());
    let arguments = format!("cmdline_options=demo-program --listen {}", service());
    let program = primitive("program", &ocf("anything"), &[&binary, &arguments]);
    let meta = attributes("meta", "web", &["priority=1", "resource-stickiness=100"]);
    let devices = NODES.map(|node| {
        let options = format!("{} pcmk_host_list={node}", bmc::options(lab, node));
        primitive(
            &format!("bmc-{node}"),
            "class='stonith' type='fence_ipmilan'",
            &options.split(' ').collect::<Vec<_>>(),
        )
    });
    format!("<resources><group id='web'>{meta}{address}{program}</group>{}</resources>", devices.concat())
}

fn primitive(id: &str, agent: &str, options: &[&str]) -> String {
    format!("<primitive id='{id}' {agent}>{}</primitive>", attributes("instance", id, options))
}
