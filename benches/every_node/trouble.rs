//! Faults of a service that runs on every node.

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use pkgctl::lab::demo::cluster::{DemoCluster, PACKAGE, WHOLE_WITHIN};
use pkgctl::lab::{Direction, Moment, wait_until};

use crate::proxy::{Backends, CONFIGURATION};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Moved,
    Killed,
    Hung,
    Ill,
    IllOnBoth,
    CutOff,
}

impl Trouble {
    pub const ALL: [Trouble; 6] =
        [Trouble::Moved, Trouble::Killed, Trouble::Hung, Trouble::Ill, Trouble::IllOnBoth, Trouble::CutOff];

    pub fn sentence(self) -> &'static str {
        match self {
            Trouble::Moved => "the address is moved",
            Trouble::Killed => "HAProxy is killed",
            Trouble::Hung => "HAProxy hangs",
            Trouble::Ill => "it has no backend any more",
            Trouble::IllOnBoth => "none on both nodes, then on the other again",
            Trouble::CutOff => "its node is cut off",
        }
    }
}

/// Injects a fault on the owner. Returns the earliest moment at which clients could be served again.
pub fn inject(
    cluster: &DemoCluster,
    backends: &mut Backends,
    trouble: Trouble,
    owner: &str,
    other: &str,
) -> Result<Moment> {
    let mut at = Moment::now();
    match trouble {
        Trouble::Moved => drop(cluster.verb(owner, &["move", PACKAGE, "--to", other])?),
        Trouble::Killed => signal(cluster, owner, Signal::SIGKILL)?,
        Trouble::Hung => signal(cluster, owner, Signal::SIGSTOP)?,
        Trouble::Ill => backends.take(owner),
        Trouble::IllOnBoth => {
            // The standby fails first, so that the address does not move.
            for node in [other, owner] {
                backends.take(node);
                let is_ill = || cluster.view().ok().filter(|view| !cluster.well_nodes(view).contains(&node.to_owned()));
                wait_until(WHOLE_WITHIN, is_ill).context("nobody notices that it is ill")?;
            }
            at = Moment::now();
            backends.put(other)?;
        }
        Trouble::CutOff => at = cluster.lab.cut(owner, Direction::Both)?,
    }
    Ok(at)
}

/// Restores the link and the backend. The node restarts a hung or killed HAProxy automatically.
pub fn undo(cluster: &DemoCluster, backends: &mut Backends, trouble: Trouble, owner: &str) -> Result<()> {
    if trouble == Trouble::CutOff {
        cluster.lab.heal(owner)?;
    }
    backends.put(owner)
}

fn signal(cluster: &DemoCluster, node: &str, signal: Signal) -> Result<()> {
    let all = cluster.lab.processes(node)?;
    let mut proxies = all.iter().filter(|process| process.argv.iter().any(|word| word.ends_with(CONFIGURATION)));
    proxies.try_for_each(|process| process.send(signal).map(drop)).context("cannot signal HAProxy")
}
