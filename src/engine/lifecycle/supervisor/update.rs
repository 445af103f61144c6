//! A supervisor's side of an update or restart: only the first changed resource and those after it are stopped and started.
//!
//! The replicated rollout (`apply::rollout`) gives each supervisor a [`Stage`]: `Stop`, then `Start`, and `Queued` or `Idle`
//! before and after. The supervisor carries it out and offers the result in [`Supervisor::stage_outcome`], which the agent
//! proposes. Every new stage begins in [`StagePhase::Entered`].
//!
//! | stage | phase | event | next phase |
//! |---|---|---|---|
//! | `Stop` | `Entered` | the interruption, if any, is reported | `Stopping` |
//! | `Stop` | `Stopping` | the [`Wait`] is over, and the replaced resources are down | `Done` |
//! | `Start` | `Entered` | all resources are up, and changed checks have passed | `Watching` |
//! | `Start` | `Watching` | they have stayed up for `update_watch`, and no check is failing | `Done` |
//!
//! In any phase of `Start`, a resource can fail to start, exit or become unhealthy. The supervisor then neither restarts it
//! nor releases the package. It records the failure, starts and checks nothing more, and waits for the next stage:
//!
//! - `Stop`: the cluster is rolling back. The failed resources are stopped, and the following `Start` brings up the previous
//!   definition with the failure cleared.
//! - `Idle` or `Queued`: nothing is rolled back here, so the failure now has its usual consequence.

use std::time::Duration;

use super::{Action, Report, Slot, Supervisor, Work};
use crate::engine::lifecycle::rollout::{Stage, Wait};
use crate::engine::model::state::{Phase, ResourceState};
use crate::engine::reporting::marker::Marker;
use crate::engine::{LogIndex, VoterTime};
use crate::package::text::{same_resources, unchanged_prefix};
use crate::package::{Package, Resource};

/// How long an every-node resource keeps serving on the owner while the leader is expected to move the package away.
pub(super) const SWITCHOVER_WITHIN: Duration = Duration::from_secs(5);

/// A supervisor's progress in the current stage of a rollout.
#[derive(Clone, Debug, Default)]
pub(super) struct Update {
    stage: Stage,
    phase: StagePhase,
    /// Why the start stage failed. It is not a phase, because it lasts through the stop stage of a rollback.
    failure: Option<String>,
    /// The longest `update_watch` of the resources that the stage has started.
    watch: Duration,
    /// When the wait for a switchover, or the watch, ends.
    timer: Option<VoterTime>,
}

/// How far the supervisor has carried out its stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum StagePhase {
    /// A stop stage has not acted yet, or a start stage is still bringing resources up.
    #[default]
    Entered,
    /// The stop stage, which began at `since`, is waiting or stopping resources.
    Stopping { since: VoterTime },
    /// All resources of the start stage came up at `since`.
    Watching { since: VoterTime },
    /// The stage is complete, and the cluster has yet to advance. `since` is that of the previous phase.
    Done { since: VoterTime },
}

impl StagePhase {
    fn since(self) -> Option<VoterTime> {
        match self {
            Self::Entered => None,
            Self::Stopping { since } | Self::Watching { since } | Self::Done { since } => Some(since),
        }
    }

    fn is_done(self) -> bool {
        matches!(self, Self::Done { .. })
    }
}

impl Update {
    /// Whether it is this supervisor's turn in a rollout.
    pub(super) fn is_active(&self) -> bool {
        stage_id(self.stage).is_some()
    }

    /// Whether this is the stop stage.
    pub(super) fn is_stopping(&self) -> bool {
        matches!(self.stage, Stage::Stop { .. })
    }

    /// Whether this is the start stage.
    pub(super) fn is_starting(&self) -> bool {
        matches!(self.stage, Stage::Start { .. })
    }

    /// Whether a start has failed. Nothing is started or checked until the cluster has decided what follows.
    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether the rollout decides what follows a failure, instead of the restart limits.
    pub(super) fn handles_failures(&self) -> bool {
        self.is_starting() || self.has_failed()
    }

    /// The number of resources that may run now, if the others are to be stopped.
    pub(super) fn limit(&self) -> Option<usize> {
        match self.stage {
            Stage::Stop { keep, .. } => Some(keep),
            Stage::Idle | Stage::Queued | Stage::Start { .. } => None,
        }
    }

    /// Extends the watch to cover a resource that has started. Only a start that can be rolled back is watched.
    pub(super) fn record_start(&mut self, resource: &Resource) {
        if matches!(self.stage, Stage::Start { watches: true, .. }) {
            self.watch = self.watch.max(resource.update_watch());
        }
    }

    /// When the stage can proceed without any input.
    pub(super) fn wake(&self) -> Option<VoterTime> {
        self.timer
    }

    /// Clears the timer if it has elapsed.
    pub(super) fn end_pause(&mut self, now: VoterTime) {
        self.timer.take_if(|at| *at <= now);
    }
}

/// Identifies a stop or start stage. Its other fields, such as what it waits for, can change while it lasts.
fn stage_id(stage: Stage) -> Option<LogIndex> {
    match stage {
        Stage::Stop { id, .. } | Stage::Start { id, .. } => Some(id),
        Stage::Idle | Stage::Queued => None,
    }
}

impl Supervisor {
    /// Takes effect together with the duty.
    pub(crate) fn set_stage(&mut self, stage: Stage) {
        self.stage = stage;
    }

    /// The stage that has ended, and why it failed if it did.
    pub(crate) fn stage_outcome(&self) -> Option<(Stage, Option<&str>)> {
        let update = &self.work.as_ref()?.update;
        // The latest stage has not been entered yet.
        if update.stage != self.stage {
            return None;
        }
        // A failure that is carried into a stop stage has been reported already.
        if update.is_starting() && update.has_failed() {
            return Some((update.stage, update.failure.as_deref()));
        }
        if update.phase.is_done() {
            return Some((update.stage, None));
        }
        None
    }
}

impl Work {
    /// Follows the rollout into `stage`, which decides what becomes of a failed start.
    pub(super) fn enter(&mut self, stage: Stage, reports: &mut Vec<Report>) {
        if stage_id(stage) == stage_id(self.update.stage) {
            self.update.stage = stage;
            return;
        }
        let previous = std::mem::replace(&mut self.update, Update { stage, ..Update::default() });
        if !previous.is_active() {
            // A restarted agent does not know which of the adopted resources the stage has started.
            for slot in &self.slots {
                self.update.record_start(&slot.resource);
            }
        }
        let Some(failure) = previous.failure else { return };
        match stage {
            // The rollback begins. Nothing may start until the failed resources have stopped.
            Stage::Stop { .. } => self.update.failure = Some(failure),
            // The previous definition starts afresh.
            Stage::Start { .. } => {}
            // No definition is restored, so the failure has its usual consequence.
            Stage::Idle | Stage::Queued => {
                if self.first_failed().is_some() {
                    self.give_up(failure, reports);
                }
            }
        }
    }

    /// The position of the first resource that has failed.
    fn first_failed(&self) -> Option<usize> {
        self.slots.iter().position(|slot| slot.state == ResourceState::Failed)
    }

    /// Records a failure for the rollout, which reports only the first.
    pub(super) fn fail_update(&mut self, why: &str) {
        if !self.update.has_failed() {
            self.update.failure = Some(why.to_owned());
        }
        self.is_up_reported = false;
    }

    /// Adopts `definition` once the resources that it replaces have stopped. Until then, returns the next such stop.
    pub(super) fn redefine(
        &mut self,
        definition: &Package,
        now: VoterTime,
        reports: &mut Vec<Report>,
    ) -> Option<Action> {
        if !same_resources(&self.definition.resources, &definition.resources) {
            let keep = unchanged_prefix(&self.definition.resources, &definition.resources);
            if let Some(stop) = self.stop_after(keep) {
                return Some(stop);
            }
            self.replace_slots(keep, definition, reports);
        }
        for (slot, resource) in self.slots.iter_mut().zip(&definition.resources) {
            slot.reconfigure(resource, now);
        }
        self.definition = definition.clone();
        None
    }

    /// Replaces all but the first `keep` resources, which must be down, with those of `definition`.
    fn replace_slots(&mut self, keep: usize, definition: &Package, reports: &mut Vec<Report>) {
        self.slots.truncate(keep);
        self.slots.extend(definition.resources[keep..].iter().cloned().map(Slot::down));
        // In a rollout, the stop stage has already reported any interruption.
        if !self.update.is_starting() {
            self.phase = Phase::Starting;
            self.is_up_reported = false;
            reports.push(self.report("its definition changed".to_owned()));
        }
    }

    /// Carries out the stop stage, and returns its next stop.
    pub(super) fn stop_for_update(&mut self, now: VoterTime, reports: &mut Vec<Report>) -> Option<Action> {
        let Stage::Stop { keep, interrupts, wait, .. } = self.update.stage else { return None };
        self.is_up_reported = false;
        let is_new_stage = self.update.phase == StagePhase::Entered;
        // This report makes dependent packages stop, and moves the package away from an every-node resource.
        if interrupts && (is_new_stage || self.phase == Phase::Running) {
            self.phase = Phase::Starting;
            reports.push(self.report(Marker::PlannedRestart.to_string()));
        }
        let since = self.update.phase.since().unwrap_or(now);
        if is_new_stage {
            self.update.phase = StagePhase::Stopping { since };
        }
        let switchover_ends = since + SWITCHOVER_WITHIN;
        match wait {
            Wait::Dependents => return None,
            Wait::Switchover if now < switchover_ends => {
                self.update.timer = Some(switchover_ends);
                return None;
            }
            Wait::Switchover | Wait::Nothing => {}
        }
        // A failed resource is stopped even if it is unchanged, so that the start stage starts it again.
        let keep = self.first_failed().map_or(keep, |failed| failed.min(keep));
        if let Some(stop) = self.stop_after(keep) {
            return Some(stop);
        }
        for slot in self.slots.iter_mut().skip(keep) {
            *slot = Slot::down(slot.resource.clone());
        }
        self.update.phase = StagePhase::Done { since };
        None
    }

    /// Ends the start stage once all resources have stayed up and passed their changed checks.
    pub(super) fn verify_update(&mut self, now: VoterTime, reports: &mut Vec<Report>) {
        if !self.update.is_starting() || self.update.phase.is_done() || self.is_in_maintenance {
            return;
        }
        if !self.slots.iter().all(|slot| self.is_settled(slot) && slot.health.is_verified()) {
            return;
        }
        let since = self.update.phase.since().unwrap_or(now);
        self.update.phase = StagePhase::Watching { since };
        let watch_ends = since + self.update.watch;
        let done_at = self.stable_at().map_or(watch_ends, |stable| stable.max(watch_ends));
        if now < done_at {
            self.update.timer = Some(done_at);
            return;
        }
        self.update.timer = None;
        // A check that has begun to fail decides the outcome, even after the watch.
        if !self.update.watch.is_zero() && self.slots.iter().any(Slot::is_failing) {
            return;
        }
        self.update.phase = StagePhase::Done { since };
        // In any other phase, the change to `Running` is reported instead.
        if self.phase == Phase::Running {
            reports.push(self.report("running with the stored definition".to_owned()));
        }
    }
}

impl Slot {
    /// Applies the settings that need no restart: timeouts, signals, limits and the check.
    fn reconfigure(&mut self, resource: &Resource, now: VoterTime) {
        if self.resource.check != resource.check {
            // The start was only waiting for a check that no longer exists.
            if resource.check.is_none() && self.health.awaits_first_check() {
                self.state = ResourceState::Up;
            }
            self.health.replace_check(resource.check.is_some(), now);
        }
        self.resource = resource.clone();
    }
}
