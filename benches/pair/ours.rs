//! pkgctl in two-node mode, with automatic fencing and the default profile.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode};
use serde_json::Value;
use test_support::ClusterBuilder;

use crate::{Manager, NODES, bmc, retry, run, service};

pub struct Pkgctl;

impl Manager for Pkgctl {
    const NAME: &str = "pkgctl";

    fn command(place: &LabNode) -> Vec<String> {
        words(place, &format!("agent --name {} --listen {}:7420", place.name, place.address))
    }

    fn set_up(lab: &Lab) -> Result<()> {
        Agents(lab).form_cluster(&NODES[1..], &["--name", "pair", "--profile", "default"])?;
        let first = NODES[0];
        for node in NODES {
            let file = lab.scratch().join("options");
            fs::write(&file, bmc::options(lab, node).replace(' ', "\n"))?;
            fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
            pkgctl(lab, first, &format!("fence set {node} --agent {} --option-file {}", bmc::AGENT, file.display()))?;
        }
        let definition = format!(
            "name = 'web'\nnodes = {NODES:?}\n[[resource]]\nkind = 'ip'\naddress = '{}/24'\ndevice = 'eth0'\n\
             [[resource]]\nkind = 'program'\ncommand = ['{}', 'demo-program', '--listen', '{}']\n",
            service().ip(),
            lab.place(first).binary.display(),
            service()
        );
        let file = lab.scratch().join("web.toml");
        fs::write(&file, definition)?;
        pkgctl(lab, first, &format!("init web -f {}", file.display()))?;
        pkgctl(lab, first, "run web").map(drop)
    }

    fn set_fence_delay(lab: &Lab, delay: &str) -> Result<()> {
        pkgctl(lab, NODES[0], &format!("cluster two-node on --auto-fence --without-gateway --fence-delay {delay}"))
            .map(drop)
    }

    fn check_settled(lab: &Lab) -> Result<()> {
        for node in NODES {
            let status: Value = serde_json::from_str(&pkgctl(lab, node, "status --json")?)?;
            let cluster = &status["cluster"];
            let votes = |member: &Value| member["lease_voter"] == true && member["silent"] == false;
            let both_vote = votes(&cluster["nodes"][0]) && votes(&cluster["nodes"][1]);
            let is_stable = cluster["lease_sets_changing"] == false && cluster["level"].as_u64() >= Some(4);
            let is_current = status["stale"] == false && status["local"]["lease"]["session"].is_u64();
            ensure!(both_vote && is_stable && is_current, "{node} has not settled: {status}");
        }
        Ok(())
    }
}

/// The agents of a lab.
struct Agents<'a>(&'a Lab);

impl ClusterBuilder for Agents<'_> {
    type Error = anyhow::Error;

    fn founder(&self) -> &str {
        NODES[0]
    }

    fn run_pkgctl(&self, node: &str, words: &[&str]) -> Result<String> {
        pkgctl(self.0, node, &words.join(" "))
    }

    fn wait_for_agent(&self, node: &str) -> Result<()> {
        retry(|| pkgctl(self.0, node, "status")).map(drop)
    }
}

fn words(place: &LabNode, line: &str) -> Vec<String> {
    let prefix = [place.binary.display().to_string(), "--root".to_owned(), place.disk.display().to_string()];
    prefix.into_iter().chain(line.split(' ').map(str::to_owned)).collect()
}

fn pkgctl(lab: &Lab, node: &str, line: &str) -> Result<String> {
    run(lab, node, &words(lab.place(node), line).iter().map(String::as_str).collect::<Vec<_>>())
}
