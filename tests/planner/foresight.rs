//! Checks that the forecasts of `pkgctl plan` match the real outcome. The planner, `apply` and simulated owners run in
//! virtual time, with random clusters, placement constraints, and start and stop times.
//!
//! A failing seed prints the command that replays it with every entry. `PKGCTL_FORESIGHT_SEEDS=3000` runs that many.

mod pacemaker;
mod switchovers;

use std::collections::{BTreeMap, BTreeSet};

use pkgctl::engine::apply::apply;
use pkgctl::engine::lifecycle::supervisor::{Duty, duty};
use pkgctl::engine::model::command::{Command, Entry, ReleaseOutcome, Reply, StopScope};
use pkgctl::engine::model::state::{Cluster, Node, Ownership, Phase, Session, State, VoterLife};
use pkgctl::engine::reporting::event::Timeline;
use pkgctl::engine::scheduling::forecast::{Forecast, Scenario, forecast};
use pkgctl::engine::scheduling::planner::{self, Agreement, Observations, Step};
use pkgctl::engine::{
    ClusterId, Incarnation, Level, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, Token, WallMillis,
};
use pkgctl::package::{Constraints, Millis, NodeName, Package, PackageName, Preference, parse};
use test_support::Random;

const SEED_VARIABLE: &str = "PKGCTL_FORESIGHT_SEED";
const SEEDS_VARIABLE: &str = "PKGCTL_FORESIGHT_SEEDS";
const SEEDS: u64 = 500;
/// The number of events per seed.
const EVENTS: usize = 8;
/// The cluster must settle within this number of steps.
const STEPS_MAX: usize = 5000;
/// The idle time in milliseconds after which the cluster counts as settled.
const QUIET: u64 = 10_000;
/// The wall clock at the beginning.
const BEGINNING: u64 = 1_000_000_000;

/// A scheduled event.
#[expect(clippy::large_enum_variant, reason = "few events are pending at a time")]
enum Due {
    /// A proposal of the leader reaches the log.
    Entry(Command),
    /// A majority of voters agrees to expire an unresponsive session.
    Agreed(SessionId),
    /// An owner notices its current duty for a package.
    NoticeDuty(PackageName, Token),
    /// The owner's package reaches this phase.
    Reached(PackageName, Token, Phase),
    /// The owner has stopped the package.
    Stopped(PackageName, Token),
}

struct World {
    chance: Random,
    state: State,
    seen: Observations,
    now: u64,
    next_sequence: u64,
    due: BTreeMap<(u64, u64), Due>,
    /// Proposals in flight. As in the agent, a proposal is not repeated while it is pending.
    in_flight: BTreeSet<String>,
    /// The last duty delivered to each package's owner: the token, and whether to stop.
    delivered_duties: BTreeMap<PackageName, (Token, bool)>,
    /// Ownerships whose stop has begun and cannot be cancelled.
    stopping: BTreeSet<(PackageName, Token)>,
    /// The packages and nodes for which a start fails.
    broken: BTreeSet<(PackageName, NodeId)>,
    /// How often each package has started.
    starts: BTreeMap<PackageName, usize>,
    log: bool,
}

impl World {
    fn new(seed: u64, nodes: u64, log: bool) -> Self {
        let mut chance = Random::new(seed);
        let cluster = Cluster {
            id: ClusterId(1),
            name: "c".to_owned(),
            profile: Profile::Default,
            ca_certificate: String::new(),
            ca_key: String::new(),
            datagram_keys: BTreeMap::new(),
        };
        let mut state = State { cluster: Some(cluster), level: Level::PROGRAM, ..State::default() };
        for at in 1..=nodes {
            let (id, address) = (NodeId(at), format!("10.0.0.{at}:7420").parse().unwrap());
            let node = Node { name: node(at), address, links: Vec::new(), request: Nonce(at), witness: false };
            state.nodes.insert(id, node);
            state.sessions.insert(SessionId(at), Session { node: id, nonce: Nonce(at), ttl: Profile::Default.ttl() });
            state.voter_lives.insert(id, VoterLife { nonce: Nonce(at), incarnation: Incarnation(at) });
            state.capacities.insert(id, [("room".to_owned(), 3 + chance.below(9) as u32)].into());
            state.well_since.insert(id, WallMillis(0));
        }
        state.raft_voters = state.nodes.keys().copied().collect();
        state.lease_sets.insert(SetId(1), state.raft_voters.clone());
        state.applied = LogIndex(100);
        let seen = Observations { wall: WallMillis(BEGINNING), me: Some(NodeId(1)), ..Observations::default() };
        let (in_flight, delivered_duties, stopping) = (BTreeSet::new(), BTreeMap::new(), BTreeSet::new());
        let (broken, starts) = (BTreeSet::new(), BTreeMap::new());
        Self {
            chance,
            state,
            seen,
            now: 0,
            next_sequence: 0,
            due: BTreeMap::new(),
            in_flight,
            delivered_duties,
            stopping,
            broken,
            starts,
            log,
        }
    }

    fn commit(&mut self, command: Command) -> Reply {
        let index = LogIndex(self.state.applied.0 + 1);
        let entry = Entry { wall: self.seen.wall, by: "root".to_owned(), command };
        let reply = apply(&mut self.state, index, &entry).reply;
        if self.log {
            println!("{:>6} ms, entry {index}: {:?} -> {reply:?}", self.now, entry.command);
        }
        reply
    }

    fn schedule(&mut self, low: u64, high: u64, due: Due) {
        self.next_sequence += 1;
        self.due.insert((self.now + self.chance.between(low, high), self.next_sequence), due);
    }

    /// The ownership with this token, if it is current and its node is responsive.
    fn owner(&self, package: &PackageName, token: Token) -> Option<Ownership> {
        let owner = self.state.packages.get(package)?.owner.as_ref()?;
        (owner.token == token && !self.seen.silent.contains(&owner.session)).then(|| owner.clone())
    }

    fn must_stop(&self, package: &PackageName, owner: &Ownership) -> bool {
        matches!(duty(&self.state, owner.node, owner.session, &self.state.packages[package]), Duty::Yield { .. })
    }

    /// Lets the owners and the planner react to the current state.
    fn react(&mut self) {
        let owned =
            self.state.packages.iter().filter_map(|(name, entry)| Some((name.clone(), entry.owner.as_ref()?.token)));
        for (name, token) in owned.collect::<Vec<_>>() {
            let Some(owner) = self.owner(&name, token) else { continue };
            let wanted = (token, self.must_stop(&name, &owner));
            if self.delivered_duties.insert(name.clone(), wanted) != Some(wanted) {
                self.schedule(1, 4, Due::NoticeDuty(name, token));
            }
        }
        for decision in planner::plan(&self.state, &self.seen).decisions {
            let key = decision.step.to_string();
            match decision.step {
                // A fixed delay preserves the order of the decisions in one plan.
                Step::Propose(command) if self.in_flight.insert(key) => self.schedule(4, 4, Due::Entry(command)),
                Step::Collect(session) if self.in_flight.insert(session.to_string()) => {
                    self.schedule(1000, 1200, Due::Agreed(session));
                }
                _ => {}
            }
        }
    }

    fn handle(&mut self, due: Due) {
        match due {
            Due::Entry(command) => {
                self.in_flight.remove(&Step::Propose(command.clone()).to_string());
                self.commit(command);
            }
            Due::Agreed(session) => {
                let present = self.state.present(&self.seen.silent);
                let lives = self.state.voter_lives.iter().filter(|(voter, _)| present.contains(voter));
                let agreed = lives.map(|(voter, life)| (*voter, life.incarnation)).collect();
                self.seen.agreed.insert(session, Agreement { agreed, timeline: Timeline::default() });
            }
            Due::NoticeDuty(package, token) => {
                let Some(owner) = self.owner(&package, token) else { return };
                if self.stopping.contains(&(package.clone(), token)) {
                    return;
                }
                if self.must_stop(&package, &owner) {
                    self.stopping.insert((package.clone(), token));
                    self.schedule(1, 3, Due::Reached(package.clone(), token, Phase::Stopping));
                    self.schedule(5, 1000, Due::Stopped(package, token));
                } else if self.state.packages[&package].report.is_none() {
                    self.schedule(5, 1000, Due::Reached(package, token, Phase::Running));
                }
            }
            Due::Reached(package, token, phase) => {
                let is_over = phase == Phase::Running && self.stopping.contains(&(package.clone(), token));
                let Some(Ownership { session, node, .. }) = self.owner(&package, token).filter(|_| !is_over) else {
                    return;
                };
                if phase == Phase::Running && self.broken.contains(&(package.clone(), node)) {
                    let outcome = ReleaseOutcome::Failed { reason: "broken".to_owned() };
                    self.commit(Command::Release { package, token, session, outcome, steps: Vec::new() });
                } else {
                    *self.starts.entry(package.clone()).or_default() += usize::from(phase == Phase::Running);
                    let (resources, steps, note) = (Vec::new(), Vec::new(), String::new());
                    self.commit(Command::Report { package, token, phase, resources, after: Millis(0), note, steps });
                }
            }
            Due::Stopped(package, token) => {
                if let Some(Ownership { session, .. }) = self.owner(&package, token) {
                    let (outcome, steps) = (ReleaseOutcome::Stopped, Vec::new());
                    self.commit(Command::Release { package, token, session, outcome, steps });
                }
            }
        }
    }

    /// Processes events until the cluster has settled.
    fn settle(&mut self) -> Result<(), String> {
        let mut is_quiet = false;
        for _ in 0..STEPS_MAX {
            self.react();
            let next = self.due.pop_first();
            if next.is_none() && is_quiet {
                return Ok(());
            }
            // Advance the time once more, because some decisions wait for a timeout.
            is_quiet = next.is_none();
            self.now = next.as_ref().map_or(self.now + QUIET, |((at, _), _)| *at);
            self.seen.wall = WallMillis(BEGINNING + self.now);
            for (_, due) in next.into_iter() {
                self.handle(due);
            }
        }
        Err("it does not come to rest".to_owned())
    }

    /// A package with random placement constraints, which may refer to `others`.
    fn package(&mut self, number: u64, others: &[u64]) -> Package {
        let chance = &mut self.chance;
        let mut nodes: Vec<String> = self.state.nodes.values().map(|node| format!("\"{}\"", node.name)).collect();
        for at in (1..nodes.len()).rev() {
            nodes.swap(at, chance.index(at + 1));
        }
        let least = if chance.chance(700) { nodes.len() } else { 1 };
        nodes.truncate(least + chance.index(nodes.len() - least + 1));
        let mut some = |permille: u64| -> Vec<PackageName> {
            let is_any = !others.is_empty() && chance.chance(permille);
            is_any.then(|| name(others[chance.index(others.len())])).into_iter().collect()
        };
        let (after, with, apart_from) = (some(150), some(150), some(250));
        let constraints = Constraints {
            placement: [Preference::Listed, Preference::Listed, Preference::Fewest, Preference::Free][chance.index(4)],
            priority: chance.index(4) as i32,
            needs: chance.chance(700).then(|| ("room".to_owned(), 1 + chance.below(5) as u32)).into_iter().collect(),
            apart_from: apart_from.into_iter().filter(|other| !with.contains(other)).collect(),
            after,
            with,
            ..Constraints::default()
        };
        let nodes = nodes.join(", ");
        let text =
            format!("name = \"p{number}\"\nnodes = [{nodes}]\n[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\n");
        Package { constraints, ..parse("p", &text).unwrap() }
    }

    fn event(&mut self, packages: u64) -> Scenario {
        let node = node(1 + self.chance.below(self.state.nodes.len() as u64));
        let number = 1 + self.chance.below(packages);
        let package = name(number);
        let drained = self.state.drained.keys().next().map(|id| self.state.nodes[id].name.clone());
        Scenario::Said(match (self.chance.below(10), drained) {
            (0..3, _) => return Scenario::NodeLost(node),
            (3 | 4, Some(node)) => Command::UndrainNode { node },
            (3..6, _) => Command::DrainNode { node, until: None },
            (6, _) => Command::StopPackage { package, scope: StopScope::Owner },
            (7, _) => Command::RunPackage { package, node: None },
            _ => {
                let others: Vec<u64> = (1..=packages).filter(|other| *other != number).collect();
                let replaces = Some(self.state.packages[&package].revision);
                Command::DefinePackage { definition: self.package(number, &others), replaces }
            }
        })
    }

    /// The owner and token of each package.
    fn owners(&self) -> BTreeMap<PackageName, Option<(NodeName, Token)>> {
        let of = |owner: &Ownership| (self.state.nodes[&owner.node].name.clone(), owner.token);
        self.state.packages.iter().map(|(name, entry)| (name.clone(), entry.owner.as_ref().map(of))).collect()
    }

    /// Applies the forecast event for real. Returns whether there is an outcome to compare.
    fn carry_out(&mut self, supposed: &Scenario, predicted: &Result<Forecast, String>) -> Result<bool, String> {
        match (supposed, predicted) {
            (Scenario::NodeLost(name), Ok(predicted)) => {
                let session = self.state.node_named(name).and_then(|node| self.state.session_of(node));
                let lost = session.filter(|_| predicted.majority);
                self.seen.silent.extend(lost);
                Ok(lost.is_some())
            }
            (Scenario::NodeLost(_), Err(why)) => Err(format!("it was refused: {why}")),
            (Scenario::Said(command), predicted) => match (self.commit(command.clone()), predicted) {
                (Reply::Rejected(why), Err(said)) if why.to_string() == *said => Ok(false),
                (Reply::Rejected(_), _) | (_, Err(_)) => {
                    Err("it was refused, and was to be taken, or otherwise".to_owned())
                }
                (_, Ok(_)) => Ok(true),
            },
        }
    }
}

fn node(number: u64) -> NodeName {
    NodeName::new(format!("n{number}")).unwrap()
}

fn name(number: u64) -> PackageName {
    PackageName::new(format!("p{number}")).unwrap()
}

/// Runs one seed: forecasts each random event, applies it, and compares the results.
fn run(seed: u64, log: bool) -> Result<(), String> {
    let mut shape = Random::new(!seed);
    let (nodes, packages) = (3 + shape.below(3), 2 + shape.below(7));
    let mut world = World::new(seed, nodes, log);
    for number in 1..=packages {
        let others: Vec<u64> = (1..number).collect();
        // Retry with new constraints until the definition is accepted.
        while let definition = world.package(number, &others)
            && matches!(world.commit(Command::DefinePackage { definition, replaces: None }), Reply::Rejected(_))
        {
        }
        world.commit(Command::RunPackage { package: name(number), node: None });
    }
    world.settle()?;
    for _ in 0..EVENTS {
        let (before, supposed) = (world.owners(), world.event(packages));
        // Any node can serve a forecast, but only the leader has the agreements.
        let seen = Observations { agreed: BTreeMap::new(), ..world.seen.clone() };
        let predicted = forecast(&world.state, &seen, &supposed, "root").map_err(|why| why.to_string());
        if log {
            println!("{supposed:?}\nforeseen: {predicted:?}");
        }
        let with_event = |what: String| format!("{supposed:?}: {what}");
        if world.carry_out(&supposed, &predicted).map_err(with_event)? {
            world.settle().map_err(with_event)?;
            compare(&before, &predicted?, &world.owners()).map_err(with_event)?;
        }
    }
    Ok(())
}

type Owners = BTreeMap<PackageName, Option<(NodeName, Token)>>;

/// Checks that each package is on its forecast node, and that unmentioned packages have kept their token.
fn compare(before: &Owners, predicted: &Forecast, then: &Owners) -> Result<(), String> {
    for (name, is) in then {
        let (was, named) = (&before[name], predicted.packages.iter().find(|package| package.package == *name));
        match named {
            Some(named) if named.to.as_ref() != is.as_ref().map(|(node, _)| node) => {
                return Err(format!("'{name}' was to come to {:?} and has {is:?}", named.to));
            }
            None if was != is => return Err(format!("nothing was said of '{name}', which had {was:?} and has {is:?}")),
            Some(_) | None => {}
        }
    }
    Ok(())
}

#[lab_test::extended]
fn forecast_matches_the_outcome() {
    if let Some(seed) = std::env::var(SEED_VARIABLE).ok().and_then(|seed| seed.parse().ok()) {
        return run(seed, true).unwrap();
    }
    let seeds = std::env::var(SEEDS_VARIABLE).ok().and_then(|wanted| wanted.parse().ok()).unwrap_or(SEEDS);
    let failed: Vec<String> = (0..seeds)
        .filter_map(|seed| {
            let why = run(seed, false).err()?;
            Some(format!("{why}\n  again: {SEED_VARIABLE}={seed} cargo extended foresight:: -- --nocapture"))
        })
        .collect();
    assert!(failed.is_empty(), "{} of {seeds} seeds failed\n{}", failed.len(), failed.join("\n"));
}
