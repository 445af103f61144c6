//! One fault, in the same way under every manager.
//!
//! Each run has a new cluster, because Sentinel needs up to 20 s to turn a former primary into a replica.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pkgctl::lab::{CLIENT, Cable, Lab, LabSpec, Moment};
use test_support::pause;

use crate::client::{self, LIST};
use crate::manager::{Manager, NODES, PRIMARY, REPLICA, VOTER, ask_replica, configure, until_replica_reports};
use crate::nodes::retry;

/// A partition lasts this long, or until the replica is promoted if that takes longer.
const PARTITION: Duration = Duration::from_secs(3);
/// Writes for this long show that a server is serving.
const SERVING: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The operator makes the replica the primary.
    PlannedMove,
    /// The primary's host loses power.
    PowerLoss,
    /// The primary and the client reach only each other.
    Partition,
}

impl Fault {
    pub const ALL: [Self; 3] = [Self::PlannedMove, Self::PowerLoss, Self::Partition];

    pub fn word(self) -> &'static str {
        match self {
            Self::PlannedMove => "planned move",
            Self::PowerLoss => "power loss",
            Self::Partition => "partition",
        }
    }
}

/// The measurements for one fault.
pub struct Run {
    /// The longest interval between two acknowledged writes.
    pub pause: Duration,
    /// Acknowledged writes that the new primary lacks.
    pub lost_writes: usize,
}

/// Builds a cluster, injects the fault, and waits until the client writes to the promoted replica.
pub fn run<M: Manager>(binary: &Path, fault: Fault, number: u32) -> Result<Run> {
    let lab = Lab::build(LabSpec::new(binary, &NODES).command(M::command))?;
    configure(&lab)?;
    let primary = M::set_up(&lab)?;
    let writes = client::write_during(&lab, primary, M::sentinel(&lab), || {
        until_writes_reach_replica(&lab)?;
        // The delay varies, so that the faults do not all meet a manager's timers in the same phase.
        pause(Duration::from_millis(u64::from(number) * 370 % 1000));
        until_replica_reports(&lab, "role:slave").context("the replica was promoted without a fault")?;
        inject::<M>(&lab, fault)?;
        until_writes_reach_replica(&lab)
    })?;
    let list = ask_replica(&lab, &["lrange", LIST, "0", "-1"])?;
    let stored = list.lines().map(str::parse).collect::<Result<BTreeSet<u64>, _>>()?;
    let pauses = writes.windows(2).map(|pair| pair[1].at.since(pair[0].at));
    Ok(Run {
        pause: pauses.max().context("nothing was written")?,
        lost_writes: writes.iter().filter(|write| !stored.contains(&write.id)).count(),
    })
}

/// Returns once the replica is promoted, and the client can reach it.
fn inject<M: Manager>(lab: &Lab, fault: Fault) -> Result<()> {
    match fault {
        Fault::PlannedMove => M::switch_over(lab)?,
        Fault::PowerLoss => drop(lab.power_off(PRIMARY)?),
        Fault::Partition => partition(lab)?,
    }
    until_promoted(lab)
}

fn partition(lab: &Lab) -> Result<()> {
    let cable = Cable { apart_from: [REPLICA, VOTER].map(str::to_owned).into(), ..Cable::default() };
    lab.cable(PRIMARY, cable.clone())?;
    lab.cable(CLIENT, cable)?;
    pause(PARTITION);
    until_promoted(lab)?;
    lab.heal(PRIMARY)?;
    lab.heal(CLIENT)?;
    Ok(())
}

fn until_promoted(lab: &Lab) -> Result<()> {
    until_replica_reports(lab, "role:master")
}

/// Waits until the replica's server has recent writes. After its promotion, they can only come from the client directly.
fn until_writes_reach_replica(lab: &Lab) -> Result<()> {
    let wanted = Moment::now().after(SERVING);
    retry(|| {
        let last: u64 = ask_replica(lab, &["lindex", LIST, "-1"])?.trim().parse().context("nothing was written")?;
        ensure!(Moment(last) > wanted, "the client's writes do not reach {REPLICA}");
        Ok(())
    })
}
