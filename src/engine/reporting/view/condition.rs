//! Chooses a package's state word and its reason. In each function, the first case that applies wins.

use itertools::Itertools;

use super::StateWord;
use super::nodes::not_permitted;
use super::problems::{unserved, with_pending_kill};
use crate::engine::model::state::{Desired, Eligibility, Ownership, PackageEntry, Phase, PhaseReport, ResourceState};
use crate::engine::replication::Group;
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::dependencies;
use crate::engine::{Feature, State, Token, WallMillis};

/// A package's state, and since when and why it is in it.
pub(super) struct Condition {
    pub word: StateWord,
    pub since: Option<WallMillis>,
    pub reason: String,
}

impl Condition {
    pub(super) fn of(state: &State, entry: &PackageEntry) -> Self {
        let mut condition = match (&entry.owner, entry.desired) {
            (Some(owner), _) => {
                let (word, reason) = owned(state, entry, owner);
                let since = entry.report.as_ref().map_or(owner.since, |report| report.since);
                Self { word, since: Some(since), reason }
            }
            (None, Desired::Running) => waiting_for_an_owner(state, entry),
            (None, Desired::Halted) => halted(state, entry),
        };
        condition.since = outage_start(state, entry, condition.word).or(condition.since);
        condition
    }
}

/// The start of the current outage, which retries and restarts in place do not reset.
fn outage_start(state: &State, entry: &PackageEntry, word: StateWord) -> Option<WallMillis> {
    match word {
        StateWord::Starting | StateWord::Stopping | StateWord::FailingOver => entry.failing_since,
        StateWord::Running => state.failure(entry).map(|failure| failure.since),
        StateWord::Halted | StateWord::Moving | StateWord::Held | StateWord::Awaiting => None,
    }
}

fn owned(state: &State, entry: &PackageEntry, owner: &Ownership) -> (StateWord, String) {
    if let Some(report) = &entry.report
        && report.phase == Phase::Held
    {
        return (StateWord::Held, report.note.clone());
    }
    if let Some(switch) = &owner.moving_to {
        return (StateWord::Moving, move_reason(state, entry, &switch.why));
    }
    if entry.desired == Desired::Halted {
        return (StateWord::Stopping, with_dependent(state, entry, "stopped everywhere"));
    }
    if let Some(node) = state.nodes.get(&owner.node)
        && let Some(why) = not_permitted(entry, &node.name)
    {
        return (StateWord::Stopping, with_dependent(state, entry, &format!("{} {why}", node.name)));
    }
    if state.service_problems.is_unresponsive(owner.session) {
        let name = state.name_of(owner.node);
        let why = format!(
            "{name} does not respond and may be down, but its lease cannot expire; see `pkgctl cluster status`"
        );
        return (StateWord::Awaiting, why);
    }
    let Some(report) = &entry.report else { return (StateWord::Starting, start_reason(state, entry, owner)) };
    match report.phase {
        Phase::Starting => (StateWord::Starting, start_reason(state, entry, owner)),
        Phase::Running => (StateWord::Running, running_reason(state, entry, owner)),
        Phase::Stopping | Phase::Held => (StateWord::Stopping, recovery_progress(state, entry, report)),
    }
}

fn move_reason(state: &State, entry: &PackageEntry, reason: &Reason) -> String {
    let why = with_dependent(state, entry, &reason.to_string());
    // The reason of a failover already names the failure.
    let why = if reason.is_failover() { why } else { after_failure(state, entry, why) };
    with_pending_kill(state, entry, why)
}

/// How far a start has come. The released report has no field for this, but a resource gets a detail once it has something to show.
enum StartProgress<'r> {
    NothingToShow,
    Partial(&'r PhaseReport),
    AllUp(&'r PhaseReport),
}

impl<'r> StartProgress<'r> {
    fn decode(report: Option<&'r PhaseReport>) -> Self {
        let Some(report) = report else { return Self::NothingToShow };
        let up = report.resources.iter().filter(|resource| resource.state == ResourceState::Up).count();
        let has_detail = report.resources.iter().any(|resource| !resource.detail.is_empty());
        if up == 0 && !has_detail {
            Self::NothingToShow
        } else if up < report.resources.len() {
            Self::Partial(report)
        } else {
            Self::AllUp(report)
        }
    }
}

fn start_reason(state: &State, entry: &PackageEntry, owner: &Ownership) -> String {
    if let Some(maintenance) = maintenance_note(state, entry) {
        return maintenance;
    }
    let names_failure = matches!(owner.why, Reason::Silent { .. } | Reason::Unheard { .. });
    match StartProgress::decode(entry.report.as_ref()) {
        StartProgress::NothingToShow if names_failure => owner.why.to_string(),
        StartProgress::NothingToShow => after_failure(state, entry, owner.why.to_string()),
        StartProgress::Partial(report) => recovery_progress(state, entry, report),
        StartProgress::AllUp(report) => report.note.clone(),
    }
}

fn running_reason(state: &State, entry: &PackageEntry, owner: &Ownership) -> String {
    let problem = unserved(state, entry, owner);
    let problem = problem.map(|why| format!("{} cannot serve clients: {why}", state.name_of(owner.node)));
    match (problem, maintenance_note(state, entry)) {
        (Some(problem), Some(maintenance)) => format!("{problem}; {maintenance}"),
        (Some(reason), None) | (None, Some(reason)) => reason,
        (None, None) => owner.why.in_retrospect(),
    }
}

/// The owner's note, between the failure that caused the start or stop and the time of a pending kill.
fn recovery_progress(state: &State, entry: &PackageEntry, report: &PhaseReport) -> String {
    with_pending_kill(state, entry, after_failure(state, entry, report.note.clone()))
}

/// Names the failure that has caused a start or stop, before its progress.
fn after_failure(state: &State, entry: &PackageEntry, progress: String) -> String {
    match state.failure(entry) {
        Some(failure) if failure.why != progress => format!("{}; {progress}", failure.why),
        Some(_) | None => progress,
    }
}

/// Adds the dependent package for which a stop waits.
fn with_dependent(state: &State, entry: &PackageEntry, why: &str) -> String {
    match dependencies::stops_first(state, entry) {
        Some(name) => format!("{why}; the dependent package '{name}' stops first"),
        None => why.to_owned(),
    }
}

fn maintenance_note(state: &State, entry: &PackageEntry) -> Option<String> {
    let directive = state.maintenance.of(entry.name())?;
    Some(format!("in maintenance by {}: nothing is started, stopped or moved", directive.by))
}

fn unowned_since(entry: &PackageEntry) -> Option<WallMillis> {
    entry.unowned.as_ref().map(|cause| cause.since)
}

/// A package that should run and has no owner.
fn waiting_for_an_owner(state: &State, entry: &PackageEntry) -> Condition {
    let since = unowned_since(entry);
    if let Some(standalone) = &state.standalone
        && let Some(reason) = standalone.wait()
    {
        return Condition { word: StateWord::Awaiting, since: since.max(Some(standalone.since)), reason };
    }
    if let Some(reason) = state.fence_wait(entry.name()) {
        return Condition { word: StateWord::FailingOver, since, reason };
    }
    if let Some(reason) = maintenance_note(state, entry).or_else(|| dependencies::unmet_dependency(state, entry)) {
        let word = if dependencies::is_halted_with(state, entry) { StateWord::Halted } else { StateWord::FailingOver };
        return Condition { word, since, reason };
    }
    if let Some(reason) = Group::of(state, entry).and_then(Group::wait) {
        return Condition { word: StateWord::Awaiting, since, reason };
    }
    if !entry.eligibility.values().any(|eligibility| *eligibility == Eligibility::Eligible) {
        let last_node_lost = entry.eligibility.values().filter_map(Eligibility::since).max();
        let word = if will_retry(entry) { StateWord::FailingOver } else { StateWord::Halted };
        return Condition { word, since: since.max(last_node_lost), reason: no_eligible_node(entry) };
    }
    if was_never_owned(entry) {
        let reason = "waiting for an eligible node to come up".to_owned();
        return Condition { word: StateWord::Starting, since, reason };
    }
    let reason = entry.unowned.as_ref().map_or_default(|cause| cause.why.clone());
    Condition { word: StateWord::FailingOver, since, reason }
}

/// A package that should not run and has no owner.
fn halted(state: &State, entry: &PackageEntry) -> Condition {
    let since = unowned_since(entry);
    let unconfirmed = state.unconfirmed_stops(entry.name());
    if !unconfirmed.is_empty() {
        return Condition { word: StateWord::Held, since, reason: unconfirmed.join("; ") };
    }
    // The former owner may still have the storage mounted.
    if state.supports(Feature::ConfirmedTakeovers)
        && let Some(reason) = state.fence_wait(entry.name())
    {
        return Condition { word: StateWord::Held, since, reason };
    }
    if let Some(cause) = &entry.halted {
        return Condition { word: StateWord::Halted, since: since.max(Some(cause.since)), reason: cause.why.clone() };
    }
    if was_never_owned(entry) && entry.eligibility.values().all(|eligibility| *eligibility == Eligibility::NotRun) {
        let reason = format!("not run yet; `pkgctl run {}` starts it", entry.definition.name);
        return Condition { word: StateWord::Halted, since, reason };
    }
    // Halted by a release that did not store the cause.
    let reason = "stopped everywhere; the user and time were not recorded".to_owned();
    Condition { word: StateWord::Halted, since, reason }
}

fn was_never_owned(entry: &PackageEntry) -> bool {
    entry.last_token == Token(0)
}

/// `failed on n1 (exit code 1), n2 and n3 (timeout)`, or that no node is eligible.
fn no_eligible_node(entry: &PackageEntry) -> String {
    let mut failed: Vec<(&str, Vec<&str>)> = Vec::new();
    for name in &entry.definition.nodes {
        let Some(Eligibility::Failed { reason, .. }) = entry.eligibility.get(name) else { continue };
        match failed.iter_mut().find(|(why, _)| why == reason) {
            Some((_, nodes)) => nodes.push(name.as_str()),
            None => failed.push((reason, vec![name.as_str()])),
        }
    }
    if failed.is_empty() {
        return "no eligible node".to_owned();
    }
    let failures = failed.into_iter().map(|(why, nodes)| format!("{} ({why})", nodes.join(" and "))).join(", ");
    let retry = if will_retry(entry) { "; retrying automatically, at least once a minute" } else { "" };
    format!("failed on {failures}{retry}")
}

/// Whether a failed node will be retried after a short backoff.
fn will_retry(entry: &PackageEntry) -> bool {
    let mut nodes = entry.eligibility.iter();
    nodes.any(|(node, eligibility)| {
        matches!(eligibility, Eligibility::Failed { .. }) && entry.failures.contains_key(node)
    })
}
