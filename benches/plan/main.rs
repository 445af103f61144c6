//! Times the planner for a stable cluster, after the loss of a node, and before any package runs.
//!
//! `cargo bench --bench plan -- --check` exits with 1 if 64 nodes and 1,000 packages with constraints take more than
//! [`BOUND`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pkgctl::engine::model::references::index_separations;
use pkgctl::engine::model::state::{
    Cluster, Desired, Eligibility, Node, Ownership, PackageEntry, Phase, PhaseReport, Session, State, VoterLife,
};
use pkgctl::engine::reporting::event::Timeline;
use pkgctl::engine::scheduling::planner::{Agreement, Observations, plan};
use pkgctl::engine::{
    ClusterId, Command, Incarnation, Level, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, Token, WallMillis,
};
use pkgctl::lab::Moment;
use pkgctl::package::{Constraints, NodeName, Package, PackageName, Preference};

const BOUND: Duration = Duration::from_millis(20);
const ROUNDS: usize = 15;
/// The number of nodes that each package lists.
const LISTED: usize = 6;
const VOTERS: usize = 5;
const NOW: WallMillis = WallMillis(1_000_000_000);

fn main() {
    let is_checked = std::env::args().any(|word| word == "--check");
    println!("{:>6} {:>9}  {:<22} {:>10}", "nodes", "packages", "situation", "median ms");
    let mut is_slow = false;
    for (nodes, packages) in [(64, 1_000), (64, 10_000), (640, 10_000)] {
        let mut state = cluster(nodes, packages);
        let unowned = median_time(&state, &Observations { wall: NOW, ..Observations::default() });
        settle(&mut state);
        let rest = median_time(&state, &Observations { wall: NOW, ..Observations::default() });
        let lost = median_time(&state, &loss(&state));
        for (situation, took) in [("nothing runs yet", unowned), ("at rest", rest), ("a node is lost", lost)] {
            println!("{nodes:>6} {packages:>9}  {situation:<22} {:>10.2}", took.as_secs_f64() * 1e3);
            is_slow |= packages == 1_000 && took > BOUND;
        }
    }
    if is_checked && is_slow {
        eprintln!("the planner took longer than {BOUND:?} for 1,000 packages");
        std::process::exit(1);
    }
}

fn median_time(state: &State, seen: &Observations) -> Duration {
    let mut times: Vec<Duration> = (0..ROUNDS)
        .map(|_| {
            let began = Moment::now();
            std::hint::black_box(plan(state, seen));
            Moment::now().since(began)
        })
        .collect();
    times.sort();
    times[ROUNDS / 2]
}

fn name(at: usize) -> NodeName {
    NodeName::new(format!("n{at}")).expect("it is a name")
}

fn package_name(at: usize) -> PackageName {
    PackageName::new(format!("p{at}")).expect("it is a name")
}

fn id(at: usize) -> u64 {
    u64::try_from(at).expect("it is small") + 1
}

fn cluster(nodes: usize, packages: usize) -> State {
    let cluster = Cluster {
        id: ClusterId(1),
        name: "bench".into(),
        profile: Profile::Default,
        ca_certificate: String::new(),
        ca_key: String::new(),
        datagram_keys: BTreeMap::new(),
    };
    let mut state = State { cluster: Some(cluster), level: Level::PROGRAM, ..State::default() };
    let capacity = u32::try_from(packages * 8 / nodes).expect("it is small");
    for at in 0..nodes {
        let (node, address) = (NodeId(id(at)), format!("10.0.{}.{}:7420", at / 250, at % 250 + 1));
        let address = address.parse().expect("it is an address");
        let member = Node { name: name(at), address, links: Vec::new(), request: Nonce(id(at)), witness: false };
        state.nodes.insert(node, member);
        let session = Session { node, nonce: Nonce(id(at)), ttl: Profile::Default.ttl() };
        state.sessions.insert(SessionId(id(at)), session);
        state.capacities.insert(node, [("memory".to_owned(), capacity)].into());
        state.well_since.insert(node, WallMillis(0));
        if at < VOTERS {
            let life = VoterLife { nonce: Nonce(id(at)), incarnation: Incarnation(id(at)) };
            state.voter_lives.insert(node, life);
            state.raft_voters.insert(node);
        }
    }
    state.lease_sets.insert(SetId(1), state.raft_voters.clone());
    for at in 0..packages {
        state.packages.insert(package_name(at), package(at, nodes));
    }
    let needs: Vec<(PackageName, PackageName)> = state
        .packages
        .values()
        .flat_map(|entry| {
            entry.definition.constraints.bases().map(|base| (base.clone(), entry.definition.name.clone()))
        })
        .collect();
    for (base, dependent) in needs {
        state.packages.get_mut(&base).expect("it is there").needed_by.insert(dependent);
    }
    index_separations(&mut state.packages);
    state
}

/// Of every ten packages, one each has an `after`, a `with` and an `apart_from` constraint. All need capacity.
fn package(at: usize, nodes: usize) -> PackageEntry {
    let first = if at % 10 == 2 { at - 1 } else { at };
    let nodes: Vec<NodeName> = (0..LISTED).map(|next| name((first * 7 + next * 11) % nodes)).collect();
    let near = |kind: usize| if at % 10 == kind { vec![package_name(at - 1)] } else { Vec::new() };
    let constraints = Constraints {
        placement: [Preference::Listed, Preference::Fewest, Preference::Free][at % 3],
        priority: i32::try_from(at % 5).expect("it is small"),
        needs: [("memory".to_owned(), 4)].into(),
        after: near(1),
        with: near(2),
        apart_from: near(4),
        ..Constraints::default()
    };
    PackageEntry {
        eligibility: nodes.iter().map(|node| (node.clone(), Eligibility::Eligible)).collect(),
        definition: Package {
            name: package_name(at),
            description: String::new(),
            nodes,
            constraints,
            resources: Vec::new(),
        },
        revision: LogIndex(1),
        desired: Desired::Running,
        last_token: Token(0),
        owner: None,
        report: None,
        halted: None,
        unowned: None,
        failing_since: None,
        failures: BTreeMap::new(),
        needed_by: BTreeSet::new(),
        avoided_by: BTreeSet::new(),
        every_node: BTreeMap::new(),
    }
}

/// Applies the planner's assignments and marks the packages as running, until the planner assigns no more.
fn settle(state: &mut State) {
    loop {
        let decisions = plan(state, &Observations { wall: NOW, ..Observations::default() }).decisions;
        let mut any = false;
        for decision in decisions {
            let pkgctl::engine::scheduling::planner::Step::Propose(Command::Assign { package, session, why, .. }) =
                decision.step
            else {
                continue;
            };
            any = true;
            let (node, token) = (state.sessions[&session].node, Token(1));
            let (since, resources, note) = (WallMillis(0), Vec::new(), String::new());
            let entry = state.packages.get_mut(&package).expect("it is there");
            entry.owner = Some(Ownership { token, session, node, since, why, moving_to: None, gives_way: None });
            entry.report = Some(PhaseReport { token, phase: Phase::Running, since, resources, note });
        }
        if !any {
            return;
        }
    }
}

/// Observations in which the last node is unresponsive and the voters have agreed to expire its session.
fn loss(state: &State) -> Observations {
    let session = *state.sessions.keys().next_back().expect("there is one");
    let agreed = state.voter_lives.iter().map(|(voter, life)| (*voter, life.incarnation)).collect();
    Observations {
        wall: NOW,
        silent: [session].into(),
        agreed: [(session, Agreement { agreed, timeline: Timeline::default() })].into(),
        ..Observations::default()
    }
}
