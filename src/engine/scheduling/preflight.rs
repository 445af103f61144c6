//! The check before every voluntary stop: a package is moved only if it, and every package that depends on it, can run afterwards.
//!
//! Moves, drains, failback, preemption, restarts and updates all use it. A failover does not, so an outdated readiness report
//! cannot prevent one.
//!
//! - `Preflight::check` lists the conditions on the target. `dependents`: where the packages that stop with it would restart.
//! - `reservations`: the capacity that switchovers in progress still need.
//! - `outage`: the checks before an update or a restart, which have no target.

mod dependents;
mod outage;
mod reservations;

pub(crate) use self::outage::{restart_outage, start_outage, update_outage};
pub(in crate::engine) use self::reservations::{is_reserved, with_restarting};
use crate::engine::lifecycle::everywhere::{LocalHealth, condition};
use crate::engine::lifecycle::rollout::Target;
use crate::engine::model::state::{Desired, PackageEntry};
use crate::engine::replication::Group;
use crate::engine::scheduling::dependencies::{companions, dependents};
use crate::engine::scheduling::occupancy::{Occupancy, fits_anywhere};
use crate::engine::scheduling::placement::readiness::{Cause, Verdict, verdict};
use crate::engine::scheduling::placement::{
    ExcludedNodes, Obstacle, Placement, Ruled, cannot_serve, place_among, stays,
};
use crate::engine::{NodeId, State, WallMillis};

/// The largest replay lag of a switchover's target.
const REPLAY_LAG_MAX_BYTES: u64 = 64 << 20;

/// The nodes to which an operator may move a package. The owner is among the candidates if it is eligible.
pub fn targets(state: &State, entry: &PackageEntry, barred: &ExcludedNodes) -> Placement {
    targets_among(state, entry, barred, &Occupancy::of(state))
}

/// Like [`targets`], for callers that ask about many packages.
pub(crate) fn targets_among<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    barred: &ExcludedNodes,
    occupancy: &Occupancy<'s>,
) -> Placement {
    let Placement { candidates, mut ruled_out } = place_among(state, entry, barred, occupancy);
    let preflight = Preflight { state, barred, backoff_at: None };
    let mut passed = Vec::new();
    for to in candidates {
        let is_owner = entry.is_owned_by(to.node);
        if is_owner {
            passed.push(to);
            continue;
        }
        match stays(state, to.node).and_then(|()| preflight.check(entry, to.node, occupancy, None)) {
            Ok(()) => passed.push(to),
            Err(obstacle) => ruled_out.push(Ruled { name: to.name, obstacle }),
        }
    }
    Placement { candidates: passed, ruled_out }
}

/// The inputs that all checks of one decision share.
pub(crate) struct Preflight<'a, 's> {
    pub state: &'s State,
    pub barred: &'a ExcludedNodes,
    /// The time, for automatic moves. An operator's request is not subject to backoff.
    pub backoff_at: Option<WallMillis>,
}

impl<'s> Preflight<'_, 's> {
    /// Whether moving the package to `node` leaves it and its dependents running. `failed` is a dependent that is down and must
    /// be able to run there too.
    pub(crate) fn check(
        &self,
        entry: &'s PackageEntry,
        node: NodeId,
        occupancy: &Occupancy<'s>,
        failed: Option<&PackageEntry>,
    ) -> Result<(), Obstacle> {
        let state = self.state;
        self.can_start(entry, node)?;
        // A first start of the every-node resources is waited for on the target.
        if condition(entry, node) != Some(LocalHealth::Starting) {
            check_reachable(state, entry, node)?;
        }
        check_copy(state, entry, node)?;
        check_no_unproven_update(state, entry)?;
        if let Some(now) = self.backoff_at {
            check_no_backoff(state, entry, node, now)?;
            if is_reserved(state, entry, node, occupancy, now) {
                return Err(Obstacle::Full { what: "its capacity is reserved for another switchover".to_owned() });
            }
        }
        check_companions_can_follow(state, entry, node)?;
        if entry.needed_by.is_empty() && fits_anywhere(state, entry) {
            return Ok(());
        }
        let occupancy = with_restarting(state, occupancy);
        occupancy.on(node).has_capacity_for(entry, state.capacities.get(&node))?;
        self.check_dependents(entry, node, occupancy, failed)
    }

    /// Whether anything reported by the nodes would fail the start.
    pub(in crate::engine) fn can_start(&self, entry: &PackageEntry, node: NodeId) -> Result<(), Obstacle> {
        match verdict(self.state, entry, node) {
            Verdict::Failing { cause: Cause::Probe | Cause::Duplicate, reason } => {
                Err(Obstacle::Unfit { why: format!("cannot start the package: {reason}") })
            }
            // Placement has already considered the other causes.
            Verdict::Verified | Verdict::Failing { .. } | Verdict::Unknown { .. } => Ok(()),
        }
    }
}

/// A package that serves clients must not move to a node that cannot, because it would only have to move again.
fn check_reachable(state: &State, entry: &PackageEntry, node: NodeId) -> Result<(), Obstacle> {
    let Some(why) = cannot_serve(state, entry, node) else { return Ok(()) };
    let has_nothing_to_lose =
        current_node(state, entry).is_some_and(|current| cannot_serve(state, entry, current).is_some());
    if has_nothing_to_lose {
        return Ok(());
    }
    Err(Obstacle::Unfit { why: format!("cannot serve clients: {why}") })
}

/// Whether the node's copy of a replicated resource is fit for a planned promotion.
fn check_copy(state: &State, entry: &PackageEntry, node: NodeId) -> Result<(), Obstacle> {
    let Some(group) = Group::of(state, entry) else { return Ok(()) };
    let Some(copy) = group.view(node) else { return Ok(()) };
    // A promotion first replays everything, and the service is down meanwhile.
    if copy.stuck {
        return Err(Obstacle::Unfit { why: format!("has a stuck copy: {}", copy.detail().unwrap_or_default()) });
    }
    if copy.lag_bytes.is_some_and(|lag| lag > REPLAY_LAG_MAX_BYTES) {
        let lag = copy.lag().unwrap_or_default();
        return Err(Obstacle::Unfit { why: format!("still has {lag} of replication lag") });
    }
    if let Some(why) = group.disadvantage(node) {
        return Err(Obstacle::Unfit { why: format!("is not ready: {why}") });
    }
    Ok(())
}

/// A new definition of the package or a dependent that fails would fail again on the target, and delay the rollback.
fn check_no_unproven_update(state: &State, entry: &PackageEntry) -> Result<(), Obstacle> {
    if state.rollouts.is_empty() {
        return Ok(());
    }
    for affected in dependents(state, entry).into_iter().chain([entry]) {
        let name = &affected.definition.name;
        let Some(progress) = state.rollout_progress(name) else { continue };
        let is_unproven = progress.undo.is_some() && progress.pending.first() == Some(&Target::Owner);
        if is_unproven && is_in_service(state, affected) {
            return Err(Obstacle::Unfit { why: format!("cannot take over until the update of '{name}' has ended") });
        }
    }
    Ok(())
}

/// An automatic move avoids a node on which a switchover of the package or a companion has recently failed.
fn check_no_backoff(state: &State, entry: &PackageEntry, node: NodeId, now: WallMillis) -> Result<(), Obstacle> {
    let Some(member) = state.nodes.get(&node) else { return Ok(()) };
    for moved in companions(state, entry).into_iter().chain([entry]) {
        if state.is_backing_off(moved, &member.name, now) {
            return Err(Obstacle::Unfit { why: "failed to start the package in a recent switchover".to_owned() });
        }
    }
    Ok(())
}

/// A companion in maintenance is not moved, so it would be left behind.
fn check_companions_can_follow(state: &State, entry: &PackageEntry, node: NodeId) -> Result<(), Obstacle> {
    for companion in companions(state, entry) {
        let name = companion.name();
        let has_to_move = companion.owner.as_ref().is_some_and(|owner| owner.node != node);
        if has_to_move && state.maintenance.of(name).is_some() {
            let why = format!("cannot take over: '{name}' would have to move too, but is in maintenance");
            return Err(Obstacle::Unfit { why });
        }
    }
    Ok(())
}

/// The owner, or the previous owner of a package that is being restarted and has not failed there.
fn current_node(state: &State, entry: &PackageEntry) -> Option<NodeId> {
    if let Some(owner) = &entry.owner {
        return Some(owner.node);
    }
    let (node, origin) = state.origin(entry)?;
    if origin.has_failed_on(entry, &state.nodes.get(&node)?.name) {
        return None;
    }
    Some(node)
}

/// Whether the package runs, or is down only for a switchover in progress. A package in maintenance is not stopped.
fn is_in_service(state: &State, entry: &PackageEntry) -> bool {
    let is_managed = entry.desired == Desired::Running && state.maintenance.of(entry.name()).is_none();
    is_managed && current_node(state, entry).is_some()
}
