//! The live check before a move, drain, restart or update: the nodes are asked whether they can start the affected packages.
//!
//! The answers are recorded as readiness reports, so that the request and the planner decide on the same facts with
//! `engine::scheduling::preflight`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};

use super::body::By;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::engine::model::state::{Desired, PackageEntry, State};
use crate::engine::scheduling::dependencies::dependents;
use crate::engine::scheduling::placement::{Obstacle, eligible};
use crate::engine::{Command, NodeId, Token};
use crate::package::{NodeName, NodeProblem, Package, PackageName};

/// Packages that are examined at the same time.
pub(super) const SURVEY_CONCURRENCY: usize = 8;
/// After this time, the background reports stand in for the missing answers.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval and maximum number of checks for whether newly started nodes have become eligible.
const ARRIVAL_POLLS: (Duration, u32) = (Duration::from_millis(50), 60);

/// Waits briefly for nodes that have just come up, so that a switchover neither avoids them nor stops a package for lack of them.
pub(super) async fn await_arrivals<D: Backend>(backend: &D) {
    for _ in 0..ARRIVAL_POLLS.1 {
        let barred = backend.local().barred();
        if backend.read(|state| state.sessions.keys().all(|session| barred.get(*session) != Some(Obstacle::Arriving))) {
            return;
        }
        tokio::time::sleep(ARRIVAL_POLLS.0).await;
    }
}

/// The packages that a request may stop, with their fencing tokens before it.
pub(super) type Affected = BTreeMap<PackageName, Token>;

/// Those of the selected packages and their dependents that have an owner.
pub(super) fn affected(state: &State, is_selected: impl Fn(&PackageEntry) -> bool) -> Affected {
    let selected = state.packages.values().filter(|entry| is_selected(entry));
    let all = selected.flat_map(|entry| dependents(state, entry).into_iter().chain([entry]));
    all.filter_map(|entry| Some((entry.name().clone(), entry.owner.as_ref()?.token))).collect()
}

/// Answers that differ from the state and cannot be recorded, because they are about a definition that is not stored yet.
#[derive(Default)]
pub(super) struct Survey(pub(super) BTreeMap<(PackageName, NodeId), Option<String>>);

impl Survey {
    /// Asks the nodes that could be given one of the packages. `proposed` stands in for the stored definition of that name.
    pub(super) async fn take<D: Backend>(
        backend: &D,
        affected: &Affected,
        proposed: Option<&Package>,
        is_asked: impl Fn(&PackageName, &NodeName) -> bool,
        by: &By,
    ) -> Result<Self, ApiError> {
        let barred = backend.local().barred();
        let proposed = |name: &PackageName| proposed.filter(|definition| definition.name == *name);
        let questions: Vec<Package> = backend.read(|state| {
            let question = |entry: &PackageEntry| {
                // On an owner that is starting or stopping, the check would report the package's own resources as
                // conflicts.
                let is_steady = entry.is_running();
                let can_answer = |node: NodeId| {
                    let is_up = state.session_of(node).is_some_and(|session| barred.get(session).is_none());
                    is_up && (is_steady || !entry.is_owned_by(node))
                };
                let Package { name, nodes, .. } = &entry.definition;
                let mut nodes = nodes.clone();
                nodes.retain(|node| {
                    is_asked(name, node)
                        && eligible(entry, node).is_ok()
                        && state.node_named(node).is_some_and(can_answer)
                });
                (entry.desired == Desired::Running && !nodes.is_empty())
                    .then(|| Package { nodes, ..proposed(name).unwrap_or(&entry.definition).clone() })
            };
            affected.keys().filter_map(|name| question(state.packages.get(name)?)).collect()
        });
        let ask = |definition: Package| {
            let backend = backend.clone();
            async move { (definition.name.clone(), backend.examine(definition).await) }
        };
        let answers = stream::iter(questions).map(ask).buffer_unordered(SURVEY_CONCURRENCY);
        let answers: Vec<_> = answers.take_until(tokio::time::sleep(SURVEY_TIMEOUT)).collect().await;
        let mut survey = Self::default();
        for (package, mut nodes) in answers {
            nodes.retain(|answer| answer.unasked.is_none());
            let is_stored = proposed(&package).is_none();
            for answer in nodes {
                let news = backend.read(|state| {
                    let entry = state.packages.get(&package)?;
                    let node = state.node_named(&answer.node)?;
                    let problem = first_blocker(state, is_stored.then_some(entry), &answer.findings);
                    (problem.as_deref() != state.unready(&package, node)).then_some((node, problem))
                });
                let Some((node, problem)) = news else { continue };
                if is_stored {
                    let command = Command::ReportReadiness { package: package.clone(), node, problem };
                    backend.submit(command, by.0.clone()).await?;
                } else {
                    survey.0.insert((package.clone(), node), problem);
                }
            }
        }
        Ok(survey)
    }

    /// The state as if every answer had been recorded.
    pub(super) fn applied_to<'s>(&self, state: &'s State) -> Cow<'s, State> {
        let mut state = Cow::Borrowed(state);
        for ((package, node), problem) in &self.0 {
            state.to_mut().set_readiness(package, *node, problem.clone());
        }
        state
    }
}

/// The first finding that prevents a start. For a `stored` package, what its bases provide on any node does not count.
fn first_blocker(state: &State, stored: Option<&PackageEntry>, findings: &[NodeProblem]) -> Option<String> {
    let provided = stored.map_or_default(|entry| state.provided_by_bases(entry));
    let is_provided = |finding: &NodeProblem| {
        provided.iter().any(|need| need.resource == finding.resource && need.key == finding.key)
    };
    findings.iter().find(|finding| finding.prevents_start && !is_provided(finding)).map(NodeProblem::with_remedy)
}
