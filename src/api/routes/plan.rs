//! Previews of the effects of a node failure or an operator's command.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};

use super::body::{Body, By, PathName, QueryParams, name, node};
use super::packages::choose_or_displace;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::local::Local;
use crate::api::types::{NodeVerdict, PlanRequest, Verdict};
use crate::engine::apply::batch::{self, Batch, BatchPlan};
use crate::engine::model::command::StopScope;
use crate::engine::model::state::State as ClusterState;
use crate::engine::replication::Group;
use crate::engine::reporting::outcome::operation::move_refusal;
use crate::engine::reporting::view::explained_view;
use crate::engine::scheduling::forecast::Forecast;
use crate::engine::scheduling::forecast::{Scenario, predict};
use crate::engine::scheduling::maintenance::Scope;
use crate::engine::scheduling::placement::{Candidate, ExcludedNodes, Ruled, place, readiness};
use crate::engine::scheduling::planner::Observations;
use crate::engine::{Command, Rejected, WallMillis};
use crate::package::{NodeName, PackageName};

/// `GET /v1/plan?lose=N`, `?run=P`, `?stop=P`, `?halt=P`, `?move=P`, the last four with `&node=N` where it matters.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct PlanQuery {
    lose: Option<String>,
    run: Option<String>,
    stop: Option<String>,
    halt: Option<String>,
    #[serde(rename = "move")]
    moves: Option<String>,
    drain: Option<String>,
    undrain: Option<String>,
    /// End the maintenance of this package.
    resume: Option<String>,
    /// End the maintenance of this node.
    resume_node: Option<String>,
    node: Option<String>,
    /// Change nothing, and let the changes in progress complete.
    #[serde(default)]
    pending: bool,
    #[serde(default)]
    force: bool,
}

/// Returns the forecast for the query, without changing anything.
pub(super) async fn plan<D: Backend>(
    State(backend): State<D>,
    By(by): By,
    QueryParams(wanted): QueryParams<PlanQuery>,
) -> Result<Json<Preview>, ApiError> {
    let suppose = |state: &ClusterState, barred: &ExcludedNodes| {
        (!wanted.pending).then(|| wanted.read(state, barred, &by)).transpose()
    };
    let Json(prediction) = preview(&backend, &by, suppose).await?;
    let staying = match wanted.drain.as_deref().map(node).transpose()? {
        Some(drained) => {
            let barred = backend.local().barred().at(backend.wall());
            backend.read(|state| staying(state, &barred, &drained, &prediction))
        }
        None => Vec::new(),
    };
    Ok(Json(Preview { prediction, staying }))
}

/// The response to `GET /v1/plan`.
#[derive(Serialize)]
pub(super) struct Preview {
    #[serde(flatten)]
    prediction: Forecast,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    staying: Vec<Staying>,
}

/// A package that a drain would leave on its node.
#[derive(Serialize)]
struct Staying {
    package: PackageName,
    why: String,
}

fn staying(state: &ClusterState, barred: &ExcludedNodes, drained: &NodeName, prediction: &Forecast) -> Vec<Staying> {
    let id = state.node_named(drained);
    let mut staying = Vec::new();
    for (package, entry) in &state.packages {
        let is_owned = entry.owner.as_ref().is_some_and(|owner| Some(owner.node) == id);
        if is_owned && prediction.packages.iter().all(|one| one.package != *package) {
            let why = move_refusal(state, barred, package).unwrap_or_else(|| format!("see `pkgctl why {package}`"));
            staying.push(Staying { package: package.clone(), why });
        }
    }
    staying
}

/// Forecasts the effects of a hypothetical event on the latest state.
async fn preview<D: Backend>(
    backend: &D,
    by: &str,
    suppose: impl FnOnce(&ClusterState, &ExcludedNodes) -> Result<Option<Scenario>, ApiError>,
) -> Result<Json<Forecast>, ApiError> {
    backend.linearize().await?;
    let local = backend.local();
    let wall = backend.wall();
    let answer = backend.read(|state| {
        let supposed = suppose(state, &local.barred().at(wall))?;
        predict(state, &observations(state, &local, wall), supposed.as_ref(), by).map_err(ApiError::from)
    });
    answer.map(Json)
}

/// `POST /v1/plan`: previews a definition without storing it.
pub(super) async fn of_definition<D: Backend>(
    State(backend): State<D>,
    By(by): By,
    Body(PlanRequest { definition }): Body<PlanRequest>,
) -> Result<Json<Forecast>, ApiError> {
    let suppose = |state: &ClusterState, _: &ExcludedNodes| {
        let replaces = state.packages.get(&definition.name).map(|entry| entry.revision);
        Ok(Some(Scenario::Said(Command::DefinePackage { definition, replaces })))
    };
    preview(&backend, &by, suppose).await
}

/// `POST /v1/plan/batch`: validates and orders changes to several packages without making them.
pub(super) async fn of_batch<D: Backend>(
    State(backend): State<D>,
    Body(changes): Body<Batch>,
) -> Result<Json<BatchPlan>, ApiError> {
    backend.linearize().await?;
    Ok(Json(batch::plan(backend.read(ClusterState::clone), &changes)))
}

/// `GET /v1/packages/P/why`: explains why each listed node can or cannot run the package.
pub async fn why<D: Backend>(State(backend): State<D>, PathName(given): PathName) -> Result<Json<Verdict>, ApiError> {
    let package = name(&given)?;
    backend.linearize().await?;
    let barred = backend.local().barred().at(backend.wall());
    let notes = backend.notes();
    let now = backend.wall();
    let facts = backend.local_facts();
    let this_node = backend.node_name();
    let verdict = backend.read(|state| {
        let entry = state.packages.get(&package)?;
        let view = facts.correct(&this_node, explained_view(state, &package, &notes)?);
        let placement = place(state, entry, &barred);
        let of = |candidate: Candidate| {
            let has = view.owner.as_ref() == Some(&candidate.name);
            let why = match readiness::verdict(state, entry, candidate.node).last_resort() {
                Some(why) => format!("last resort: {why}"),
                None if has => "current owner".to_owned(),
                None if state.is_backing_off(entry, &candidate.name, now) => format!(
                    "can run the package, but automatic moves avoid this node for a while after a failed switchover; \
                     `pkgctl run {package}` ends the wait"
                ),
                None => "can run the package".to_owned(),
            };
            let hazards = state.hazards(&package).filter(|(node, _)| *node == candidate.node);
            let why = hazards.fold(why, |why, (_, hazard)| format!("{why}; warning: {}", hazard.message));
            NodeVerdict { name: candidate.name, may: true, why }
        };
        let out = |ruled: Ruled| NodeVerdict { name: ruled.name, may: false, why: ruled.obstacle.to_string() };
        let with_copy = |node: NodeVerdict| {
            let copy = Group::of(state, entry).and_then(|group| group.view(state.node_named(&node.name)?));
            let copy = copy.map_or_default(|copy| format!(" ({})", copy.summary()));
            NodeVerdict { why: format!("{}{copy}", node.why), ..node }
        };
        let nodes = placement.candidates.into_iter().map(of).chain(placement.ruled_out.into_iter().map(out));
        let nodes = nodes.map(with_copy).collect();
        let place = view.owner.as_ref().map_or_default(|owner| format!(" on {owner}"));
        Some(Verdict { sentence: format!("'{package}' is {}{place}: {}", view.state.word(), view.reason), nodes })
    });
    verdict.map(Json).ok_or_else(|| Rejected::NoSuchPackage { package }.into())
}

impl PlanQuery {
    fn read(&self, state: &ClusterState, barred: &ExcludedNodes, by: &str) -> Result<Scenario, ApiError> {
        let at = self.node.as_deref().map(node).transpose()?;
        let all = [
            ("lose", &self.lose),
            ("drain", &self.drain),
            ("undrain", &self.undrain),
            ("resume", &self.resume),
            ("resume_node", &self.resume_node),
            ("run", &self.run),
            ("stop", &self.stop),
            ("halt", &self.halt),
            ("move", &self.moves),
        ];
        let given: Vec<(&str, &str)> = all.into_iter().filter_map(|(what, of)| Some((what, of.as_deref()?))).collect();
        let command = match given[..] {
            [("lose", lost)] => return Ok(Scenario::NodeLost(node(lost)?)),
            [("drain", drained)] => Command::DrainNode { node: node(drained)?, until: None },
            [("undrain", drained)] => Command::UndrainNode { node: node(drained)? },
            [("resume", package)] => Command::EndMaintenance { scope: Scope::Package(name(package)?) },
            [("resume_node", held)] => Command::EndMaintenance { scope: Scope::Node(node(held)?) },
            [("run", package)] => Command::RunPackage { package: name(package)?, node: at },
            [("stop", package)] => {
                Command::StopPackage { package: name(package)?, scope: at.map_or(StopScope::Owner, StopScope::Node) }
            }
            [("halt", package)] => Command::StopPackage { package: name(package)?, scope: StopScope::Everywhere },
            [("move", package)] => {
                choose_or_displace(state, &name(package)?, at.as_ref(), barred, by, self.force)?.command
            }
            _ => {
                return Err(ApiError::bad_request(
                    "specify exactly one of lose=N, drain=N, undrain=N, resume=P, resume_node=N, run=P, stop=P, halt=P and move=P",
                ));
            }
        };
        Ok(Scenario::Said(command))
    }
}

/// The observations that the planner would have if this node were the leader.
pub(super) fn observations(state: &ClusterState, local: &Local, wall: WallMillis) -> Observations {
    Observations {
        wall,
        silent: local.silent.clone(),
        arriving: local.arriving.clone(),
        newest: local.newest,
        unleased: local.unleased.clone(),
        deaf: !state.lease_sets.values().any(|set: &BTreeSet<_>| set.contains(&local.node)),
        me: Some(local.node),
        ..Observations::default()
    }
}
