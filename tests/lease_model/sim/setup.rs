//! The initial cluster of every plot: all nodes have joined, and one package is defined and enabled.

use std::collections::BTreeMap;

use pkgctl::engine::model::command::{Entry, NewNode};
use pkgctl::engine::model::state::{Cluster, DatagramKey, State};
use pkgctl::engine::{ClusterId, Command, NodeId, Nonce, Profile, WallMillis};
use pkgctl::package::{
    Constraints, IpResource, Kind, Millis, NodeName, On, Package, PackageName, Resource, ResourceName,
};

use super::MS;
use super::clock::Clock;
use super::node::Node;
use super::world::{Event, Item, World};

/// The one package.
pub fn package() -> PackageName {
    PackageName::new("p").expect("a name")
}

/// Lease time of every session.
pub const TTL: Millis = Millis(400);
/// Time between two renewals.
pub const RENEW_EVERY_MS: u64 = 40;

fn name(node: usize) -> NodeName {
    NodeName::new(format!("n{}", node + 1)).expect("a name")
}

fn new_node(node: usize) -> NewNode {
    let address = format!("10.0.0.{}:7400", node + 1).parse().expect("an address");
    NewNode { name: name(node), address, links: Vec::new(), witness: false }
}

fn definition(nodes: usize) -> Package {
    let ip = IpResource { address: "10.0.0.100".parse().expect("an address"), prefix: 24, device: "eth0".into() };
    let resource = Resource {
        name: ResourceName::new("ip").expect("a name"),
        on: On::Owner,
        start_timeout: Millis(1000),
        stop_timeout: Millis(1000),
        options: Default::default(),
        check: None,
        kind: Kind::Ip(ip),
    };
    Package {
        name: package(),
        description: String::new(),
        nodes: (0..nodes).map(name).collect(),
        constraints: Constraints::default(),
        resources: vec![resource],
    }
}

fn cluster() -> Cluster {
    Cluster {
        id: ClusterId(1),
        name: "sim".into(),
        profile: Profile::Fast,
        ca_certificate: String::new(),
        ca_key: String::new(),
        datagram_keys: BTreeMap::from([(1, DatagramKey([0; 32]))]),
    }
}

impl World {
    /// Writes the beginning of the log and starts the nodes.
    pub fn set_up(&mut self) {
        let count = self.script.nodes;
        self.append_command(Command::CreateCluster { cluster: cluster(), node: new_node(0) });
        for node in 1..count {
            let digest = format!("{node:064x}");
            self.append_command(Command::IssueToken { digest: digest.clone(), expires: WallMillis(u64::MAX) });
            self.append_command(Command::AddNode { node: new_node(node), token: digest, request: Nonce(node as u64) });
        }
        let ids: Vec<NodeId> = self.state.nodes.keys().copied().collect();
        let voters = self.script.voters.iter().map(|node| ids[*node]).collect();
        self.append(Item::Voters(voters));
        self.append_command(Command::DefinePackage { definition: definition(count), replaces: None });
        self.append_command(Command::RunPackage { package: package(), node: None });
        for (node, id) in ids.into_iter().enumerate() {
            let clock = Clock::draw(self.script.clocks, node, &mut self.rng);
            self.nodes.push(Node::new(id, clock));
        }
        for node in 0..count {
            let at = self.rng.below(20 * MS);
            self.schedule(at, Event::Start { node });
        }
        self.schedule(30 * MS, Event::Elect);
        for (at_ms, fault) in std::mem::take(&mut self.script.faults) {
            self.schedule(at_ms * MS, Event::Fault(fault));
        }
    }

    fn append_command(&mut self, command: Command) {
        self.append(Item::Command(Entry { wall: WallMillis(0), by: "setup".into(), command }));
    }

    /// Boots a node with a new keeper and a random prefix of the log on the agent's disk.
    pub fn start(&mut self, node: usize) {
        let kept = self.rng.below(self.log.len() as u64 + 1);
        let kept = kept.max(self.nodes[node].state.applied.0.min(kept + 3));
        self.nonces += 1;
        let (nonce, state) = (Nonce(self.nonces), self.prefix(kept));
        let (now, rules) = (self.now, self.rules);
        self.nodes[node].start(nonce, now, rules, state);
        self.trace.line(now, format_args!("n{} starts with {nonce:?} and {kept} entries", node + 1));
        self.attach(node);
    }

    /// The state after that many entries.
    pub fn prefix(&self, entries: u64) -> State {
        let mut state = State::default();
        for (at, item) in self.log.iter().enumerate().take(entries as usize) {
            let index = pkgctl::engine::LogIndex(at as u64 + 1);
            super::world::apply_item(&self.rules, &mut state, index, item);
        }
        state
    }
}
