//! Applies switchovers, assignments, releases and owners' reports. An ownership ends only when its holder releases it
//! or its session ends (rule 21).

use super::step::{NewEvent, Step, clip};
use crate::engine::apply::wording;
use crate::engine::model::command::{RESOURCES_MAX, ReleaseOutcome};
use crate::engine::model::state::{Eligibility, Ownership, Phase, PhaseReport, ResourceReport, Switchover};
use crate::engine::reporting::event::{EventKind, ResourceStep};
use crate::engine::reporting::marker::forced_stop;
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::occupancy::{Occupancy, Owners};
use crate::engine::scheduling::retry::Failures;
use crate::engine::{Feature, NodeId, Rejected, Reply, SessionId, Token};
use crate::package::{Millis, NodeName, PackageName};

/// A planned switchover: the owner sees `moving_to`, stops, and its release hands the package over.
pub(super) fn switch(
    step: &mut Step,
    package: &PackageName,
    token: Token,
    to: NodeId,
    why: &Reason,
    displaced: &[(PackageName, Token)],
) -> Result<Reply, Rejected> {
    super::package::check_maintenance(step, package)?;
    let owner = current(step, package, token)?;
    if owner.node == to || owner.moving_to.as_ref().is_some_and(|m| m.to == to) {
        return Ok(Reply::Already);
    }
    let name = step.may_own(package, to)?;
    if live_session_of(step, to).is_none() {
        let why = "its keeper is not up".to_owned();
        return Err(Rejected::NotEligible { package: package.clone(), node: name, why });
    }
    let entry = step.package(package)?;
    let mut occupancy = Occupancy::against(step.state, entry);
    for (other, token) in displaced {
        super::package::check_maintenance(step, other)?;
        let owner = current(step, other, *token)?;
        if owner.node != to || owner.moving_to.is_some() || owner.gives_way.is_some() {
            return Err(Rejected::Invalid(format!("package '{other}' is already moving; try again")));
        }
        occupancy.take(other);
    }
    // Another move may have occupied the target since this one was planned.
    if step.state.supports(Feature::CheckedSwitchovers)
        && let Err(obstacle) = occupancy.on(to).has_capacity_for(entry, step.state.capacities.get(&to))
    {
        return Err(Rejected::NotEligible { package: package.clone(), node: name, why: format!("it {obstacle}") });
    }
    if let Some(owner) = &mut step.package_mut(package)?.owner {
        owner.moving_to = Some(Switchover { to, why: why.clipped() });
    }
    step.record(NewEvent::new(EventKind::Moving, why.clone()).package(package).node(Some(name.clone())));
    for (other, token) in displaced {
        give_way(step, other, *token, &Reason::GivesWay { to: package.clone(), node: name.clone() })?;
        step.state.displaced.insert(other.clone(), *token);
    }
    Ok(Reply::Done)
}

/// Makes the owner stop the package in favour of a more important one. The leader chooses the next owner later.
pub(super) fn give_way(step: &mut Step, package: &PackageName, token: Token, why: &Reason) -> Result<Reply, Rejected> {
    super::package::check_maintenance(step, package)?;
    let owner = current(step, package, token)?;
    if owner.gives_way.is_some() {
        return Ok(Reply::Already);
    }
    let name = step.name(owner.node);
    if let Some(owner) = &mut step.package_mut(package)?.owner {
        owner.gives_way = Some(why.clipped());
    }
    step.record(NewEvent::new(EventKind::Preempted, why.clone()).package(package).node(name));
    Ok(Reply::Done)
}

/// Gives an unowned package to a live session.
pub(super) fn assign(
    step: &mut Step,
    package: &PackageName,
    last: Token,
    session: SessionId,
    why: &Reason,
) -> Result<Reply, Rejected> {
    super::package::check_maintenance(step, package)?;
    let entry = step.package(package)?;
    if entry.owner.is_some() {
        return Err(Rejected::Owned { package: package.clone() });
    }
    if entry.last_token != last {
        return Err(Rejected::TokenMoved { package: package.clone(), current: entry.last_token, given: last });
    }
    super::fence::check_not_awaiting_fencing(step, package)?;
    let node = step.live(session)?;
    let name = step.may_own(package, node)?;
    step.give(package, session, node, why);
    step.record(NewEvent::new(EventKind::Assigned, why.clone()).package(package).node(Some(name)));
    Ok(Reply::Token(step.state.token_at(step.index)))
}

/// The holder ends its ownership (rules 20 and 21). A planned move is completed in the same entry, if its target can
/// still own the package.
pub(super) fn release(
    step: &mut Step,
    package: &PackageName,
    token: Token,
    session: SessionId,
    outcome: &ReleaseOutcome,
    steps: &[ResourceStep],
) -> Result<Reply, Rejected> {
    let owner = current(step, package, token)?;
    if owner.session != session {
        return Err(Rejected::NotOwner { package: package.clone(), session });
    }
    let moving_to = owner.moving_to.clone();
    let node = owner.node;
    let holder = step.member(node)?;
    match outcome {
        ReleaseOutcome::Failed { .. } => super::copy_history::failed(step.state, package, node),
        ReleaseOutcome::Stopped => super::copy_history::stopped(step.state, package),
    }
    super::switchover::releasing(step, package, &holder, outcome);
    super::recovery::releasing(step, package, &holder, outcome);
    end_ownership(step, package, &holder, outcome, steps)?;
    let Some(switch) = moving_to else { return Ok(Reply::Done) };
    let Some(next) = live_session_of(step, switch.to) else { return Ok(Reply::Done) };
    let Ok(name) = step.may_own(package, switch.to) else { return Ok(Reply::Done) };
    // The planner assigns the package once the other one has stopped.
    let entry = step.package(package)?;
    if step.state.supports(Feature::Displacement) && !Owners::against(step.state, entry).is_separate(entry, switch.to) {
        return Ok(Reply::Done);
    }
    step.give(package, next, switch.to, &switch.why);
    step.record(NewEvent::new(EventKind::Moved, switch.why).package(package).node(Some(name)));
    Ok(Reply::Token(step.state.token_at(step.index)))
}

fn end_ownership(
    step: &mut Step,
    package: &PackageName,
    holder: &NodeName,
    outcome: &ReleaseOutcome,
    steps: &[ResourceStep],
) -> Result<(), Rejected> {
    let was_forced = step.package(package)?.report.as_ref().is_some_and(|last| forced_stop(&last.note).is_some());
    let event = match outcome {
        ReleaseOutcome::Stopped if was_forced && step.state.supports(Feature::ForcedStopEvents) => {
            NewEvent::new(EventKind::Released, format!("{holder} stopped the package by force"))
        }
        ReleaseOutcome::Stopped => {
            NewEvent::new(EventKind::Released, wording::stopped_gracefully(step.state.level, holder))
        }
        ReleaseOutcome::Failed { reason } => NewEvent::new(EventKind::Failed, format!("failed on {holder}: {reason}")),
    };
    let cause = step.cause(&event.why.to_string());
    let since = step.wall;
    let counts = step.state.supports(Feature::FailureBackoff);
    super::jobs::ownership_ends(step, package);
    let entry = step.package_mut(package)?;
    entry.owner = None;
    entry.report = None;
    entry.unowned = Some(cause);
    match outcome {
        ReleaseOutcome::Stopped => {}
        ReleaseOutcome::Failed { reason } => match entry.eligibility.get_mut(holder) {
            Some(eligibility @ (Eligibility::Eligible | Eligibility::NotRun | Eligibility::Failed { .. })) => {
                *eligibility = Eligibility::Failed { since, reason: clip(reason) };
                if counts {
                    entry.failing_since = entry.failing_since.or(Some(since));
                    let row = Failures::one_more(entry.failures.get(holder).copied(), since);
                    entry.failures.insert(holder.clone(), row);
                }
            }
            // An operator's withdrawal takes precedence: only `run` makes the node eligible again.
            Some(Eligibility::Withdrawn { .. }) | None => {}
        },
    }
    // This was the holder's first failure, and no eligible node remains.
    let is_last = matches!(outcome, ReleaseOutcome::Failed { .. })
        && entry.failures.get(holder).is_some_and(|failures| failures.count == 1)
        && !entry.eligibility.values().any(|eligibility| *eligibility == Eligibility::Eligible);
    step.record(event.steps(steps).package(package).node(Some(holder.clone())));
    if is_last {
        let why = wording::failed_everywhere(step.state.level);
        step.record(NewEvent::new(EventKind::FailedEverywhere, why).package(package));
    }
    Ok(())
}

/// The fields of an owner's progress report.
pub(super) struct OwnerReport<'a> {
    pub phase: Phase,
    pub resources: &'a [ResourceReport],
    pub after: Millis,
    pub note: &'a str,
    pub steps: &'a [ResourceStep],
}

/// Stores the owner's progress. A report never affects ownership.
pub(super) fn report(
    step: &mut Step,
    package: &PackageName,
    token: Token,
    reported: &OwnerReport,
) -> Result<Reply, Rejected> {
    let node = current(step, package, token)?.node;
    let wall = step.wall;
    let resources = stored_resources(reported.resources);
    let entry = step.package_mut(package)?;
    // A report is resent if its reply was lost.
    let again = |r: &PhaseReport| r.token == token && r.has_content(reported.phase, reported.resources, reported.note);
    if entry.report.as_ref().is_some_and(again) {
        return Ok(Reply::Already);
    }
    let same_phase = entry.report.as_ref().filter(|r| r.phase == reported.phase);
    let since = same_phase.map_or(wall, |r| r.since);
    let what = if same_phase.is_some() { EventKind::Report } else { event_of(reported.phase) };
    if reported.phase == Phase::Running {
        entry.failing_since = None;
    }
    entry.report = Some(PhaseReport { token, phase: reported.phase, since, resources, note: clip(reported.note) });
    if reported.phase == Phase::Running {
        super::switchover::running(step.state, package, node);
    }
    if let Some(owner) = step.name(node) {
        super::recovery::reported(step, package, &owner, reported);
    }
    let mut event = NewEvent::new(what, reported.note).steps(reported.steps).package(package).node(step.name(node));
    event.after = Some(reported.after);
    step.record(event);
    Ok(Reply::Done)
}

impl PhaseReport {
    /// Whether it is the stored form of a report with this content.
    pub(crate) fn has_content(&self, phase: Phase, resources: &[ResourceReport], note: &str) -> bool {
        self.phase == phase && self.resources == stored_resources(resources) && self.note == clip(note)
    }
}

fn stored_resources(reported: &[ResourceReport]) -> Vec<ResourceReport> {
    let clipped = |r: &ResourceReport| ResourceReport { name: r.name.clone(), state: r.state, detail: clip(&r.detail) };
    reported.iter().take(RESOURCES_MAX).map(clipped).collect()
}

/// The event that records the beginning of a phase.
fn event_of(phase: Phase) -> EventKind {
    match phase {
        Phase::Starting => EventKind::Starting,
        Phase::Running => EventKind::Running,
        Phase::Stopping => EventKind::Stopping,
        Phase::Held => EventKind::Held,
    }
}

/// The ownership with that token, if it is the current one.
pub(super) fn current<'s>(step: &'s Step, package: &PackageName, token: Token) -> Result<&'s Ownership, Rejected> {
    let entry = step.package(package)?;
    let moved = || Rejected::TokenMoved { package: package.clone(), current: entry.last_token, given: token };
    entry.owner.as_ref().filter(|o| o.token == token).ok_or_else(moved)
}

/// A node has at most one live session.
fn live_session_of(step: &Step, node: NodeId) -> Option<SessionId> {
    step.state.sessions.iter().find(|(_, s)| s.node == node).map(|(id, _)| *id)
}
