//! Access to a running package's processes: `reload`, and the namespace that `exec` enters.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use serde::Deserialize;

use super::body::{Body, PathName, QueryParams, Root, name};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::operations::{Namespace, ReloadRequest, Reloaded};
use crate::engine::model::state::{PackageEntry, ResourceReport, State as ClusterState};
use crate::engine::{NodeId, Rejected};
use crate::package::parse::signal;
use crate::package::{NodeName, On, PackageName, Resource, ResourceName};

/// `POST /v1/packages/P/reload`.
pub async fn reload<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    Body(request): Body<ReloadRequest>,
) -> Result<Json<Vec<Reloaded>>, ApiError> {
    let package = name(&given)?;
    let me = backend.node_name();
    let parse = |word: &str| {
        let unknown = || ApiError::bad_request(format!("invalid signal '{word}': {}", signal::REMEDY));
        signal::by_name(word).ok_or_else(unknown)
    };
    let signal = request.signal.as_deref().map(parse).transpose()?;
    // Log rotation must work without quorum.
    if !request.local {
        backend.linearize().await?;
    }
    let targets = backend.read(|state| reload_targets(state, &package, &request, &me))?;
    let mut results = Vec::new();
    let mut failed = BTreeSet::new();
    for (resource, id, node) in targets {
        // A reload that has failed on one node is not attempted on the others.
        if failed.contains(&resource) {
            let detail = "not attempted, because the reload failed on another node".to_owned();
            results.push(Reloaded { resource, node, ok: false, detail });
            continue;
        }
        let result = backend.reload(id, package.clone(), resource.clone(), signal).await;
        let ok = result.is_ok();
        failed.extend((!ok).then(|| resource.clone()));
        results.push(Reloaded { resource, node, ok, detail: result.unwrap_or_else(|why| why) });
    }
    Ok(Json(results))
}

fn reload_targets(
    state: &ClusterState,
    package: &PackageName,
    request: &ReloadRequest,
    me: &NodeName,
) -> Result<Vec<(ResourceName, NodeId, NodeName)>, ApiError> {
    let (entry, resources) = select(state, package, request.resource.as_ref())?;
    let mut targets = Vec::new();
    for resource in resources {
        let nodes = running_on(entry, resource).into_iter().filter_map(|id| Some((id, &state.nodes.get(&id)?.name)));
        let nodes = nodes.filter(|(_, node)| !request.local || *node == me);
        targets.extend(nodes.map(|(id, node)| (resource.name.clone(), id, node.clone())));
    }
    if targets.is_empty() && !request.local {
        return Err(ApiError::conflict(format!(
            "cannot reload package '{package}': it is not running; see `pkgctl status {package}`"
        )));
    }
    Ok(targets)
}

/// The named resource, or all resources that have processes. Fails if there are none.
fn select<'s>(
    state: &'s ClusterState,
    package: &PackageName,
    wanted: Option<&ResourceName>,
) -> Result<(&'s PackageEntry, Vec<&'s Resource>), ApiError> {
    let entry = state.packages.get(package).ok_or_else(|| Rejected::NoSuchPackage { package: package.clone() })?;
    let all = entry
        .definition
        .resources
        .iter()
        .filter(|resource| resource.kind.schema().has_processes || resource.is_replicated());
    let selected: Vec<&Resource> = all.clone().filter(|one| wanted.is_none_or(|name| one.name == *name)).collect();
    if !selected.is_empty() {
        return Ok((entry, selected));
    }
    let names: Vec<&str> = all.map(|resource| resource.name.as_str()).collect();
    let named = wanted.map_or_default(|name| format!(" named '{name}'"));
    let choices = if names.is_empty() { String::new() } else { format!("; choose from: {}", names.join(", ")) };
    Err(ApiError::conflict(format!("package '{package}' has no resource{named} that runs processes{choices}")))
}

/// The nodes that run a resource, even an unhealthy one, standbys first.
fn running_on(entry: &PackageEntry, resource: &Resource) -> Vec<NodeId> {
    let is_up = |all: &[ResourceReport]| all.iter().any(|one| one.name == resource.name && one.state.is_up_or_failed());
    let owner = entry.owner.as_ref().map(|owner| owner.node);
    let mut nodes: Vec<NodeId> = match if resource.is_replicated() { On::EveryNode } else { resource.on } {
        On::Owner if entry.report.iter().any(|report| is_up(&report.resources)) => owner.into_iter().collect(),
        On::Owner => Vec::new(),
        On::EveryNode => {
            entry.every_node.iter().filter(|(_, report)| is_up(&report.resources)).map(|(node, _)| *node).collect()
        }
    };
    nodes.sort_by_key(|node| Some(*node) == owner);
    nodes
}

/// The query of `GET /v1/packages/P/namespace`.
#[derive(Deserialize)]
pub struct Selection {
    resource: Option<ResourceName>,
}

/// `GET /v1/packages/P/namespace`: of the named resource, or of the first that has processes.
pub async fn namespace<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    _: Root,
    QueryParams(selection): QueryParams<Selection>,
) -> Result<Json<Namespace>, ApiError> {
    let package = name(&given)?;
    let me = backend.node_name();
    let (resource, label, nodes) = backend.read(|state| {
        let (entry, resources) = select(state, &package, selection.resource.as_ref())?;
        let nodes = running_on(entry, resources[0]).into_iter().map(|node| state.name_of(node));
        let others: Vec<String> = nodes.filter(|node| node != me.as_str()).collect();
        Ok::<_, ApiError>((resources[0].name.clone(), resources[0].label(), others))
    })?;
    backend.namespace(&package, &resource).await.map_err(ApiError::conflict)?.map(Json).ok_or_else(|| {
        ApiError::conflict(if nodes.is_empty() {
            format!("resource {label} of '{package}' is not running; see `pkgctl status {package}`")
        } else {
            format!(
                "resource {label} of '{package}' runs on {}, not on {me}; run the command there",
                nodes.join(" and ")
            )
        })
    })
}
