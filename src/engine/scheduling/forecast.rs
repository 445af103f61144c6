//! Previews a change by applying it to a copy of the state and running the planner until the state converges. Runtime
//! failures, such as a program that does not start, cannot be predicted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::engine::apply::{PeerOff, apply, take_over};
use crate::engine::lifecycle::supervisor::Grounds;
use crate::engine::membership::fence::FenceOutcome;
use crate::engine::membership::tolerance::Tolerance;
use crate::engine::model::command::{Entry, ReleaseOutcome};
use crate::engine::model::state::{PackageEntry, Phase};
use crate::engine::reporting::event::Timeline;
use crate::engine::reporting::view::{StateWord, package_view};
use crate::engine::scheduling::dependencies::priority;
use crate::engine::scheduling::occupancy::fits_anywhere;
use crate::engine::scheduling::placement::{Obstacle, unranked};
use crate::engine::scheduling::planner::{self, Agreement, Note, Observations, Step};
use crate::engine::{Command, LogIndex, NodeId, Rejected, Reply, State};
use crate::package::{Millis, NodeName, PackageName};

/// Limit on the rounds for a state that does not converge. Each package adds four more.
const ROUNDS_MAX: usize = 64;
/// Longer than the leader waits for a node that may come back.
const RETURN_WAIT: Millis = Millis(10_000);

/// The change to preview.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "only one value exists per forecast")]
pub enum Scenario {
    /// A node fails, for example by losing power.
    NodeLost(NodeName),
    /// An operator submits a command.
    Said(Command),
}

/// The predicted result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forecast {
    /// Whether quorum would remain. Without it, nothing can be changed, and all packages stop. In two-node mode they do
    /// not, and `packages` has the result of a manual takeover.
    pub majority: bool,
    /// How many further simultaneous voter failures the cluster would tolerate.
    pub survives: usize,
    /// The packages that would change.
    pub packages: Vec<PackageForecast>,
    /// The packages that would run nowhere by design: they must be apart from one with a higher priority.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outranked: Vec<PackageName>,
}

/// The predicted change of one package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageForecast {
    pub package: PackageName,
    /// The current owner.
    pub from: Option<NodeName>,
    /// The predicted owner.
    pub to: Option<NodeName>,
    /// The reason for the predicted owner, or for having none.
    pub why: String,
}

impl PackageForecast {
    /// What happens to the package, as the predicate of a sentence.
    pub(crate) fn effect(&self) -> String {
        match (&self.from, &self.to) {
            (Some(from), Some(to)) if from == to => format!("restarts on {to}"),
            (Some(from), Some(to)) => format!("moves from {from} to {to}"),
            (None, Some(to)) => format!("starts on {to}"),
            (Some(from), None) => format!("stops on {from} and does not start elsewhere"),
            (None, None) => "does not run on any node".to_owned(),
        }
    }
}

/// Previews a change. `by` is the author of the simulated commands.
///
/// # Errors
/// The cluster would refuse the command, or there is no such node.
pub fn forecast(state: &State, seen: &Observations, supposed: &Scenario, by: &str) -> Result<Forecast, Rejected> {
    predict(state, seen, Some(supposed), by)
}

/// Without a supposition, predicts the result of the changes in progress.
pub(crate) fn predict(
    state: &State,
    seen: &Observations,
    supposed: Option<&Scenario>,
    by: &str,
) -> Result<Forecast, Rejected> {
    let mut simulation = Simulation { state: state.clone(), seen: seen.clone(), by: by.to_owned(), notes: Vec::new() };
    let mut unconfirmed = None;
    match supposed {
        None => {}
        Some(Scenario::NodeLost(name)) => {
            simulation.lose(name)?;
            unconfirmed = simulation.take_over(name).is_some_and(|me| !state.fences_automatically(me)).then_some(name);
        }
        Some(Scenario::Said(command)) => {
            simulation.apply(command.clone())?;
        }
    }
    let tolerance = Tolerance::of(&simulation.state, simulation.voters());
    let majority = tolerance.has_quorum();
    let survives = tolerance.failures();
    if majority {
        simulation.settle();
    }
    let changed = state.packages.iter().filter_map(|(name, now)| {
        let then = simulation.state.packages.get(name);
        if majority { changed(&simulation, name, now, then) } else { stopped(state, name) }
    });
    let mut packages: Vec<PackageForecast> = changed.collect();
    if let Some(name) = unconfirmed {
        for one in packages.iter_mut() {
            one.why = format!("after `pkgctl fence confirm {name}`: {}", one.why);
        }
    }
    let stranded = packages.iter().filter(|one| one.to.is_none()).map(|one| &one.package);
    let outranked = stranded.filter(|name| is_outranked(&simulation.state, name)).cloned().collect();
    Ok(Forecast { majority: majority && unconfirmed.is_none(), survives, packages, outranked })
}

fn is_outranked(state: &State, package: &PackageName) -> bool {
    let Some(entry) = state.packages.get(package) else { return false };
    let has_precedence =
        |other| state.packages.get(other).is_some_and(|it| priority(state, it) > priority(state, entry));
    let ruled_out = unranked(state, entry).ruled_out;
    ruled_out.iter().any(|ruled| matches!(&ruled.obstacle, Obstacle::Apart { other } if has_precedence(other)))
}

/// The state once the changes in progress have completed.
pub(crate) fn pending(state: &State, seen: &Observations) -> State {
    let mut simulation = Simulation { state: state.clone(), seen: seen.clone(), by: String::new(), notes: Vec::new() };
    simulation.settle();
    simulation.state
}

/// The simulated state and the simulated leader's observations.
struct Simulation {
    state: State,
    seen: Observations,
    by: String,
    /// Why packages that should run do not, in the planner's words.
    notes: Vec<Note>,
}

impl Simulation {
    /// Marks the node's session as unresponsive, with all other voters agreeing to expire it.
    fn lose(&mut self, name: &NodeName) -> Result<(), Rejected> {
        let node = self.state.node_named(name).ok_or_else(|| Rejected::NoSuchNode { node: name.to_string() })?;
        let Some(session) = self.state.session_of(node) else { return Ok(()) };
        self.seen.silent.insert(session);
        self.seen.answering.remove(&node);
        let lives = self.state.voter_lives.iter().filter(|(voter, _)| self.voters().contains(voter));
        let agreed = lives.map(|(voter, life)| (*voter, life.incarnation)).collect();
        self.seen.agreed.insert(session, Agreement { agreed, timeline: Timeline::default() });
        Ok(())
    }

    /// In two-node mode, lets the peer of a lost voter take over. Returns that peer.
    fn take_over(&mut self, lost: &NodeName) -> Option<NodeId> {
        let peer = self.state.node_named(lost).filter(|node| self.state.has_any_vote(*node))?;
        let me = self.state.peer_of(peer).filter(|me| self.voters().contains(me))?;
        take_over(
            &mut self.state,
            PeerOff { me, peer, action: None, took: None, wall: self.seen.wall, by: self.by.clone() },
        );
        Some(me)
    }

    /// The voters that would be up.
    fn voters(&self) -> BTreeSet<NodeId> {
        self.state.present(&self.seen.silent).intersection(&self.state.raft_voters).copied().collect()
    }

    fn apply(&mut self, command: Command) -> Result<LogIndex, Rejected> {
        let index = LogIndex(self.state.applied.0 + 1);
        let entry = Entry { wall: self.seen.wall, by: self.by.clone(), command };
        match apply(&mut self.state, index, &entry).reply {
            Reply::Rejected(rejected) => Err(rejected),
            _ => Ok(index),
        }
    }

    /// Simulates the leader and the owners until nothing changes. Returns whether the state converged.
    fn settle(&mut self) -> bool {
        let converged = self.converge();
        // Some decisions wait briefly for a node that may return.
        self.seen.wall.0 += RETURN_WAIT.0;
        converged && self.converge()
    }

    fn converge(&mut self) -> bool {
        (0..ROUNDS_MAX + 4 * self.state.packages.len()).any(|_| {
            let led = self.lead();
            let released = self.release();
            !(led || released || self.start())
        })
    }

    /// Applies one round of the planner's decisions. Returns whether any took effect.
    fn lead(&mut self) -> bool {
        let mut any = self.skip_stop_waits();
        let plan = planner::plan(&self.state, &self.seen);
        self.notes = plan.notes;
        for decision in plan.decisions {
            any |= match decision.step {
                Step::Propose(
                    command @ (Command::ExpireSession { .. }
                    | Command::Assign { .. }
                    | Command::MovePackage { .. }
                    | Command::GiveWay { .. }),
                ) => self.apply(command).is_ok(),
                Step::Fence { node, action, after, executors } => {
                    let by = executors.first().copied().unwrap_or(node);
                    let begun = self.apply(Command::BeginFence { node, after, why: decision.why });
                    let outcome = FenceOutcome::Fenced { action, by };
                    begun.and_then(|begun| self.apply(Command::EndFence { node, begun, outcome })).is_ok()
                }
                Step::Propose(_)
                | Step::Collect(_)
                | Step::AddLearner { .. }
                | Step::Promote(_)
                | Step::Demote(_)
                | Step::Remove(_)
                | Step::FinishChange
                | Step::StepDown
                | Step::AddKey { .. }
                | Step::AskReach { .. }
                | Step::Confirm { .. } => false,
            };
        }
        any
    }

    /// Ends the waits that end by themselves. Returns whether there were any.
    fn skip_stop_waits(&mut self) -> bool {
        let limited = self.state.awaiting.iter().filter(|(_, awaiting)| awaiting.limit.is_some());
        let ends: Vec<Command> = limited
            .map(|(package, awaiting)| Command::EndStopWait { package: package.clone(), session: awaiting.session })
            .collect();
        let waits = self.state.awaiting.len();
        for end in ends {
            let _ = self.apply(end);
        }
        self.state.awaiting.len() < waits
    }

    /// Reports packages as running if a dependent or a switchover waits for them. Returns whether there were any.
    fn start(&mut self) -> bool {
        let up = |(name, entry): (&PackageName, &PackageEntry)| {
            let owner = entry.owner.as_ref()?;
            if entry.needed_by.is_empty() && self.state.origin(entry).is_none() {
                return None;
            }
            let runs = entry.is_running();
            let leaves = Grounds::of(&self.state, owner.node, owner.session, entry)?.yields();
            (!runs && !leaves).then(|| Command::Report {
                package: name.clone(),
                token: owner.token,
                phase: Phase::Running,
                resources: Vec::new(),
                after: Millis(0),
                note: String::new(),
                steps: Vec::new(),
            })
        };
        let reports: Vec<Command> = self.state.packages.iter().filter_map(up).collect();
        let mut any = false;
        for report in reports {
            any |= self.apply(report).is_ok();
        }
        any
    }

    /// Releases the packages that must leave their owners, and returns whether there were any. Of those that
    /// compete for a place and have no switchover target, only one is released per round, so that the leader sees each place become free.
    fn release(&mut self) -> bool {
        let yields = |(name, entry): (&PackageName, &PackageEntry)| {
            let owner = entry.owner.as_ref()?;
            let grounds = Grounds::of(&self.state, owner.node, owner.session, entry)?;
            let release = Command::Release {
                package: name.clone(),
                token: owner.token,
                session: owner.session,
                outcome: ReleaseOutcome::Stopped,
                steps: Vec::new(),
            };
            grounds.yields().then(|| (owner.moving_to.is_none() && !fits_anywhere(&self.state, entry), release))
        };
        let releases: Vec<(bool, Command)> = self.state.packages.iter().filter_map(yields).collect();
        let mut any = false;
        let mut is_free = false;
        for (competes, release) in releases {
            if !competes || !is_free {
                is_free |= competes;
                any |= self.apply(release).is_ok();
            }
        }
        any
    }
}

/// The forecast for a package whose ownership or desired state has changed.
fn changed(
    Simulation { state, notes, .. }: &Simulation,
    name: &PackageName,
    now: &PackageEntry,
    then: Option<&PackageEntry>,
) -> Option<PackageForecast> {
    let owner = |entry: &PackageEntry| entry.owner.as_ref().map(|owner| (owner.node, owner.token));
    let then = then?;
    if owner(now) == owner(then) && now.desired == then.desired {
        return None;
    }
    let node = |entry: &PackageEntry| Some(state.nodes.get(&entry.owner.as_ref()?.node)?.name.clone());
    let view = package_view(state, name)?;
    let note = notes.iter().find(|note| note.package == *name && view.owner.is_none());
    let why = match (note, &then.owner) {
        (Some(note), _) => note.why.clone(),
        // The view words a completed decision in the past tense.
        (None, Some(owner)) if view.state == StateWord::Running && !view.cannot_serve => owner.why.to_string(),
        (None, Some(_)) => view.reason,
        (None, None) => view.headline(),
    };
    Some(PackageForecast { package: name.clone(), from: node(now), to: node(then), why })
}

/// The forecast for a running package when quorum is lost.
fn stopped(state: &State, name: &PackageName) -> Option<PackageForecast> {
    let from = package_view(state, name)?.owner?;
    let why = "the cluster loses quorum: all packages stop".to_owned();
    Some(PackageForecast { package: name.clone(), from: Some(from), to: None, why })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::engine::lease::majority;
    use crate::engine::model::command::Command;
    use crate::engine::model::state::Desired;
    use crate::engine::scheduling::dependencies::unmet_dependency;
    use crate::engine::scheduling::fixtures::{cluster, package};
    use crate::engine::scheduling::placement::{ExcludedNodes, place};
    use crate::engine::{Level, Token, WallMillis};
    use crate::package::{Constraints, Failback, Preference};

    fn constraints() -> impl Strategy<Value = Constraints> {
        let placement = prop_oneof![Just(Preference::Listed), Just(Preference::Fewest), Just(Preference::Free)];
        let apart = prop::collection::btree_set(0usize..8, 0..3);
        let near = prop_oneof![6 => Just((Vec::new(), Vec::new())), 1 => others(0), 1 => others(1)];
        let all = (placement, -2i32..3, 0u32..6, apart, near);
        all.prop_map(|(placement, priority, needed, apart, (after, with))| Constraints {
            after,
            with,
            placement,
            priority,
            failback: if placement == Preference::Listed { Failback::Automatic } else { Failback::Manual },
            needs: [("room".to_owned(), needed)].into(),
            apart_from: apart.into_iter().map(|other| PackageName::new(format!("p{other}")).unwrap()).collect(),
            ..Constraints::default()
        })
    }

    /// One random dependency: in `with` if the argument is 1, otherwise in `after`.
    fn others(with: usize) -> impl Strategy<Value = (Vec<PackageName>, Vec<PackageName>)> {
        (0usize..8).prop_map(move |other| {
            let name = vec![PackageName::new(format!("p{other}")).unwrap()];
            if with == 1 { (Vec::new(), name) } else { (name, Vec::new()) }
        })
    }

    fn seeded() -> ProptestConfig {
        ProptestConfig {
            cases: 300,
            rng_seed: RngSeed::Fixed(7420),
            failure_persistence: None,
            ..ProptestConfig::default()
        }
    }

    /// The owner and token of each package.
    fn owners(state: &State) -> BTreeMap<PackageName, Option<(NodeId, Token)>> {
        let of = |entry: &PackageEntry| entry.owner.as_ref().map(|owner| (owner.node, owner.token));
        state.packages.iter().map(|(name, entry)| (name.clone(), of(entry))).collect()
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn planning_converges_and_respects_priorities(
            rooms in prop::collection::vec(4u32..12, 3..6),
            all in prop::collection::vec(constraints(), 1..9),
            lost in 0usize..6,
        ) {
            let mut simulation = Simulation {
                state: cluster(Level::SECOND, &rooms),
                seen: Observations { wall: WallMillis(1_000_000_000), ..Observations::default() },
                by: "root".to_owned(),
                notes: Vec::new(),
            };
            for (at, constraints) in all.iter().enumerate() {
                let definition = package(at, rooms.len(), constraints.clone());
                let name = definition.name.clone();
                // Unsatisfiable constraints are rejected here.
                if simulation.apply(Command::DefinePackage { definition, replaces: None }).is_ok() {
                    simulation.apply(Command::RunPackage { package: name, node: None }).unwrap();
                }
            }
            prop_assert!(simulation.settle(), "{:?}", owners(&simulation.state));
            for event in 0..2 {
                if event == 1 {
                    let name = NodeName::new(format!("n{}", lost % rooms.len() + 1)).unwrap();
                    simulation.lose(&name).unwrap();
                    prop_assert!(simulation.voters().len() >= majority(rooms.len()));
                    prop_assert!(simulation.settle(), "{:?}", owners(&simulation.state));
                }
                for entry in simulation.state.packages.values() {
                    let state = &simulation.state;
                    let among_all = place(state, entry, &ExcludedNodes::default()).ruled_out;
                    prop_assert_eq!(unranked(state, entry).ruled_out, among_all, "only competitors rule a node out");
                }
                // No waiting package would fit if the less important ones were removed.
                let State { packages, .. } = &simulation.state;
                let runs = |entry: &PackageEntry| entry.owner.is_some();
                let waits = packages.values().filter(|entry| entry.desired == Desired::Running && !runs(entry));
                let waits = waits.filter(|entry| unmet_dependency(&simulation.state, entry).is_none());
                let rank = |entry: &PackageEntry| priority(&simulation.state, entry);
                for entry in waits {
                    let less = |other: &&PackageEntry| runs(other) && rank(other) < rank(entry);
                    let mut without = simulation.state.clone();
                    let lesser: Vec<PackageName> =
                        packages.values().filter(less).map(|other| other.definition.name.clone()).collect();
                    for name in lesser {
                        without.packages.remove(&name);
                    }
                    let plan = planner::plan(&without, &simulation.seen);
                    let name = entry.name();
                    let fits = plan.decisions.iter().any(|one| {
                        matches!(&one.step, Step::Propose(Command::Assign { package, .. }) if package == name)
                    });
                    prop_assert!(!fits, "{name} waits for less important ones: {:?}", owners(&simulation.state));
                }
                let before = owners(&simulation.state);
                prop_assert!(simulation.settle());
                prop_assert_eq!(before, owners(&simulation.state), "nothing moves once it rests");
            }
        }
    }
}
