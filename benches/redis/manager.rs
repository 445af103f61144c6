//! The cluster interface that faults use, and the servers that both managers run.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode};

use crate::nodes::{retry, run, write_file};

pub const PRIMARY: &str = "n1";
pub const REPLICA: &str = "n2";
/// It has no copy, and never fails.
pub const VOTER: &str = "n3";
pub const NODES: [&str; 3] = [PRIMARY, REPLICA, VOTER];
pub const PORT: u16 = 6379;
/// Each node has its own `/run`.
pub const CONFIG: &str = "/run/redis/redis.conf";
const SETTINGS: &str = "bind 0.0.0.0\nprotected-mode no\ndir /run/redis\nsave \"\"\nrepl-diskless-sync-delay 0\n";

/// A failover manager under test.
pub trait Manager: 'static {
    const NAME: &str;
    /// The command that a node's init keeps running.
    fn command(place: &LabNode) -> Vec<String>;
    /// Starts the servers, and waits until the replica could take over. Returns the address to which the client writes.
    fn set_up(lab: &Lab) -> Result<SocketAddr>;
    /// The Sentinel that tells the client of a new address.
    fn sentinel(lab: &Lab) -> Option<SocketAddr>;
    /// Makes the replica the primary.
    fn switch_over(lab: &Lab) -> Result<()>;
}

/// Creates the directory and the configuration file of Redis on every node.
pub fn configure(lab: &Lab) -> Result<()> {
    for node in NODES {
        run(lab, node, &["install", "-d", "-o", "redis", "/run/redis"])?;
        write_file(lab, node, CONFIG, SETTINGS)?;
    }
    Ok(())
}

/// Sends a command to the replica's server from its own node, which also works during a partition.
pub fn ask_replica(lab: &Lab, command: &[&str]) -> Result<String> {
    run(lab, REPLICA, &[&["redis-cli"], command].concat())
}

/// Waits until `INFO replication` on the replica's node has this line.
pub fn until_replica_reports(lab: &Lab, line: &str) -> Result<()> {
    retry(|| {
        let report = ask_replica(lab, &["info", "replication"])?;
        ensure!(report.contains(line), "{REPLICA} does not report {line}:\n{report}");
        Ok(())
    })
}
