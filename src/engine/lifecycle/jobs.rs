//! The record of a timer's job: its last run, its next one, and what a new owner may make up for.
//!
//! A run is never repeated, so the catch-up needs proof that the former owner did not begin it. Any of these is proof:
//!
//! - The owner reported after it had stopped the timer.
//! - The run fell due after the ownership had ended.
//! - The owner did not announce the run, as it does [`ANNOUNCE_BEFORE`] it is due. It had then lost quorum, and with that its lease.
//!   That does not hold for a pair or during `--keep-running`, where jobs run without quorum.

use serde::{Deserialize, Serialize};

use crate::engine::model::state::PackageEntry;
use crate::engine::{State, Token, WallMillis};
use crate::package::kind::systemd::is_timer;
use crate::package::{Millis, NodeName, On, PackageName, Resource, ResourceName};

/// Far longer than a lease outlasts the loss of quorum or of the agent.
pub(crate) const ANNOUNCE_BEFORE: Millis = Millis::from_secs(120);

/// What systemd on the owner says about a timer and its job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimerReading {
    /// When the timer was started on this node.
    pub(crate) activated: WallMillis,
    pub(crate) is_active: bool,
    /// The unit's own files ask for missed runs to be made up.
    pub(crate) is_persistent: bool,
    /// The timer counts from here: its last trigger, or the time that it was given at its start.
    pub(crate) counts_from: WallMillis,
    /// The next `OnCalendar=` time.
    pub(crate) due: Option<WallMillis>,
    /// It is at most [`ANNOUNCE_BEFORE`] away.
    pub(crate) is_imminent: bool,
    /// The next run, with any delay.
    pub(crate) next: Option<WallMillis>,
    /// The latest run since `activated`.
    pub(crate) run: Option<Run>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub(crate) started: WallMillis,
    /// Absent while it runs, and if its node was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<WallMillis>,
    pub(crate) result: RunResult,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum RunResult {
    Running,
    Succeeded,
    Failed,
    Interrupted,
    /// A condition of the job was not met.
    Skipped,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    pub(crate) unit: String,
    /// The ownership under which `reading` was taken.
    pub(crate) token: Token,
    /// None after a halt, because nothing is made up for that time.
    pub(crate) reading: Option<TimerReading>,
    /// When the latest ownership ended, if one has since the reading.
    pub(crate) unowned_since: Option<WallMillis>,
    /// A later owner may have started the timer, and has not reported.
    pub(crate) has_silent_owner: bool,
    pub(crate) last_run: Option<(NodeName, Run)>,
    /// The latest failed, interrupted or missed run, until one succeeds.
    pub(crate) problem: Option<String>,
    /// When a problem was last recorded as an event.
    pub(crate) notified: Option<WallMillis>,
}

/// From when a timer that starts now counts, if it is persistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CatchUp {
    pub from: WallMillis,
    /// A run that fell due before that, and may or may not have begun.
    pub in_doubt: Option<WallMillis>,
}

/// A timer in `status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobView {
    pub(crate) resource: ResourceName,
    pub(crate) unit: String,
    pub(crate) last_run: Option<Run>,
    /// The node of the last run.
    pub(crate) node: Option<NodeName>,
    pub(crate) next_run: Option<WallMillis>,
    pub(crate) problem: Option<String>,
}

impl JobRecord {
    pub(crate) fn new(unit: &str, token: Token) -> Self {
        Self {
            unit: unit.to_owned(),
            token,
            reading: None,
            unowned_since: None,
            has_silent_owner: false,
            last_run: None,
            problem: None,
            notified: None,
        }
    }

    /// None if nothing is known about the time before `now`.
    pub(crate) fn catch_up(&self, now: WallMillis, runs_without_quorum: bool) -> Option<CatchUp> {
        let reading = self.reading.as_ref()?;
        let certain = CatchUp { from: reading.counts_from, in_doubt: None };
        let ended = self.unowned_since.unwrap_or(now).min(now);
        let Some(due) = reading.due.filter(|due| *due <= ended) else { return Some(certain) };
        if self.has_silent_owner || (reading.is_active && runs_without_quorum) {
            return Some(CatchUp { from: ended, in_doubt: Some(due) });
        }
        if !reading.is_active || !reading.is_imminent {
            return Some(certain);
        }
        // An owner that had a lease for longer would have reported.
        let last_possible = WallMillis(reading.next.unwrap_or(due).0 + ANNOUNCE_BEFORE.0);
        Some(CatchUp { from: ended.min(last_possible), in_doubt: Some(due) })
    }
}

/// The timers that run on a package's owner, with their units.
pub(crate) fn timers(entry: &PackageEntry) -> impl Iterator<Item = (&ResourceName, &str)> {
    entry.definition.resources.iter().filter_map(|resource| Some((&resource.name, timer_of(resource)?)))
}

pub(crate) fn timer_of(resource: &Resource) -> Option<&str> {
    resource.hold().unit().filter(|unit| resource.on == On::Owner && is_timer(unit))
}

impl State {
    /// A record of another unit is of an earlier definition.
    pub(crate) fn job(&self, package: &PackageName, resource: &ResourceName, unit: &str) -> Option<&JobRecord> {
        self.jobs.get(package)?.get(resource).filter(|record| record.unit == unit)
    }

    pub(crate) fn runs_jobs_without_quorum(&self) -> bool {
        self.two_node.on || self.coverage.is_on() || self.standalone.is_some()
    }

    pub(crate) fn job_views(&self, entry: &PackageEntry) -> Vec<JobView> {
        let view = |(resource, unit): (&ResourceName, &str)| {
            let record = self.job(entry.name(), resource, unit)?;
            let is_current = entry.owner.as_ref().is_some_and(|owner| owner.token == record.token);
            let (node, last_run) = record.last_run.clone().unzip();
            let next_run =
                record.reading.as_ref().filter(|reading| is_current && reading.is_active).and_then(|it| it.next);
            Some(JobView {
                resource: resource.clone(),
                unit: unit.to_owned(),
                last_run,
                node,
                next_run,
                problem: record.problem.clone(),
            })
        };
        timers(entry).filter_map(view).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DUE: WallMillis = WallMillis(10 * HOUR);
    const CERTAIN: Option<CatchUp> = Some(CatchUp { from: WallMillis(HOUR), in_doubt: None });

    fn record(is_active: bool, is_imminent: bool, ended: u64) -> JobRecord {
        let reading = TimerReading {
            activated: WallMillis(0),
            is_active,
            is_persistent: true,
            counts_from: WallMillis(HOUR),
            due: Some(DUE),
            is_imminent,
            next: Some(DUE),
            run: None,
        };
        JobRecord {
            reading: Some(reading),
            unowned_since: Some(WallMillis(ended)),
            ..JobRecord::new("a.timer", Token::NONE)
        }
    }

    #[test]
    fn a_run_is_made_up_only_with_proof_that_it_did_not_begin() {
        let now = WallMillis(20 * HOUR);
        let doubt = |from| Some(CatchUp { from: WallMillis(from), in_doubt: Some(DUE) });
        assert_eq!(record(false, true, DUE.0 + 1).catch_up(now, true), CERTAIN, "the timer was stopped");
        assert_eq!(record(true, true, DUE.0 - 1).catch_up(now, true), CERTAIN, "the ownership had ended");
        assert_eq!(record(true, false, 19 * HOUR).catch_up(now, false), CERTAIN, "it was not announced");
        assert_eq!(record(true, false, 19 * HOUR).catch_up(now, true), doubt(19 * HOUR));
        assert_eq!(record(true, true, DUE.0 + 1).catch_up(now, false), doubt(DUE.0 + 1));
        assert_eq!(record(true, true, 19 * HOUR).catch_up(now, false), doubt(DUE.0 + ANNOUNCE_BEFORE.0));
        let unreported = JobRecord { has_silent_owner: true, ..record(false, false, 19 * HOUR) };
        assert_eq!(unreported.catch_up(now, false), doubt(19 * HOUR));
        assert_eq!(JobRecord::new("a.timer", Token::NONE).catch_up(now, false), None);
    }
}
