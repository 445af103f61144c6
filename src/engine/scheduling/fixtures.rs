//! A cluster and packages for the unit tests of the planner and of its reports.

use std::collections::BTreeMap;

use itertools::Itertools;

use crate::engine::model::state::{Cluster, Node, Session, VoterLife};
use crate::engine::{
    ClusterId, Incarnation, Level, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, State, WallMillis,
};
use crate::package::{Constraints, NodeName, Package, parse};

/// A cluster with one node for each given capacity.
pub(in crate::engine) fn cluster(level: Level, rooms: &[u32]) -> State {
    let cluster = Cluster {
        id: ClusterId(1),
        name: "c".to_owned(),
        profile: Profile::Default,
        ca_certificate: String::new(),
        ca_key: String::new(),
        datagram_keys: BTreeMap::new(),
    };
    let mut state = State { cluster: Some(cluster), level, ..State::default() };
    for (at, room) in (1..).zip(rooms) {
        let id = NodeId(at);
        let address = format!("10.0.0.{at}:7420").parse().unwrap();
        let name = NodeName::new(format!("n{at}")).unwrap();
        state.nodes.insert(id, Node { name, address, links: Vec::new(), request: Nonce(at), witness: false });
        state.sessions.insert(SessionId(at), Session { node: id, nonce: Nonce(at), ttl: Profile::Default.ttl() });
        state.voter_lives.insert(id, VoterLife { nonce: Nonce(at), incarnation: Incarnation(at) });
        state.capacities.insert(id, [("room".to_owned(), *room)].into());
        state.well_since.insert(id, WallMillis(0));
    }
    state.raft_voters = state.nodes.keys().copied().collect();
    state.lease_sets.insert(SetId(1), state.raft_voters.clone());
    state.applied = LogIndex(100);
    state
}

/// The package `p{at}`, which lists all nodes in an order that depends on `at`.
pub(in crate::engine) fn package(at: usize, nodes: usize, constraints: Constraints) -> Package {
    let text = format!(
        "name = \"p{at}\"\nnodes = [{}]\n[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\n",
        (1..=nodes).map(|node| format!("\"n{}\"", (node + at) % nodes + 1)).join(", ")
    );
    Package { constraints, ..parse("p", &text).unwrap() }
}
