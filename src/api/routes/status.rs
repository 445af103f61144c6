//! `status` and waiting for changes.

use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use serde::Deserialize;

use super::body::QueryParams;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::health::{self, Inputs, outdated_certificate, shutdown_risk, tolerance};
use crate::api::local::Local;
use crate::api::types::health::{FindingKind, has_kind};
use crate::api::types::{ClusterStatus, DatagramKeys, NodeStatus, Progress, Status};
use crate::engine::model::state::{Node, State as ClusterState};
use crate::engine::reporting::view::{PackageView, explained_view};
use crate::engine::scheduling::placement::unranked;
use crate::engine::scheduling::planner::Note;
use crate::engine::{LogIndex, NodeId};
use crate::net::http::Caller;
use crate::net::identity::Subject;
use crate::net::identity::credentials::CertificateFacts;
use crate::package::PackageName;

/// Longest a request may wait for a change, in milliseconds.
const WAIT_MAX_MS: u64 = 60_000;

/// `GET /v1/status`: linearizable if a leader is reachable, and otherwise this node's copy, marked as stale.
pub(super) async fn status<D: Backend>(
    State(backend): State<D>,
    caller: Option<Extension<Caller>>,
    certificate: Option<Extension<CertificateFacts>>,
) -> Json<Status> {
    let mut status = status_of(&backend).await;
    if let (Some(Extension(Caller::Remote(Subject::Client(name)))), Some(certificate)) = (caller, certificate)
        && let Some(cluster) = &mut status.cluster
        && let Some(own) = backend.read(|state| outdated_certificate(state, &name, certificate.expires, backend.wall()))
    {
        cluster.warnings.extend(own.warning.clone());
        status.findings.insert(status.findings.partition_point(|other| other.severity >= own.severity), own);
    }
    Json(status)
}

/// The answer to `GET /v1/status`, without the findings about the caller.
pub async fn status_of<D: Backend>(backend: &D) -> Status {
    let stale = backend.linearize().await.is_err();
    let local = backend.local();
    let raft = backend.raft();
    let notes = backend.notes();
    let waits = backend.change_waits().await;
    let leader = if stale { None } else { backend.leaders_raft().await };
    let node = backend.node_name();
    let wall = backend.wall();
    let facts = backend.local_facts();
    let inputs = Inputs { node, wall, stale, local, facts, raft, leader, notes, waits };
    backend.read(|state| {
        let mut status = assess(state, &inputs);
        status.packages = status.packages.into_iter().map(PackageView::masked).collect();
        status.networks = health::networks(state, &inputs);
        if stale {
            status.live.clone_from(&inputs.facts.live);
        }
        if let Some(leader) = &inputs.leader {
            let tolerance = tolerance(state, &inputs.local, leader);
            let name = |id: &NodeId| state.nodes.get(id).map(|node| node.name.clone());
            status.needed_voters = Some(tolerance.needed_voters().iter().filter_map(name).collect());
            let risk = |id: &NodeId| Some((name(id)?, shutdown_risk(state, &tolerance, *id)?));
            status.shutdown_risks = Some(state.nodes.keys().filter_map(risk).collect());
        }
        status
    })
}

/// The status with its findings. Its packages are not masked.
pub(super) fn assess(state: &ClusterState, inputs: &Inputs) -> Status {
    let views = state.packages.keys().filter_map(|name| explained_view(state, name, &inputs.notes));
    let packages: Vec<_> = views.map(|view| inputs.facts.correct(&inputs.node, view)).collect();
    let mut cluster = cluster_status(state, inputs);
    let findings = cluster.as_mut().map_or_default(|cluster| health::assess(state, inputs, cluster, &packages));
    Status {
        cluster,
        applied: state.applied,
        stale: inputs.stale,
        packages,
        failover_off: has_kind(&findings, FindingKind::FailoverOff),
        findings,
        ..Status::without_cluster(inputs.node.clone(), inputs.local.clone())
    }
}

/// Like [`explained_view`], but also marks the nodes that placement rules out, for example for lack of capacity.
pub(super) fn detailed(state: &ClusterState, name: &PackageName, notes: &[Note]) -> Option<PackageView> {
    let mut view = explained_view(state, name, notes)?;
    let placement = unranked(state, state.packages.get(name)?);
    for node in view.nodes.iter_mut().filter(|node| node.eligible) {
        if let Some(ruled) = placement.ruled_out.iter().find(|ruled| ruled.name == node.name) {
            (node.eligible, node.why) = (false, ruled.obstacle.to_string());
        }
    }
    Some(view)
}

/// The cluster's status without its warnings.
fn cluster_status(state: &ClusterState, inputs: &Inputs) -> Option<ClusterStatus> {
    let cluster = state.cluster.as_ref()?;
    // Raft keeps naming a leader that has lost its majority.
    let leader = if inputs.stale { None } else { inputs.raft.leader.and_then(|(id, _)| state.nodes.get(&id)) };
    Some(ClusterStatus {
        id: cluster.id,
        name: cluster.name.clone(),
        profile: cluster.profile,
        leader: leader.map(|node| node.name.clone()),
        term: inputs.raft.term,
        survives: health::survives(state, inputs),
        lease_sets_changing: state.lease_sets.len() > 1,
        warnings: Vec::new(),
        change_waits: inputs.waits.clone(),
        level: state.level,
        standalone: state.standalone.clone(),
        datagram_keys: Some(DatagramKeys {
            accepted: cluster.datagram_keys.keys().copied().collect(),
            used: state.sealing_key(),
            wanted: state.rotation.wanted.is_some(),
        }),
        nodes: state.nodes.iter().map(|(id, node)| node_status(state, *id, node, &inputs.local)).collect(),
    })
}

fn node_status(state: &ClusterState, id: NodeId, node: &Node, local: &Local) -> NodeStatus {
    let session = state.sessions.iter().rev().find(|(_, s)| s.node == id).map(|(id, _)| *id);
    let owned = state.packages.iter().filter(|(_, p)| p.is_owned_by(id));
    NodeStatus {
        id,
        name: node.name.clone(),
        address: node.address,
        voter: state.raft_voters.contains(&id),
        witness: node.witness,
        lease_voter: state.grants_leases(id),
        session,
        owns: owned.map(|(name, _)| name.to_string()).collect(),
        silent: session.is_some_and(|s| local.silent.contains(&s)) && id != local.node,
        lease: session.and_then(|session| state.sessions.get(&session)).map(|live| live.ttl),
        leaving: state.leaving.contains(&id),
        drained: state.drained.get(&id).cloned(),
        capacities: state.capacities.get(&id).cloned().unwrap_or_default(),
        ending: session.is_some_and(|session| state.ending.contains_key(&session)),
        watchdog: state.watchdogs.get(&id).cloned(),
    }
}

/// `GET /v1/changes?after=N&within_ms=M`.
#[derive(Deserialize)]
pub struct ChangesQuery {
    #[serde(default)]
    after: u64,
    #[serde(default)]
    within_ms: u64,
}

/// Waits until this node has applied an entry beyond `after`, or until the timeout.
pub async fn changes<D: Backend>(
    State(backend): State<D>,
    QueryParams(wait): QueryParams<ChangesQuery>,
) -> Result<Json<Progress>, ApiError> {
    let within = Duration::from_millis(wait.within_ms.min(WAIT_MAX_MS));
    Ok(Json(Progress { applied: backend.applied_after(LogIndex(wait.after), within).await }))
}
