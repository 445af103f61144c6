//! Moves a package (the base) when one that must run `with` it (a companion) has failed on its node, and another node can run both.
//!
//! That interrupts a healthy base, so it happens in only two cases:
//!
//! - The companion was healthy until its base moved here. The move is undone.
//! - The companion keeps failing here, and is at least as important as its base.

use super::{Draft, Plan};
use crate::engine::model::state::{Eligibility, Ownership, PackageEntry, State};
use crate::engine::scheduling::dependencies::{companions, priority, unmet_dependency};
use crate::engine::scheduling::placement::{Candidate, stays};
use crate::engine::scheduling::preflight::Preflight;
use crate::engine::scheduling::retry::is_over;
use crate::engine::scheduling::switchover::BACKOFF_MIN;
use crate::engine::{Command, WallMillis};
use crate::package::NodeName;

/// Consecutive failures of a companion before its healthy base is stopped for it.
const FAILURES_BEFORE_MOVE: u32 = 3;

/// Proposes a move for each base that has a failed companion and a better node.
pub(super) fn rescue(draft: &mut Draft<'_>, plan: &mut Plan) {
    for (_, entry) in draft.wanted() {
        let is_base = !entry.needed_by.is_empty() && entry.definition.constraints.with.is_empty();
        if is_base
            && let Some(owner) = draft.unbarred_owner(entry)
            && is_settled(draft, entry, owner)
        {
            move_for_failed_companion(draft, entry, owner, plan);
        }
    }
}

/// Whether the base would otherwise keep running on its owner.
fn is_settled(draft: &Draft<'_>, base: &PackageEntry, owner: &Ownership) -> bool {
    let is_preempted = owner.gives_way.is_some();
    let is_moving = draft.occupancy.seat(base.name()) != Some(owner.node);
    !is_preempted && !is_moving && unmet_dependency(draft.state, base).is_none()
}

/// Moves the base for the first failed companion that has a target.
fn move_for_failed_companion<'s>(draft: &mut Draft<'s>, base: &'s PackageEntry, owner: &Ownership, plan: &mut Plan) {
    let state = draft.state;
    let Some(from) = state.nodes.get(&owner.node) else { return };
    for companion in companions(state, base) {
        if !is_down_after_failure(state, companion, &from.name) {
            continue;
        }
        let Some(to) = choose_target(draft, base, companion, owner, &from.name) else { continue };
        let why = format!(
            "'{}' must run on the same node and failed on {}; {} can run both",
            companion.definition.name, from.name, to.name
        );
        draft.occupancy.put(base, to.node);
        let package = base.name().clone();
        let command = Command::MovePackage { package, token: owner.token, to: to.node, why: why.as_str().into() };
        plan.propose(command, why);
        return;
    }
}

/// Whether the companion has failed on `node`, has no owner, and is not in maintenance.
fn is_down_after_failure(state: &State, companion: &PackageEntry, node: &NodeName) -> bool {
    companion.owner.is_none()
        && matches!(companion.eligibility.get(node), Some(Eligibility::Failed { .. }))
        && state.maintenance.of(companion.name()).is_none()
}

/// Where to move `base` so that `companion` can run. `from` is the name of the owner's node.
fn choose_target<'s>(
    draft: &Draft<'s>,
    base: &'s PackageEntry,
    companion: &'s PackageEntry,
    owner: &Ownership,
    from: &NodeName,
) -> Option<Candidate> {
    let state = draft.state;
    let mut candidates = draft.place(base).candidates;
    // One attempt per node and outage, or a companion that fails everywhere would keep its base moving.
    candidates.retain(|to| to.node != owner.node && to.cannot_serve.is_none() && is_untried(companion, &to.name));

    // The companion was healthy until its base moved here, so the move is undone, regardless of any backoff.
    if let Some((origin, _)) = state.origin(companion)
        && let Some(back) = candidates.iter().find(|to| to.node == origin)
    {
        let preflight = Preflight { backoff_at: None, ..draft.preflight() };
        preflight.check(base, origin, &draft.occupancy, Some(companion)).ok()?;
        return Some(back.clone());
    }

    let keeps_failing = companion.failures.get(from).is_some_and(|failures| failures.count >= FAILURES_BEFORE_MOVE);
    if !keeps_failing {
        return None;
    }
    if priority(state, companion) < base.definition.constraints.priority {
        return None;
    }
    candidates.into_iter().find(|to| {
        !has_failed_recently(companion, &to.name, draft.seen.wall)
            && stays(state, to.node).is_ok()
            && draft.preflight().check(base, to.node, &draft.occupancy, Some(companion)).is_ok()
    })
}

/// Whether the companion has not failed on `node` during its present outage.
fn is_untried(companion: &PackageEntry, node: &NodeName) -> bool {
    let Some(failures) = companion.failures.get(node) else { return true };
    companion.failing_since.is_some_and(|outage_began| failures.last < outage_began)
}

fn has_failed_recently(companion: &PackageEntry, node: &NodeName, now: WallMillis) -> bool {
    companion.failures.get(node).is_some_and(|failures| !is_over(BACKOFF_MIN, failures.last, now))
}
