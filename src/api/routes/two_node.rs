//! Two-node mode: its settings, and the takeover that the fence routes request.

use axum::Json;
use axum::extract::State;

use super::body::{Body, By};
use super::packages::change;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::Changed;
use crate::api::types::two_node::{GatewayTest, PeerStatus, TwoNodeRequest, TwoNodeStatus};
use crate::engine::apply::check_two_node;
use crate::engine::membership::fence::FenceAction;
use crate::engine::membership::fence::call::{CODE_OFF, CODE_ON, CommandOutcome, FenceAsk, FenceVerb};
use crate::engine::membership::two_node::{FENCE_DELAY_DEFAULT, FencingChoices, TwoNode};
use crate::engine::{Command, Feature, NodeId, Rejected, Reply};
use crate::package::Millis;

/// `GET /v1/cluster/two-node`. It needs no quorum.
pub(super) async fn show<D: Backend>(State(backend): State<D>) -> Json<TwoNodeStatus> {
    let local = backend.local();
    let votes = voting_peer(&backend).is_some();
    Json(backend.read(|state| {
        let peer = state.peer_of(local.node).and_then(|peer| {
            let owned = state.packages.iter().filter(|(_, it)| it.is_owned_by(peer));
            Some(PeerStatus {
                name: state.nodes.get(&peer)?.name.clone(),
                votes,
                owns: owned.map(|(name, _)| name.clone()).collect(),
                fenced: state.fenced.get(&peer).copied(),
            })
        });
        let timed = state.power_off_times.iter();
        TwoNodeStatus {
            on: state.two_node.on,
            auto_fence: state.two_node.fence_delay.is_some(),
            fence_delay_ms: state.fence_delay().map(|delay| delay.0),
            without_gateway: state.two_node.choices.without_gateway,
            power_off_ms: timed.filter_map(|(id, took)| Some((state.nodes.get(id)?.name.clone(), took.0))).collect(),
            peer,
            can_give_up_vote: state.awaits_demotion(local.node, &local.silent),
        }
    }))
}

/// `GET /v1/cluster/two-node/gateways`.
pub(super) async fn gateways<D: Backend>(State(backend): State<D>) -> Json<Vec<GatewayTest>> {
    Json(backend.test_gateways().await)
}

/// `PUT /v1/cluster/two-node`.
pub(super) async fn set<D: Backend>(
    State(backend): State<D>,
    by: By,
    Body(request): Body<TwoNodeRequest>,
) -> Result<Json<Changed>, ApiError> {
    backend.linearize().await?;
    let on = request.on;
    let (fence_delay, mut choices) = backend.read(|state| fencing_settings(state.two_node, request))?;
    backend.read(|state| check_two_node(state, on, fence_delay))?;
    if on && !backend.read(|state| state.two_node.on) {
        check_keepers(&backend).await?;
    }
    if request.auto_fence == Some(true) {
        test_devices(&backend).await?;
        if !choices.without_gateway {
            check_gateways(&backend).await?;
        }
    }
    if !backend.read(|state| state.supports(Feature::MeasuredFenceDelay)) {
        choices = FencingChoices::default();
    }
    let command = Command::SetTwoNode { on, fence_delay, choices };
    let changed = change(&backend, command.clone(), by.clone()).await?;
    // The follower learns that an entry is committed no later than with the next one. Only then does the mode protect it.
    if changed.reply == Reply::Done {
        backend.submit(command, by.0).await?;
    }
    Ok(changed)
}

/// The configured fence delay and the operator's choices after a request.
fn fencing_settings(current: TwoNode, request: TwoNodeRequest) -> Result<(Option<Millis>, FencingChoices), Rejected> {
    let refuse = |why: &str| Err(Rejected::TwoNode { why: why.to_owned() });
    let is_automatic = match request.auto_fence {
        Some(true) if !request.on => return refuse("'auto_fence' requires 'on'"),
        Some(is_automatic) => is_automatic,
        None => request.on && current.fence_delay.is_some(),
    };
    if !is_automatic {
        if request.fence_delay_ms.is_some() || request.without_gateway {
            return refuse("these settings apply only to automatic fencing; add --auto-fence");
        }
        return Ok((None, FencingChoices::default()));
    }
    let delay = request.fence_delay_ms.map(Millis).or(current.fence_delay).unwrap_or(FENCE_DELAY_DEFAULT);
    let choices = FencingChoices {
        is_delay_set: request.fence_delay_ms.is_some() || current.choices.is_delay_set,
        without_gateway: request.without_gateway || current.choices.without_gateway,
    };
    Ok((Some(delay), choices))
}

/// Each node needs a machine whose silence shows that it is cut off.
async fn check_gateways<D: Backend>(backend: &D) -> Result<(), Rejected> {
    let tests = backend.test_gateways().await;
    let why = match tests.iter().find_map(GatewayTest::risk) {
        Some((risk, remedy)) => format!("{risk}; {remedy}, or accept that with --without-gateway"),
        None if tests.len() < 2 => "the other node has not tested its gateway; retry when it responds".to_owned(),
        None => return Ok(()),
    };
    Err(Rejected::TwoNode { why })
}

/// A keeper of an earlier release would ignore the mode, and still stop with its peer.
async fn check_keepers<D: Backend>(backend: &D) -> Result<(), Rejected> {
    let nodes = backend.diagnostics(false).await;
    let unready = nodes
        .iter()
        .find(|node| node.host.as_ref().is_none_or(|host| host.keeper_version.as_ref() != Some(&host.agent_version)));
    let Some(name) = unready.map(|node| &node.node) else { return Ok(()) };
    let why = format!("the keeper of {name} is not running or not upgraded; run `pkgctl status` on {name}");
    Err(Rejected::TwoNode { why })
}

/// Each node must see its running peer as powered on.
async fn test_devices<D: Backend>(backend: &D) -> Result<(), Rejected> {
    let members: Vec<NodeId> = backend.read(|state| state.nodes.keys().copied().collect());
    for (&from, &node) in members.iter().zip(members.iter().rev()) {
        let result = match backend.fence_ask(from, FenceAsk::Run { node, verb: FenceVerb::Status }).await {
            CommandOutcome::Ran { code: CODE_OFF, .. } => Err("the device reports that the node is off".to_owned()),
            status => status.expect(FenceVerb::Status.word(), CODE_ON),
        };
        let [from, node] = [from, node].map(|id| backend.read(|state| state.name_of(id)));
        result.map_err(|why| Rejected::TwoNode {
            why: format!("{from} cannot fence {node}: {why}; see `pkgctl fence test {node}`"),
        })?;
    }
    Ok(())
}

/// The peer, if quorum depends on it. Its fencing can then not be recorded in the usual way.
pub(super) fn voting_peer<D: Backend>(backend: &D) -> Option<NodeId> {
    let raft = backend.raft();
    backend.read(|state| state.voting_peer_of(raft.node, &raft.voters))
}

pub(super) async fn take_over<D: Backend>(
    backend: &D,
    action: Option<FenceAction>,
    by: By,
) -> Result<Json<Changed>, ApiError> {
    Ok(Json(Changed { index: backend.take_over(action, by.0).await?, reply: Reply::Done }))
}
