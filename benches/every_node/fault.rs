//! Faults of a service that runs on every node.

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use pkgctl::lab::demo::cluster::{DemoCluster, PACKAGE, WHOLE_WITHIN};
use pkgctl::lab::{Direction, Moment, wait_until};

use crate::proxy::{Backends, CONFIGURATION};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Moved,
    Killed,
    Hung,
    Unhealthy,
    UnhealthyOnBoth,
    CutOff,
}

impl Fault {
    pub const ALL: [Fault; 6] =
        [Fault::Moved, Fault::Killed, Fault::Hung, Fault::Unhealthy, Fault::UnhealthyOnBoth, Fault::CutOff];

    pub fn sentence(self) -> &'static str {
        match self {
            Fault::Moved => "the address is moved",
            Fault::Killed => "HAProxy is killed",
            Fault::Hung => "HAProxy hangs",
            Fault::Unhealthy => "it has no backend any more",
            Fault::UnhealthyOnBoth => "none on both nodes, then on the other again",
            Fault::CutOff => "its node is cut off",
        }
    }
}

/// Injects a fault on the owner. Returns the earliest moment at which clients could be served again.
pub fn inject(
    cluster: &DemoCluster,
    backends: &mut Backends,
    fault: Fault,
    owner: &str,
    other: &str,
) -> Result<Moment> {
    let mut at = Moment::now();
    match fault {
        Fault::Moved => drop(cluster.verb(owner, &["move", PACKAGE, "--to", other])?),
        Fault::Killed => signal(cluster, owner, Signal::SIGKILL)?,
        Fault::Hung => signal(cluster, owner, Signal::SIGSTOP)?,
        Fault::Unhealthy => backends.take(owner),
        Fault::UnhealthyOnBoth => {
            // The standby fails first, so that the address does not move.
            for node in [other, owner] {
                backends.take(node);
                let is_unhealthy =
                    || cluster.view().ok().filter(|view| !cluster.well_nodes(view).contains(&node.to_owned()));
                wait_until(WHOLE_WITHIN, is_unhealthy).context("nobody notices that it is ill")?;
            }
            at = Moment::now();
            backends.put(other)?;
        }
        Fault::CutOff => at = cluster.lab.cut(owner, Direction::Both)?,
    }
    Ok(at)
}

/// Restores the link and the backend. The node restarts a hung or killed HAProxy automatically.
pub fn undo(cluster: &DemoCluster, backends: &mut Backends, fault: Fault, owner: &str) -> Result<()> {
    if fault == Fault::CutOff {
        cluster.lab.heal(owner)?;
    }
    backends.put(owner)
}

fn signal(cluster: &DemoCluster, node: &str, signal: Signal) -> Result<()> {
    let all = cluster.lab.processes(node)?;
    let mut proxies = all.iter().filter(|process| process.argv.iter().any(|word| word.ends_with(CONFIGURATION)));
    proxies.try_for_each(|process| process.send(signal).map(drop)).context("cannot signal HAProxy")
}
