//! The verdict on whether a node could take over a package. Status, placement, `doctor` and the metrics all read it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cannot_serve;
use super::hook_failures::HookFailure;
use crate::engine::lifecycle::everywhere::{self, LocalHealth};
use crate::engine::model::state::PackageEntry;
use crate::engine::replication::Group;
use crate::engine::{LogIndex, NodeId, State};
use crate::package::probe::Listener;
use crate::package::{NodeName, On, PackageName, Resource, ResourceName};

/// Limits the size of a log entry.
pub(crate) const RESULTS_MAX: usize = 128;
pub(crate) const LISTENERS_MAX: usize = 16;

/// The results of one package's probes, starts and hooks. Failures that prevent a start are in [`State::switchovers`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Evidence {
    pub(crate) probed: BTreeMap<NodeId, Probed>,
    /// The last revision that each node has run.
    pub(crate) ran: BTreeMap<NodeId, LogIndex>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) hook_failures: Vec<HookFailure>,
}

/// A round of probes that found nothing to prevent a start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Probed {
    pub(crate) revision: LogIndex,
    /// Why a probe was inconclusive.
    pub(crate) unknown: Option<String>,
    /// A failed check of the fence device. It would delay a failover, but neither a start nor a switchover.
    pub(crate) fence_failure: Option<String>,
    /// The fixed ports of the resources that the node runs as the owner, from level 5 on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) listeners: Vec<(ResourceName, Listener)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verdict", rename_all = "snake_case")]
pub(crate) enum Verdict {
    Verified,
    Failing { cause: Cause, reason: String },
    Unknown { cause: Cause, reason: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    StopOwed,
    /// A link, a ping target or an every-node resource.
    Unreachable,
    Probe,
    /// The service runs outside pkgctl's control.
    Duplicate,
    Replica,
    Fence,
    Hook,
    Down,
    NotProbed,
    /// A cause that a later release has added.
    #[serde(other)]
    Other,
}

/// An element of `GET /v1/readiness`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadinessView {
    pub package: PackageName,
    pub node: NodeName,
    #[serde(flatten)]
    pub verdict: Verdict,
    /// The current definition has run on the node. A service that runs on every node has, without owning its addresses.
    pub has_run: bool,
    /// Whether `pkgctl move` would accept the node as its target. It is set only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub can_move: Option<bool>,
}

impl Evidence {
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.probed.remove(&node);
        self.ran.remove(&node);
        self.hook_failures.retain(|failure| failure.result.node != node);
    }
}

impl Verdict {
    /// Why a failover would try the node only after all others.
    pub(crate) fn last_resort(self) -> Option<String> {
        match self {
            Self::Failing { cause: Cause::Probe, reason } => Some(format!("cannot start the package: {reason}")),
            Self::Verified | Self::Unknown { .. } | Self::Failing { cause: Cause::Fence, .. } => None,
            Self::Failing { reason, .. } => Some(reason),
        }
    }
}

pub(crate) fn verdict(state: &State, entry: &PackageEntry, node: NodeId) -> Verdict {
    let package = entry.name();
    let failing = |cause, reason| Verdict::Failing { cause, reason };
    let unknown = |cause, reason: &str| Verdict::Unknown { cause, reason: reason.to_owned() };
    if let Some(why) = state.unconfirmed_stop(package, node) {
        return failing(Cause::StopOwed, why);
    }
    if state.session_of(node).is_none() {
        return unknown(Cause::Down, "the node is down");
    }
    if let Some(why) = state.unready(package, node) {
        return failing(Cause::Probe, why.to_owned());
    }
    if let Some(why) = entry.definition.resources.iter().find_map(|resource| state.duplicate(package, resource)) {
        return failing(Cause::Duplicate, why);
    }
    if let Some(why) = cannot_serve(state, entry, node) {
        return failing(Cause::Unreachable, why);
    }
    if let Some(copy) = Group::of(state, entry).and_then(|group| group.view(node)).filter(|copy| !copy.promotable) {
        return failing(Cause::Replica, format!("its copy is {}", copy.summary()));
    }
    if let Some(why) = Group::of(state, entry).and_then(|group| group.unready(node)) {
        return failing(Cause::Replica, why);
    }
    if let Some(why) = state.failed_role(entry, node) {
        return failing(Cause::Hook, why);
    }
    let doubt = state.hook_failures(entry).find(|(failure, _)| failure.result.node == node);
    match state.probed(package, node).filter(|probed| probed.revision == entry.revision) {
        None => unknown(Cause::NotProbed, "the node has not probed this definition"),
        Some(Probed { fence_failure: Some(why), .. }) => failing(Cause::Fence, why.clone()),
        Some(_) if let Some((failure, _)) = doubt => unknown(Cause::Hook, &failure.describe()),
        Some(Probed { unknown: Some(why), .. }) => unknown(Cause::Probe, why),
        Some(Probed { unknown: None, .. }) => Verdict::Verified,
    }
}

/// The verdicts on all listed members, and on the other members that owe a stop.
pub(crate) fn verdicts(state: &State) -> Vec<ReadinessView> {
    let mut all = Vec::new();
    for (package, entry) in &state.packages {
        let is_running = entry.is_running();
        let owner = entry.owner.as_ref().map(|owner| owner.node);
        for (id, node) in &state.nodes {
            if entry.definition.nodes.contains(&node.name) || state.unconfirmed_stop(package, *id).is_some() {
                let ran = state.evidence.get(package).and_then(|evidence| evidence.ran.get(id));
                all.push(ReadinessView {
                    package: package.clone(),
                    node: node.name.clone(),
                    verdict: verdict(state, entry, *id),
                    has_run: (is_running && owner == Some(*id))
                        || ran == Some(&entry.revision)
                        || runs_whole_service(state, entry, *id),
                    can_move: None,
                });
            }
        }
    }
    all
}

/// Whether the current service is healthy on the node, and a takeover would only direct the clients to it.
fn runs_whole_service(state: &State, entry: &PackageEntry, node: NodeId) -> bool {
    let directs_clients = |it: &Resource| it.hold().address().is_some() || it.steering().is_some();
    entry.definition.resources.iter().all(|resource| resource.on == On::EveryNode || directs_clients(resource))
        && everywhere::condition(entry, node) == Some(LocalHealth::Healthy)
        && !everywhere::awaits_update(state, entry, node)
}

impl State {
    pub(crate) fn probed(&self, package: &PackageName, node: NodeId) -> Option<&Probed> {
        self.evidence.get(package)?.probed.get(&node)
    }
}
