//! Redis under a Sentinel on each node.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode};

use crate::manager::{CONFIG, Manager, NODES, PORT, PRIMARY, REPLICA, VOTER, until_replica_reports};
use crate::nodes::{retry, run, write_file};

/// The name under which the Sentinels monitor the primary.
pub const SERVICE: &str = "bench";
const SENTINEL_PORT: u16 = 26379;
const SENTINEL_CONFIG: &str = "/run/redis/sentinel.conf";
/// Twice the period of Sentinel's timer. With 100 ms, it suspects healthy servers.
const DOWN_AFTER_MS: u32 = 200;
/// Sentinel looks for the promotion once a second, and aborts a failover that it has not seen within this time.
const FAILOVER_TIMEOUT_MS: u32 = 2000;

pub struct Sentinel;

impl Manager for Sentinel {
    const NAME: &str = "Sentinel";

    fn command(_place: &LabNode) -> Vec<String> {
        Vec::new()
    }

    fn set_up(lab: &Lab) -> Result<SocketAddr> {
        let primary = lab.address(PRIMARY);
        start(lab, PRIMARY, &[CONFIG])?;
        start(lab, REPLICA, &[CONFIG, "--replicaof", &primary.to_string(), &PORT.to_string()])?;
        // A Sentinel that starts earlier needs 10 s to discover the replica.
        until_replica_reports(lab, "master_link_status:up")?;
        let settings = format!(
            "port {SENTINEL_PORT}\nprotected-mode no\ndir /run/redis\n\
             sentinel monitor {SERVICE} {primary} {PORT} 2\n\
             sentinel down-after-milliseconds {SERVICE} {DOWN_AFTER_MS}\n\
             sentinel failover-timeout {SERVICE} {FAILOVER_TIMEOUT_MS}\n"
        );
        for node in NODES {
            write_file(lab, node, SENTINEL_CONFIG, &settings)?;
            start(lab, node, &[SENTINEL_CONFIG, "--sentinel"])?;
        }
        let ready = format!("status=ok,address={primary}:{PORT},slaves=1,sentinels=3");
        for node in NODES {
            retry(|| {
                let report = ask_sentinel(lab, node, &["info", "sentinel"])?;
                ensure!(report.contains(&ready), "the Sentinel on {node} is not ready:\n{report}");
                Ok(())
            })?;
        }
        Ok((primary, PORT).into())
    }

    fn sentinel(lab: &Lab) -> Option<SocketAddr> {
        Some((lab.address(VOTER), SENTINEL_PORT).into())
    }

    fn switch_over(lab: &Lab) -> Result<()> {
        retry(|| ask_sentinel(lab, VOTER, &["sentinel", "failover", SERVICE])).map(drop)
    }
}

fn start(lab: &Lab, node: &str, arguments: &[&str]) -> Result<()> {
    run(lab, node, &[&["redis-server"], arguments, &["--daemonize", "yes"]].concat()).map(drop)
}

/// `-e` turns an error reply into an exit code.
fn ask_sentinel(lab: &Lab, node: &str, command: &[&str]) -> Result<String> {
    run(lab, node, &[&["redis-cli", "-e", "-p", &SENTINEL_PORT.to_string()], command].concat())
}
