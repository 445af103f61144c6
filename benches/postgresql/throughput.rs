//! pgbench under pkgctl and without a manager, in alternating runs. Each run has newly started servers.

use anyhow::{Context, Result, ensure};
use pkgctl::lab::demo::cluster::PACKAGE;
use pkgctl::lab::demo::postgresql::DatabaseCluster;
use pkgctl::lab::{CLIENT, Database, Moment};
use serde::Serialize;

use crate::manager::{Manager, NODES, server, until};
use crate::manual::{self, Manual};
use crate::{ours, pgbench};

/// Transactions per second of two adjacent runs.
#[derive(Clone, Copy, Serialize)]
pub struct Turn {
    pub pkgctl: f64,
    pub manual: f64,
}

/// Leaves the package halted.
pub fn measure(cluster: &DatabaseCluster, turns: u32, seconds: u32) -> Result<Vec<Turn>> {
    let primary = cluster.primary()?;
    let settings = manual::settings(cluster.lab(), primary)?;
    halt(cluster)?;
    let manual = Manual::create(cluster, primary, &settings)?;
    let mut all = Vec::new();
    for number in 1..=turns {
        let (ours, theirs) = (|| managed(cluster, seconds), || unmanaged(cluster, &manual, seconds));
        // The order alternates, so that a drift in the machine's speed favours neither side.
        let turn = match number % 2 {
            0 => Turn { pkgctl: ours()?, manual: theirs()? },
            _ => Turn { manual: theirs()?, pkgctl: ours()? },
        };
        eprintln!("pgbench {number}/{turns}: {:.0} /s under pkgctl, {:.0} /s without", turn.pkgctl, turn.manual);
        all.push(turn);
    }
    Ok(all)
}

fn managed(cluster: &DatabaseCluster, seconds: u32) -> Result<f64> {
    let lost = cluster.recover().with_context(|| ours::diagnosis(cluster))?;
    ensure!(lost == 0, "{lost} acknowledged writes were lost across a halt");
    let (lab, began) = (cluster.lab(), Moment::now());
    let writer = lab.processes(CLIENT)?;
    lab.freeze(&writer)?;
    pgbench::settle(cluster, cluster.primary()?)?;
    let rate = pgbench::rate(cluster, Database::address(), seconds)?;
    // Commits that wait for no replica would be faster.
    let dropped = cluster.timeline()?.first(&["stale"], began);
    ensure!(dropped.is_none(), "pkgctl has dropped the replica during a run of pgbench, so the rate is not comparable");
    lab.thaw(&writer)?;
    halt(cluster)?;
    Ok(rate)
}

fn unmanaged(cluster: &DatabaseCluster, manual: &Manual<'_>, seconds: u32) -> Result<f64> {
    let lab = cluster.lab();
    // The CPU time of the idle agents is part of pkgctl's cost, so it must not slow down this side too.
    let mut frozen = lab.processes(CLIENT)?;
    lab.freeze(&frozen)?;
    for node in NODES {
        frozen.extend(lab.freeze_ours(node)?.1);
    }
    manual.start()?;
    pgbench::settle(cluster, manual.primary)?;
    let rate = pgbench::rate(cluster, server(lab, manual.primary), seconds)?;
    manual.stop()?;
    lab.thaw(&frozen)?;
    Ok(rate)
}

fn halt(cluster: &DatabaseCluster) -> Result<()> {
    cluster.cluster.verb(NODES[2], &["halt", PACKAGE])?;
    until("both servers have stopped", || NODES.iter().all(|node| manual::postmaster(cluster.lab(), node).is_none()))
}
