//! The same packages under Pacemaker and Corosync: a group of an address and a program for each, in the same lab,
//! without fencing. Requires Pacemaker and root.

#[path = "../pair/daemons.rs"]
mod daemons;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pkgctl::lab::{Lab, LabSpec, Moment, wait_until};

pub use self::daemons::is_installed;
use self::daemons::{command, paced};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// The timeout for Pacemaker's startup and for each measured step.
const PATIENCE: Duration = Duration::from_secs(300);
const COMMAND_WITHIN: Duration = Duration::from_secs(60);

/// Durations in seconds, or `None` after a timeout.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measured {
    pub up: Option<f64>,
    pub loss: Option<f64>,
}

/// A group for each package.
fn resources(packages: usize) -> String {
    let mut text = "<resources>".to_owned();
    for number in 0..packages {
        let address = format!("10.77.{}.{}", 1 + number / 250, 1 + number % 250);
        let value = |id: &str, name: &str, value: &str| {
            format!("<nvpair id=\"{id}{number}-{name}\" name=\"{name}\" value=\"{value}\"/>")
        };
        let _ = write!(
            text,
            "<group id=\"g{number}\"><primitive id=\"a{number}\" class=\"ocf\" provider=\"heartbeat\" type=\"IPaddr2\">\
             <instance_attributes id=\"a{number}-i\">{}{}{}</instance_attributes></primitive><primitive id=\"p{number}\" \
             class=\"ocf\" provider=\"heartbeat\" type=\"anything\"><instance_attributes id=\"p{number}-i\">{}{}\
             </instance_attributes></primitive></group>",
            value("a", "ip", &address),
            value("a", "cidr_netmask", "24"),
            value("a", "nic", "eth0"),
            value("p", "binfile", "/bin/sleep"),
            value("p", "cmdline_options", "infinity"),
        );
    }
    text + "</resources>"
}

pub fn measure(packages: usize) -> Result<Measured> {
    let lab = Lab::build(LabSpec::new(PathBuf::from(env!("CARGO_BIN_EXE_pkgctl")), &NODES).command(command))?;
    let online = || (monitored(&lab)?.matches("online=\"true\"").count() == NODES.len()).then_some(());
    wait_until(PATIENCE, paced(online)).with_context(|| format!("no Pacemaker: {}", lab.console(NODES[0])))?;
    run(&lab, &["crm_attribute", "--type", "crm_config", "--name", "stonith-enabled", "--update", "false"])?;
    let file = lab.scratch().join("resources.xml");
    std::fs::write(&file, resources(packages))?;
    let at = Moment::now();
    run(&lab, &["cibadmin", "--replace", "--scope", "resources", "--xml-file", &file.display().to_string()])?;
    let up = all_up(&lab, packages, at, None);
    eprintln!("{packages} packages, Pacemaker: all up after {}", crate::testbed::seconds(up));
    let at = lab.power_off(NODES[2])?;
    let loss = up.and_then(|_| all_up(&lab, packages, at, Some(NODES[2])));
    eprintln!("{packages} packages, Pacemaker: all up after the loss: {}", crate::testbed::seconds(loss));
    Ok(Measured { up, loss })
}

fn run(lab: &Lab, words: &[&str]) -> Result<String> {
    let output = lab.run_in(NODES[0], words, COMMAND_WITHIN)?;
    ensure!(output.success(), "{}: {}{}", words.join(" "), output.stdout, output.stderr);
    Ok(output.stdout)
}

fn monitored(lab: &Lab) -> Option<String> {
    run(lab, &["crm_mon", "--one-shot", "--output-as", "xml"]).ok()
}

fn all_up(lab: &Lab, packages: usize, since: Moment, lost: Option<&str>) -> Option<f64> {
    let up = || {
        let said = monitored(lab)?;
        let started = said.matches("role=\"Started\"").count() == 2 * packages;
        // The XML nests the hosting node in each resource.
        let on_lost = lost.is_some_and(|lost| said.contains(&format!("<node name=\"{lost}\" id=\"3\" cached=")));
        (started && !on_lost).then(|| Moment::now().since(since).as_secs_f64())
    };
    wait_until(PATIENCE, paced(up))
}
