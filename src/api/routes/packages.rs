//! Package routes: definitions, `run`, `stop`, `clear`, ownership, and the error responses of `move`.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::Deserialize;

use super::body::{Body, By, Freshness, PathName, QueryParams, name};
use super::definition::Definition;
use super::permits::is_admin;
use super::preflight::affected;
use super::switchover::{WithEffects, with_effects};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::misspelt::Suspect;
use crate::api::types::{Changed, CheckRequest, Examined, NodeRequest, Owner, PackageDetail, StopRequest, Stopped};
use crate::engine::access::operator::Grant;
use crate::engine::apply::check_same_database;
use crate::engine::lifecycle::containment::OwedStop;
use crate::engine::model::command::StopScope;
use crate::engine::model::state::{Eligibility, PackageEntry, State as ClusterState};
use crate::engine::reporting::event::{Event, EventKind};
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::placement::ExcludedNodes;
use crate::engine::scheduling::placement::move_target::{self, Choice, Refusal, Request};
use crate::engine::scheduling::placement::readiness::{ReadinessView, verdicts};
use crate::engine::{Command, LogIndex, Rejected};
use crate::package::{NodeName, Package, PackageName};

type Answer<T> = Result<Json<T>, ApiError>;

/// Submits a command, and converts a rejection into an error response.
pub(super) async fn change<D: Backend>(backend: &D, command: Command, by: By) -> Answer<Changed> {
    let (index, reply) = backend.submit(command, by.0).await?;
    Ok(Json(Changed { index, reply: reply.accepted()? }))
}

/// The query of `PUT /v1/packages/P`.
#[derive(Deserialize)]
pub(crate) struct DefineOptions {
    #[serde(default)]
    force: bool,
    /// For a package file, which cannot carry `replaces` in the body.
    replaces: Option<LogIndex>,
}

/// The response to `PUT /v1/packages/P`.
#[derive(serde::Serialize)]
pub(super) struct Defined {
    #[serde(flatten)]
    changed: Changed,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// `PUT /v1/packages/P`.
pub(super) async fn define<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    QueryParams(options): QueryParams<DefineOptions>,
    by: By,
    Definition { request, warnings }: Definition,
) -> Answer<Defined> {
    let package = name(&given)?;
    let definition = checked(&package, request.definition)?;
    backend.read(|state| check_same_database(state, &definition))?;
    super::replicas::check_configuration(&backend, &definition).await?;
    let replaces = request.replaces.or(options.replaces);
    if let Some(replaces) = replaces
        && !options.force
    {
        super::rollout::check_update(&backend, &definition, replaces, &by).await?;
    }
    let Json(changed) = change(&backend, Command::DefinePackage { definition, replaces }, by).await?;
    Ok(Json(Defined { changed, warnings }))
}

/// `GET /v1/packages/P/view`: reads this node's copy, so it works without a leader.
pub async fn view<D: Backend>(State(backend): State<D>, PathName(given): PathName) -> Answer<PackageView> {
    let package = name(&given)?;
    let notes = backend.notes();
    let view = backend.read(|state| super::status::detailed(state, &package, &notes));
    let view = view.ok_or(Rejected::NoSuchPackage { package })?;
    Ok(Json(backend.local_facts().correct(&backend.node_name(), view).masked()))
}

/// The query of `GET /v1/readiness`.
#[derive(Deserialize)]
pub(crate) struct ReadinessOptions {
    #[serde(default)]
    moves: bool,
}

/// `GET /v1/readiness`.
pub(super) async fn readiness<D: Backend>(
    State(backend): State<D>,
    QueryParams(options): QueryParams<ReadinessOptions>,
) -> Answer<Vec<ReadinessView>> {
    backend.linearize().await?;
    let mut all = backend.read(verdicts);
    if options.moves {
        let barred = backend.local().barred().at(backend.wall());
        let moves = backend.read(|state| move_target::possible_moves(state, &barred));
        for one in &mut all {
            one.can_move = Some(moves.contains(&(one.package.clone(), one.node.clone())));
        }
    }
    Ok(Json(all))
}

/// `POST /v1/packages/P/check`: checks the package's requirements on its nodes, without changing anything.
pub async fn examine<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    granted: Option<Extension<Grant>>,
    Body(request): Body<CheckRequest>,
) -> Answer<Vec<Examined>> {
    let package = name(&given)?;
    // The check runs the definition's scripts and resource agents as root.
    if request.definition.is_some() && !is_admin(granted.as_ref()) {
        let text = "only an admin can check a definition that is not stored, because the check runs its scripts. Nothing \
             was run";
        return Err(ApiError::new(StatusCode::FORBIDDEN, "not_permitted", text));
    }
    let definition = match request.definition {
        Some(definition) => checked(&package, definition)?,
        None => {
            backend.linearize().await?;
            let stored = backend.read(|state| state.packages.get(&package).map(|entry| entry.definition.clone()));
            stored.ok_or(Rejected::NoSuchPackage { package })?
        }
    };
    Ok(Json(super::replicas::examine_completely(&backend, &definition).await))
}

/// Validates a definition, including that its name is `package`.
fn checked(package: &PackageName, definition: Package) -> Result<Package, ApiError> {
    if definition.name != *package {
        let text = format!("the definition is named '{}', but the request path specifies '{package}'", definition.name);
        return Err(ApiError::bad_request(text));
    }
    let problems = crate::package::check(&definition);
    if !problems.is_empty() {
        return Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", problems.join("\n")));
    }
    Ok(definition)
}

/// `GET /v1/packages/P`.
pub(super) async fn show<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    granted: Option<Extension<Grant>>,
    QueryParams(freshness): QueryParams<Freshness>,
) -> Answer<PackageDetail> {
    let package = name(&given)?;
    freshness.reached(&backend).await?;
    let notes = backend.notes();
    let facts = backend.local_facts();
    let node = backend.node_name();
    let detail = backend.read(|state| {
        let entry = state.packages.get(&package)?;
        let events =
            state.events.iter().filter(|e| e.package.as_ref() == Some(&package)).map(Event::in_words).collect();
        let view = facts.correct(&node, super::status::detailed(state, &package, &notes)?).masked();
        let definition = entry.definition.clone();
        let definition = if is_admin(granted.as_ref()) { definition } else { definition.masked() };
        let findings = crate::api::health::restarts(state, entry);
        Some(PackageDetail { view, definition, events, findings, disabled_nodes: disabled_nodes(entry) })
    });
    Ok(Json(detail.ok_or(Rejected::NoSuchPackage { package })?))
}

fn disabled_nodes(entry: &PackageEntry) -> Vec<NodeName> {
    let is_disabled = |node: &&NodeName| match entry.eligibility.get(*node) {
        None | Some(Eligibility::NotRun | Eligibility::Withdrawn { .. }) => true,
        Some(Eligibility::Eligible | Eligibility::Failed { .. }) => false,
    };
    entry.definition.nodes.iter().filter(is_disabled).cloned().collect()
}

/// `GET /v1/packages/P/owner`.
pub async fn owner<D: Backend>(State(backend): State<D>, PathName(given): PathName) -> Answer<Owner> {
    let package = name(&given)?;
    backend.linearize().await?;
    let owner = backend.read(|state| state.packages.get(&package).map(|entry| owner_of(state, entry)));
    owner.map(Json).ok_or_else(|| Rejected::NoSuchPackage { package }.into())
}

fn owner_of(state: &ClusterState, entry: &PackageEntry) -> Owner {
    let owner = entry.owner.as_ref();
    Owner {
        node: owner.and_then(|o| state.nodes.get(&o.node)).map(|n| n.name.clone()),
        token: owner.map_or(entry.last_token, |o| o.token),
        session: owner.map(|o| o.session),
    }
}

/// `DELETE /v1/packages/P?revision=N`.
#[derive(Deserialize)]
pub struct Deletion {
    revision: u64,
}

/// `DELETE /v1/packages/P?revision=N`.
pub async fn delete<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    QueryParams(deletion): QueryParams<Deletion>,
    by: By,
) -> Answer<Changed> {
    let command = Command::DeletePackage { package: name(&given)?, revision: LogIndex(deletion.revision) };
    change(&backend, command, by).await
}

/// `POST /v1/packages/P/run`.
pub async fn run<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<NodeRequest>,
) -> Answer<Changed> {
    change(&backend, Command::RunPackage { package: name(&given)?, node: request.node }, by).await
}

/// `POST /v1/packages/P/stop`.
pub(super) async fn stop<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<StopRequest>,
) -> Answer<WithEffects<StopResponse>> {
    let package = name(&given)?;
    let awaits_takeover = request.scope != StopScope::Everywhere;
    if !request.force {
        super::replicas::check_saved(&backend, &package, &request.scope).await?;
    }
    let affected = backend.read(|state| affected(state, |entry| awaits_takeover && entry.definition.name == package));
    let command = Command::StopPackage { package: package.clone(), scope: request.scope.clone() };
    let Json(Changed { index, reply }) = change(&backend, command, by).await?;
    let node = match request.scope {
        StopScope::Node(node) => Some(node),
        StopScope::Owner => backend.read(|state| withdrawn_by(state, index).or_else(|| owner_name(state, &package))),
        StopScope::Everywhere => None,
    };
    Ok(Json(with_effects(&backend, &affected, StopResponse { stopped: Stopped { index, node }, reply })))
}

/// [`Stopped`] with the reply, which shows whether the package was already stopped.
#[derive(serde::Serialize)]
pub(crate) struct StopResponse {
    #[serde(flatten)]
    stopped: Stopped,
    reply: crate::engine::Reply,
}

fn owner_name(state: &ClusterState, package: &PackageName) -> Option<NodeName> {
    state.packages.get(package).and_then(|entry| owner_of(state, entry).node)
}

/// The node that the entry `index` disabled for a package, according to the ledger. `None` if it was already disabled.
fn withdrawn_by(state: &ClusterState, index: LogIndex) -> Option<NodeName> {
    state
        .events
        .iter()
        .rev()
        .find(|event| event.index == index && event.stored_kind() == EventKind::Stopped)?
        .node
        .clone()
}

/// `POST /v1/packages/P/clear`.
pub async fn clear<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<NodeRequest>,
) -> Answer<Changed> {
    let node =
        request.node.ok_or_else(|| ApiError::bad_request("a node is required, for example {\"node\": \"n1\"}"))?;
    let package: PackageName = name(&given)?;
    backend.linearize().await?;
    let debtor =
        backend.read(|state| state.node_named(&node).filter(|id| state.unconfirmed_stop(&package, *id).is_some()));
    let command = match debtor {
        Some(node) => Command::ReportStop { package, node, owed: Some(OwedStop::Waived) },
        None => Command::ClearFailure { package, node },
    };
    change(&backend, command, by).await
}

/// Chooses the target of a move: `to`, or else the best other candidate. `force` skips the preflight.
pub(super) fn choose(
    state: &ClusterState,
    package: &PackageName,
    to: Option<&NodeName>,
    barred: &ExcludedNodes,
    by: &str,
    force: bool,
) -> Result<Choice, ApiError> {
    move_target::choose(state, barred, &Request { package, to, by, force }).map_err(|refusal| refused_move(refusal, to))
}

/// Like [`choose`], but a forced move can also displace packages of lower priority.
pub(super) fn choose_or_displace(
    state: &ClusterState,
    package: &PackageName,
    to: Option<&NodeName>,
    barred: &ExcludedNodes,
    by: &str,
    force: bool,
) -> Result<Choice, ApiError> {
    move_target::choose_or_displace(state, barred, &Request { package, to, by, force })
        .map_err(|refusal| refused_move(refusal, to))
}

/// The error response for a move that has no target.
fn refused_move(refusal: Refusal, to: Option<&NodeName>) -> ApiError {
    let conflict = ApiError::conflict(refusal.to_string());
    match (refusal, to) {
        (Refusal::UnknownPackage { package }, _) => Rejected::NoSuchPackage { package }.into(),
        (Refusal::NoTarget(_), Some(to)) => conflict.suspecting(Suspect::Node(to.to_string())),
        (Refusal::NoTarget(_), None) | (Refusal::NoOwner { .. }, _) => conflict,
    }
}
