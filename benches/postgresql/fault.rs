//! One fault and the recovery from it, in the same way under every manager.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum;
use pkgctl::lab::{Direction, Moment, Stalls};
use serde::Serialize;

use crate::figures::ms;
use crate::manager::{Manager, PATIENCE, as_user, peer, server, until};
use crate::timeline;

/// This many acknowledged writes show that the database is serving.
const WRITES_RESUMED: usize = 20;
/// About a second of writes, which is one cycle of Patroni.
const WRITES_PER_CYCLE: usize = 160;
/// Writes WAL without waiting for the replica.
const LOCAL_COMMIT: &str = "SET synchronous_commit = local; INSERT INTO writes SELECT min(id) - 1 FROM writes";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// The primary's host loses power
    PrimaryLost,
    /// The operator makes the replica the primary
    Switchover,
    /// The replica's host loses power
    ReplicaLost,
}

impl Fault {
    pub fn word(self) -> &'static str {
        match self {
            Self::PrimaryLost => "primary-lost",
            Self::Switchover => "switchover",
            Self::ReplicaLost => "replica-lost",
        }
    }
}

/// The measurements for one fault.
#[derive(Serialize)]
pub struct Run {
    /// The longest interval between two acknowledged writes.
    pub outage_ms: f64,
    /// From the host's return, or from the start of a switchover, until the replica is in sync.
    pub in_sync_ms: f64,
    /// The longest interval between two acknowledged writes after they had resumed.
    pub rejoin_stall_ms: f64,
    /// Acknowledged writes that the primary lacks, including those of earlier runs.
    pub lost_writes: usize,
    /// How long the machine itself stalled, if that was long enough to affect a lease.
    pub machine_stall_ms: f64,
    /// The steps of the outage, since the fault.
    pub outage_steps_ms: BTreeMap<&'static str, f64>,
    /// The steps of the returning copy, from the same start as `in_sync_ms`.
    pub rejoin_steps_ms: BTreeMap<&'static str, f64>,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { outage_ms, in_sync_ms, lost_writes, .. } = self;
        write!(f, "outage {outage_ms:.0} ms, in sync after {in_sync_ms:.0} ms, {lost_writes} writes lost")
    }
}

/// Injects a fault, undoes it once writes have resumed, and waits until the replica is in sync.
pub fn run(cluster: &dyn Manager, fault: Fault, number: u32) -> Result<Run> {
    let (lab, writer, old) = (cluster.lab(), cluster.writer(), cluster.primary()?);
    // The count varies, so that the faults do not all meet a manager's timers in the same phase.
    until_written(cluster, WRITES_PER_CYCLE + number as usize * 61 % WRITES_PER_CYCLE)?;
    let stalls = Stalls::watch();
    let (at, off) = inject(cluster, fault, old)?;
    let resumed = until_written(cluster, WRITES_RESUMED)?;
    let (outage, machine_stall) = (writer.outage(at), stalls.take().unwrap_or_default());
    let mut outage_steps_ms = cluster.timeline()?.steps(&timeline::OUTAGE, at);
    let writes = writer.acknowledged();
    let gap = writes.windows(2).rfind(|pair| pair[1].at.since(pair[0].at) == outage).context("nothing was written")?;
    outage_steps_ms.extend([("last_write", ms(gap[0].at.since(at))), ("first_write", ms(gap[1].at.since(at)))]);

    let back = off.map_or(Ok(at), |node| lab.power_on(node))?;
    let in_sync = cluster.until_in_sync(back)?;
    until_written(cluster, WRITES_RESUMED)?;
    let new = cluster.primary()?;
    let expected = if fault == Fault::ReplicaLost { old } else { peer(old) };
    ensure!(new == expected, "the primary is on {new}, but should be on {expected}");
    Ok(Run {
        outage_ms: ms(outage),
        in_sync_ms: ms(in_sync.since(back)),
        rejoin_stall_ms: ms(writer.outage(resumed)),
        lost_writes: cluster.database().lost_writes(lab, server(lab, new), writer).map_err(|why| anyhow!(why))?,
        machine_stall_ms: ms(machine_stall),
        outage_steps_ms,
        rejoin_steps_ms: cluster.timeline()?.steps(&timeline::REJOIN, back),
    })
}

/// Returns the moment of the fault, and the node that is now off.
fn inject(cluster: &dyn Manager, fault: Fault, primary: &'static str) -> Result<(Moment, Option<&'static str>)> {
    let (lab, database) = (cluster.lab(), cluster.database());
    match fault {
        Fault::PrimaryLost => {
            // A busy primary dies with WAL that its replica lacks, and needs a rewind. One writer rarely causes that, so
            // the host commits once more after it has become unreachable.
            let at = lab.cut(primary, Direction::Both)?;
            let psql = as_user(database, &[&database.program("psql"), "-qwX", "-d", "postgres", "-c", LOCAL_COMMIT]);
            let committed = lab.run_in(primary, &psql.iter().map(String::as_str).collect::<Vec<_>>(), PATIENCE)?;
            if !committed.success() {
                // A short lease can end first.
                eprintln!("the former primary may need no rewind in this run: {}", committed.stderr.trim());
            }
            lab.power_off(primary)?;
            Ok((at, Some(primary)))
        }
        Fault::Switchover => {
            let at = Moment::now();
            cluster.switch_over()?;
            Ok((at, None))
        }
        Fault::ReplicaLost => Ok((lab.power_off(peer(primary))?, Some(peer(primary)))),
    }
}

/// Waits until this many writes are sent and acknowledged from now on; returns when that was seen.
fn until_written(cluster: &dyn Manager, count: usize) -> Result<Moment> {
    let since = Moment::now();
    until("writes are acknowledged", || cluster.writer().has_written(since, count))?;
    Ok(Moment::now())
}
