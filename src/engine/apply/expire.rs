//! Expires an unresponsive session and reassigns its packages in a single entry (rule 12).

use std::collections::BTreeSet;

use itertools::Itertools;

use super::step::{NewEvent, Step};
use crate::engine::apply::wording;
use crate::engine::lease::majority;
use crate::engine::model::command::Takeover;
use crate::engine::model::state::{Desired, Eligibility, PackageEntry};
use crate::engine::reporting::event::{EventKind, Timeline};
use crate::engine::reporting::marker::Marker;
use crate::engine::scheduling::dependencies::unmet_dependency;
use crate::engine::{Feature, Incarnation, NodeId, Rejected, Reply, SessionId, State};
use crate::package::{NodeName, PackageName};

/// Enforces rule 12 without trusting any earlier check: the session is live, the agreements of current incarnations
/// form a majority of every unretired lease set, and each takeover is valid. Otherwise nothing changes.
pub(super) fn expire(
    step: &mut Step,
    session: SessionId,
    agreed: &[(NodeId, Incarnation)],
    moves: &[Takeover],
    timeline: Timeline,
) -> Result<Reply, Rejected> {
    let node = step.live(session)?;
    super::keep_running::check_may_expire(step, session, node)?;
    let voters = majority::current(step.state, agreed, &step.rules);
    majority::of_every_set(step.state, &voters, &step.rules).map_err(|missing| match missing.set {
        Some(set) => Rejected::NoMajority { set, have: missing.have, needed: missing.needed },
        None => Rejected::Invalid("cannot expire a lease: the cluster has no lease voters yet".to_owned()),
    })?;
    let targets = check_moves(step, session, moves)?;
    let why = wording::owner_lost(step.state.level, step.state.name_of(node), session);
    let shutdown = super::reboot::session_ends(step, node, session);
    let unowned = step.end_session(session, &why);
    let left: Vec<PackageName> =
        unowned.iter().filter(|package| moves.iter().all(|m| m.package != **package)).cloned().collect();
    super::fence::await_fencing(step, node, session, &left);
    record_expiry(step, session, node, &voters, timeline, shutdown);
    for (takeover, to) in moves.iter().zip(targets) {
        step.give(&takeover.package, takeover.to, to, &takeover.why);
        let name = step.name(to);
        let mut event = NewEvent::new(EventKind::TakenOver, takeover.why.clone()).package(&takeover.package).node(name);
        event.timeline = Some(timeline);
        step.record(event);
    }
    for package in &left {
        record_unowned(step, package, node, &why);
    }
    super::owed_stop::lease_expired(step, node, session, &unowned);
    // A package with an eligible node that is up is not halted: it starts there as soon as it can.
    let is_alone = |package: &PackageName| {
        step.state.packages.get(package).is_some_and(|entry| !has_live_eligible_node(step.state, entry))
    };
    let alone: Vec<PackageName> = left.into_iter().filter(is_alone).collect();
    step.halt_unless_autostart(&alone);
    Ok(Reply::Done)
}

/// Records that a package has lost its owner `node`. From level 6 on, the event shows whether it only waits for a dependency.
pub(super) fn record_unowned(step: &mut Step, package: &PackageName, node: NodeId, why: &str) {
    let state = &*step.state;
    let can_follow = |entry: &&PackageEntry| {
        state.supports(Feature::DependencyWaitEvents)
            && entry.desired == Desired::Running
            && !state.awaiting.contains_key(package)
            && has_live_eligible_node(state, entry)
    };
    let why = match state.packages.get(package).filter(can_follow).and_then(|entry| unmet_dependency(state, entry)) {
        Some(unmet_dependency) => {
            format!("{} after the loss of {}: {unmet_dependency}", Marker::AwaitsBase, state.name_of(node))
        }
        // The notification must say what to do, because no device will end the wait.
        None if state.supports(Feature::ConfirmedTakeovers) && !state.has_fence_device(node) => {
            state.fence_wait(package).map_or_else(|| why.to_owned(), |wait| format!("{why}; {wait}"))
        }
        None => why.to_owned(),
    };
    step.record(NewEvent::new(EventKind::Unowned, why).package(package).node(step.name(node)));
}

/// Whether any of the package's eligible nodes is up.
fn has_live_eligible_node(state: &State, entry: &PackageEntry) -> bool {
    let up = |name: &NodeName| state.node_named(name).is_some_and(|node| state.session_of(node).is_some());
    entry.eligibility.iter().any(|(name, eligibility)| *eligibility == Eligibility::Eligible && up(name))
}

/// Checks that the expiring session owns each package with the given token, and that each target is live and may own
/// it. Returns the target nodes.
fn check_moves(step: &Step, session: SessionId, moves: &[Takeover]) -> Result<Vec<NodeId>, Rejected> {
    let mut seen = BTreeSet::new();
    let mut targets = Vec::with_capacity(moves.len());
    for takeover in moves {
        let package = &takeover.package;
        if !seen.insert(package) {
            return Err(Rejected::Invalid(format!("internal error: one failover moves package '{package}' twice")));
        }
        let entry = step.package(package)?;
        let owner = entry.owner.as_ref().filter(|o| o.session == session);
        let owner = owner.ok_or_else(|| Rejected::NotOwner { package: package.clone(), session })?;
        if owner.token != takeover.token {
            let current = owner.token;
            let given = takeover.token;
            return Err(Rejected::TokenMoved { package: package.clone(), current, given });
        }
        let to = step.live(takeover.to)?;
        if takeover.to == session {
            return Err(Rejected::SessionNotLive { session });
        }
        let node = owner.node;
        if step.state.takeover_wait(package, node, session).is_some() {
            return Err(Rejected::AwaitsFencing { package: package.clone(), node: step.state.name_of(node) });
        }
        super::package::check_maintenance(step, package)?;
        step.may_own(package, to)?;
        targets.push(to);
    }
    Ok(targets)
}

fn record_expiry(
    step: &mut Step,
    session: SessionId,
    node: NodeId,
    voters: &BTreeSet<NodeId>,
    timeline: Timeline,
    shutdown: Option<String>,
) {
    let names = voters.iter().filter_map(|voter| step.name(*voter)).join(", ");
    let name = step.name(node);
    let who = name.as_ref().map_or_else(|| format!("node {node}"), ToString::to_string);
    let why = shutdown.unwrap_or_else(|| wording::lease_expired(step.state.level, who, names, session));
    let mut event = NewEvent::new(EventKind::Expired, why).node(name);
    event.timeline = Some(timeline);
    step.record(event);
}
