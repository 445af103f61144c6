//! One fault, in the same way under every manager. Each run has a new cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pkgctl::lab::{Lab, Moment};
use test_support::pause;

use crate::client;
use crate::manager::{MANAGED, Manager, PRIMARY, REPLICA, cluster};
use crate::nodes::retry;

/// Commits for this long show that a server is serving.
const SERVING: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    PowerLoss,
    PlannedMove,
}

impl Fault {
    pub const ALL: [Self; 2] = [Self::PowerLoss, Self::PlannedMove];

    pub fn word(self) -> &'static str {
        match self {
            Self::PowerLoss => "power loss",
            Self::PlannedMove => "planned move",
        }
    }
}

pub struct Run {
    /// The longest interval between two acknowledged commits.
    pub pause: Duration,
    /// Acknowledged commits that the new primary lacks.
    pub lost_commits: usize,
}

pub fn run<M: Manager>(binary: &Path, fault: Fault, number: u32) -> Result<Run> {
    let lab = cluster::<M>(binary)?;
    let mut began = Moment::now();
    let commits = client::write_during(&lab, || {
        until_commits_reach_replica(&lab)?;
        // The delay varies, so that the faults do not all meet a manager's timers in the same phase.
        pause(Duration::from_millis(u64::from(number) * 370 % 1000));
        ensure!(!is_promoted(&lab)?, "the replica was promoted without a fault");
        began = Moment::now();
        match fault {
            Fault::PowerLoss => drop(lab.power_off(PRIMARY)?),
            Fault::PlannedMove => M::switch_over(&lab)?,
        }
        retry(|| is_promoted(&lab)?.then_some(()).context("the replica is not promoted"))?;
        until_commits_reach_replica(&lab)
    })?;
    let rows = MANAGED.sql(&lab, REPLICA, "SELECT id FROM app.writes")?;
    let stored = rows.lines().map(str::parse).collect::<Result<BTreeSet<u64>, _>>()?;
    let pauses = commits.windows(2).filter(|pair| pair[1].at > began).map(|pair| pair[1].at.since(pair[0].at));
    Ok(Run {
        pause: pauses.max().context("nothing was written")?,
        lost_commits: commits.iter().filter(|commit| !stored.contains(&commit.id)).count(),
    })
}

fn is_promoted(lab: &Lab) -> Result<bool> {
    Ok(MANAGED.sql(lab, REPLICA, "SELECT @@read_only")?.trim() == "0")
}

/// After the replica's promotion, recent rows can only come from the client directly.
fn until_commits_reach_replica(lab: &Lab) -> Result<()> {
    let wanted = Moment::now().after(SERVING);
    pause(SERVING);
    retry(|| {
        let last = MANAGED.sql(lab, REPLICA, "SELECT MAX(id) FROM app.writes")?;
        ensure!(last.trim().parse().is_ok_and(|id| Moment(id) > wanted), "the client's commits do not reach {REPLICA}");
        Ok(())
    })
}
