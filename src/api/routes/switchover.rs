//! Moves that an operator requests: `move`, `node drain` and `node leave`.

use std::cmp::Reverse;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};

use super::body::{Body, By, PathName, QueryParams, name};
use super::cluster::Leaving;
use super::packages::{change, choose, choose_or_displace};
use super::plan::observations;
use super::preflight::{Affected, Survey, affected, await_arrivals};
use super::{hand_over, outdated_units};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::{Changed, MoveRequest, Moving};
use crate::engine::model::state::PackageEntry;
use crate::engine::replication::{Role, replicas};
use crate::engine::scheduling::dependencies::priority;
use crate::engine::scheduling::forecast::{Scenario, forecast, pending};
use crate::engine::{Command, NodeId};
use crate::package::{NodeName, PackageName};

/// Attempts to move one package. A target may begin to shut down just after it was chosen.
const CHOICES_MAX: usize = 8;

/// `?force=true` skips the preflight.
#[derive(Debug, Deserialize)]
pub(crate) struct ForceQuery {
    #[serde(default)]
    pub(super) force: bool,
}

/// The response to a request, with the packages that a client has to wait for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WithEffects<T> {
    #[serde(flatten)]
    pub answer: T,
    /// Packages that stop and are expected to start again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarting: Vec<PackageName>,
    /// Packages that a forced move displaces, with their dependents. They are expected to start again after the move.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub displaced: Vec<PackageName>,
    /// Packages that stop and cannot start again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopping: Vec<PackageName>,
    /// The replication slots that are lost, critical differences between the copies, and units that have changed on disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl<T> WithEffects<T> {
    pub(super) fn none(answer: T) -> Self {
        Self { answer, restarting: Vec::new(), displaced: Vec::new(), stopping: Vec::new(), warnings: Vec::new() }
    }
}

/// Warnings about moving the affected databases to the node `to`, or to any standby.
fn copy_warnings<D: Backend>(backend: &D, affected: &Affected, to: Option<&NodeName>) -> Vec<String> {
    let mut warnings = Vec::new();
    for copy in backend.read(replicas) {
        let is_target = copy.promotable && copy.role != Role::Primary && to.is_none_or(|to| *to == copy.node);
        if is_target && affected.contains_key(&copy.package) {
            let critical = copy.warnings.iter().filter(|warning| warning.critical).cloned();
            warnings.extend(
                critical
                    .chain(copy.slot_warning())
                    .map(|it| format!("'{}' on {}: {}", copy.package, copy.node, it.what)),
            );
        }
    }
    warnings
}

/// `POST /v1/packages/P/move`. The previous owner stays eligible.
pub(super) async fn switch<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    QueryParams(ForceQuery { force }): QueryParams<ForceQuery>,
    Body(request): Body<MoveRequest>,
) -> Result<Json<WithEffects<Moving>>, ApiError> {
    let package = name(&given)?;
    let to = request.to.as_ref();
    backend.linearize().await?;
    await_arrivals(&backend).await;
    if let Some(to) = to {
        hand_over::prepare(&backend, &package, to, &by).await?;
    }
    let mut affected = backend.read(|state| affected(state, |entry| entry.definition.name == package));
    let is_asked = |other: &PackageName, node: &NodeName| *other != package || to.is_none_or(|to| to == node);
    let outdated = outdated_units::warnings(&backend, &affected).await;
    let survey = if force { Survey::default() } else { Survey::take(&backend, &affected, None, is_asked, &by).await? };
    let barred = backend.local().barred().at(backend.wall());
    let chosen =
        backend.read(|state| choose_or_displace(&survey.applied_to(state), &package, to, &barred, &by.0, force))?;
    let mut warnings = copy_warnings(&backend, &affected, Some(&chosen.to));
    warnings.extend(outdated);
    let own = affected.clone();
    if let Command::MoveDisplacing { displaced, .. } = &chosen.command {
        let is_displaced = |entry: &PackageEntry| displaced.iter().any(|(name, _)| *name == entry.definition.name);
        affected.extend(backend.read(|state| super::preflight::affected(state, is_displaced)));
    }
    let Json(changed) = change(&backend, chosen.command, by).await?;
    affected.remove(&package);
    let moving = Moving { package, index: changed.index, from: chosen.from, to: chosen.to };
    let mut effects = WithEffects { warnings, ..with_effects(&backend, &affected, moving) };
    effects.displaced = effects.restarting.extract_if(.., |name| !own.contains_key(name)).collect();
    Ok(Json(effects))
}

/// A request to move all packages off a node.
pub(super) struct Evacuation<'a, D> {
    backend: &'a D,
    by: &'a By,
    node: NodeId,
    force: bool,
    affected: Affected,
    survey: Survey,
    warnings: Vec<String>,
}

impl<'a, D: Backend> Evacuation<'a, D> {
    /// Asks the nodes whether they are ready, unless `force` is set.
    pub(super) async fn prepare(backend: &'a D, node: NodeId, force: bool, by: &'a By) -> Result<Self, ApiError> {
        await_arrivals(backend).await;
        let affected = backend.read(|state| affected(state, |entry| entry.is_owned_by(node)));
        let survey =
            if force { Survey::default() } else { Survey::take(backend, &affected, None, |_, _| true, by).await? };
        let warnings = copy_warnings(backend, &affected, None);
        Ok(Self { backend, by, node, force, affected, survey, warnings })
    }

    /// Submits the command that makes the planner empty the node.
    pub(super) async fn begin(&self, command: Command) -> Result<Changed, ApiError> {
        if !self.survey.0.is_empty() {
            self.refuse_unready_targets(&command)?;
        }
        Ok(change(self.backend, command, self.by.clone()).await?.0)
    }

    /// Below level 3 the planner knows nothing of readiness, so the request is refused if it would choose an unready node.
    fn refuse_unready_targets(&self, command: &Command) -> Result<(), ApiError> {
        let local = self.backend.local();
        let wall = self.backend.wall();
        let supposed = Scenario::Said(command.clone());
        self.backend.read(|state| {
            for one in forecast(state, &observations(state, &local, wall), &supposed, &self.by.0)?.packages {
                let Some(to) = one.to else { continue };
                let found = state.node_named(&to).and_then(|node| self.survey.0.get(&(one.package.clone(), node)));
                if let Some(Some(problem)) = found {
                    let text = format!(
                        "package '{}' would move to {to}, which cannot start it: {problem}. Use --force to try anyway; \
                         nothing was changed",
                        one.package
                    );
                    return Err(ApiError::conflict(text));
                }
            }
            Ok(())
        })
    }

    /// Moves each package that has a target, and lists the others with the reason. Colocated packages follow their base.
    pub(super) async fn move_packages(&self) -> Result<Leaving, ApiError> {
        let mut leaving = Leaving::default();
        let mut packages: Vec<&PackageName> = self.affected.keys().collect();
        // In the planner's order, so that scarce capacity goes to the most important packages.
        self.backend.read(|state| {
            packages.sort_by_cached_key(|name| Reverse(state.packages.get(*name).map(|entry| priority(state, entry))));
        });
        for package in packages {
            match self.move_package(package).await? {
                Ok(moving) => leaving.moving.extend(moving),
                Err(why) => leaving.staying.push((package.clone(), why)),
            }
        }
        Ok(leaving)
    }

    async fn move_package(&self, package: &PackageName) -> Result<Result<Option<Moving>, String>, ApiError> {
        let barred = self.backend.local().barred().at(self.backend.wall());
        let mut refused = String::new();
        for _ in 0..CHOICES_MAX {
            let choice = self.backend.read(|state| {
                let entry = state.packages.get(package).filter(|entry| entry.is_owned_by(self.node))?;
                let state = self.survey.applied_to(state);
                let is_base = entry.definition.constraints.with.is_empty();
                is_base.then(|| choose(&state, package, None, &barred, &self.by.0, self.force))
            });
            let choice = match choice {
                None => return Ok(Ok(None)),
                Some(Err(refusal)) => return Ok(Err(refusal.message().to_owned())),
                Some(Ok(choice)) => choice,
            };
            match change(self.backend, choice.command, self.by.clone()).await {
                Ok(Json(Changed { index, .. })) => {
                    return Ok(Ok(Some(Moving { package: package.clone(), index, from: choice.from, to: choice.to })));
                }
                Err(refusal) if refusal.is_conflict() => refusal.message().clone_into(&mut refused),
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(Err(refused))
    }

    /// Stops the packages that have no target. They start again when a node can take them.
    pub(super) async fn stop_packages(&self, staying: &[(PackageName, String)]) -> Result<(), ApiError> {
        for (package, _) in staying {
            let command = self.backend.read(|state| {
                let owner = state.packages.get(package)?.owner.as_ref().filter(|owner| owner.node == self.node)?;
                let why = format!("{} was emptied with --force by {}", state.name_of(self.node), self.by.0).into();
                Some(Command::GiveWay { package: package.clone(), token: owner.token, why })
            });
            // A package in maintenance is refused, and stays.
            if let Some(command) = command
                && let Err(refusal) = change(self.backend, command, self.by.clone()).await
                && !refusal.is_conflict()
            {
                return Err(refusal);
            }
        }
        Ok(())
    }

    pub(super) fn with_effects<T>(&self, answer: T) -> WithEffects<T> {
        WithEffects { warnings: self.warnings.clone(), ..with_effects(self.backend, &self.affected, answer) }
    }
}

/// Adds the affected packages that are expected to restart or stop.
pub(super) fn with_effects<D: Backend, T>(backend: &D, affected: &Affected, answer: T) -> WithEffects<T> {
    let mut effects = WithEffects::none(answer);
    if affected.is_empty() {
        return effects;
    }
    let local = backend.local();
    let wall = backend.wall();
    backend.read(|state| {
        let settled = pending(state, &observations(state, &local, wall));
        for (name, before) in affected {
            match settled.packages.get(name).and_then(|entry| entry.owner.as_ref()) {
                Some(owner) if owner.token == *before => {}
                Some(_) => effects.restarting.push(name.clone()),
                None => effects.stopping.push(name.clone()),
            }
        }
    });
    effects
}
