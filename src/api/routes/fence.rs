//! External fencing: devices, tests, orders and confirmations. Device secrets are accepted but never returned.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use futures::future::join_all;

use super::body::{Body, By, Called};
use super::packages::change;
use super::still_answers;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::{Changed, FenceAddRequest, FenceOrder, FenceRequest, FenceSet, FenceTest, FenceView};
use crate::engine::fence::call::{FenceAsk, FenceSaid, FenceVerb};
use crate::engine::fence::metadata::{Metadata, leaves_node_running, needs_unfencing, not_a_power_switch};
use crate::engine::fence::{FenceDevice, LeveledDevice};
use crate::engine::state::State as ClusterState;
use crate::engine::{Command, NodeId, Rejected};
use crate::package::NodeName;

type Answer<T> = Result<Json<T>, ApiError>;

/// `GET /v1/fences`: every node's fencing status, without secrets.
pub async fn list<D: Backend>(State(backend): State<D>) -> Answer<Vec<FenceView>> {
    backend.linearize().await?;
    Ok(Json(backend.read(|state| {
        let formers =
            state.standalone.iter().flat_map(|standalone| &standalone.formers).map(|(id, former)| (id, &former.name));
        // A former member that has rejoined is listed only as a member.
        let formers = formers.filter(|(_, name)| state.nodes.values().all(|node| node.name != **name));
        let all = state.nodes.iter().map(|(id, node)| (id, &node.name)).chain(formers);
        all.map(|(id, name)| view(state, *id, name)).collect()
    })))
}

fn view(state: &ClusterState, id: NodeId, node: &NodeName) -> FenceView {
    FenceView {
        node: node.clone(),
        device: state.fence_devices.get(&id).map(FenceDevice::masked),
        fencing: state.fencing.get(&id).cloned(),
        fenced: state.fenced.get(&id).copied(),
        waiting: state.waiting_for(id).into_iter().cloned().collect(),
    }
}

/// `PUT /v1/fences/N`: validates the device against the fence agent's metadata, from any member that has the agent.
pub async fn set<D: Backend>(
    State(backend): State<D>,
    Called(given): Called,
    by: By,
    Body(request): Body<FenceRequest>,
) -> Answer<FenceSet> {
    let (node, _) = named(&backend, &given)?;
    let device = request.device;
    let missing = validate(&backend, &device, device.problems(), request.unchecked).await?;
    let Json(changed) = change(&backend, Command::SetFence { node, device }, by).await?;
    Ok(Json(FenceSet { index: changed.index, reply: changed.reply, missing }))
}

/// `POST /v1/fences/N/devices`.
pub(super) async fn add<D: Backend>(
    State(backend): State<D>,
    Called(given): Called,
    by: By,
    Body(request): Body<FenceAddRequest>,
) -> Answer<FenceSet> {
    let (node, _) = named(&backend, &given)?;
    let added = LeveledDevice { level: request.level, device: request.device };
    let missing = validate(&backend, &added.device, added.problems(), request.unchecked).await?;
    let Json(changed) = change(&backend, Command::AddFence { node, added }, by).await?;
    Ok(Json(FenceSet { index: changed.index, reply: changed.reply, missing }))
}

/// `GET /v1/fences/N/devices`, without secrets.
pub(super) async fn devices<D: Backend>(State(backend): State<D>, Called(given): Called) -> Answer<Vec<LeveledDevice>> {
    backend.linearize().await?;
    let (_, node) = named(&backend, &given)?;
    let devices = backend.read(|state| state.fence_topology(node));
    let shown = |one: &LeveledDevice| LeveledDevice {
        level: one.level,
        device: FenceDevice { action: devices[0].device.action, ..one.device.masked() },
    };
    Ok(Json(devices.iter().map(shown).collect()))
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
        for (member, said) in everywhere(backend, &ask).await {
            keeps_power |= matches!(&said, FenceSaid::Ran { output, .. } if needs_unfencing(output));
            match understood(&said) {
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

fn understood(said: &FenceSaid) -> Result<Metadata, String> {
    said.expect("metadata", 0)?;
    let FenceSaid::Ran { output, .. } = said else { return Err("the fence agent did not run".to_owned()) };
    Metadata::read(output).ok_or_else(|| "the output is not valid fence agent metadata".to_owned())
}

/// `DELETE /v1/fences/N`.
pub async fn delete<D: Backend>(State(backend): State<D>, Called(given): Called, by: By) -> Answer<Changed> {
    let (node, _) = named(&backend, &given)?;
    change(&backend, Command::DeleteFence { node }, by).await
}

/// `POST /v1/fences/N/test`: runs `monitor` and `status` from every live member.
pub async fn test<D: Backend>(State(backend): State<D>, Called(given): Called) -> Answer<Vec<FenceTest>> {
    let (name, node) = named(&backend, &given)?;
    has_device(&backend, &name, node)?;
    let monitor = everywhere(&backend, &FenceAsk::Run { node, verb: FenceVerb::Monitor }).await;
    let status = everywhere(&backend, &FenceAsk::Run { node, verb: FenceVerb::Status }).await;
    let both = monitor.into_iter().zip(status);
    Ok(Json(both.map(|((from, monitor), (_, status))| FenceTest { from, monitor, status }).collect()))
}

/// `POST /v1/fences/N/on`: powers the node on from the first member that has the fence agent.
pub async fn on<D: Backend>(State(backend): State<D>, Called(given): Called) -> Answer<FenceSaid> {
    let (name, node) = named(&backend, &given)?;
    has_device(&backend, &name, node)?;
    let mut said = FenceSaid::Absent;
    for (member, _) in members(&backend) {
        said = backend.fence_ask(member, FenceAsk::Run { node, verb: FenceVerb::On }).await;
        if said != FenceSaid::Absent {
            break;
        }
    }
    Ok(Json(said))
}

/// `POST /v1/fences/N/order`: orders the leader to fence the node.
pub async fn order<D: Backend>(
    State(backend): State<D>,
    Called(given): Called,
    by: By,
    Body(order): Body<FenceOrder>,
) -> Answer<Changed> {
    let (node, _) = named(&backend, &given)?;
    change(&backend, Command::OrderFence { node, action: order.action, force: order.force }, by).await
}

/// `POST /v1/fences/N/confirm`: records the operator's confirmation that the node is off.
pub async fn confirm<D: Backend>(State(backend): State<D>, Called(given): Called, by: By) -> Answer<Changed> {
    let (node, id) = named(&backend, &given)?;
    still_answers::check(&backend, id).await?;
    let who = by.0.clone();
    let changed = change(&backend, Command::ConfirmFence { node: node.clone() }, by).await?;
    tracing::warn!("{who} confirmed that {node} is powered off");
    Ok(changed)
}

fn named<D: Backend>(backend: &D, given: &str) -> Result<(NodeName, NodeId), ApiError> {
    let name = super::body::node(given)?;
    let found = backend.read(|state| state.to_fence(&name));
    found.map(|id| (name, id)).ok_or_else(|| Rejected::NoSuchNode { node: given.to_owned() }.into())
}

fn has_device<D: Backend>(backend: &D, name: &NodeName, node: NodeId) -> Result<(), ApiError> {
    let has = backend.read(|state| state.fence_devices.contains_key(&node));
    if has { Ok(()) } else { Err(Rejected::NoFenceDevice { node: name.clone() }.into()) }
}

/// The live members, this node first.
fn members<D: Backend>(backend: &D) -> Vec<(NodeId, NodeName)> {
    let local = backend.local();
    backend.read(|state| {
        let mut there = state.present(&local.silent);
        there.remove(&local.node);
        let all = std::iter::once(local.node).chain(there);
        all.filter_map(|id| Some((id, state.nodes.get(&id)?.name.clone()))).collect()
    })
}

async fn everywhere<D: Backend>(backend: &D, ask: &FenceAsk) -> Vec<(NodeName, FenceSaid)> {
    let one = |(id, name): (NodeId, NodeName)| async move { (name, backend.fence_ask(id, ask.clone()).await) };
    join_all(members(backend).into_iter().map(one)).await
}
