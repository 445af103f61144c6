//! The model's state. Entries that both nodes have applied are dropped and terms are renumbered, so the state space is
//! finite although the number of failures is not.

use std::hash::{DefaultHasher, Hasher};

/// The index of the node that can join the pair, whose own indexes are 0 and 1.
pub const THIRD: usize = 2;
/// Room for the search's entries and for those that a recovery adds.
const LOG_MAX: usize = 8;

/// What a log says about the keepers of a node's current boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Session {
    /// No keeper has registered. A session of an earlier boot may remain.
    Unregistered,
    Live,
    /// The session is live in this log, but its holder has stopped.
    Lapsed,
    Expired,
}

/// A log entry, represented by the state that results from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub term: u8,
    /// The old and the new voter set, as bit masks. They differ during joint consensus.
    pub voters: [u8; 2],
    pub sessions: [Session; 2],
    pub two_node: bool,
    pub has_third: bool,
}

impl Entry {
    pub fn is_quorum(&self, nodes: u8) -> bool {
        let is_majority = |set: u8| 2 * (set & nodes).count_ones() > set.count_ones();
        is_majority(self.voters[0]) && is_majority(self.voters[1])
    }

    pub fn in_any_set(&self, node: usize) -> bool {
        (self.voters[0] | self.voters[1]) & 1 << node != 0
    }

    pub fn in_every_set(&self, node: usize) -> bool {
        self.voters[0] & self.voters[1] & 1 << node != 0
    }

    pub fn with_session(mut self, node: usize, session: Session) -> Self {
        self.sessions[node] = session;
        self
    }

    /// Encodes the entry as if node `first` had index 0.
    fn encode(&self, first: usize) -> u32 {
        let set = |set: u8| u32::from(if first == 0 { set } else { set & 4 | (set & 1) << 1 | (set & 2) >> 1 });
        let sessions = (self.sessions[first] as u32) << 2 | self.sessions[1 - first] as u32;
        let flags = u32::from(self.two_node) << 1 | u32::from(self.has_third);
        u32::from(self.term) << 12 | set(self.voters[0]) << 9 | set(self.voters[1]) << 6 | sessions << 2 | flags
    }
}

/// A log that is never empty and needs no allocation.
#[derive(Clone, Copy, Debug)]
pub struct Log {
    slots: [Entry; LOG_MAX],
    pub length: usize,
}

impl Log {
    pub fn entries(&self) -> &[Entry] {
        &self.slots[..self.length]
    }

    pub fn last(&self) -> Entry {
        self.slots[self.length - 1]
    }

    /// The last term and the length, by which voters compare logs.
    pub fn end(&self) -> (u8, usize) {
        (self.last().term, self.length)
    }

    pub fn push(&mut self, entry: Entry) {
        self.slots[self.length] = entry;
        self.length += 1;
    }

    pub fn prefix(self, length: usize) -> Self {
        Self { length, ..self }
    }

    pub fn extends(&self, other: &Self) -> bool {
        self.entries().starts_with(other.entries())
    }

    /// The length of the common prefix, judged by terms as Raft does.
    pub fn matched(&self, other: &Self) -> usize {
        self.entries().iter().zip(other.entries()).take_while(|(ours, theirs)| ours.term == theirs.term).count()
    }
}

/// The progress of a takeover. It is kept in the agent's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    Idle,
    Begun,
    /// The peer was reported off. P6 compares the log with this registration of the peer.
    Proved(Session),
}

#[derive(Clone, Copy, Debug)]
pub struct Node {
    pub term: u8,
    pub leads: bool,
    pub log: Log,
    /// The number of applied entries.
    pub applied: usize,
    pub attempt: Attempt,
}

impl Node {
    pub fn applied_state(&self) -> Entry {
        self.log.slots[self.applied - 1]
    }

    pub fn restart_agent(&mut self) {
        self.leads = false;
        self.attempt = Attempt::Idle;
    }
}

#[derive(Clone, Copy, Debug)]
pub struct World {
    pub nodes: [Node; 2],
    /// The third node only votes and stores entries, so its term and the end of its log describe it.
    pub third_term: u8,
    pub third_end: (u8, usize),
    /// The longest log that any node has committed.
    pub committed: Log,
}

impl World {
    /// A healthy pair, led by node 0.
    pub fn new() -> Self {
        let entry =
            Entry { term: 0, voters: [0b11; 2], sessions: [Session::Live; 2], two_node: true, has_third: false };
        let log = Log { slots: [entry; LOG_MAX], length: 1 };
        let node = Node { term: 0, leads: false, log, applied: 1, attempt: Attempt::Idle };
        Self { nodes: [Node { leads: true, ..node }, node], third_term: 0, third_end: log.end(), committed: log }
    }

    fn logs(&mut self) -> [&mut Log; 3] {
        let [first, second] = &mut self.nodes;
        [&mut first.log, &mut second.log, &mut self.committed]
    }

    fn for_each_entry(&mut self, mut visit: impl FnMut(&mut Entry)) {
        for log in self.logs() {
            log.slots[..log.length].iter_mut().for_each(&mut visit);
        }
    }

    pub fn power_cycle(&mut self, node: usize) {
        self.for_each_entry(|entry| entry.sessions[node] = Session::Unregistered);
        self.nodes[node].restart_agent();
    }

    /// The node's lease ends, and its packages stop.
    pub fn lapse(&mut self, node: usize) {
        self.for_each_entry(|entry| {
            if entry.sessions[node] == Session::Live {
                entry.sessions[node] = Session::Lapsed;
            }
        });
    }

    /// The largest number of entries in one log that either node has not applied.
    pub fn depth(&self) -> usize {
        let [first, second] = &self.nodes;
        first.log.length.max(second.log.length) - first.applied.min(second.applied)
    }

    /// Drops all but the last of the entries that both nodes have applied, and replaces each term by its rank.
    pub fn normalize(&mut self) {
        let dropped = self.nodes[0].applied.min(self.nodes[1].applied) - 1;
        if dropped > 0 {
            for log in self.logs() {
                log.slots.copy_within(dropped.., 0);
                log.length -= dropped;
            }
        }
        let oldest = self.committed.slots[0].term;
        self.third_term = self.third_term.max(oldest);
        self.third_end = (self.third_end.0, self.third_end.1.saturating_sub(dropped)).max((oldest, 1));
        let mut terms: u32 = 1 << self.nodes[0].term | 1 << self.nodes[1].term | 1 << self.third_term;
        self.for_each_entry(|entry| terms |= 1 << entry.term);
        let rank = |term: u8| u8::try_from((terms & ((1 << term) - 1)).count_ones()).expect("at most 32");
        if !(terms + 1).is_power_of_two() {
            self.for_each_entry(|entry| entry.term = rank(entry.term));
        }
        self.third_term = rank(self.third_term);
        self.third_end.0 = rank(self.third_end.0);
        for node in &mut self.nodes {
            node.term = rank(node.term);
            node.applied -= dropped;
        }
    }

    /// A hash of the state as if node `first` had index 0. It omits `committed`, which is the longer applied log.
    pub fn fingerprint(&self, first: usize) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write_usize(self.third_end.1 << 16 | usize::from(self.third_end.0) << 8 | usize::from(self.third_term));
        for node in [&self.nodes[first], &self.nodes[1 - first]] {
            let attempt = match node.attempt {
                Attempt::Idle => 0,
                Attempt::Begun => 1,
                Attempt::Proved(session) => 2 + session as usize,
            };
            let role = usize::from(node.term) << 4 | attempt << 1 | usize::from(node.leads);
            hasher.write_usize(role << 16 | node.applied << 8 | node.log.length);
            for entry in node.log.entries() {
                hasher.write_u32(entry.encode(first));
            }
        }
        hasher.finish()
    }
}
