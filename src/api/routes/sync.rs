//! The routes behind `pkgctl sync`. The responding agent only coordinates: each node fetches the contents from the source.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use futures::future::join_all;

use super::body::{Body, By, PathName, name};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::sync::{NodeSync, SyncError, SyncOrder, SyncReport};
use crate::engine::model::state::State as ClusterState;
use crate::engine::reporting::drift::sync::{Manifest, Selection, SyncOutcome, Transfer};
use crate::engine::{Command, NodeId, Rejected};
use crate::package::{NodeName, PackageName};

/// The paths in one log entry of the audit trail.
const PATHS_PER_ENTRY: usize = 100;

struct Plan {
    selection: Selection,
    source: NodeId,
    manifest: Manifest,
    /// In the order of `report.nodes`.
    targets: Vec<NodeId>,
    report: SyncReport,
}

/// `POST /v1/packages/P/sync/plan`.
pub(super) async fn plan<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    Body(order): Body<SyncOrder>,
) -> Result<Json<SyncReport>, ApiError> {
    Ok(Json(make_plan(&backend, &name(&given)?, &order).await?.report))
}

/// `POST /v1/packages/P/sync`. It stops at the first node that fails, because the same files would fail on the next.
pub(super) async fn sync<D: Backend>(
    State(backend): State<D>,
    By(by): By,
    PathName(given): PathName,
    Body(order): Body<SyncOrder>,
) -> Result<Json<SyncReport>, ApiError> {
    let package: PackageName = name(&given)?;
    let Plan { selection, source, manifest, targets, mut report } = make_plan(&backend, &package, &order).await?;
    if order.plan.is_some_and(|confirmed| confirmed != report.digest) {
        return Err(ApiError::conflict(
            "other files differ now than in the plan; nothing was changed; run the command again",
        ));
    }
    for (target, id) in report.nodes.iter_mut().zip(targets).filter(|(target, _)| !target.writes.is_empty()) {
        // The record comes first, so that no write is missing from it.
        let outcome = match record(&backend, &package, &order.from, target, &by).await {
            Ok(()) => {
                let transfer = Transfer {
                    selection: selection.clone(),
                    manifest: manifest.clone(),
                    writes: target.writes.clone(),
                };
                backend.install_files(id, source, transfer).await
            }
            Err(error) if report.changed => SyncOutcome::Failed { why: error.message().to_owned() },
            Err(error) => return Err(error),
        };
        let is_written = matches!(outcome, SyncOutcome::Written { .. });
        report.changed |= !matches!(outcome, SyncOutcome::Failed { .. });
        target.result = Some(outcome);
        if !is_written {
            break;
        }
    }
    Ok(Json(report))
}

async fn record<D: Backend>(
    backend: &D,
    package: &PackageName,
    from: &NodeName,
    target: &NodeSync,
    by: &str,
) -> Result<(), ApiError> {
    let paths: Vec<String> = target.writes.keys().cloned().collect();
    for paths in paths.chunks(PATHS_PER_ENTRY) {
        let command = Command::RecordSync {
            package: package.clone(),
            from: from.clone(),
            to: target.node.clone(),
            paths: paths.to_vec(),
        };
        backend.submit(command, by.to_owned()).await?.1.accepted()?;
    }
    Ok(())
}

async fn make_plan<D: Backend>(backend: &D, package: &PackageName, order: &SyncOrder) -> Result<Plan, ApiError> {
    backend.linearize().await?;
    let from = &order.from;
    let refused = |what: String| ApiError::conflict(format!("{what}; nothing was changed"));
    let (selection, source, others) = backend.read(|state| select(state, package, order))?;
    let manifest = backend.file_manifest(source, selection.clone()).await;
    let manifest = manifest.map_err(|error| refused(format!("cannot copy from {from}: {error}")))?;
    if manifest.items.is_empty() && manifest.skipped.is_empty() {
        return Err(refused(format!("{from} has no unit of package '{package}', and no file in its `compare_files`")));
    }
    let comparisons = others.iter().map(|(id, _)| backend.file_changes(*id, selection.clone(), manifest.clone()));
    let comparisons = join_all(comparisons.collect::<Vec<_>>()).await;
    let mut targets = Vec::new();
    let mut nodes = Vec::new();
    let mut unreachable = BTreeMap::new();
    for ((id, node), comparison) in others.into_iter().zip(comparisons) {
        match comparison {
            Ok(changes) => {
                targets.push(id);
                nodes.push(NodeSync { node, writes: changes.writes, extra: changes.extra, result: None });
            }
            Err(SyncError::Unreachable(why)) => drop(unreachable.insert(node, why)),
            Err(SyncError::Refused(why)) => return Err(refused(format!("cannot copy to {node}: {why}"))),
        }
    }
    let writes: BTreeMap<_, _> = nodes.iter().map(|target| (&target.node, &target.writes)).collect();
    let digest = hex::encode(ring::digest::digest(&ring::digest::SHA256, &crate::engine::base::codec::encode(&writes)));
    let changes_units = writes.values().flat_map(|paths| paths.keys()).any(|path| manifest.unit_files.contains(path));
    let skipped = manifest.skipped.clone();
    let report = SyncReport { from: from.clone(), nodes, skipped, unreachable, digest, changes_units, changed: false };
    Ok(Plan { selection, source, manifest, targets, report })
}

type Members = Vec<(NodeId, NodeName)>;

/// The files, the source, and the package's other members with the owner last.
fn select(
    state: &ClusterState,
    package: &PackageName,
    order: &SyncOrder,
) -> Result<(Selection, NodeId, Members), ApiError> {
    let entry = state.packages.get(package).ok_or_else(|| Rejected::NoSuchPackage { package: package.clone() })?;
    let listed = &entry.definition.nodes;
    if !listed.contains(&order.from) {
        return Err(Rejected::NodeNotListed { package: package.clone(), node: order.from.clone() }.into());
    }
    let source = state.node_named(&order.from).ok_or_else(|| Rejected::NoSuchNode { node: order.from.to_string() })?;
    let mut others: Members = listed.iter().filter_map(|node| Some((state.node_named(node)?, node.clone()))).collect();
    others.retain(|(id, _)| *id != source);
    others.sort_by_key(|(id, _)| entry.is_owned_by(*id));
    let mounts = state.packages.values().flat_map(|entry| entry.definition.mount_points()).map(str::to_owned).collect();
    Ok((Selection { package: entry.definition.clone(), mounts, only: order.paths.clone() }, source, others))
}
