//! Raft status and leadership transfer.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use super::body::Body;
use crate::api::backend::{Backend, BackendError};
use crate::api::failure::ApiError;
use crate::api::types::raft::{Leading, RaftMember, RaftView, StepDownRequest};
use crate::engine::{NodeId, Rejected, State as ClusterState};
use crate::raft::RaftStatus;

/// `GET /v1/raft`: this node, and every member as the leader sees it.
pub async fn show<D: Backend>(State(backend): State<D>) -> Json<RaftView> {
    let here = backend.raft();
    let leader = backend.leaders_raft().await;
    Json(backend.read(|state| view(state, &here, leader.as_ref())))
}

/// `POST /v1/raft/step-down`: makes the leader transfer leadership, and returns the new leader.
pub async fn step_down<D: Backend>(
    State(backend): State<D>,
    Body(request): Body<StepDownRequest>,
) -> Result<Json<Leading>, ApiError> {
    let to = match request.to {
        None => None,
        Some(name) => {
            let id = backend.read(|state| state.nodes.iter().find(|(_, node)| node.name == name).map(|(id, _)| *id));
            Some(id.ok_or_else(|| ApiError::from(Rejected::NoSuchNode { node: name.to_string() }))?)
        }
    };
    transfer(&backend, to, backend.step_down(to)).await
}

/// `POST /v1/raft/start-election`: makes this node stand for election.
pub async fn stand<D: Backend>(State(backend): State<D>) -> Result<Json<Leading>, ApiError> {
    transfer(&backend, Some(backend.raft().node), backend.stand()).await
}

/// Runs a request and checks its result. The leader's response cannot be relied on: it calls a transfer that ended in an election a
/// refusal.
async fn transfer<D: Backend>(
    backend: &D,
    wanted: Option<NodeId>,
    request: impl Future<Output = Result<(), BackendError>>,
) -> Result<Json<Leading>, ApiError> {
    let term = backend.raft().term;
    let refusal = match request.await {
        Ok(()) => None,
        Err(BackendError::Refused(why)) => Some(why),
        Err(error) => return Err(error.into()),
    };
    // If the read fails, report the last known leader.
    let _ = backend.linearize().await;
    let raft = backend.raft();
    let leader = raft.leader.map(|(id, _)| id);
    let name = |id| backend.read(|state| state.name_of(id));
    let why = match (refusal, wanted.zip(leader)) {
        (Some(why), _) if raft.term == term => return Err(ApiError::conflict(why)),
        (Some(why), _) => why,
        (None, Some((wanted, leader))) if wanted != leader => format!(
            "{} did not take over; {} is now the leader. Run `pkgctl raft status` to check the voters",
            name(wanted),
            name(leader)
        ),
        (None, _) => return Ok(Json(Leading { leader: leader.map(name), term: raft.term })),
    };
    Err(ApiError::new(StatusCode::BAD_GATEWAY, "not_transferred", why))
}

fn view(state: &ClusterState, here: &RaftStatus, leader: Option<&RaftStatus>) -> RaftView {
    let seen = leader.unwrap_or(here);
    let members = seen.addresses.iter().map(|(id, address)| {
        let progress = leader.and_then(|leader| leader.peers.get(id));
        let leads = leader.is_some_and(|leader| leader.node == *id);
        RaftMember {
            id: *id,
            name: state.name_of(*id),
            address: *address,
            voter: seen.voters.contains(id),
            leader: leads,
            matched: if leads { seen.last_log } else { progress.and_then(|progress| progress.matched) },
            heard: progress.and_then(|progress| progress.heard),
        }
    });
    let name = |id: NodeId| state.name_of(id);
    RaftView {
        cluster: state.cluster.as_ref().map(|cluster| cluster.id),
        profile: state.cluster.as_ref().map(|cluster| cluster.profile),
        node: name(here.node),
        id: here.node,
        role: here.role,
        term: here.term,
        leader: here.leader.map(|(id, _)| name(id)),
        changing: here.changing,
        last_log: here.last_log,
        committed: here.committed,
        applied: here.applied,
        snapshot: here.snapshot,
        majority_heard: leader.and_then(|leader| leader.majority_heard),
        by_the_leader: leader.is_some(),
        members: members.collect(),
    }
}
