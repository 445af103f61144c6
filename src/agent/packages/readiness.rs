//! Periodically checks whether this node could start each of its packages, and reports changes to the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::LocalPackages;
use crate::agent::context::{Context, PROPOSAL_WITHIN, packages_of};
use crate::agent::fencing::probes::FenceProbes;
use crate::agent::keeper::KeeperConnection;
use crate::agent::operations::KeeperHost;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::apply::clip;
use crate::engine::model::state::{Desired, Eligibility, PackageEntry};
use crate::engine::scheduling::placement::readiness::{LISTENERS_MAX, Probed, RESULTS_MAX};
use crate::engine::scheduling::placement::requirements::Held;
use crate::engine::{Command, Feature, LogIndex, NodeId, State, VoterTime};
use crate::package::probe::Listener;
use crate::package::{NodeProblem, Occasion, Outcome, Test};
use crate::package::{PackageName, Requirement, ResourceName};

/// The interval grows with the number of packages, which keeps the CPU usage constant.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
const INTERVAL_PER_PACKAGE: Duration = Duration::from_millis(400);
/// A change is reported only if it is still there after this time. An address, for example, can briefly outlast its ownership.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// What to check for one package.
struct Subject {
    package: PackageName,
    requirements: Vec<Requirement>,
    mount_points: Vec<String>,
    occasion: Occasion,
    /// The revision of the definition; none if this node will not have to start the package.
    revision: Option<LogIndex>,
    reported: Option<String>,
}

/// The results of one round.
#[derive(Default)]
struct Round {
    /// The packages whose readiness differs from the last report.
    changes: Vec<(PackageName, Option<String>)>,
    results: Vec<(PackageName, Option<Probed>)>,
}

impl<P: Platform> LocalPackages<P> {
    /// Begins a round of checks if one is due.
    pub(super) fn check_readiness(&mut self, now: VoterTime, keeper: &KeeperConnection<P>) {
        // A platform without an inspector has no real host.
        let is_due = self.readiness_due.is_none_or(|due| due <= now) && self.cx.platform.inspector().is_some();
        if !is_due || keeper.session().is_none() {
            return;
        }
        let fence_probes = self.fence_probes.clone();
        let has_begun = self.cx.run(Task::Node("readiness"), |cx| async move {
            check_and_report(&cx, &fence_probes).await;
            true
        });
        if has_begun {
            let count = self.cx.read(|state| packages_of(state, self.cx.me).count());
            let interval = INTERVAL_PER_PACKAGE * u32::try_from(count).unwrap_or(u32::MAX);
            self.readiness_due = Some(now + interval.clamp(INTERVAL_MIN, INTERVAL_MAX));
        }
    }
}

async fn check_and_report<P: Platform>(cx: &Context<P>, fence_probes: &FenceProbes) {
    let mut round = check(&cx.keeper_host, cx.read(|state| subjects(state, cx.me))).await;
    if !round.changes.is_empty() {
        let seen = round.changes;
        P::Rt::sleep(CONFIRM_AFTER).await;
        round = check(&cx.keeper_host, cx.read(|state| subjects(state, cx.me))).await;
        round.changes.retain(|change| seen.contains(change));
    }
    let reports_listeners = cx.read(|state| state.supports(Feature::ListenerReports));
    let mut listeners = if reports_listeners { listeners(&cx.platform) } else { BTreeMap::new() };
    for (package, result) in &mut round.results {
        if let Some(result) = result {
            result.listeners = listeners.remove(package).unwrap_or_default();
            result.listeners.truncate(LISTENERS_MAX);
            result.fence_failure = fence_probes.failure(&cx.fencer, package).await;
        }
    }
    for command in cx.read(|state| round.reports(state, cx.me)) {
        // The next round repeats what was not delivered.
        if cx.consensus.submit(cx.entry(command), PROPOSAL_WITHIN).await.is_err() {
            break;
        }
    }
}

impl Round {
    fn reports(self, state: &State, node: NodeId) -> Vec<Command> {
        let Self { changes, mut results } = self;
        results.retain(|(package, result)| state.probed(package, node) != result.as_ref());
        let changes = changes.into_iter().map(|(package, problem)| Command::ReportReadiness { package, node, problem });
        changes
            .chain(results.chunks(RESULTS_MAX).map(|some| Command::ReportProbes { node, results: some.to_vec() }))
            .collect()
    }
}

/// The fixed ports of the resources that this node runs as an owner.
fn listeners<P: Platform>(platform: &P) -> BTreeMap<PackageName, Vec<(ResourceName, Listener)>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let Some(inspector) = platform.inspector() else { return found };
    inspector.instances().with(|all| {
        for (place, instance) in all.iter() {
            for listener in instance.listeners() {
                found.entry(place.package.clone()).or_default().push((place.resource.clone(), listener));
            }
        }
    });
    found
}

/// Requirements that packages share are checked once.
async fn check<P: Platform>(keeper_host: &KeeperHost<P>, subjects: Vec<Subject>) -> Round {
    let mut met: Vec<Test> = Vec::new();
    let mut round = Round::default();
    for Subject { package, requirements, mount_points, occasion, revision, reported } in subjects {
        let mut problem = None;
        let mut unknown = None;
        for requirement in requirements {
            if problem.is_some() {
                break;
            }
            if met.contains(&requirement.test) {
                continue;
            }
            let outcomes = keeper_host.check_requirement(&package, &requirement, &mount_points, occasion).await;
            match outcomes.into_iter().next() {
                // A path may count as met only because it leads into this package's storage.
                None if requirement.path().is_some() && !mount_points.is_empty() => {}
                None => met.push(requirement.test),
                Some(Outcome::Unknown(why)) => unknown = unknown.or(Some(clip(&why))),
                Some(outcome) => match NodeProblem::of(&requirement, outcome) {
                    Some(found) if found.prevents_start => problem = Some(clip(&found.with_remedy())),
                    found => unknown = unknown.or(found.map(|found| clip(&found.with_remedy()))),
                },
            }
        }
        let probed = |revision| Probed { revision, unknown, fence_failure: None, listeners: Vec::new() };
        let result = if problem.is_none() { revision.map(probed) } else { None };
        round.results.push((package.clone(), result));
        if problem != reported {
            round.changes.push((package, problem));
        }
    }
    round
}

/// Packages that this node may have to start, and reports that it must withdraw.
fn subjects(state: &State, node: NodeId) -> Vec<Subject> {
    let Some(member) = state.nodes.get(&node) else {
        return Vec::new();
    };
    let held = Held::by(state, node, Occasion::Background { is_standby: false });
    let subject = |(package, entry): (&PackageName, &PackageEntry)| {
        if entry.is_owned_by(node) && !entry.is_running() {
            return None;
        }
        let is_enabled =
            matches!(entry.eligibility.get(&member.name), Some(Eligibility::Eligible | Eligibility::Failed { .. }));
        let is_wanted = is_enabled && entry.desired == Desired::Running;
        let mut requirements = Vec::new();
        if is_wanted {
            let provided = state.provided_by_bases(entry);
            requirements = state.requirements(&entry.definition, node, &held);
            requirements.retain(|requirement| !provided.contains(requirement));
        }
        let is_standby = entry.owner.is_some() && !entry.is_owned_by(node);
        let revision = is_wanted.then_some(entry.revision);
        Some(Subject {
            package: package.clone(),
            requirements,
            mount_points: state.mount_points(&entry.definition),
            occasion: Occasion::Background { is_standby },
            revision,
            reported: state.unready(package, node).map(str::to_owned),
        })
    };
    state.packages.iter().filter_map(subject).collect()
}
