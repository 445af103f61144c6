//! Starts, stops and checks the two sides of a replicated resource: its copy on every node, and its promotion on the owner.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::KeeperHost;
use super::replication::{copy_place, describe, description};
use crate::agent::platform::Platform;
use crate::engine::lifecycle::supervisor::reason_to_stop;
use crate::engine::model::command::Entry;
use crate::engine::replication::{Change, Details, Group, Observation, Role, SyncState, promotion_blocker};
use crate::engine::reporting::marker::Author;
use crate::engine::{Command, LogIndex, State};
use crate::package::kind::{Replicated, ReplicationMode};
use crate::raft::{Consensus, ProposeError};
use crate::resource::replica::{self, Request};
use crate::resource::{ForceCause, Host, OperationError, StopOutcome, Target};

/// Retry interval while the controller is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a stopping copy tries to leave the wait set. Otherwise the primary drops it after a lease time.
const WITHDRAW_WITHIN: Duration = Duration::from_secs(1);
/// Attempts to record the end of the primary's WAL. Together they outlast an election.
const RECORD_WITHIN: Duration = Duration::from_secs(1);
/// How long the kernel may take to kill a copy after its anchor.
const KILLED_WITHIN: Duration = Duration::from_secs(5);

impl<P: Platform> KeeperHost<P> {
    /// Starts the controller, or binds the copy to the lease and waits until the monitor has had it promoted.
    pub(crate) async fn start_replica(
        &self,
        consensus: &Consensus<P::Rt, P::Peers>,
        target: &Target,
        service: Replicated<'_>,
        report_wait: impl Fn(String),
    ) -> Result<String, OperationError> {
        let paths = self.platform.replica_paths(&target.package);
        let place = target.place();
        let me = consensus.node();
        let deadline = self.platform.now() + target.resource.start_timeout.duration();
        if !place.is_leased() {
            let pid = self.program_up(place.clone(), replica::controller(self, target, service, paths).await?).await?;
            // The supervisor is notified of an exit separately.
            let is_starting = || self.ops.pid(&place).is_some() && self.platform.now() < deadline;
            while is_starting() && self.observe(target, None).await.is_err() {
                P::Rt::sleep(RETRY_INTERVAL).await;
            }
            return Ok(format!("pid {pid}"));
        }
        self.program_up(place.clone(), replica::anchor(self, target, paths)).await?;
        let mut known = None;
        let mut said = None;
        while self.platform.now() < deadline {
            if self.ops.pid(&place).is_none() {
                let unknown = || "the copy exited before it was promoted; see `pkgctl logs`".to_owned();
                return Err(OperationError::Failed(
                    self.platform.replica_failure(&target.package).unwrap_or_else(unknown),
                ));
            }
            // The supervisor stops the resource next.
            let must_stop = |state: &State| reason_to_stop(state, me, state.packages.get(&target.package)?);
            if consensus.read(must_stop).is_some() {
                return Ok("not promoted".to_owned());
            }
            let Ok(seen) = self.observe(target, known.take()).await else {
                P::Rt::sleep(RETRY_INTERVAL).await;
                continue;
            };
            if is_promoted(&seen, target) {
                return Ok("primary".to_owned());
            }
            if let Some(why) = consensus.read(|state| promotion_blocker(state, &target.package, me, &seen)) {
                return Err(OperationError::Failed(why));
            }
            let wait = seen.problem.clone().or(seen.activity.clone());
            if let Some(why) = wait.filter(|why| said.as_ref() != Some(why)) {
                said = Some(why.clone());
                report_wait(why);
            }
            known = Some(seen);
        }
        Err(OperationError::Failed("the copy was not promoted to primary in time; see `pkgctl logs`".to_owned()))
    }

    /// Stops the copy, or demotes it. A demotion is complete only when the copy is untied or dead.
    pub(crate) async fn stop_replica(
        &self,
        consensus: &Consensus<P::Rt, P::Peers>,
        target: &Target,
    ) -> Result<StopOutcome, OperationError> {
        if !target.place().is_leased() {
            return self.stop_copy(consensus, target).await;
        }
        // The controller must know the reason for the stop, which determines how long it waits for its replicas.
        let details = self.describe_copy(consensus, target).await;
        let outcome = replica::stop(self, target).await?;
        let copy = copy_place(&target.package, &target.resource.name);
        let deadline = self.platform.now() + KILLED_WITHIN;
        while self.ops.pid(&copy).is_some() && !self.observe(target, None).await.is_ok_and(|it| it.binding.is_none()) {
            if self.platform.now() >= deadline {
                return Err(OperationError::Failed("the promoted copy is still running".to_owned()));
            }
            P::Rt::sleep(RETRY_INTERVAL).await;
        }
        // Only a copy with timelines has a final position.
        let has_timeline = |details: &Details| details.timeline.is_some();
        let had_timeline = consensus.read(|state| {
            let group = Group::of(state, state.packages.get(&target.package)?)?;
            group.details(group.stored.claim?.node).map(has_timeline)
        });
        if details.as_ref().map(has_timeline).or(had_timeline) == Some(true) {
            self.record_final_position(consensus, target).await;
        }
        if details.is_some_and(|details| details.has_offset()) {
            self.record_final_offset(consensus, target).await;
        }
        Ok(outcome)
    }

    async fn stop_copy(
        &self,
        consensus: &Consensus<P::Rt, P::Peers>,
        target: &Target,
    ) -> Result<StopOutcome, OperationError> {
        self.withdraw(consensus, target).await;
        // The monitor ends with this stop, and the controller must know whether another copy can take over.
        self.describe_copy(consensus, target).await;
        let has_failed_before = self.platform.replica_failure(&target.package).is_some();
        let outcome = replica::stop(self, target).await?;
        let is_asynchronous = target
            .resource
            .hold()
            .replicated()
            .is_some_and(|service| service.capabilities().mode == ReplicationMode::Async);
        if !is_asynchronous || has_failed_before {
            return Ok(outcome);
        }
        let outcome = match self.platform.replica_failure(&target.package) {
            Some(why) => StopOutcome::Forced(ForceCause::StopCommandFailed(why)),
            None => outcome,
        };
        if let StopOutcome::Forced(cause) = &outcome {
            self.record_forced_stop(consensus, target, cause).await;
        }
        Ok(outcome)
    }

    /// The data of an asynchronous copy may have existed only in memory. Nothing else reports the stop of a copy.
    async fn record_forced_stop(&self, consensus: &Consensus<P::Rt, P::Peers>, target: &Target, cause: &ForceCause) {
        let change = Change::ForcedStop { node: consensus.node(), why: cause.to_string() };
        let command = Command::ChangeReplication { package: target.package.clone(), revision: LogIndex(0), change };
        let entry = Entry { wall: self.platform.wall(), by: Author::Agent.on(&target.node), command };
        // Without a leader, only the package's log has the cause.
        let _ = consensus.submit(entry, RECORD_WITHIN).await;
    }

    async fn describe_copy(&self, consensus: &Consensus<P::Rt, P::Peers>, target: &Target) -> Option<Details> {
        let pid = self.ops.pid(&copy_place(&target.package, &target.resource.name))?;
        describe(self, consensus, &target.package, pid, None).await
    }

    /// Records the end of the WAL before the release, so that only a copy that has all of it takes over (R15).
    async fn record_final_position(&self, consensus: &Consensus<P::Rt, P::Peers>, target: &Target) -> Option<()> {
        let package = &target.package;
        let token = target.token;
        let end = self.describe_copy(consensus, target).await.and_then(|details| details.wal_end);
        let position = end.filter(|end| end.token == token).map(|end| end.position);
        loop {
            let is_leaving = self.ops.is_keeper_leaving.load(Ordering::Relaxed);
            consensus.read(|state| {
                let group = Group::of(state, state.packages.get(package)?)?;
                (!is_leaving && group.is_stop_planned()).then_some(())
            })?;
            let change = Change::Demoted { token, position };
            let command = Command::ChangeReplication { package: package.clone(), revision: LogIndex(0), change };
            let entry = Entry { wall: self.platform.wall(), by: Author::Agent.on(&target.node), command };
            match consensus.submit(entry, RECORD_WITHIN).await {
                // The release needs a leader too, and must not overtake this record.
                Err(ProposeError::NotLeader { .. } | ProposeError::NoLeader { .. } | ProposeError::Unknown { .. }) => {
                    P::Rt::sleep(RECORD_WITHIN).await;
                }
                result => return result.ok().map(drop),
            }
        }
    }

    /// Records a demoted Redis's offset before the release (R19). The monitor repeats a failed attempt while the copy runs.
    async fn record_final_offset(&self, consensus: &Consensus<P::Rt, P::Peers>, target: &Target) -> Option<()> {
        let details = self.describe_copy(consensus, target).await?;
        let command = consensus.read(|state| description(state, &target.package, consensus.node(), details))?;
        let entry = Entry { wall: self.platform.wall(), by: Author::Agent.on(&target.node), command };
        consensus.submit(entry, RECORD_WITHIN).await.ok().map(drop)
    }

    /// Leaves the wait set before a planned stop, so that no commit stalls (R5).
    async fn withdraw(&self, consensus: &Consensus<P::Rt, P::Peers>, target: &Target) {
        let node = consensus.node();
        let package = target.package.clone();
        let revision = consensus.read(|state| {
            let group = Group::of(state, state.packages.get(&package)?)?;
            let is_waited_for = group.copy(node).state != SyncState::Stale && group.primary()?.node != node;
            is_waited_for.then_some(group.stored.revision)
        });
        let Some(revision) = revision else { return };
        let change = Change::Drop { node, is_unfit: false, why: "it is being stopped".to_owned() };
        let command = Command::ChangeReplication { package, revision, change };
        let entry = Entry { wall: self.platform.wall(), by: Author::Agent.on(&target.node), command };
        if consensus.submit(entry, WITHDRAW_WITHIN).await.is_ok() {
            // The primary needs a moment to apply the entry; until then it waits for this copy.
            P::Rt::sleep(WITHDRAW_WITHIN / 10).await;
        }
    }

    /// The resource's own health check.
    pub(crate) async fn check_replica(&self, target: &Target) -> Result<(), String> {
        if let Some(why) = self.update_limits(target).await {
            return Err(why);
        }
        let seen = self.observe(target, None).await?;
        if target.place().is_leased() && !is_promoted(&seen, target) {
            return Err("this node owns the package, but its copy is not running as the primary".to_owned());
        }
        seen.positions.map(drop).ok_or(seen.problem.unwrap_or_else(|| "the service does not answer".to_owned()))
    }

    /// Gives the controller of a script, OCF agent or Redis the current timeout and check. Returns why a changed check has failed.
    async fn update_limits(&self, target: &Target) -> Option<String> {
        // During an update, the owner's supervisor can have another definition than the copy's.
        target
            .resource
            .hold()
            .replicated()
            .filter(|it| !it.capabilities().can_rebuild && !target.place().is_leased())?;
        let check = Box::new(target.resource.check.clone()?);
        let request = Request::Limit { timeout: target.resource.start_timeout, check };
        self.platform.ask_replica(&target.package, self.ops.pid(&target.place())?, request).await.ok()?.problem
    }

    async fn observe(&self, target: &Target, known: Option<Observation>) -> Result<Observation, String> {
        let pid = self.ops.pid(&copy_place(&target.package, &target.resource.name)).ok_or("the copy is not running")?;
        let request = Request::Exchange { orders: None, known: known.map(Box::new) };
        self.platform.ask_replica(&target.package, pid, request).await
    }
}

fn is_promoted(seen: &Observation, target: &Target) -> bool {
    seen.role == Role::Primary && seen.binding.is_some_and(|binding| binding.token == target.token)
}
