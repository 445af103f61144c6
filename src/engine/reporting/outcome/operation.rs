//! The outcome of a whole operation, from the verdicts on the packages that it affects.
//!
//! The operation is in progress until every package has a final verdict. The worst verdict then decides.

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::node::{maintenance_ended, not_empty, still_covered, undrained, why_left};
use super::rollout::RolloutStatus;
use super::side_effects::SideEffects;
use super::{Outcome, is_owned_since, progress, start, stop, switchover};
use crate::engine::model::command::StopScope;
use crate::engine::reporting::event::Event;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::forecast::pending;
use crate::engine::scheduling::maintenance::Scope;
use crate::engine::scheduling::placement::ExcludedNodes;
use crate::engine::scheduling::placement::move_target::{self, Request};
use crate::engine::scheduling::planner::Observations;
use crate::engine::{LogIndex, Rejected, State};
use crate::package::{NodeName, PackageName};

/// An accepted request: the fields of its response, and what was requested.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Operation {
    #[serde(flatten)]
    pub action: Action,
    pub index: LogIndex,
    #[serde(default)]
    pub restarting: Vec<PackageName>,
    #[serde(default)]
    pub stopping: Vec<PackageName>,
    #[serde(default)]
    pub displaced: Vec<PackageName>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "operation", rename_all = "snake_case")]
pub(crate) enum Action {
    Run {
        package: PackageName,
    },
    Stop {
        package: PackageName,
        node: Option<NodeName>,
    },
    Halt {
        package: PackageName,
    },
    Move {
        package: PackageName,
        from: NodeName,
        to: NodeName,
    },
    Restart {
        package: PackageName,
    },
    Drain {
        node: NodeName,
        since: LogIndex,
    },
    Undrain {
        node: NodeName,
    },
    BeginMaintenance {
        scope: Scope,
    },
    EndMaintenance {
        scope: Scope,
        #[serde(default)]
        deferred: Vec<Deferred>,
    },
}

/// An update that waited for the end of maintenance.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Deferred {
    pub package: PackageName,
    /// The entry that requested it.
    pub index: LogIndex,
}

/// An outcome with its details.
#[derive(Debug)]
pub(crate) struct Verdict {
    pub outcome: Outcome,
    /// What an operation in progress is waiting for.
    pub step: String,
    pub warnings: Vec<String>,
}

/// What one node knows.
pub(crate) struct Facts<'f> {
    pub state: &'f State,
    pub seen: &'f Observations,
    pub barred: &'f ExcludedNodes,
    /// A package as `GET /v1/packages/P` shows it.
    pub view: &'f dyn Fn(&PackageName) -> Option<PackageView>,
    /// The grace period of packages that serve no clients is over.
    pub is_overdue: bool,
}

impl Operation {
    pub(crate) fn verdict(&self, facts: &Facts<'_>) -> Verdict {
        let mut tally = Tally { facts, outcomes: Vec::new(), waiting: None, warnings: Vec::new() };
        self.judge(&mut tally);
        tally.verdict()
    }

    fn judge(&self, tally: &mut Tally<'_>) {
        let state = tally.facts.state;
        let index = self.index;
        if state.applied < index {
            return tally.add(Outcome::InProgress, "this node has not applied the request yet".to_owned());
        }
        match &self.action {
            Action::Run { package } => tally.follow(package, index, &start::started),
            Action::Stop { package, node } => {
                let stays_down = self.stopping.contains(package);
                tally.follow(package, index, &|view| {
                    stop::stopped(view, &StopScope::Owner, node.as_ref(), index, stays_down)
                });
            }
            Action::Halt { package } => {
                tally.follow(package, index, &|view| stop::stopped(view, &StopScope::Everywhere, None, index, true));
            }
            Action::Move { package, from, to } => {
                let events = events_of(state, package);
                tally.follow(package, index, &|view| {
                    let cause =
                        switchover::failure_on(view, &events, to, index).map_or_default(|why| format!("; {why}"));
                    match switchover::moved(view, from, to, index) {
                        Outcome::RolledBack(why) => Outcome::RolledBack(why + &cause),
                        Outcome::Failed(why) => Outcome::Failed(why + &cause),
                        outcome => outcome,
                    }
                });
                self.follow_effects(tally, index);
            }
            Action::Restart { package } => tally.follow_rollout("restart", package, index),
            Action::Drain { node, since } => {
                self.follow_effects(tally, *since);
                tally.check_empty(node, *since);
            }
            Action::Undrain { node } => {
                let session = state.node_named(node).and_then(|id| state.session_of(id));
                tally
                    .outcomes
                    .push(undrained(node, session.is_some_and(|session| state.ending.contains_key(&session))));
            }
            Action::BeginMaintenance { scope } => tally.outcomes.push(maintenance_begun(state, scope)),
            Action::EndMaintenance { scope, deferred } => {
                tally.outcomes.push(resumed(state, scope));
                // Maintenance of another scope can still cover a package.
                for update in deferred.iter().filter(|update| state.maintenance.of(&update.package).is_none()) {
                    tally.follow_rollout("update", &update.package, update.index);
                }
            }
        }
    }

    fn follow_effects(&self, tally: &mut Tally<'_>, since: LogIndex) {
        for package in &self.restarting {
            tally.follow(package, since, &|view| switchover::restarted(view, since));
        }
        for package in &self.stopping {
            tally.follow(package, since, &|view| switchover::stopped(view, since));
        }
        if self.displaced.is_empty() || tally.waiting.is_some() {
            return;
        }
        let settled = pending(tally.facts.state, tally.facts.seen);
        for package in &self.displaced {
            let has_target = settled.packages.get(package).is_some_and(|entry| entry.owner.is_some());
            tally.follow(package, since, &|view| switchover::displaced(view, since, has_target));
        }
    }
}

/// Why a package cannot be moved to any node.
pub(crate) fn move_refusal(state: &State, barred: &ExcludedNodes, package: &PackageName) -> Option<String> {
    if let Some(maintenance) = state.maintenance.of(package) {
        return Some(Rejected::Maintenance { package: package.clone(), by: maintenance.by.clone() }.to_string());
    }
    let request = Request { package, to: None, by: "", force: false };
    move_target::choose(state, barred, &request).err().map(|refusal| refusal.to_string())
}

fn events_of(state: &State, package: &PackageName) -> Vec<Event> {
    state.events.iter().filter(|event| event.package.as_ref() == Some(package)).cloned().collect()
}

fn maintenance_begun(state: &State, scope: &Scope) -> Outcome {
    if state.worked_on().iter().any(|(other, _)| other == scope) {
        return Outcome::Succeeded(format!("{scope} is in maintenance: nothing is started, stopped or moved"));
    }
    Outcome::Failed(format!("the maintenance of {scope} has already expired or been ended"))
}

fn resumed(state: &State, scope: &Scope) -> Outcome {
    let ended = maintenance_ended(scope);
    match scope {
        Scope::Package(name) if state.maintenance.of(name).is_some() => {
            Outcome::Suspended(format!("{ended}, but {}", still_covered(name)))
        }
        Scope::Node(_) if state.maintenance.everything.is_some() => {
            Outcome::Suspended(format!("{ended}, but cluster-wide maintenance still covers its packages"))
        }
        Scope::Everything | Scope::Node(_) | Scope::Package(_) => Outcome::Succeeded(ended),
    }
}

/// Collects the verdicts. The first success is the one that describes the operation.
struct Tally<'f> {
    facts: &'f Facts<'f>,
    outcomes: Vec<Outcome>,
    /// The first verdict that is not final, with its step. No further package is examined then.
    waiting: Option<(Outcome, String)>,
    warnings: Vec<String>,
}

impl Tally<'_> {
    fn add(&mut self, outcome: Outcome, step: String) {
        match outcome {
            Outcome::Unserved(why) if self.facts.is_overdue => self.outcomes.push(Outcome::Failed(why)),
            outcome if outcome.is_final() => self.outcomes.push(outcome),
            outcome => drop(self.waiting.get_or_insert((outcome, step))),
        }
    }

    fn follow(&mut self, package: &PackageName, since: LogIndex, judge: &dyn Fn(&PackageView) -> Outcome) {
        if self.waiting.is_some() {
            return;
        }
        let Some(view) = (self.facts.view)(package) else {
            return self.outcomes.push(Outcome::Failed(format!("package '{package}' does not exist")));
        };
        let mut effects = SideEffects::after(package, since);
        for event in events_of(self.facts.state, package) {
            self.warnings.extend(effects.read(&event).map(|effect| effect.to_string()));
        }
        let outcome = match (judge(&view), effects.failure()) {
            (Outcome::Succeeded(_) | Outcome::NoTakeover(_), Some(why)) => Outcome::Failed(why),
            (outcome, _) => outcome,
        };
        self.add(outcome, format!("{package}: {}", progress(&view)));
    }

    fn follow_rollout(&mut self, action: &str, package: &PackageName, index: LogIndex) {
        let Some(status) = RolloutStatus::of(self.facts.state, package) else {
            return self.outcomes.push(Outcome::Failed(format!("package '{package}' does not exist")));
        };
        let outcome = status.outcome(action, package, index);
        if matches!(outcome, Outcome::Succeeded(_) | Outcome::RolledBack(_)) {
            for name in [package].into_iter().chain(&status.dependents) {
                self.follow(name, index, &start::running);
            }
        }
        self.add(outcome, status.step.unwrap_or_default());
    }

    /// A drain is rolled back if every package that is left has returned to the node.
    fn check_empty(&mut self, node: &NodeName, since: LogIndex) {
        if self.waiting.is_some() {
            return;
        }
        let Facts { state, barred, view, .. } = self.facts;
        let Some(id) = state.node_named(node) else {
            return self.outcomes.push(Outcome::Failed(format!("{node} is not a member of the cluster")));
        };
        let owned = state.packages.iter().filter(|(_, entry)| entry.is_owned_by(id));
        let views: Vec<PackageView> = owned.filter_map(|(name, _)| view(name)).collect();
        let mut left = Vec::new();
        for view in &views {
            let why = why_left(view, &events_of(state, &view.name), since, move_refusal(state, barred, &view.name));
            left.push((view.name.clone(), why));
        }
        let outcome = if left.is_empty() {
            Outcome::Succeeded(format!("{node} is drained and owns no packages"))
        } else if views.iter().all(|view| is_owned_since(view, since)) {
            Outcome::RolledBack(not_empty(node, &left))
        } else {
            Outcome::Failed(not_empty(node, &left))
        };
        self.outcomes.insert(0, outcome);
    }

    fn verdict(self) -> Verdict {
        let Self { outcomes, waiting, warnings, .. } = self;
        if let Some((outcome, step)) = waiting {
            return Verdict { outcome, step, warnings };
        }
        let problems = outcomes.iter().filter(|outcome| !matches!(outcome, Outcome::Succeeded(_)));
        let reasons = problems.filter_map(Outcome::reason).join("; ");
        let outcome = if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(_) | Outcome::NoTakeover(_))) {
            Outcome::Failed(reasons)
        } else if outcomes.iter().any(|outcome| matches!(outcome, Outcome::RolledBack(_))) {
            Outcome::RolledBack(reasons)
        } else if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Suspended(_))) {
            Outcome::Suspended(reasons)
        } else {
            Outcome::Succeeded(outcomes.iter().find_map(Outcome::reason).unwrap_or_default().to_owned())
        };
        Verdict { outcome, step: String::new(), warnings }
    }
}
