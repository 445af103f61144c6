//! Decides whether a package serves its clients. `status`, the Nagios plugin, the metrics, the notifications of outages, `doctor`
//! and the web UI all report this verdict, and quote [`PackageView::headline`] as its cause. It never stops or moves a package.

use crate::engine::State;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport, is_in_transition, resources_on};
use crate::engine::model::state::{Desired, Ownership, PackageEntry, ResourceState};
use crate::engine::reporting::view::{PackageView, StateWord, access_problem, package_view};
use crate::engine::scheduling::dependencies::{bases, unmet_dependency};
use crate::engine::scheduling::placement::unranked;
use crate::package::On;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// The owner reports that all of the package's resources there are up.
    Serving,
    /// The package is down for a start, stop, switchover or update in which nothing has failed.
    InTransition {
        cause: String,
    },
    /// An operator has stopped the package, or one that it depends on.
    NotWanted,
    NotServing {
        cause: String,
    },
}

/// Why a package is down, if it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Downtime {
    Planned,
    Unplanned,
}

impl Service {
    pub(crate) fn of(state: &State, view: &PackageView) -> Self {
        Self::decide(view, || match state.packages.get(&view.name) {
            Some(entry) if is_planned(state, entry, view.state) => Downtime::Planned,
            Some(_) | None => Downtime::Unplanned,
        })
    }

    /// For a client, which has only the view. It takes an owner's start or stop for planned work.
    pub(crate) fn of_view(view: &PackageView) -> Self {
        Self::decide(view, || match view.state {
            StateWord::Starting | StateWord::Stopping | StateWord::Moving if view.owner.is_some() => Downtime::Planned,
            StateWord::Starting
            | StateWord::Stopping
            | StateWord::Moving
            | StateWord::Running
            | StateWord::Halted
            | StateWord::FailingOver
            | StateWord::Held
            | StateWord::Awaiting => Downtime::Unplanned,
        })
    }

    fn decide(view: &PackageView, downtime: impl FnOnce() -> Downtime) -> Self {
        let are_up = |on: On| view.resources.iter().all(|it| it.resource.on != on || it.state == ResourceState::Up);
        let is_served = match (view.desired, view.state) {
            (Desired::Halted, _) | (Desired::Running, StateWord::Halted) => return Self::NotWanted,
            // `unreached` covers the every-node resources.
            (Desired::Running, StateWord::Running) => are_up(On::Owner) && !view.cannot_serve,
            // Once all resources are up, only the minimum uptime remains.
            (Desired::Running, StateWord::Starting) => {
                view.owner.is_some() && are_up(On::Owner) && are_up(On::EveryNode)
            }
            (Desired::Running, StateWord::Stopping | StateWord::Moving) => view.still_serving,
            (Desired::Running, StateWord::FailingOver | StateWord::Held | StateWord::Awaiting) => false,
        };
        if is_served {
            return Self::Serving;
        }
        match downtime() {
            Downtime::Planned => Self::InTransition { cause: view.headline() },
            Downtime::Unplanned => Self::NotServing { cause: view.headline() },
        }
    }

    /// Whether clients are not served although they should be.
    pub(crate) fn is_missed(&self) -> bool {
        match self {
            Self::InTransition { .. } | Self::NotServing { .. } => true,
            Self::Serving | Self::NotWanted => false,
        }
    }
}

/// Whether the package is down for planned work of its own, or waits for that of a dependency.
fn is_planned(state: &State, entry: &PackageEntry, word: StateWord) -> bool {
    if has_failed(state, entry) || state.maintenance.of(entry.name()).is_some() {
        return false;
    }
    let bases = bases(state, entry);
    if word == StateWord::Stopping && bases.iter().any(|base| state.failure(base).is_some()) {
        return false;
    }
    let is_base_changing = |base: &&PackageEntry| {
        let view = package_view(state, base.name());
        !has_failed(state, base) && view.is_some_and(|view| is_changing(state, base, view.state))
    };
    let waits_for_bases =
        || bases.iter().any(is_base_changing) || (!bases.is_empty() && awaits_assignment(state, entry));
    is_changing(state, entry, word) || (entry.owner.is_none() && waits_for_bases())
}

/// Whether the package's dependencies are back, and only the leader's next plan is missing.
fn awaits_assignment(state: &State, entry: &PackageEntry) -> bool {
    let is_blocked = state.standalone_wait().is_some()
        || state.fence_wait(entry.name()).is_some()
        || unmet_dependency(state, entry).is_some();
    !is_blocked && !unranked(state, entry).candidates.is_empty()
}

fn has_failed(state: &State, entry: &PackageEntry) -> bool {
    entry.failing_since.is_some() || state.failure(entry).is_some()
}

/// Whether a start, stop, switchover or update is in progress.
fn is_changing(state: &State, entry: &PackageEntry, word: StateWord) -> bool {
    let is_starting = |report: &LocalReport| report.condition == LocalHealth::Starting;
    match (word, &entry.owner) {
        (StateWord::Starting | StateWord::Stopping, Some(_)) => true,
        (StateWord::Moving, Some(owner)) => owner.moving_to.as_ref().is_some_and(|to| !to.why.is_failover()),
        (StateWord::Starting | StateWord::FailingOver, None) => entry.every_node.values().any(is_starting),
        (StateWord::Running, Some(owner)) => is_restarted_on_purpose(state, entry, owner),
        (StateWord::Running | StateWord::Stopping | StateWord::Moving, None)
        | (StateWord::FailingOver, Some(_))
        | (StateWord::Halted | StateWord::Held | StateWord::Awaiting, _) => false,
    }
}

/// Whether an update, a package manager or `systemctl` is restarting a resource of a running package.
fn is_restarted_on_purpose(state: &State, entry: &PackageEntry, owner: &Ownership) -> bool {
    if access_problem(state, entry, owner).is_some() {
        return is_in_transition(state, entry, owner.node);
    }
    // The failures of every-node resources are not recorded, but a report names them.
    let every_node = resources_on(state, entry, owner.node);
    if let Some(resource) = every_node.iter().find(|resource| resource.state != ResourceState::Up) {
        return resource.state != ResourceState::Failed;
    }
    let mut reports = entry.report.iter().flat_map(|report| &report.resources);
    // A failure would have been recorded.
    reports.any(|resource| resource.state != ResourceState::Up)
}
