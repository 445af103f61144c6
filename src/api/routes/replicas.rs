//! The copies of replicated resources: their status, the choice of the first one, and rebuilds.

use axum::Json;
use axum::extract::State;

use super::body::{Body, By, Called, name};
use super::packages::change;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::Changed;
use crate::api::types::operations::{RebuildRequest, SeedRequest};
use crate::engine::replication::{Change, ReplicaView, replicas};
use crate::engine::{Command, NodeId, Rejected};
use crate::net::random;
use crate::package::NodeName;

/// `GET /v1/replicas`.
pub(super) async fn list<D: Backend>(State(backend): State<D>) -> Result<Json<Vec<ReplicaView>>, ApiError> {
    backend.linearize().await?;
    Ok(Json(backend.read(replicas)))
}

/// `POST /v1/packages/P/seed`.
pub(super) async fn seed<D: Backend>(
    State(backend): State<D>,
    Called(given): Called,
    by: By,
    Body(SeedRequest { node, accept_loss }): Body<SeedRequest>,
) -> Result<Json<Changed>, ApiError> {
    let password = random::datagram_key().into();
    submit(&backend, &given, &node, by, |node| Change::Seed { node, accept_loss, password }).await
}

/// `POST /v1/packages/P/rebuild`.
pub(super) async fn rebuild<D: Backend>(
    State(backend): State<D>,
    Called(given): Called,
    by: By,
    Body(RebuildRequest { node }): Body<RebuildRequest>,
) -> Result<Json<Changed>, ApiError> {
    submit(&backend, &given, &node, by, |node| Change::Rebuild { node, replace: true }).await
}

async fn submit<D: Backend>(
    backend: &D,
    package: &str,
    node: &NodeName,
    by: By,
    of_node: impl FnOnce(NodeId) -> Change,
) -> Result<Json<Changed>, ApiError> {
    let package = name(package)?;
    backend.linearize().await?;
    let (id, revision) =
        backend.read(|state| (state.node_named(node), state.replication.get(&package).map(|stored| stored.revision)));
    let id = id.ok_or_else(|| Rejected::NoSuchNode { node: node.to_string() })?;
    let command = Command::ChangeReplication { package, revision: revision.unwrap_or_default(), change: of_node(id) };
    change(backend, command, by).await
}
