//! Derives the cluster's health, once for `status`, the Nagios plugin, `doctor` and the web UI.
//!
//! `voters`, or `pair` in two-node mode, examines quorum, `packages` the services, `checks` their health checks, and `standbys` where
//! they could fail over. `recovery` covers their past failures, `cluster` the rest of the replicated state, `certificates` the remote
//! users, `links` the redundant networks, and `local` the responding node.
//!
//! The check of one package is this list, filtered by subject. A finding must therefore name every package that it affects, and no
//! list may be cut. `abridge` shortens only what `status` prints.

mod abridge;
mod certificates;
mod checks;
mod cluster;
mod jobs;
mod links;
mod local;
mod packages;
mod pair;
mod recovery;
mod standbys;
mod voters;

use std::cmp::Reverse;

use itertools::Itertools;

pub(super) use self::certificates::outdated_certificate;
pub(super) use self::links::networks;
pub(super) use self::packages::shutdown_risk;
pub(super) use self::recovery::restarts;
pub(super) use self::voters::{AGENT_GONE_AFTER, silence, survives, tolerance};
use crate::api::local::{Local, LocalFacts};
use crate::api::types::ClusterStatus;
use crate::api::types::health::{Finding, FindingKind, RESTORE_PEER};
use crate::engine::reporting::serving::Service;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::planner::Note;
use crate::engine::{NodeId, State, WallMillis};
use crate::package::NodeName;
use crate::raft::RaftStatus;

/// What the responding node knows besides the replicated state.
pub(super) struct Inputs {
    pub node: NodeName,
    pub wall: WallMillis,
    /// No leader is reachable.
    pub stale: bool,
    pub local: Local,
    pub facts: LocalFacts,
    pub raft: RaftStatus,
    /// Only the leader knows which agents respond.
    pub leader: Option<RaftStatus>,
    pub notes: Vec<Note>,
    /// Why a cluster change is pending.
    pub waits: Option<String>,
}

/// Returns the findings, the most severe first, and sets the cluster's `warnings` to their lines.
pub(super) fn assess(
    state: &State,
    inputs: &Inputs,
    status: &mut ClusterStatus,
    views: &[PackageView],
) -> Vec<Finding> {
    let of_package = |view: &PackageView| {
        Finding::of_package(view, &Service::of(state, view), state.maintenance.of(&view.name).is_some())
    };
    let mut all = Finding::evident(&inputs.node, inputs.stale, status, views, of_package);
    let peer = state.peer_of(inputs.local.node);
    if let Some(stale) = all.iter_mut().find(|finding| finding.kind == FindingKind::Stale && peer.is_some()) {
        stale.remedy = Some(RESTORE_PEER.to_owned());
    }
    all.extend(cluster::modes(state));
    all.extend(match peer {
        Some(peer) => pair::findings(state, inputs, peer),
        None => voters::findings(state, inputs),
    });
    all.extend(checks::findings(state));
    all.extend(jobs::findings(state));
    all.extend(cluster::findings(state, inputs));
    all.extend(local::findings(state, inputs));
    packages::add(state, &inputs.local, status.survives, &mut all);
    all.extend(standbys::disabled_nodes(state));
    all.extend(recovery::findings(state));
    all.extend(voters::members(state, inputs));
    all.extend(links::findings(state, inputs));
    all.extend(certificates::findings(state, inputs.wall));
    all.extend(inputs.facts.findings.iter().map(|finding| finding.clone().nodes([&inputs.node])));
    status.warnings = all.iter().filter_map(|finding| finding.warning.clone()).collect();

    // One cause gives one finding. In particular, nothing advises to start a node that runs.
    let explained = all.iter().filter(|finding| matches!(finding.kind, FindingKind::TlsRefused | FindingKind::Pair));
    let explained: Vec<NodeName> = explained.flat_map(|finding| finding.subject.nodes.clone()).collect();
    all.retain(|finding| {
        let is_explained = || finding.subject.nodes.iter().all(|node| explained.contains(node));
        match finding.kind {
            FindingKind::VotersDown if finding.is_lost_quorum() && !inputs.stale => true,
            FindingKind::VotersDown | FindingKind::NodeDown => !is_explained(),
            FindingKind::NoLeader => !inputs.stale,
            _ => true,
        }
    });
    if status.survives == 0 && !inputs.stale {
        standbys::add_without_tolerance(state, &inputs.local, &mut all);
    }
    all.sort_by_key(|finding| Reverse(finding.severity));
    all
}

impl Finding {
    /// Adds these members to the subject.
    fn members(self, state: &State, ids: impl IntoIterator<Item = NodeId>) -> Self {
        self.nodes(ids.into_iter().filter_map(|id| Some(&state.nodes.get(&id)?.name)))
    }
}

fn names(state: &State, nodes: &[NodeId]) -> String {
    nodes.iter().map(|id| state.name_of(*id)).join(", ")
}

#[cfg(test)]
impl Inputs {
    /// A follower that knows nothing.
    fn of_test(local: Local) -> Self {
        Self {
            node: NodeName::new("n1").unwrap(),
            wall: WallMillis(0),
            stale: false,
            raft: RaftStatus::empty(local.node, crate::raft::Role::Follower),
            local,
            facts: LocalFacts::default(),
            leader: None,
            notes: Vec::new(),
            waits: None,
        }
    }
}
