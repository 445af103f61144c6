//! The copies of replicated resources: their status, the choice of the first one, rebuilds and adoptions.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use futures::future::join_all;

use super::body::{Body, By, Freshness, PathName, QueryParams, name};
use super::packages::change;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::operations::{CopyRequest, SeedRequest};
use crate::api::types::{Changed, Examined};
use crate::engine::model::command::StopScope;
use crate::engine::replication::{AdoptionKind, Change, Group, ReplicaView, replicas};
use crate::engine::{Command, NodeId, Rejected, Reply};
use crate::net::random;
use crate::package::examination::Meaning;
use crate::package::kind::Capabilities;
use crate::package::kind::{DIRECTORY_KEY, LISTEN_KEY, OPTIONS_KEY, RESTORE_KEY, TARGET_KEY, VERSION_KEY};
use crate::package::{NodeName, NodeProblem, Package, PackageName};

/// Each attempt takes up to 10 s, and continues the inspection that the previous one has started.
const INSPECTION_ATTEMPTS: usize = 7;

/// `GET /v1/replicas`.
pub(super) async fn list<D: Backend>(
    State(backend): State<D>,
    QueryParams(freshness): QueryParams<Freshness>,
) -> Result<Json<Vec<ReplicaView>>, ApiError> {
    freshness.reached(&backend).await?;
    Ok(Json(backend.read(replicas)))
}

/// `POST /v1/packages/P/seed`.
pub(super) async fn seed<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(SeedRequest { node, accept_loss }): Body<SeedRequest>,
) -> Result<Json<Changed>, ApiError> {
    let package = name(&given)?;
    backend.linearize().await?;
    let has_served = backend.read(|state| state.has_served(&package));
    // Without `accept_loss`, a database that has served is only started, and a restored backup would be ignored.
    let is_obstacle = |it: &NodeProblem| {
        if has_served && !accept_loss {
            return it.key == RESTORE_KEY;
        }
        match it.meaning() {
            Meaning::Warning => accept_loss && it.key == TARGET_KEY,
            Meaning::Defect | Meaning::Incomplete(_) | Meaning::ImageId(_) => true,
        }
    };
    check_node(&backend, &package, &node, is_obstacle).await?;
    if !has_served
        && let Some(definition) = backend.read(|state| Some(state.packages.get(&package)?.definition.clone()))
    {
        check_all_nodes(&backend, &definition, |capabilities| capabilities.seed_obstacle).await?;
    }
    if !has_served && !accept_loss {
        compare_copies(&backend, &package, &node).await?;
    }
    let password = random::datagram_key().into();
    submit(&backend, &given, &node, by, |node| Change::Seed { node, accept_loss, password }).await
}

/// `POST /v1/packages/P/rebuild`.
pub(super) async fn rebuild<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(CopyRequest { node }): Body<CopyRequest>,
) -> Result<Json<Changed>, ApiError> {
    backend.linearize().await?;
    check_node(&backend, &name(&given)?, &node, |finding| {
        [DIRECTORY_KEY, LISTEN_KEY, OPTIONS_KEY, VERSION_KEY].contains(&finding.key.as_str())
    })
    .await?;
    submit(&backend, &given, &node, by, |node| Change::Rebuild { node, replace: true }).await
}

/// `POST /v1/packages/P/adopt`.
pub(super) async fn adopt<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(CopyRequest { node }): Body<CopyRequest>,
) -> Result<Json<Changed>, ApiError> {
    let package = name(&given)?;
    backend.linearize().await?;
    let refused = |why| ApiError::conflict(format!("cannot adopt the copy on {node}: {why}; nothing was changed"));
    let (id, revision, adoption) = backend.read(|state| {
        let entry = state.packages.get(&package).ok_or_else(|| Rejected::NoSuchPackage { package: package.clone() })?;
        let id = state.node_named(&node).ok_or_else(|| Rejected::NoSuchNode { node: node.to_string() })?;
        let group =
            Group::of(state, entry).ok_or_else(|| refused(format!("'{package}' has no replicated resource")))?;
        let adoption = if group.is_adoption_running(id) { None } else { Some(group.adoption(id).map_err(refused)?) };
        Ok::<_, ApiError>((id, group.stored.revision, adoption))
    })?;
    let Some(adoption) = adoption else { return Ok(Json(Changed { index: revision, reply: Reply::Already })) };
    check_node(&backend, &package, &node, |finding| {
        [DIRECTORY_KEY, LISTEN_KEY, VERSION_KEY, "user"].contains(&finding.key.as_str())
    })
    .await?;
    let kind = adoption.kind;
    let copy = backend.adopt_copy(id, adoption).await.map_err(refused)?;
    let adopted = match kind {
        AdoptionKind::Moved => Change::Adopt { node: id, copy },
        AdoptionKind::Standby { .. } => Change::AdoptStandby { node: id },
    };
    // With the earlier revision, the entry is rejected if the copies have changed during the check.
    change(&backend, Command::ChangeReplication { package, revision, change: adopted }, by).await
}

/// Finds the obstacles on a node before its server is stopped.
async fn check_node<D: Backend>(
    backend: &D,
    package: &PackageName,
    node: &NodeName,
    is_obstacle: impl Fn(&NodeProblem) -> bool,
) -> Result<(), ApiError> {
    let definition = backend.read(|state| {
        let group = Group::of(state, state.packages.get(package)?)?;
        group
            .capabilities
            .inspected_product
            .is_some()
            .then(|| (group.entry.definition.clone(), group.stored.claim.is_some()))
    });
    let Some((definition, has_served)) = definition else { return Ok(()) };
    let Some(answer) = inspect(backend, &definition, |other| other == node).await.pop() else { return Ok(()) };
    let mut obstacles: Vec<String> =
        answer.findings.iter().filter(|finding| is_obstacle(finding)).map(NodeProblem::with_remedy).collect();
    // A server that has not been adopted yet may be running, even if its node's agent is not.
    if let Some(why) = answer.unasked
        && !answer.stranger
        && (!has_served || is_up(backend, node))
    {
        obstacles.push(format!("it cannot be checked ({why}); retry when the node responds"));
    }
    if obstacles.is_empty() {
        Ok(())
    } else {
        Err(ApiError::conflict(format!(
            "cannot use the database on {node}: {}; nothing was changed",
            obstacles.join("; ")
        )))
    }
}

/// Refuses an operation if any node has the obstacle that the package's driver names for it.
pub(super) async fn check_all_nodes<D: Backend>(
    backend: &D,
    package: &Package,
    obstacle: fn(Capabilities<'_>) -> Option<&'static str>,
) -> Result<(), ApiError> {
    let Some(key) = package.replicated().and_then(|(_, service)| obstacle(service.capabilities())) else {
        return Ok(());
    };
    for answer in inspect(backend, package, |_| true).await {
        if let Some(finding) = answer.findings.iter().find(|finding| finding.key == key) {
            return Err(ApiError::conflict(format!(
                "on {}, {}; nothing was changed",
                answer.node,
                finding.with_remedy()
            )));
        }
    }
    Ok(())
}

/// Refuses a stop that would end every Redis server with the data, unless one of them has saved it. The servers are asked, because
/// only an attempt shows whether a snapshot can be written.
pub(super) async fn check_saved<D: Backend>(
    backend: &D,
    package: &PackageName,
    scope: &StopScope,
) -> Result<(), ApiError> {
    let ending = backend.read(|state| {
        let group = Group::of(state, state.packages.get(package)?).filter(|group| group.is_durable())?;
        let servers = group.complete_servers();
        let primary = state.name_of(*servers.first()?);
        let ends_all = match scope {
            StopScope::Everywhere => true,
            StopScope::Owner => servers.len() == 1,
            StopScope::Node(node) => servers.len() == 1 && node.as_str() == primary,
        };
        ends_all.then(|| (group.entry.definition.clone(), primary, servers))
    });
    let Some((definition, primary, servers)) = ending else { return Ok(()) };
    let answers = join_all(servers.into_iter().map(|node| backend.save_copy(node, definition.clone()))).await;
    // A hung primary proves nothing, and must not prevent its own stop.
    if answers.first() != Some(&Some(false)) || answers.contains(&Some(true)) {
        return Ok(());
    }
    Err(ApiError::conflict(format!(
        "Redis on {primary} has writes that neither it nor a replica can save; free space in its directory, or discard them with \
         `pkgctl halt {package} --force`"
    )))
}

/// Refuses a seed from `chosen` if a reachable copy may have writes that it lacks.
async fn compare_copies<D: Backend>(backend: &D, package: &PackageName, chosen: &NodeName) -> Result<(), ApiError> {
    let found = backend.read(|state| {
        let group = Group::of(state, state.packages.get(package)?)?;
        let is_comparable = group.capabilities.has_lineage;
        let chosen = state.node_named(chosen).filter(|node| is_comparable && state.session_of(*node).is_some())?;
        let others = group.listed().filter(|node| *node != chosen && state.session_of(*node).is_some());
        let others: Vec<(NodeId, String)> = others.map(|node| (node, state.name_of(node))).collect();
        Some((group.entry.definition.clone(), chosen, others))
    });
    let Some((definition, id, others)) = found else { return Ok(()) };
    // The chosen copy is read last, because the others may be replicating it.
    let lineages = join_all(others.iter().map(|(node, _)| backend.lineage(*node, definition.clone()))).await;
    let Some(own) = backend.lineage(id, definition).await else { return Ok(()) };
    for ((_, other), lineage) in others.iter().zip(lineages) {
        let Some(lineage) = lineage.filter(|lineage| own.may_lack_writes_of(lineage)) else { continue };
        let why = if lineage.may_lack_writes_of(&own) {
            format!(
                "the copies on {chosen} and {other} both have data, and pkgctl cannot tell which has all of it; seed from the last \
                 primary with --accept-loss"
            )
        } else {
            format!(
                "the copy on {other} has data that {chosen} may lack; seed from {other}, or add --accept-loss to replace that data"
            )
        };
        return Err(ApiError::conflict(format!("{why}; nothing was changed")));
    }
    Ok(())
}

fn is_up<D: Backend>(backend: &D, node: &NodeName) -> bool {
    backend.read(|state| state.node_named(node).is_some_and(|id| state.session_of(id).is_some()))
}

fn is_incomplete(finding: &NodeProblem) -> bool {
    finding.incomplete_check().is_some()
}

/// The answers of the selected nodes. A slow node is asked again.
async fn inspect<D: Backend>(backend: &D, package: &Package, is_selected: impl Fn(&NodeName) -> bool) -> Vec<Examined> {
    let is_final = |it: &Examined| is_complete(it) && (it.unasked.is_none() || !is_up(backend, &it.node));
    examine_until(backend, package, is_selected, is_final).await
}

/// The answers of all nodes, in the package's order. A node whose inspection never finishes counts as not checked.
pub(super) async fn examine_completely<D: Backend>(backend: &D, package: &Package) -> Vec<Examined> {
    let mut answers = examine_until(backend, package, |_| true, is_complete).await;
    for answer in &mut answers {
        if let Some(what) = answer.findings.iter().find_map(NodeProblem::incomplete_check) {
            answer.unasked = Some(what.to_owned());
            answer.findings.retain(|finding| !is_incomplete(finding));
        }
    }
    answers.sort_by_key(|answer| package.nodes.iter().position(|node| *node == answer.node));
    answers
}

fn is_complete(answer: &Examined) -> bool {
    !answer.findings.iter().any(is_incomplete)
}

async fn examine_until<D: Backend>(
    backend: &D,
    package: &Package,
    is_selected: impl Fn(&NodeName) -> bool,
    is_final: impl Fn(&Examined) -> bool + Copy,
) -> Vec<Examined> {
    let mut answers: Vec<Examined> = Vec::new();
    for _ in 0..INSPECTION_ATTEMPTS {
        answers.retain(is_final);
        let mut new = backend.examine(package.clone()).await;
        new.retain(|answer| is_selected(&answer.node) && answers.iter().all(|known| known.node != answer.node));
        answers.append(&mut new);
        if answers.iter().all(is_final) {
            break;
        }
    }
    answers
}

/// Refuses changed `settings`, `hba`, `bin` or `persistent` that the server of any node rejects, or does not finish checking.
pub(super) async fn check_configuration<D: Backend>(backend: &D, new: &Package) -> Result<(), ApiError> {
    let is_changed = backend.read(|state| {
        let stored = state.packages.get(&new.name).and_then(|entry| Group::of(state, entry));
        has_new_configuration(stored, new)
    });
    if !is_changed {
        return Ok(());
    }
    for answer in inspect(backend, new, |_| true).await {
        if let Some(finding) = answer.findings.iter().find(|it| it.wrong || is_incomplete(it)) {
            let text = format!("on {}, {}; nothing was changed", answer.node, finding.with_remedy());
            return Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", text));
        }
    }
    Ok(())
}

fn has_new_configuration(stored: Option<Group<'_>>, new: &Package) -> bool {
    new.replicated().is_some_and(|(_, service)| service.needs_inspection(stored.map(|group| group.service)))
}

async fn submit<D: Backend>(
    backend: &D,
    package: &str,
    node: &NodeName,
    by: By,
    of_node: impl FnOnce(NodeId) -> Change,
) -> Result<Json<Changed>, ApiError> {
    let package = name(package)?;
    let (id, revision) = backend.read(|state| (state.node_named(node), state.replication_revision(&package)));
    let id = id.ok_or_else(|| Rejected::NoSuchNode { node: node.to_string() })?;
    let command = Command::ChangeReplication { package, revision: revision.unwrap_or_default(), change: of_node(id) };
    change(backend, command, by).await
}
