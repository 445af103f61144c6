//! The limits for a cluster with many packages on two cores. The docs claim no more than this.

use crate::testbed::{Measured, total};

/// The time to recover from the loss of a node, for any supported number of packages.
const LOSS_S: f64 = 6.0;
/// The time to recover from a power loss of all nodes.
const POWER_S: f64 = 20.0;
/// An idle node's share of a core per `IDLE_PACKAGES` packages.
const IDLE_PERCENT: f64 = 4.0;
const IDLE_PACKAGES: usize = 150;

/// The leader's share of a core for ten web UI sessions and a scrape every five seconds, with up to `WATCHED_PACKAGES`
/// packages.
const WATCHED_PERCENT: f64 = 2.0;
const WATCHED_PACKAGES: usize = 300;

/// Describes each missed bound.
pub fn missed(packages: usize, measured: &Measured) -> Vec<String> {
    let mut missed = Vec::new();
    let mut late = |what: &str, time: Option<f64>, limit: f64| match time {
        Some(time) if time <= limit => {}
        Some(time) => missed.push(format!("{what} it took {time:.1} s until everything was up, more than {limit} s")),
        None => missed.push(format!("{what} everything was never up again")),
    };
    late("after the loss of a node", measured.loss, LOSS_S);
    late("after a power loss of all nodes", measured.power, POWER_S);
    if measured.disturbed > 0 {
        missed.push(format!("{} packages of nodes that were not lost did not stay as they were", measured.disturbed));
    }
    let idle = total(&measured.idle);
    let on = measured.idle_packages;
    let idle_limit = IDLE_PERCENT * (on as f64 / IDLE_PACKAGES as f64).max(1.0);
    if idle > idle_limit {
        missed.push(format!("a node with {on} packages takes {idle:.1} % of a core, more than {idle_limit:.1} %"));
    }
    if packages <= WATCHED_PACKAGES && measured.watched > WATCHED_PERCENT {
        missed
            .push(format!("pages and scrapes take {:.1} % of a core, more than {WATCHED_PERCENT} %", measured.watched));
    }
    missed.into_iter().map(|what| format!("{packages} packages: {what}")).collect()
}
