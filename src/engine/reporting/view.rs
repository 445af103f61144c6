//! A package as an operator sees it: one state word and one reason, derived from the replicated state alone, so that
//! every node shows the same.
//!
//! `condition` chooses the word and the reason, `problems` explains an owner that cannot serve, and `nodes` describes each listed node.

mod condition;
mod nodes;
mod problems;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use self::condition::Condition;
use self::nodes::node_view;
pub(in crate::engine) use self::problems::access_problem;
use self::problems::is_still_serving;
pub(crate) use self::problems::unserved;
use crate::engine::lifecycle::jobs::JobView;
use crate::engine::model::state::{Desired, PackageEntry, ResourceReport, ResourceState};
use crate::engine::reporting::serving::Service;
use crate::engine::scheduling::dependencies;
use crate::engine::scheduling::placement::unranked;
use crate::engine::scheduling::planner::Note;
use crate::engine::{LogIndex, State, Token, WallMillis};
use crate::package::{NodeName, On, PackageName, Resource};

/// The summary state of a package.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StateWord {
    /// Everything is up on the owner.
    Running,
    /// The owner is bringing it up, or an owner is being chosen for the first time.
    Starting,
    /// The owner is taking it down.
    Stopping,
    /// The package runs nowhere and will not be started.
    Halted,
    /// A planned move: the owner is taking it down for the next one.
    Moving,
    /// The package should run but has no owner.
    FailingOver,
    /// A stop has failed or is not confirmed.
    Held,
    /// The package should run but is blocked until other nodes are confirmed off, an unresponsive owner's lease can
    /// expire, or a current copy of its data is available.
    Awaiting,
}

impl StateWord {
    /// The word used in tables.
    pub fn word(self) -> &'static str {
        match self {
            StateWord::Running => "running",
            StateWord::Starting => "starting",
            StateWord::Stopping => "stopping",
            StateWord::Halted => "halted",
            StateWord::Moving => "moving",
            StateWord::FailingOver => "failing over",
            StateWord::Held => "held",
            StateWord::Awaiting => "awaiting",
        }
    }
}

/// A package as `status` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageView {
    pub name: PackageName,
    /// The revision of its definition.
    pub revision: LogIndex,
    pub desired: Desired,
    pub state: StateWord,
    pub owner: Option<NodeName>,
    /// Its fencing token, while owned.
    pub token: Option<Token>,
    /// When the package entered this state.
    pub since: Option<WallMillis>,
    /// Why it is in this state.
    pub reason: String,
    /// The package runs but cannot serve clients, for example while a resource is restarted; `reason` has the cause.
    #[serde(rename = "unreached", default, skip_serializing_if = "std::ops::Not::not")]
    pub cannot_serve: bool,
    /// The package is `moving` or `stopping`, but its owner has not begun to stop it, and serves clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub still_serving: bool,
    /// In start order.
    pub resources: Vec<ResourceView>,
    /// The nodes of its list, in its order of preference.
    pub nodes: Vec<NodeView>,
    /// Its timers that have reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<JobView>,
}

impl PackageView {
    /// A copy for read-only users ([`Resource::masked`]).
    #[must_use]
    pub fn masked(mut self) -> Self {
        for one in &mut self.resources {
            one.resource = one.resource.clone().masked();
        }
        self
    }

    /// Whether the package should serve clients but does not. One that was stopped on every listed node does not count.
    pub fn is_missed(&self) -> bool {
        Service::of_view(self).is_missed()
    }

    /// Whether the package should run but every node has failed or is not permitted. Failed nodes are retried
    /// automatically.
    pub(crate) fn failed_everywhere(&self) -> bool {
        self.state == StateWord::FailingOver && self.nodes.iter().all(|node| !node.permitted)
    }

    /// Whether the package has failed on every permitted node since `run`, even if some are being retried.
    pub(crate) fn was_failed_by_all(&self) -> bool {
        let mut permitted = self.nodes.iter().filter(|node| node.permitted || node.failures > 0).peekable();
        permitted.peek().is_some() && permitted.all(|node| node.failures > 0)
    }

    /// State and reason in one text: `halted: no eligible node`.
    pub fn headline(&self) -> String {
        if self.reason.is_empty() {
            return self.state.word().to_owned();
        }
        format!("{}: {}", self.state.word(), self.reason)
    }
}

/// The status of one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceView {
    /// The definition, including the name and kind.
    pub resource: Resource,
    /// The state on the owner, or `Down` without one. For every-node resources on other nodes, see
    /// [`NodeView::resources`].
    pub state: ResourceState,
    /// Text for the operator.
    pub detail: String,
    /// The mechanism that stops the resource with the lease: `kernel`, `storage`, `systemd` or `none`. Empty from older
    /// releases.
    #[serde(default)]
    pub guarantee: String,
}

/// The status of one of the package's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    pub name: NodeName,
    /// Whether the node can take the package now: it is up and permitted.
    pub eligible: bool,
    /// Whether the node could take the package if it were up: `run` was issued, and it is neither disabled nor failed.
    #[serde(default)]
    pub permitted: bool,
    /// A description such as `eligible`, `was disabled by root@n1` or `failed: exit code 1`.
    pub why: String,
    /// When the node became ineligible, if known.
    pub since: Option<WallMillis>,
    /// The number of consecutive failures on the node since `run`. The node may already be permitted again.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failures: u32,
    /// The node's latest report on the every-node resources; empty if it has not reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<ResourceReport>,
}

/// The status of a package; `None` if it does not exist.
pub fn package_view(state: &State, name: &PackageName) -> Option<PackageView> {
    let entry = state.packages.get(name)?;
    let owner = entry.owner.as_ref();
    let Condition { word, since, reason } = Condition::of(state, entry);
    Some(PackageView {
        name: name.clone(),
        revision: entry.revision,
        desired: entry.desired,
        state: word,
        owner: owner.and_then(|owner| state.nodes.get(&owner.node)).map(|node| node.name.clone()),
        token: owner.map(|owner| owner.token),
        since,
        reason,
        cannot_serve: word == StateWord::Running && owner.is_some_and(|owner| unserved(state, entry, owner).is_some()),
        still_serving: matches!(word, StateWord::Moving | StateWord::Stopping)
            && owner.is_some_and(|owner| is_still_serving(state, entry, owner)),
        resources: entry.definition.resources.iter().map(|resource| resource_view(state, entry, resource)).collect(),
        nodes: entry.definition.nodes.iter().map(|node| node_view(state, entry, node)).collect(),
        jobs: state.job_views(entry),
    })
}

/// Like [`package_view`], but explains why a package has no owner: from the planner's notes on the leader, and from the state
/// elsewhere. The reason of a package that has an owner includes the first warning about its health checks.
pub(crate) fn explained_view(state: &State, name: &PackageName, notes: &[Note]) -> Option<PackageView> {
    let entry = state.packages.get(name)?;
    let mut view = package_view(state, name)?;
    // A package that has never run is also `Starting` while it waits for an owner.
    let awaits_owner =
        view.state == StateWord::FailingOver || (view.state == StateWord::Starting && view.owner.is_none());
    match notes.iter().find(|note| note.package == *name) {
        Some(note) if view.cannot_serve => view.reason = format!("{}; {}", view.reason, note.why),
        Some(note) if awaits_owner => view.reason.clone_from(&note.why),
        None if awaits_owner => view.reason = no_candidate(state, entry).unwrap_or(view.reason),
        Some(_) | None => {}
    }
    if view.owner.is_some()
        && let Some((node, warning)) = state.current_check_warnings(entry).first()
    {
        view.reason = format!("{}; warning: {}", view.reason, warning.describe(state, entry, *node));
    }
    Some(view)
}

/// Why no node can take the package, unless it waits for something else anyway.
fn no_candidate(state: &State, entry: &PackageEntry) -> Option<String> {
    let name = entry.name();
    let has_other_wait = state.standalone_wait().is_some()
        || state.fence_wait(name).is_some()
        || dependencies::unmet_dependency(state, entry).is_some()
        || state.maintenance.of(name).is_some();
    if has_other_wait {
        return None;
    }
    let placement = unranked(state, entry);
    placement.candidates.is_empty().then(|| placement.nobody(entry))
}

fn resource_view(state: &State, entry: &PackageEntry, resource: &Resource) -> ResourceView {
    let reports = match resource.on {
        On::Owner => entry.report.as_ref().map(|report| &report.resources),
        On::EveryNode => {
            entry.owner.as_ref().and_then(|owner| entry.every_node.get(&owner.node)).map(|report| &report.resources)
        }
    };
    let status = reports.and_then(|reports| reports.iter().find(|status| status.name == resource.name));
    let hazards = state.hazards(entry.name()).filter(|(_, hazard)| hazard.resource == resource.name);
    let hazards = hazards.map(|(node, hazard)| format!("on {}, {}", state.name_of(node), hazard.message));
    let reported = status.map(|status| status.detail.clone()).filter(|detail| !detail.is_empty());
    ResourceView {
        resource: resource.clone(),
        state: status.map_or(ResourceState::Down, |status| status.state),
        detail: reported.into_iter().chain(hazards).join("; "),
        guarantee: state.guarantee(entry, resource).word().to_owned(),
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires a reference")]
fn is_zero(count: &u32) -> bool {
    *count == 0
}
