//! Cluster administration: node removal, key rotation, tuning and `node leave`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};

use super::body::{Body, By, QueryParams};
use super::packages::change;
use super::switchover::{Evacuation, WithEffects};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::{Changed, MeasuredNode, Moving, NotifyOutcome, ProfileRequest, RemoveRequest, TuneRequest};
use crate::engine::apply::removal_waits_for_nobody;
use crate::engine::model::state::State as ClusterState;
use crate::engine::replication::Group;
use crate::engine::{Command, NodeId, SessionId};
use crate::package::{Millis, PackageName};
use crate::raft::PeerProgress;

/// `POST /v1/cluster/remove`: responds as soon as the removal has begun. `status` shows its progress.
pub async fn remove<D: Backend>(
    State(backend): State<D>,
    by: By,
    Body(request): Body<RemoveRequest>,
) -> Result<Json<Changed>, ApiError> {
    if backend.peer_also_runs_alone().await {
        let text = "the other node also runs alone and may hold changes, which it could not export after a removal; run \
                    `pkgctl cluster leave --export DIR` there first";
        return Err(ApiError::new(StatusCode::CONFLICT, "rejected", text));
    }
    let silent = unresponsive_sessions(&backend).await;
    backend.read(|state| removal_waits_for_nobody(state, &request.node, &silent))?;
    change(&backend, Command::RemoveNode { node: request.node }, by).await
}

/// Sessions whose keeper is unresponsive to this node's keeper, and whose agent is unresponsive to the leader. Both
/// must agree, because one observer may itself be isolated while a majority still works.
async fn unresponsive_sessions<D: Backend>(backend: &D) -> BTreeSet<SessionId> {
    let silent = backend.local().silent;
    if silent.is_empty() {
        return silent;
    }
    match backend.leaders_raft().await {
        Some(leader) => backend.read(|state| unresponsive_to_both(state, &silent, &leader.peers)),
        None => BTreeSet::new(),
    }
}

fn unresponsive_to_both(
    state: &ClusterState,
    silent: &BTreeSet<SessionId>,
    peers: &BTreeMap<NodeId, PeerProgress>,
) -> BTreeSet<SessionId> {
    let unheard = |id: &&SessionId| {
        let Some(session) = state.sessions.get(id) else { return false };
        // The same threshold at which a keeper considers a session unresponsive.
        let quiet = Millis(session.ttl.0 / 4);
        peers.get(&session.node).is_some_and(|peer| peer.heard.is_none_or(|ago| ago >= quiet))
    };
    silent.iter().filter(unheard).copied().collect()
}

/// `POST /v1/cluster/keep`: cancels an unfinished node removal.
pub async fn keep<D: Backend>(
    State(backend): State<D>,
    by: By,
    Body(request): Body<RemoveRequest>,
) -> Result<Json<Changed>, ApiError> {
    change(&backend, Command::KeepNode { node: request.node }, by).await
}

/// `POST /v1/cluster/rotate-key`: starts the stepwise rotation of the datagram key.
pub(crate) async fn rotate_key<D: Backend>(State(backend): State<D>, by: By) -> Result<Json<Changed>, ApiError> {
    change(&backend, Command::RotateKey, by).await
}

/// `PUT /v1/cluster/profile`: changes the lease duration without interrupting packages.
pub(crate) async fn set_profile<D: Backend>(
    State(backend): State<D>,
    by: By,
    Body(request): Body<ProfileRequest>,
) -> Result<Json<Changed>, ApiError> {
    change(&backend, Command::SetProfile { profile: request.profile }, by).await
}

/// `POST /v1/tune`: measures every member for the requested duration.
pub async fn tune<D: Backend>(
    State(backend): State<D>,
    Body(request): Body<TuneRequest>,
) -> Result<Json<Vec<MeasuredNode>>, ApiError> {
    if !(1..=TUNE_MAX_S).contains(&request.seconds) {
        return Err(ApiError::bad_request(format!("'seconds' must be between 1 and {TUNE_MAX_S}")));
    }
    Ok(Json(backend.measure(Millis::from_secs(request.seconds)).await))
}

/// `POST /v1/notify/test`: tests delivery to this node's notification targets.
pub(crate) async fn test_notifications<D: Backend>(State(backend): State<D>) -> Json<Vec<NotifyOutcome>> {
    Json(backend.test_notices().await)
}

/// `POST /v1/cluster/init` and `…/join` on a node that is in a cluster.
pub(crate) async fn member_already() -> ApiError {
    let text = "this node is already in a cluster; nothing was changed. Show the cluster with `pkgctl cluster status`, or \
         take this node out with `pkgctl cluster remove NODE` (`pkgctl cluster leave` if it is the only voter or \
         quorum is lost)";
    ApiError::new(StatusCode::CONFLICT, "in_a_cluster", text)
}

/// Maximum duration of a measurement, in seconds.
const TUNE_MAX_S: u64 = 600;
/// The response to `POST /v1/node/leave`: the outcome for each package that the node owned.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Leaving {
    /// Packages that move, with their targets.
    pub moving: Vec<Moving>,
    /// Packages that no other node can take, with the reason. They stop when this node does.
    pub staying: Vec<(PackageName, String)>,
}

/// The query of `POST /v1/node/leave`.
#[derive(Debug, Deserialize)]
pub(crate) struct LeaveQuery {
    /// Whether the node is shutting down. Packages that no other node can take are then stopped gracefully.
    #[serde(default)]
    ends: bool,
    /// Whether to skip the preflight, and to stop the packages that no other node can take.
    #[serde(default)]
    force: bool,
}

/// Gives the primaries time to stop waiting for this node's replicas, so that its shutdown stalls no commit (R5).
async fn await_replica_drops<D: Backend>(backend: &D, node: NodeId) {
    const POLLS: u32 = 250;
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    let is_awaited = |state: &ClusterState| {
        state.packages.values().filter_map(|entry| Group::of(state, entry)).any(|group| group.awaits_drop(node))
    };
    for _ in 0..POLLS {
        if !backend.read(is_awaited) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// `POST /v1/node/leave`: switches over all of this node's packages before a shutdown. The node is not disabled for any
/// package.
pub(super) async fn leave<D: Backend>(
    State(backend): State<D>,
    by: By,
    QueryParams(query): QueryParams<LeaveQuery>,
) -> Result<Json<WithEffects<Leaving>>, ApiError> {
    backend.linearize().await?;
    let me = backend.local().node;
    // A shutdown stops the packages in any case, so even an unready standby is worth a try.
    let evacuation = Evacuation::prepare(&backend, me, query.force || query.ends, &by).await?;
    // Mark the session first, so that no package moves here or to another node that is leaving at the same time.
    let session = backend.read(|state| state.session_of(me));
    if let Some(session) = session {
        evacuation.begin(Command::ReportShutdown { session, ends: true, stops: query.ends }).await?;
    }
    let leaving = evacuation.move_packages().await?;
    if query.ends {
        await_replica_drops(&backend, me).await;
        return Ok(Json(WithEffects::none(leaving)));
    }
    if query.force {
        evacuation.stop_packages(&leaving.staying).await?;
    }
    let mut effects = evacuation.with_effects(leaving);
    // The planner may still move a package by making room for it.
    effects.answer.staying.retain(|(package, _)| !effects.restarting.contains(package));
    Ok(Json(effects))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Nonce;
    use crate::engine::model::state::Session;

    #[test]
    fn node_is_unresponsive_only_if_keeper_and_leader_agree() {
        let session = |node| Session { node: NodeId(node), nonce: Nonce(0), ttl: Millis(1500) };
        let sessions = (1..=4).map(|node| (SessionId(10 + node), session(node))).collect();
        let state = ClusterState { sessions, ..ClusterState::default() };
        let heard = |ago: Option<u64>| PeerProgress { matched: None, heard: ago.map(Millis) };
        let peers = [(2, heard(Some(374))), (3, heard(Some(375))), (4, heard(None))];
        let peers = peers.map(|(node, heard)| (NodeId(node), heard)).into();
        let sessions = |of: &[u64]| of.iter().map(|id| SessionId(*id)).collect::<BTreeSet<_>>();
        // An isolated keeper also lists the leader's session and its own. Session 99 is of an earlier incarnation.
        let all = unresponsive_to_both(&state, &sessions(&[11, 12, 13, 14, 99]), &peers);
        assert_eq!(all, sessions(&[13, 14]));
        assert_eq!(unresponsive_to_both(&state, &sessions(&[12]), &peers), sessions(&[]));
    }
}
