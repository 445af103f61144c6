//! A simulated node: its current keeper (holder, voter, known log prefix, released tokens) and its agent's applied
//! state.

use std::collections::BTreeMap;

use pkgctl::engine::lease::{Holder, Knowledge, Promiser, Rules};
use pkgctl::engine::{HolderTime, NodeId, Nonce, SessionId, State, Token, VoterTime};
use pkgctl::package::PackageName;

use super::clock::Clock;

/// A period in which a package is active on this node.
#[derive(Clone, Copy, Debug)]
pub struct Activity {
    pub token: Token,
    pub from: u64,
    /// The deadline, which the kernel enforces independently of the keeper.
    pub until: HolderTime,
}

pub struct Node {
    pub id: NodeId,
    pub clock: Clock,
    pub up: bool,
    /// Counts keeper starts. Events for an earlier keeper process are dropped.
    pub life: u64,
    pub nonce: Nonce,
    pub knowledge: Knowledge,
    pub promiser: Promiser,
    pub holder: Option<Holder>,
    /// Rule 20: the released token of each package.
    pub released: BTreeMap<PackageName, Token>,
    /// This keeper process never again holds a session up to this id.
    pub ended: SessionId,
    /// The agent's applied state.
    pub state: State,
    /// Sessions whose renewals have stopped, with the time of the last one.
    pub silent: BTreeMap<SessionId, VoterTime>,
    pub acts: BTreeMap<PackageName, Activity>,
    /// Keepers that answered a ping, and whether they are ready.
    pub reached: BTreeMap<NodeId, bool>,
    /// Until then the agent applies nothing.
    pub stalled_until: u64,
    /// The agent and keeper are frozen until this time. Resources keep running.
    pub frozen_until: u64,
    /// Until then the agent's proposals are lost.
    pub mute_until: u64,
    /// When a kind of proposal may be repeated.
    pub retry_at: BTreeMap<&'static str, u64>,
    /// The earliest scheduled wake-up.
    pub wake: Option<u64>,
}

impl Node {
    pub fn new(id: NodeId, clock: Clock) -> Self {
        Self {
            id,
            clock,
            up: false,
            life: 0,
            nonce: Nonce(0),
            knowledge: Knowledge::default(),
            promiser: Promiser::new(id, Nonce(0), VoterTime(0)),
            holder: None,
            released: BTreeMap::new(),
            ended: SessionId(0),
            state: State::default(),
            silent: BTreeMap::new(),
            acts: BTreeMap::new(),
            reached: BTreeMap::new(),
            stalled_until: 0,
            frozen_until: 0,
            mute_until: 0,
            retry_at: BTreeMap::new(),
            wake: None,
        }
    }

    /// Starts a new keeper process. `state` is the log prefix that survived on the agent's disk.
    pub fn start(&mut self, nonce: Nonce, now: u64, rules: Rules, state: State) {
        self.up = true;
        self.life += 1;
        self.nonce = nonce;
        self.knowledge = Knowledge::default();
        self.promiser = Promiser::new(self.id, nonce, self.clock.voter(now)).under(rules);
        self.holder = None;
        self.released.clear();
        self.ended = SessionId(0);
        self.state = state;
        self.silent.clear();
        self.reached.clear();
        self.retry_at.clear();
        self.wake = None;
    }

    /// Rate limit: allows each kind of proposal once per `pause`, and none while the agent is muted.
    pub fn may_propose(&mut self, what: &'static str, now: u64, pause: u64) -> bool {
        if self.mute_until > now || self.retry_at.get(what).is_some_and(|until| now < *until) {
            return false;
        }
        self.retry_at.insert(what, now + pause);
        true
    }

    /// The node's session, if its lease is valid now.
    pub fn held(&self, now: u64) -> Option<SessionId> {
        self.holder.as_ref().filter(|h| h.holds(self.clock.holder(now))).map(Holder::session)
    }

    /// The next timeout of the holder or the promiser, in true time.
    pub fn next_wake(&self) -> Option<u64> {
        let holder = self.holder.as_ref().and_then(Holder::next_wake).map(|at| self.clock.holder_instant(at));
        let voter = self.promiser.next_wake().map(|at| self.clock.voter_instant(at));
        [holder, voter].into_iter().flatten().min()
    }
}
