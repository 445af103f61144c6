//! Routine operations leave no healthy package down, even if standbys cannot start it.
//!
//! `PKGCTL_FORESIGHT_SEED=N` replays one seed of the property with every entry.

use std::assert_matches;

use pkgctl::engine::scheduling::placement::ExcludedNodes;
use pkgctl::engine::scheduling::preflight::targets;
use pkgctl::package::Failback;

use super::*;

const MINUTE: u64 = 60_000;
/// Seeds beyond the default range that have left a package down.
const REGRESSION_SEEDS: [u64; 8] = [939, 1159, 1518, 1724, 1995, 2265, 2275, 2415];

impl World {
    fn running(&self) -> BTreeSet<PackageName> {
        let runs = |report: &pkgctl::engine::model::state::PhaseReport| report.phase == Phase::Running;
        let all = self.state.packages.iter().filter(|(_, entry)| entry.report.as_ref().is_some_and(runs));
        all.map(|(name, _)| name.clone()).collect()
    }

    fn report(&mut self, package: &PackageName, node: NodeId, problem: Option<&str>) {
        self.commit(Command::ReportReadiness { package: package.clone(), node, problem: problem.map(str::to_owned) });
    }

    fn wait(&mut self, millis: u64) -> Result<(), String> {
        self.now += millis;
        self.seen.wall = WallMillis(BEGINNING + self.now);
        self.settle()
    }

    /// `pkgctl move`. Returns false if the preflight refuses it.
    fn request_move(&mut self, package: &PackageName, to: NodeId) -> bool {
        let entry = &self.state.packages[package];
        let Some(token) = entry.owner.as_ref().map(|owner| owner.token) else { return false };
        targets(&self.state, entry, &ExcludedNodes::default()).candidates.iter().any(|target| target.node == to)
            && self.commit(Command::MovePackage { package: package.clone(), token, to, why: "asked".into() })
                == Reply::Done
    }

    fn routine_operation(&mut self, packages: u64) -> Result<(), String> {
        let at = 1 + self.chance.below(self.state.nodes.len() as u64);
        let package = name(1 + self.chance.below(packages));
        match self.chance.below(8) {
            0..3 => drop(self.request_move(&package, NodeId(at))),
            3 | 4 => drop(self.commit(Command::DrainNode { node: node(at), until: None })),
            5 => drop(self.commit(Command::UndrainNode { node: node(at) })),
            6 => drop(self.commit(Command::ReportShutdown { session: SessionId(at), ends: true, stops: false })),
            // Long enough for a failback, and for a backoff to end.
            _ => return (0..10).try_for_each(|_| self.wait(2 * MINUTE)),
        }
        self.settle()
    }

    /// Three nodes without capacity limits. Each package, given by its settings, lists all of them and runs on n1.
    fn with(packages: &[&str]) -> Self {
        let mut world = Self::new(0, 3, true);
        world.state.capacities.clear();
        packages.iter().zip(1..).for_each(|(settings, number)| world.run(number, settings));
        world
    }

    fn run(&mut self, number: u64, settings: &str) {
        let nodes = if settings.contains("nodes") { "" } else { "nodes = ['n1', 'n2', 'n3']" };
        let text = format!("name = 'p{number}'\n{nodes}\n{settings}\n[[resource]]\nkind = 'program'\ncommand = ['/x']");
        self.commit(Command::DefinePackage { definition: parse("p", &text).unwrap(), replaces: None });
        self.commit(Command::RunPackage { package: name(number), node: None });
        self.settle().unwrap();
    }

    /// The node of each package, or 0.
    fn places(&self) -> Vec<u64> {
        self.state.packages.values().map(|entry| entry.owner.as_ref().map_or(0, |owner| owner.node.0)).collect()
    }

    fn drain(&mut self, at: u64) {
        self.commit(Command::DrainNode { node: node(at), until: None });
        self.settle().unwrap();
    }

    fn break_on(&mut self, number: u64, nodes: &[u64]) {
        for at in nodes {
            self.broken.insert((name(number), NodeId(*at)));
            if let Some(owner) = self.state.packages[&name(number)].owner.clone().filter(|owner| owner.node.0 == *at) {
                self.schedule(1, 1, Due::Reached(name(number), owner.token, Phase::Running));
            }
        }
    }

    /// How often a package has begun to move.
    fn moves(&self, number: u64) -> usize {
        self.state.events.iter().filter(|event| event.what == "moving" && event.package == Some(name(number))).count()
    }
}

fn run_routine_operations(seed: u64, log: bool) -> Result<(), String> {
    let mut shape = Random::new(!seed);
    let (nodes, packages) = (3 + shape.below(3), 2 + shape.below(7));
    let mut world = World::new(seed, nodes, log);
    for number in 1..=packages {
        let others: Vec<u64> = (1..number).collect();
        loop {
            let mut definition = world.package(number, &others);
            let constraints = &mut definition.constraints;
            if constraints.placement == Preference::Listed && constraints.with.is_empty() && shape.chance(500) {
                constraints.failback = Failback::Automatic;
            }
            if !matches!(world.commit(Command::DefinePackage { definition, replaces: None }), Reply::Rejected(_)) {
                break;
            }
        }
        world.commit(Command::RunPackage { package: name(number), node: None });
    }
    world.settle()?;
    // A package that waits for capacity may displace others by its priority, which is no routine operation.
    let healthy = world.running();
    for package in (1..=packages).map(name).filter(|package| !healthy.contains(package)) {
        world.commit(Command::StopPackage { package, scope: StopScope::Everywhere });
    }
    for (package, at) in healthy.iter().flat_map(|package| (1..=nodes).map(move |at| (package, NodeId(at)))) {
        if world.state.packages[package].owner.as_ref().is_some_and(|owner| owner.node != at) && shape.chance(300) {
            world.broken.insert((package.clone(), at));
            // The other defects show only when the package starts.
            if shape.chance(500) {
                world.report(package, at, Some("it is broken"));
            }
        }
    }
    for step in 0..2 * EVENTS {
        let rested = world.routine_operation(packages);
        if let Some(down) = healthy.difference(&world.running()).next() {
            return Err(format!("'{down}' is down after operation {step}"));
        }
        rested?;
    }
    Ok(())
}

#[lab_test::extended]
fn no_sequence_of_routine_operations_leaves_a_healthy_package_down() {
    if let Some(seed) = std::env::var(SEED_VARIABLE).ok().and_then(|seed| seed.parse().ok()) {
        return run_routine_operations(seed, true).unwrap();
    }
    let seeds = std::env::var(SEEDS_VARIABLE).ok().and_then(|wanted| wanted.parse().ok()).unwrap_or(SEEDS);
    let failure = |seed| Some(format!("{SEED_VARIABLE}={seed}: {}", run_routine_operations(seed, false).err()?));
    let seeds: BTreeSet<u64> = (0..seeds).chain(REGRESSION_SEEDS).collect();
    let failed: Vec<String> = seeds.iter().copied().filter_map(failure).collect();
    assert!(failed.is_empty(), "{} of {} seeds failed\n{}", failed.len(), seeds.len(), failed.join("\n"));
}

#[test]
fn an_unready_standby_prevents_a_drain_but_not_a_failover() {
    let mut world = World::with(&["nodes = ['n2', 'n3']"]);
    world.report(&name(1), NodeId(3), Some("an outdated problem"));
    world.drain(2);
    assert_eq!((world.places(), world.moves(1)), (vec![2], 0));
    world.seen.silent.insert(SessionId(2));
    world.settle().unwrap();
    assert_eq!(world.places(), [3]);
}

#[test]
fn a_package_stays_if_a_dependent_could_not_restart() {
    for dependent in ["with = ['p1']\nnodes = ['n1']", "after = ['p1']\nnodes = ['n3']"] {
        let mut world = World::with(&["", dependent]);
        world.report(&name(2), NodeId(3), Some("its program is gone"));
        assert!(!world.request_move(&name(1), NodeId(2)), "{dependent}");
        world.drain(1);
        assert_eq!((world.moves(1), world.running().len()), (0, 2), "{dependent}");
    }
}

#[test]
fn a_failed_move_returns_to_the_previous_node_and_not_to_the_preferred_one() {
    let mut world = World::with(&[""]);
    world.break_on(1, &[3]);
    for to in [2, 3] {
        assert!(world.request_move(&name(1), NodeId(to)));
        world.settle().unwrap();
        assert_eq!(world.places(), [2]);
    }
}

#[test]
fn a_failed_drain_returns_the_package_with_its_companion_and_a_repeated_one_tries_again() {
    for broken in [1, 2] {
        let mut world = World::with(&["nodes = ['n1', 'n2']", "with = ['p1']\npriority = -1"]);
        world.break_on(broken, &[2]);
        world.drain(1);
        assert_eq!((world.places(), world.running().len()), (vec![1, 1], 2));
        world.broken.clear();
        world.drain(1);
        assert_eq!(world.places(), [2, 2]);
    }
}

#[test]
fn a_halted_package_does_not_return_to_a_drained_node() {
    let mut world = World::with(&["nodes = ['n1']"]);
    world.drain(1);
    world.commit(Command::StopPackage { package: name(1), scope: StopScope::Everywhere });
    world.settle().unwrap();
    world.commit(Command::RunPackage { package: name(1), node: None });
    world.settle().unwrap();
    assert_eq!(world.places(), [0]);
}

#[test]
fn failback_to_a_node_that_keeps_failing_backs_off() {
    let mut world = World::with(&["failback = 'automatic'\nfailback_after = '10s'"]);
    assert!(world.request_move(&name(1), NodeId(2)));
    world.settle().unwrap();
    world.break_on(1, &[1]);
    let mut attempts = Vec::new();
    while world.now < 120 * MINUTE {
        let moves = world.moves(1);
        world.wait(0).unwrap();
        attempts.extend((world.moves(1) > moves).then_some(world.now));
    }
    let pauses: Vec<u64> = attempts.windows(2).map(|pair| (pair[1] - pair[0]) / MINUTE).collect();
    assert_eq!((pauses, world.places()), (vec![5, 10, 20, 40], vec![2]));
    world.broken.clear();
    world.commit(Command::RunPackage { package: name(1), node: None });
    world.settle().unwrap();
    assert_eq!(world.places(), [1], "`run` ends the backoff");
}

#[test]
fn a_failing_companion_moves_its_base_once_to_each_node_unless_it_has_a_lower_priority() {
    for (priority, broken, base, moves) in [(0, &[1][..], 2, 1), (0, &[1, 2, 3], 3, 2), (-1, &[1], 1, 0)] {
        let mut world = World::with(&["", &format!("with = ['p1']\npriority = {priority}")]);
        world.log = false;
        world.break_on(2, broken);
        // A package that fails everywhere is retried forever, so the cluster may never settle.
        let recovered = world.settle().is_ok() && world.running().len() == 2;
        assert_eq!((world.places()[0], recovered), (base, moves == 1), "{priority} {broken:?}");
        assert_eq!(world.starts[&name(1)], moves + 1, "{priority} {broken:?}");
    }
}

#[test]
fn nothing_is_preempted_for_a_drain_or_for_a_package_that_cannot_start() {
    let mut world = World::with(&["nodes = ['n1']", "nodes = ['n2', 'n1']\npriority = 9\napart_from = ['p1']"]);
    world.drain(2);
    assert_eq!(world.places(), [1, 2]);
    world.report(&name(2), NodeId(1), Some("its program is gone"));
    world.seen.silent.insert(SessionId(2));
    world.settle().unwrap();
    assert_eq!(world.places(), [1, 0]);
    world.report(&name(2), NodeId(1), None);
    world.settle().unwrap();
    assert_eq!(world.places(), [0, 1]);
}

#[test]
fn a_waiting_package_does_not_take_the_place_to_which_a_failed_move_returns() {
    let mut world = World::with(&["nodes = ['n1', 'n2']", "nodes = ['n1']\napart_from = ['p1']"]);
    world.break_on(1, &[2]);
    for (expected, broken) in [([1, 0], true), ([2, 1], false)] {
        world.broken.retain(|_| broken);
        assert!(world.request_move(&name(1), NodeId(2)));
        world.settle().unwrap();
        assert_eq!(world.places(), expected);
    }
}

#[test]
fn a_displaced_package_does_not_take_the_place_to_which_a_failed_move_returns() {
    let mut world = World::with(&["nodes = ['n1', 'n2']", "nodes = ['n1', 'n2']\npriority = -1\napart_from = ['p1']"]);
    world.break_on(1, &[2]);
    let token = |number| world.state.packages[&name(number)].last_token;
    let displaced = vec![(name(2), token(2))];
    let command =
        Command::MoveDisplacing { package: name(1), token: token(1), to: NodeId(2), why: "asked".into(), displaced };
    assert_eq!(world.commit(command), Reply::Done);
    world.settle().unwrap();
    assert_eq!(world.places(), [1, 2]);
    let of_displaced = world.state.events.iter().filter(|event| event.package == Some(name(2)));
    assert!(of_displaced.filter(|event| event.what == "assigned").all(|event| event.node == Some(node(2))));
}

#[test]
fn a_dependent_restarts_on_its_node_when_its_base_moves() {
    let mut world = World::with(&["", "after = ['p1']"]);
    for (number, to) in [(2, 3), (1, 2)] {
        assert!(world.request_move(&name(number), NodeId(to)));
        world.settle().unwrap();
    }
    assert_eq!(world.places(), [2, 3]);
}

#[test]
fn a_companion_does_not_displace_a_dependent() {
    let mut world = World::with(&["", "with = ['p1']", "after = ['p2']\napart_from = ['p2']"]);
    assert!(!world.request_move(&name(1), NodeId(2)));
    world.drain(1);
    assert_eq!(world.places(), [3, 3, 2]);
}

#[test]
fn a_move_is_rejected_if_another_one_has_taken_its_place() {
    let mut world = World::with(&["", "apart_from = ['p1']"]);
    let token = world.state.packages[&name(2)].last_token;
    assert!(world.request_move(&name(1), NodeId(3)));
    let reply = world.commit(Command::MovePackage { package: name(2), token, to: NodeId(3), why: "stale".into() });
    assert_matches!(reply, Reply::Rejected(_));
}

#[test]
fn a_move_that_loses_its_target_is_not_redirected_to_a_node_that_fails_the_preflight() {
    let mut world = World::with(&["", "with = ['p1']\nnodes = ['n1', 'n2']"]);
    assert!(world.request_move(&name(1), NodeId(2)));
    world.commit(Command::DrainNode { node: node(2), until: None });
    world.drain(1);
    assert_eq!((world.places(), world.running().len()), (vec![1, 1], 2));
}
