//! Turns the observations of one node's copy into log entries. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use super::redis::completeness::Acknowledgements;
use super::{
    Binding, Change, Claim, Content, CopyId, CopyReport, Group, Observation, Password, Positions, Role, SyncState,
    UNKNOWN_POSITION,
};
use crate::engine::apply::clip;
use crate::engine::base::backoff::Backoff;
use crate::engine::{Command, Feature, NodeId, State, VoterTime};
use crate::package::PackageName;
use crate::package::kind::ReplicationMode;

/// Interval of the primary's reports of floor and lag.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);
/// A lag that changes by this much, and by half of its value, is reported sooner.
const LAG_STEP_BYTES: u64 = 1 << 20;
/// Limits the entries for a changing lag or activity, such as the progress of a clone.
const ACTIVITY_EVERY: Duration = Duration::from_secs(1);
/// With `links`, a primary that has lost its `listen` network keeps quorum. Dropping its replicas before the nodes have reported
/// that loss would prevent the switchover.
const ISOLATION_KNOWN_WITHIN: Duration = Duration::from_secs(4);
/// Each join of a flapping copy stalls commits, so the pause before it doubles.
const JOIN_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(60) };
/// Only the primary is in sync during a handover, so automatic ones are rare.
const HAND_OVER_EVERY: Duration = Duration::from_secs(10);

/// The timers of one agent for one copy.
#[derive(Clone, Debug, Default)]
pub struct Monitor {
    progress: BTreeMap<CopyId, Progress>,
    acknowledgements: Acknowledgements,
    progress_reported: Option<VoterTime>,
    activity_reported: Option<VoterTime>,
    handed_over: Option<VoterTime>,
    /// When this copy was last a member, under which claim, and the pause before it joins again.
    membership: Option<(VoterTime, Claim)>,
    join_pause: Duration,
    joined: Option<VoterTime>,
    /// When this copy began to wait for the other copies' reports, and under which binding.
    awaits_rivals: Option<(VoterTime, Binding)>,
}

/// What the primary's readings have shown of one copy in the wait set.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The latest reading that was evaluated.
    reading: u64,
    flushed: u64,
    /// It outlasts the connection, because the lag of a disconnected copy keeps growing.
    replayed: Option<u64>,
    /// The times of the first and the latest of consecutive readings without progress. Only readings count, because a hung
    /// primary delivers none, and dropping its healthy replica would prevent the failover.
    stalled: Option<(VoterTime, VoterTime)>,
}

impl Monitor {
    /// The entries to propose, the most urgent first. `password` is called only for the seed of a new data set.
    pub(crate) fn decide(
        &mut self,
        state: &State,
        (package, me): (&PackageName, NodeId),
        seen: &Observation,
        now: VoterTime,
        password: impl FnOnce() -> Password,
    ) -> Vec<Command> {
        let Some(group) = state.packages.get(package).and_then(|entry| Group::of(state, entry)) else {
            return Vec::new();
        };
        let is_primary = group.primary().is_some_and(|claim| claim.node == me && seen.binding == Some(claim.binding));
        let change = match &seen.positions {
            Some(positions) if is_primary && seen.role == Role::Primary => self.lead(group, me, seen, positions, now),
            Some(_) | None => {
                self.progress.clear();
                self.acknowledgements = Acknowledgements::default();
                let seed = || {
                    let is_new = group.capabilities.manages_files && !group.is_seeded() && group.is_new();
                    let is_due = is_new
                        && !group.lacks_nodes()
                        && group.listed().find(|node| !group.is_follower(*node)) == Some(me);
                    is_due.then(|| Change::Seed { node: me, accept_loss: false, password: password() })
                };
                seed()
                    .or_else(|| withdraw(group, me, seen))
                    .or_else(|| self.claim_once_compared(group, me, seen, now))
                    .or_else(|| self.follow(group, me, seen, now))
            }
        };
        let mut changes: Vec<_> = change.into_iter().chain(self.report(group, me, seen, now)).collect();
        // A restarting primary relies on the report of each copy that has joined.
        changes.sort_by_key(|change| !group.capabilities.can_rebuild && matches!(change, Change::Join { .. }));
        let revision = group.stored.revision;
        changes
            .into_iter()
            .map(|change| Command::ChangeReplication { package: package.clone(), revision, change })
            .collect()
    }

    /// The claim, once the reports that decide between Redis copies have arrived (R19, R20).
    fn claim_once_compared(
        &mut self,
        group: Group<'_>,
        me: NodeId,
        seen: &Observation,
        now: VoterTime,
    ) -> Option<Change> {
        let claim = claim(group, me, seen)?;
        if group.lacks_own_report(me) {
            return None;
        }
        let Some(limit) = group.wait_for_rivals(me) else { return Some(claim) };
        let binding = seen.binding?;
        self.awaits_rivals.take_if(|(_, earlier)| *earlier != binding);
        let (since, _) = *self.awaits_rivals.get_or_insert((now, binding));
        (now.since(since) >= limit).then_some(claim)
    }

    /// Shrinks and grows the wait set.
    fn lead(
        &mut self,
        group: Group<'_>,
        me: NodeId,
        seen: &Observation,
        positions: &Positions,
        now: VoterTime,
    ) -> Option<Change> {
        let others: Vec<NodeId> = group.members().filter(|node| *node != me).collect();
        self.progress.retain(|id, _| others.iter().any(|node| group.copy(*node).id == Some(*id)));
        for node in others.iter().copied() {
            if !group.listed().any(|listed| listed == node) {
                return Some(Change::Drop { node, is_unfit: true, why: "its node is no longer listed".to_owned() });
            }
            if group.is_follower(node) {
                return Some(Change::Drop { node, is_unfit: true, why: "it is now a follower".to_owned() });
            }
            if let Some(why) = self.silence(group, [me, node], seen, now)
                && group.can_spare(node)
            {
                return Some(Change::Drop { node, is_unfit: false, why });
            }
        }
        if group.tracks_replicas() {
            self.acknowledgements.record(group, seen.readings, positions, now);
            let mut replicas = group.listed().filter(|node| *node != me);
            if let Some(change) = replicas.find_map(|node| self.acknowledgements.change(group, node)) {
                return Some(change);
            }
        }
        if group.capabilities.promotes_by_position {
            return self.report_progress(group, &others, positions, now);
        }
        if group.capabilities.mode == ReplicationMode::Async {
            return None;
        }
        let passed = seen.past_barrier();
        let is_in_force = seen.barrier.is_some_and(|barrier| barrier.revision == group.stored.revision);
        let is_ready = |node: &NodeId| {
            let copy = group.copy(*node);
            copy.state == SyncState::Joining && copy.id.is_some_and(|id| passed.contains(&id))
        };
        if is_in_force && let Some(node) = others.iter().copied().find(is_ready) {
            self.progress_reported = None;
            return Some(Change::Admit { node });
        }
        if let Some(node) = group.better_acknowledger()
            && self.handed_over.is_none_or(|at| now.since(at) >= HAND_OVER_EVERY)
        {
            self.handed_over = Some(now);
            return Some(Change::HandOver { node });
        }
        self.report_progress(group, &others, positions, now)
    }

    /// Why a member is considered lost.
    fn silence(
        &mut self,
        group: Group<'_>,
        [me, node]: [NodeId; 2],
        seen: &Observation,
        now: VoterTime,
    ) -> Option<String> {
        if !group.is_up(node) {
            return Some("its node is down".to_owned());
        }
        if group.is_going_down(node) {
            return Some("its node is shutting down".to_owned());
        }
        // A claim keeps such a copy that was being stopped at the time.
        if group.capabilities.promotes_by_position && !group.runs_copy(node) {
            return Some("it is stopped".to_owned());
        }
        if group.capabilities.mode != ReplicationMode::Sync || group.state.is_isolated(me) {
            return None;
        }
        let id = group.copy(node).id?;
        let positions = seen.positions.as_ref()?;
        let follower = positions.followers.get(&id);
        let progress = self.progress.entry(id).or_default();
        if std::mem::replace(&mut progress.reading, seen.readings) != seen.readings {
            match follower.filter(|it| it.flushed > progress.flushed || it.flushed >= positions.current) {
                Some(follower) => (progress.flushed, progress.stalled) = (follower.flushed, None),
                None => progress.stalled = Some((progress.stalled.map_or(now, |(first, _)| first), now)),
            }
        }
        let (first, latest) = progress.stalled?;
        let ttl = group.state.cluster.as_ref()?.profile.ttl();
        let what = if follower.is_some() { "has confirmed no writes" } else { "has been disconnected" };
        let has_links = !group.state.nodes.get(&me)?.links.is_empty();
        let may_be_isolated = has_links && !group.state.is_isolated(node);
        let limit = ttl.duration() + if may_be_isolated { ISOLATION_KNOWN_WITHIN } else { Duration::ZERO };
        (latest.since(first) >= limit).then(|| format!("it {what} for {ttl}"))
    }

    fn report_progress(
        &mut self,
        group: Group<'_>,
        others: &[NodeId],
        positions: &Positions,
        now: VoterTime,
    ) -> Option<Change> {
        let mut replayed = BTreeMap::new();
        for node in others {
            let id = group.copy(*node).id?;
            let progress = self.progress.entry(id).or_default();
            progress.replayed = positions.followers.get(&id).map(|it| it.replayed).or(progress.replayed);
            replayed.insert(*node, progress.replayed?);
        }
        // Replayed positions are ends of records. A flushed one can be within a record that is never completed.
        let floor = match group.capabilities.mode {
            ReplicationMode::Sync if group.capabilities.has_common_positions => {
                replayed.values().copied().min().unwrap_or(positions.recoverable).min(positions.current)
            }
            ReplicationMode::Sync | ReplicationMode::Async => 0,
        };
        let asynchronous = group.listed().filter(|node| group.is_follower(*node) || group.is_spare(*node));
        let asynchronous =
            asynchronous.filter_map(|node| Some((node, positions.followers.get(&group.content(node).id()?)?.replayed)));
        let lags: BTreeMap<_, _> = replayed
            .into_iter()
            .chain(asynchronous)
            .map(|(node, at)| (node, positions.current.saturating_sub(at)))
            .collect();
        let has_jumped = lags.iter().any(|(node, lag)| {
            let stored = group.copy(*node).lag.unwrap_or_default();
            lag.abs_diff(stored) >= LAG_STEP_BYTES.max(stored / 2)
        });
        let interval = if has_jumped { ACTIVITY_EVERY } else { PROGRESS_EVERY };
        if self.progress_reported.is_some_and(|at| now.since(at) < interval) {
            return None;
        }
        self.progress_reported = Some(now);
        let is_news = floor > group.stored.floor || lags.iter().any(|(node, lag)| group.copy(*node).lag != Some(*lag));
        is_news.then_some(Change::Progress { floor, lags })
    }

    /// Brings a stale copy back.
    fn follow(&mut self, group: Group<'_>, me: NodeId, seen: &Observation, now: VoterTime) -> Option<Change> {
        // Only that primary can tell when the copy has caught up (R22).
        if group.tracks_replicas() {
            return None;
        }
        let primary = group.primary().filter(|claim| claim.node != me)?;
        let copy = group.copy(me);
        if copy.state != SyncState::Stale {
            if self.membership.replace((now, primary)).is_none_or(|(_, claim)| claim != primary) {
                (self.joined, self.join_pause) = (None, Duration::ZERO);
            }
            self.joined.get_or_insert(now);
            return None;
        }
        if let Some(joined) = self.joined.take() {
            let was_stable = now.since(joined) >= JOIN_BACKOFF.max;
            let pause = JOIN_BACKOFF.after(self.join_pause);
            self.join_pause = if was_stable { Duration::ZERO } else { pause };
        }
        if copy.rebuild.is_some_and(|rebuild| rebuild.index > seen.rebuilt) {
            return None;
        }
        if seen.needs_rebuild {
            let is_allowed = !group.is_foreign(me, seen.content)
                && !group.is_being_adopted(me)
                && group.state.maintenance.of(group.entry.name()).is_none();
            return is_allowed.then_some(Change::Rebuild { node: me, replace: false });
        }
        let is_pausing = self.membership.is_some_and(|(at, claim)| claim == primary && now.since(at) < self.join_pause);
        let is_successor = group.history().successor == Some(me);
        let may_join = (is_successor || !is_pausing)
            && !group.is_follower(me)
            && !group.is_going_down(me)
            && group.has_vacancy_for(me);
        let following = seen.following.filter(|claim| *claim == primary.index && may_join)?;
        Some(Change::Join { node: me, copy: seen.content.id()?, following, rebuilt: seen.rebuilt })
    }

    fn report(&mut self, group: Group<'_>, me: NodeId, seen: &Observation, now: VoterTime) -> Option<Change> {
        // A new controller knows nothing yet, and the previous report is more useful.
        // A script reports at once, because other copies act on its having stopped.
        if group.capabilities.can_rebuild && seen.content == Content::Unknown && seen.problem.is_none() {
            return None;
        }
        let stored = group.stored.reports.get(&me);
        let report = CopyReport {
            role: seen.role,
            content: if seen.content == Content::Unknown && !group.capabilities.can_rebuild {
                group.content(me)
            } else {
                seen.content
            },
            // A new controller knows the port only once it has started the server.
            port: seen.port.or(stored.and_then(|it| it.port)),
            is_following: seen.following.is_some(),
            activity: seen.activity.as_deref().map(clip),
            problem: seen.problem.as_deref().map(clip),
        };
        let is_minor = stored.is_some_and(|it| CopyReport { activity: it.activity.clone(), ..report.clone() } == *it);
        let is_too_soon = is_minor && self.activity_reported.is_some_and(|at| now.since(at) < ACTIVITY_EVERY);
        if stored == Some(&report) || is_too_soon || seen.role == Role::Changing {
            return None;
        }
        self.activity_reported = Some(now);
        Some(Change::Report { node: me, report })
    }
}

/// Takes this node's copy out of the in-sync set if it is not what the log says.
fn withdraw(group: Group<'_>, me: NodeId, seen: &Observation) -> Option<Change> {
    let primary = group.primary().map(|claim| claim.node);
    let is_needed = match group.capabilities.mode {
        ReplicationMode::Sync => !group.in_sync().any(|node| node != me),
        ReplicationMode::Async => primary.is_none(),
    };
    if group.copy(me).state == SyncState::Stale || is_needed || primary == Some(me) {
        return None;
    }
    let why = match group.is_replaced(me, seen.content) {
        true if group.capabilities.mode == ReplicationMode::Async => "it has restarted",
        true if group.capabilities.has_one_acknowledger => {
            "it has restarted or lost its relay log, or its data was replaced"
        }
        true => "its data was wiped, replaced or outdated",
        false if group.has_outside_writes(me) => "it has commits that were made outside pkgctl",
        false if is_reverted(group, seen) => "its data was reverted to an older state",
        // With `min_copies`, the primary would wait for this copy for ever.
        false if group.capabilities.manages_files && seen.needs_rebuild && primary.is_some() => {
            "it cannot follow the primary"
        }
        false => return None,
    };
    Some(Change::Drop { node: me, is_unfit: true, why: why.to_owned() })
}

/// Whether the copy is below the floor. Only a promotion candidate is checked; any other replica catches up from the
/// primary.
fn is_reverted(group: Group<'_>, seen: &Observation) -> bool {
    let is_behind = |positions: &Positions| positions.is_replay_idle && positions.current < group.stored.floor;
    seen.binding.is_some()
        && (seen.role == Role::Replica || starts_directly(group, seen))
        && seen.positions.as_ref().is_some_and(is_behind)
}

/// Whether a stopped database has verified its log, and would start as a primary without a promotion.
fn starts_directly(group: Group<'_>, seen: &Observation) -> bool {
    group.capabilities.manages_files
        && seen.role == Role::Stopped
        && seen.positions.as_ref().is_some_and(|it| it.is_replay_idle)
}

fn claim(group: Group<'_>, me: NodeId, seen: &Observation) -> Option<Change> {
    let binding = seen.binding.filter(|binding| group.token() == Some(binding.token))?;
    let Content::Data { dataset, id: Some(copy) } = seen.content else { return None };
    let is_direct = starts_directly(group, seen);
    let position = seen.positions.as_ref()?.current;
    let required = group.required_handover(me).map_or(0, |(_, position)| position).max(group.stored.floor);
    let is_ready = (seen.role == Role::Replica || is_direct) && position >= required;
    let is_claimed = group.primary().is_some_and(|claim| claim.binding == binding);
    let was_primary = group.stored.claim.is_some_and(|claim| claim.node == me);
    // The replicas lack what was written while the package was halted, so they must not stay in sync.
    let has_moved_ahead = group.history().final_position.is_some_and(|end| position > end);
    let change = if is_direct && was_primary && !has_moved_ahead && group.state.supports(Feature::PrimaryResume) {
        Change::Resume { binding, copy }
    } else {
        Change::Claim { binding, copy, dataset }
    };
    (is_ready && !is_claimed && group.refusal(me, seen.content).is_none()).then_some(change)
}

/// Why waiting for the promotion of this copy is pointless.
pub(crate) fn promotion_blocker(
    state: &State,
    package: &PackageName,
    me: NodeId,
    seen: &Observation,
) -> Option<String> {
    let group = Group::of(state, state.packages.get(package)?)?;
    // The log may still say that the node is empty when it has just created the data set.
    let refusal = if seen.activity.is_none() { group.refusal(me, seen.content) } else { None };
    let why = refusal.or_else(|| is_reverted(group, seen).then(|| "has a copy that was reverted".to_owned()));
    let why = why.or_else(|| missing_handover(group, me, seen));
    let failure = if seen.role == Role::Stopped && !seen.is_in_use { seen.problem.clone() } else { None };
    why.map(|why| format!("{} {why}", state.name_of(me))).or(failure)
}

/// Why a candidate yields to the last primary (R15). The text follows the node's name.
fn missing_handover(group: Group<'_>, me: NodeId, seen: &Observation) -> Option<String> {
    let (primary, required) = group.required_handover(me)?;
    let positions = seen.positions.as_ref().filter(|it| it.is_replay_idle && seen.binding.is_some())?;
    let primary = group.state.name_of(primary);
    match required.saturating_sub(positions.current) {
        0 => None,
        _ if required == UNKNOWN_POSITION => Some(format!(
            "may lack commits, because {primary} did not stop gracefully, so {primary} remains the primary"
        )),
        missing => Some(format!(
            "did not receive the last {} kB of WAL in time, so {primary} remains the primary; retry once the lag is lower, \
             or raise stop_timeout",
            missing.div_ceil(1000)
        )),
    }
}

impl Group<'_> {
    /// Whether an intact member may be dropped. Below `min_copies`, commits wait anyway, and it remains promotable.
    pub(crate) fn can_spare(self, node: NodeId) -> bool {
        self.copy(node).state != SyncState::InSync || self.in_sync().count() > self.capabilities.min_copies as usize
    }

    /// Whether a replica is about to stop with its node. If the primary's node shuts down too, the replica is kept: no commit is
    /// left to wait for it, and it may be the first to return.
    pub(crate) fn is_going_down(self, node: NodeId) -> bool {
        let is_stopping =
            |node| self.state.session_of(node).and_then(|it| self.state.ending.get(&it)).is_some_and(|it| it.stops);
        self.state.is_departing(node)
            || (is_stopping(node) && self.primary().is_some_and(|claim| !is_stopping(claim.node)))
    }

    /// Whether the primary is yet to drop a replica that is about to stop.
    pub(crate) fn awaits_drop(self, node: NodeId) -> bool {
        let has_other_primary = self.primary().is_some_and(|claim| claim.node != node);
        has_other_primary
            && self.copy(node).state != SyncState::Stale
            && self.is_going_down(node)
            && self.can_spare(node)
    }

    /// Whether only an operator may have this content overwritten.
    pub(super) fn is_foreign(self, node: NodeId, content: Content) -> bool {
        let is_known = self.stored.copies.contains_key(&node);
        match content {
            _ if !self.capabilities.manages_files => false,
            Content::Unknown | Content::Empty => false,
            Content::Damaged => !is_known,
            Content::Data { dataset, .. } => !is_known || self.stored.dataset.is_some_and(|ours| ours != dataset),
        }
    }
}
