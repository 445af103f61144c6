//! pgbench, run from the lab's client: its tables give the database its size, and its default script is the load.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use pkgctl::lab::{CLIENT, Moment};

use crate::manager::{Manager, peer, run_in, server, until};

/// Fewer than the ten branches of the default scale, whose rows every transaction updates.
pub const CLIENTS: u32 = 4;
const LIMIT: Duration = Duration::from_secs(2 * 3600);

/// Creates the tables, and returns the size of the database in bytes once the cluster is at rest.
pub fn fill(cluster: &dyn Manager, scale: u32) -> Result<u64> {
    let began = Moment::now();
    pgbench(cluster, server(cluster.lab(), cluster.primary()?), &["--initialize", "--quiet", &format!("-s{scale}")])?;
    cluster.until_in_sync(began)?;
    let primary = cluster.primary()?;
    settle(cluster, primary)?;
    Ok(cluster.sql(primary, "SELECT pg_database_size('postgres')")?.parse()?)
}

/// Has both servers finish the work that an earlier load has left, so that it does not count towards the next step.
pub fn settle(cluster: &dyn Manager, primary: &str) -> Result<()> {
    let position = cluster.sql(primary, "CHECKPOINT; SELECT pg_current_wal_flush_lsn()")?;
    let replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{position}'");
    until("the replica has caught up", || cluster.sql(peer(primary), &replayed).is_ok_and(|answer| answer == "t"))?;
    cluster.sql(peer(primary), "CHECKPOINT").map(drop)
}

/// Transactions per second.
pub fn rate(cluster: &dyn Manager, server: SocketAddr, seconds: u32) -> Result<f64> {
    let output = pgbench(cluster, server, &[&format!("--client={CLIENTS}"), &format!("--time={seconds}")])?;
    let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
    rate.with_context(|| format!("pgbench has reported no rate: {output}"))
}

fn pgbench(cluster: &dyn Manager, server: SocketAddr, options: &[&str]) -> Result<String> {
    let database = cluster.database();
    let target = format!("host={} port={} user={} dbname=postgres", server.ip(), server.port(), database.user());
    run_in(cluster.lab(), CLIENT, &[&[database.program("pgbench").as_str()], options, &[&target]].concat(), LIMIT)
}
