//! The production state machine, memoised on the part of its state that replication depends on.

use std::assert_matches;
use std::collections::BTreeMap;

use pkgctl::engine::model::command::{Entry, NewNode, ReleaseOutcome};
use pkgctl::engine::model::state::{Cluster, DatagramKey};
use pkgctl::engine::replication::{Binding, Change, CopyId, Password, Replica, Replication, SyncState, orders};
use pkgctl::engine::{
    ClusterId, Command, Level, LogIndex, NodeId, Nonce, Profile, Reply, State, Token, WallMillis, apply,
    apply_membership,
};
use pkgctl::package::{Millis, NodeName, PackageName, parse};

use super::{Bounds, COPIES_MAX, Rule};

/// An entry about one node. Its revision, token and ids are filled in from the state that it is applied to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposal {
    Assign,
    Release,
    Claim,
    /// A claim for a disk that is not the one in the log.
    ClaimReplaced,
    Resume,
    ResumeReplaced,
    Join,
    /// A join by a copy that has carried out its latest rebuild.
    JoinRebuilt,
    Admit,
    DropSilent,
    DropUnfit,
    Rebuild,
    /// An operator's rebuild.
    Replace,
    AdoptStandby,
    HandOver,
}

const PROPOSALS: [Proposal; 15] = {
    use Proposal::*;
    [
        Assign,
        Release,
        Claim,
        ClaimReplaced,
        Resume,
        ResumeReplaced,
        Join,
        JoinRebuilt,
        Admit,
        DropSilent,
        DropUnfit,
        Rebuild,
        Replace,
        AdoptStandby,
        HandOver,
    ]
};

/// A state without its revisions, indexes, tokens and ids. Sets of nodes are bit masks.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Summary {
    pub owner: Option<usize>,
    pub claimant: Option<usize>,
    pub members: u8,
    pub in_sync: u8,
    pub adopted: u8,
    pub orders: [Order; COPIES_MAX],
}

/// The production `Orders` for one node, reduced likewise.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Order {
    pub is_stale: bool,
    pub upstream: Option<usize>,
    pub rebuild: bool,
    pub promote: bool,
    pub wait_for: u8,
}

/// The effect of an accepted entry.
#[derive(Clone, Copy)]
pub struct Commit {
    pub log: usize,
    pub raises_revision: bool,
}

/// The states found so far, by number. The first real state with a summary stands for all that have it.
pub struct Logs {
    package: PackageName,
    nodes: Vec<NodeId>,
    without: Option<Rule>,
    numbers: BTreeMap<Summary, usize>,
    known: Vec<Known>,
}

struct Known {
    state: State,
    summary: Summary,
    outcomes: [[Option<Option<Commit>>; PROPOSALS.len()]; COPIES_MAX],
}

impl Logs {
    /// In state 0, the first node is seeded and the package has no owner.
    pub fn new(bounds: Bounds, without: Option<Rule>) -> Self {
        // PostgreSQL's entries let any number of replicas join.
        let resource = if bounds.is_mariadb && without != Some(Rule::OneReplicaJoins) {
            "kind = 'mariadb'"
        } else {
            "kind = 'postgresql'\ncluster = '15/main'"
        };
        let (mut state, package) = (cluster(bounds.copies, resource), PackageName::new("db").unwrap());
        let nodes: Vec<NodeId> = state.nodes.keys().copied().collect();
        let change = Change::Seed { node: nodes[0], accept_loss: false, password: Password("secret".into()) };
        let seed = Command::ChangeReplication { package: package.clone(), revision: LogIndex(0), change };
        append(&mut state, seed).accepted().unwrap();
        let mut logs = Self { package, nodes, without, numbers: BTreeMap::new(), known: Vec::new() };
        logs.number(state);
        logs
    }

    pub fn summary(&self, log: usize) -> Summary {
        self.known[log].summary
    }

    /// None if the entry is refused or changes nothing.
    pub fn propose(&mut self, log: usize, proposal: Proposal, at: usize) -> Option<Commit> {
        if let Some(outcome) = self.known[log].outcomes[at][proposal as usize] {
            return outcome;
        }
        let mut state = self.known[log].state.clone();
        let revision = self.stored(&mut state).revision;
        let reply = self.append_without_rule(&mut state, proposal, at);
        let outcome = matches!(reply, Reply::Done | Reply::Token(_)).then(|| {
            let raises_revision = self.stored(&mut state).revision != revision;
            Commit { log: self.number(state), raises_revision }
        });
        self.known[log].outcomes[at][proposal as usize] = Some(outcome);
        outcome
    }

    /// Applies every change on an older revision, and every claim under an older token, to every known state. All must
    /// be refused, so the search need not keep them in flight.
    pub fn assert_late_entries_are_refused(&self) {
        for known in &self.known {
            let mut state = known.state.clone();
            for (at, proposal) in (0..self.nodes.len()).flat_map(|at| PROPOSALS.map(|proposal| (at, proposal))) {
                let Command::ChangeReplication { package, revision, mut change } = self.command(&state, proposal, at)
                else {
                    continue;
                };
                let mut late = vec![(LogIndex(revision.0 - 1), change.clone())];
                if let Change::Claim { binding, .. } | Change::Resume { binding, .. } = &mut change {
                    binding.token = Token(binding.token.0.saturating_sub(1));
                    late.push((revision, change));
                }
                for (revision, change) in late {
                    let reply =
                        append(&mut state, Command::ChangeReplication { package: package.clone(), revision, change });
                    assert_matches!(reply, Reply::Rejected(_), "a late {proposal:?} of node {at}: {reply:?}");
                }
            }
            assert_eq!(state.replication, known.state.replication);
        }
    }

    fn stored<'s>(&self, state: &'s mut State) -> &'s mut Replication {
        state.replication.get_mut(&self.package).unwrap()
    }

    /// The state machine enforces R1 and R10, so dropping them means showing it an in-sync copy that does not exist. Dropping its
    /// part of R21 means hiding the adoption from it.
    fn append_without_rule(&self, state: &mut State, proposal: Proposal, at: usize) -> Reply {
        let command = self.command(state, proposal, at);
        let pretended = match (self.without, proposal) {
            (Some(Rule::OnlyInSyncCopiesArePromoted), Proposal::Assign | Proposal::Claim) => self.nodes[at],
            (Some(Rule::LastCopyIsNeverDropped), Proposal::DropUnfit) => NodeId(u64::MAX),
            (Some(Rule::AdoptedDataIsKept), Proposal::Rebuild) => {
                state.copy_history.clear();
                return append(state, command);
            }
            _ => return append(state, command),
        };
        let real =
            self.stored(state).copies.insert(pretended, Replica { state: SyncState::InSync, ..Replica::default() });
        let reply = append(state, command);
        if proposal != Proposal::Claim {
            let copies = &mut self.stored(state).copies;
            copies.remove(&pretended);
            copies.extend(real.map(|copy| (pretended, copy)));
        }
        reply
    }

    fn command(&self, state: &State, proposal: Proposal, at: usize) -> Command {
        let (package, node) = (self.package.clone(), self.nodes[at]);
        let (stored, token) = (&state.replication[&package], state.packages[&package].last_token);
        let (session, replica) =
            (state.session_of(node).unwrap(), stored.copies.get(&node).copied().unwrap_or_default());
        let (binding, new_id) = (Binding { token, id: state.applied.0 }, CopyId(state.applied.0));
        let following = stored.claim.map_or(LogIndex(0), |claim| claim.index);
        let rebuilt = replica.rebuild.map_or(LogIndex(0), |rebuild| rebuild.index);
        let change = match proposal {
            Proposal::Assign => return Command::Assign { package, last: token, session, why: "model".into() },
            Proposal::Release => {
                let outcome = ReleaseOutcome::Stopped;
                return Command::Release { package, token, session, outcome, steps: Vec::new() };
            }
            Proposal::Claim => Change::Claim { binding, copy: replica.id.unwrap_or(new_id), dataset: 1 },
            Proposal::ClaimReplaced => Change::Claim { binding, copy: new_id, dataset: 1 },
            Proposal::Resume => Change::Resume { binding, copy: replica.id.unwrap_or(new_id) },
            Proposal::ResumeReplaced => Change::Resume { binding, copy: new_id },
            Proposal::Join => {
                Change::Join { node, copy: new_id, following, rebuilt: LogIndex(rebuilt.0.saturating_sub(1)) }
            }
            Proposal::JoinRebuilt => Change::Join { node, copy: new_id, following, rebuilt },
            Proposal::Admit => Change::Admit { node },
            Proposal::DropSilent => Change::Drop { node, is_unfit: false, why: String::new() },
            Proposal::DropUnfit => Change::Drop { node, is_unfit: true, why: String::new() },
            Proposal::Rebuild => Change::Rebuild { node, replace: false },
            Proposal::Replace => Change::Rebuild { node, replace: true },
            Proposal::AdoptStandby => Change::AdoptStandby { node },
            Proposal::HandOver => Change::HandOver { node },
        };
        Command::ChangeReplication { package, revision: stored.revision, change }
    }

    fn number(&mut self, mut state: State) -> usize {
        let summary = self.summarize(&state);
        *self.numbers.entry(summary).or_insert_with(|| {
            // The events would make every clone slow.
            state.events = Default::default();
            self.known.push(Known { state, summary, outcomes: Default::default() });
            self.known.len() - 1
        })
    }

    /// The fields of the history are private, but it can be serialized.
    fn adopted(&self, state: &State) -> Vec<NodeId> {
        let history = serde_json::to_value(state.copy_history.get(&self.package)).unwrap();
        history.get("adopted").map_or_default(|nodes| serde_json::from_value(nodes.clone()).unwrap())
    }

    fn summarize(&self, state: &State) -> Summary {
        let position = |node: NodeId| self.nodes.iter().position(|it| *it == node).unwrap();
        let named = |name: &NodeName| position(state.node_named(name).unwrap());
        let mut summary = Summary {
            owner: state.packages[&self.package].owner.as_ref().map(|owner| position(owner.node)),
            claimant: state.replication[&self.package].claim.map(|claim| position(claim.node)),
            adopted: self.adopted(state).into_iter().map(|node| 1_u8 << position(node)).sum(),
            ..Summary::default()
        };
        for (at, node) in self.nodes.iter().enumerate() {
            let orders = orders(state, &self.package, *node).unwrap();
            let is_stale = orders.state.unwrap_or_default() == SyncState::Stale;
            summary.members |= u8::from(!is_stale) << at;
            summary.in_sync |= u8::from(orders.state == Some(SyncState::InSync)) << at;
            summary.orders[at] = Order {
                is_stale,
                upstream: orders.upstream.map(|upstream| named(&upstream.node)),
                rebuild: orders.rebuild.is_some(),
                promote: orders.promote.is_some(),
                wait_for: orders.wait_for.iter().map(|member| 1_u8 << named(&member.node)).sum(),
            };
        }
        summary
    }
}

fn append(state: &mut State, command: Command) -> Reply {
    let index = LogIndex(state.applied.0 + 1);
    apply(state, index, &Entry { wall: WallMillis(0), by: "model".into(), command }).reply
}

/// A cluster in which every node has a session and may run the package `db`.
fn cluster(copies: usize, resource: &str) -> State {
    let names: Vec<String> = (0..copies).map(|at| format!("n{at}")).collect();
    let new_node = |at: usize| NewNode {
        name: NodeName::new(names[at].clone()).unwrap(),
        address: format!("10.0.0.{}:7400", at + 1).parse().unwrap(),
        links: Vec::new(),
        witness: false,
    };
    let cluster = Cluster {
        id: ClusterId(1),
        name: "model".into(),
        profile: Profile::Default,
        ca_certificate: String::new(),
        ca_key: String::new(),
        datagram_keys: BTreeMap::from([(1, DatagramKey([0; 32]))]),
    };
    let mut state = State::default();
    let must = |state: &mut State, command| drop(append(state, command).accepted().unwrap());
    must(&mut state, Command::CreateCluster { cluster, node: new_node(0) });
    for at in 1..copies {
        let digest = format!("{at:064x}");
        must(&mut state, Command::IssueToken { digest: digest.clone(), expires: WallMillis(u64::MAX) });
        must(&mut state, Command::AddNode { node: new_node(at), token: digest, request: Nonce(at as u64) });
    }
    let (nodes, index): (Vec<NodeId>, _) = (state.nodes.keys().copied().collect(), LogIndex(state.applied.0 + 1));
    apply_membership(&mut state, index, nodes.iter().copied().collect());
    must(&mut state, Command::RaiseLevel { to: Level::PROGRAM });
    for node in nodes {
        must(&mut state, Command::VoterUp { voter: node, nonce: Nonce(node.0) });
        must(&mut state, Command::Register { node, nonce: Nonce(node.0), ttl: Millis(1500), supersedes: None });
    }
    let text = format!("name = \"db\"\nnodes = {names:?}\n[[resource]]\n{resource}\n");
    let definition = parse("db", &text).unwrap();
    let package = definition.name.clone();
    must(&mut state, Command::DefinePackage { definition, replaces: None });
    must(&mut state, Command::RunPackage { package, node: None });
    state
}
