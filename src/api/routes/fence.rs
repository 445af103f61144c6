//! External fencing: devices, tests, orders and confirmations. Device secrets are accepted but never returned.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use futures::future::join_all;

use super::body::{Body, By, PathName, QueryParams};
use super::packages::change;
use super::permits::is_admin;
use super::switchover::ForceQuery;
use super::{confirm_off, two_node};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::{Changed, FenceAddRequest, FenceOrder, FenceRequest, FenceSet, FenceTest, FenceView};
use crate::engine::access::operator::Grant;
use crate::engine::membership::fence::call::{CommandOutcome, FenceAsk, FenceVerb};
use crate::engine::membership::fence::levels::DeviceView;
use crate::engine::membership::fence::metadata::{Metadata, leaves_node_running, needs_unfencing, not_a_power_switch};
use crate::engine::membership::fence::{FenceDevice, LeveledDevice};
use crate::engine::model::state::State as ClusterState;
use crate::engine::{Command, NodeId, Rejected};
use crate::package::NodeName;

type Answer<T> = Result<Json<T>, ApiError>;

/// `GET /v1/fences`: every node's fencing status, without secrets.
pub async fn list<D: Backend>(State(backend): State<D>, granted: Option<Extension<Grant>>) -> Answer<Vec<FenceView>> {
    backend.linearize().await?;
    Ok(Json(backend.read(|state| {
        let formers =
            state.standalone.iter().flat_map(|standalone| &standalone.formers).map(|(id, former)| (id, &former.name));
        // A former member that has rejoined is listed only as a member.
        let formers = formers.filter(|(_, name)| state.nodes.values().all(|node| node.name != **name));
        let all = state.nodes.iter().map(|(id, node)| (id, &node.name)).chain(formers);
        all.map(|(id, name)| view(state, *id, name, mask_for(granted.as_ref()))).collect()
    })))
}

fn mask_for(granted: Option<&Extension<Grant>>) -> fn(&FenceDevice) -> FenceDevice {
    if is_admin(granted) { FenceDevice::masked } else { FenceDevice::harmless }
}

fn view(state: &ClusterState, id: NodeId, node: &NodeName, mask: fn(&FenceDevice) -> FenceDevice) -> FenceView {
    FenceView {
        node: node.clone(),
        device: state.first_fence_device(id).map(mask),
        fencing: state.fencing.get(&id).cloned(),
        fenced: state.fenced.get(&id).copied(),
        waiting: state.waiting_for(id).into_iter().cloned().collect(),
    }
}

/// `PUT /v1/fences/N`: validates the device against the fence agent's metadata, from any member that has the agent.
pub async fn set<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<FenceRequest>,
) -> Answer<FenceSet> {
    let (node, _) = resolve_node(&backend, &given)?;
    let device = request.device;
    let missing = validate(&backend, &device, device.problems(), request.unchecked).await?;
    let Json(changed) = change(&backend, Command::SetFence { node, device }, by).await?;
    Ok(Json(FenceSet { index: changed.index, reply: changed.reply, missing }))
}

/// `POST /v1/fences/N/devices`.
pub(super) async fn add<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<FenceAddRequest>,
) -> Answer<FenceSet> {
    let (node, _) = resolve_node(&backend, &given)?;
    let added = LeveledDevice { level: request.level, device: request.device };
    let missing = validate(&backend, &added.device, added.problems(), request.unchecked).await?;
    let Json(changed) = change(&backend, Command::AddFence { node, added }, by).await?;
    Ok(Json(FenceSet { index: changed.index, reply: changed.reply, missing }))
}

/// `GET /v1/fences/N/devices`, without secrets.
pub(super) async fn devices<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    granted: Option<Extension<Grant>>,
) -> Answer<Vec<DeviceView>> {
    backend.linearize().await?;
    let (_, node) = resolve_node(&backend, &given)?;
    let devices = backend.read(|state| state.fence_topology(node));
    let shown = |one: &LeveledDevice| LeveledDevice {
        level: one.level,
        device: FenceDevice { action: devices[0].device.action, ..mask_for(granted.as_ref())(&one.device) },
    };
    let distrusted = backend.read(|state| state.distrusted_levels(node));
    let view = |one: &LeveledDevice| DeviceView { device: shown(one), distrusted: distrusted.contains(&one.level) };
    Ok(Json(devices.iter().map(view).collect()))
}

/// Fails with `problems` or those that the agent's metadata reveals. Returns the members that cannot run the agent.
async fn validate<D: Backend>(
    backend: &D,
    device: &FenceDevice,
    mut problems: Vec<String>,
    unchecked: bool,
) -> Result<BTreeMap<NodeName, String>, ApiError> {
    let mut missing = BTreeMap::new();
    // Never ask members to run an invalid agent path.
    if problems.is_empty() && !unchecked {
        let ask = FenceAsk::Metadata { agent: device.agent.clone() };
        let mut known = None;
        let mut keeps_power = leaves_node_running(&device.agent);
        for (member, response) in query_all_members(backend, &ask).await {
            keeps_power |= matches!(&response, CommandOutcome::Ran { output, .. } if needs_unfencing(output));
            match parse_metadata(&response) {
                Ok(metadata) => known = known.or(Some(metadata)),
                Err(why) => drop(missing.insert(member, why)),
            }
        }
        match known {
            _ if keeps_power => problems.push(not_a_power_switch(&device.agent)),
            Some(metadata) => problems.extend(metadata.problems(device)),
            None => {
                let each: Vec<String> = missing.iter().map(|(member, why)| format!("{member}: {why}")).collect();
                problems.push(format!("no member can run the fence agent {}: {}", device.agent, each.join("; ")));
            }
        }
    }
    if !problems.is_empty() {
        return Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", problems.join("\n")));
    }
    Ok(missing)
}

fn parse_metadata(response: &CommandOutcome) -> Result<Metadata, String> {
    response.expect("metadata", 0)?;
    let CommandOutcome::Ran { output, .. } = response else { return Err("the fence agent did not run".to_owned()) };
    Metadata::read(output).ok_or_else(|| "the output is not valid fence agent metadata".to_owned())
}

/// `DELETE /v1/fences/N`.
pub async fn delete<D: Backend>(State(backend): State<D>, PathName(given): PathName, by: By) -> Answer<Changed> {
    let (node, _) = resolve_node(&backend, &given)?;
    change(&backend, Command::DeleteFence { node }, by).await
}

/// `POST /v1/fences/N/test`: runs `monitor` and `status` from every live member.
pub(super) async fn test<D: Backend>(State(backend): State<D>, PathName(given): PathName) -> Answer<Vec<FenceTest>> {
    let (name, node) = resolve_node(&backend, &given)?;
    require_device(&backend, &name, node)?;
    let monitor = query_all_members(&backend, &FenceAsk::Run { node, verb: FenceVerb::Monitor }).await;
    let backend = &backend;
    let with_status = |(from, monitor): (NodeName, CommandOutcome)| async move {
        let member = backend.read(|state| state.node_named(&from))?;
        let asked = backend.wall();
        let status = backend.fence_ask(member, FenceAsk::Run { node, verb: FenceVerb::Status }).await;
        let status_ms = backend.wall().0.checked_sub(asked.0);
        Some(FenceTest { from, monitor, status, status_ms })
    };
    Ok(Json(join_all(monitor.into_iter().map(with_status)).await.into_iter().flatten().collect()))
}

/// `POST /v1/fences/N/on`: powers the node on from the first member that has the fence agent.
pub async fn on<D: Backend>(State(backend): State<D>, PathName(given): PathName) -> Answer<CommandOutcome> {
    let (name, node) = resolve_node(&backend, &given)?;
    require_device(&backend, &name, node)?;
    let mut response = CommandOutcome::Absent;
    for (member, _) in members(&backend) {
        response = backend.fence_ask(member, FenceAsk::Run { node, verb: FenceVerb::On }).await;
        if response != CommandOutcome::Absent {
            break;
        }
    }
    Ok(Json(response))
}

/// `POST /v1/fences/N/order`: orders the leader to fence the node.
pub async fn order<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(order): Body<FenceOrder>,
) -> Answer<Changed> {
    let (node, id) = resolve_node(&backend, &given)?;
    if two_node::voting_peer(&backend) == Some(id) {
        require_device(&backend, &node, id)?;
        if !order.force && members(&backend).iter().any(|(member, _)| *member == id) {
            return Err(Rejected::FenceLives { node }.into());
        }
        return two_node::take_over(&backend, Some(order.action), by).await;
    }
    if backend.read(|state| state.peer_of(id).is_some() && state.has_any_vote(id)) {
        let text =
            format!("in two-node mode, only the other node can fence {node}; nothing was changed. Run this there");
        return Err(ApiError::conflict(text));
    }
    change(&backend, Command::OrderFence { node, action: order.action, force: order.force }, by).await
}

/// `POST /v1/fences/N/confirm`: records the operator's confirmation that the node is off.
pub(super) async fn confirm<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    QueryParams(ForceQuery { force }): QueryParams<ForceQuery>,
    by: By,
) -> Answer<Changed> {
    let (node, id) = resolve_node(&backend, &given)?;
    if !force {
        confirm_off::check_device(&backend, id).await?;
    }
    if two_node::voting_peer(&backend) == Some(id) {
        return two_node::take_over(&backend, None, by).await;
    }
    confirm_off::check(&backend, id).await?;
    let who = by.0.clone();
    let changed = change(&backend, Command::ConfirmFence { node: node.clone() }, by).await?;
    tracing::warn!("{who} confirmed that {node} is powered off");
    Ok(changed)
}

fn resolve_node<D: Backend>(backend: &D, given: &str) -> Result<(NodeName, NodeId), ApiError> {
    let name = super::body::node(given)?;
    let found = backend.read(|state| state.to_fence(&name));
    found.map(|id| (name, id)).ok_or_else(|| Rejected::NoSuchNode { node: given.to_owned() }.into())
}

fn require_device<D: Backend>(backend: &D, name: &NodeName, node: NodeId) -> Result<(), ApiError> {
    let has = backend.read(|state| state.has_fence_device(node));
    if has { Ok(()) } else { Err(Rejected::NoFenceDevice { node: name.clone() }.into()) }
}

/// The live members, this node first.
fn members<D: Backend>(backend: &D) -> Vec<(NodeId, NodeName)> {
    let local = backend.local();
    backend.read(|state| {
        let mut live = state.present(&local.silent);
        live.remove(&local.node);
        let all = std::iter::once(local.node).chain(live);
        all.filter_map(|id| Some((id, state.nodes.get(&id)?.name.clone()))).collect()
    })
}

async fn query_all_members<D: Backend>(backend: &D, request: &FenceAsk) -> Vec<(NodeName, CommandOutcome)> {
    let one = |(id, name): (NodeId, NodeName)| async move { (name, backend.fence_ask(id, request.clone()).await) };
    join_all(members(backend).into_iter().map(one)).await
}
