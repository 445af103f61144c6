//! The lease holder: sends renewals, counts acks, and computes the lease deadline T (rules 1, 3, 6, 6a, 8 and 8a).
//!
//! The caller must read its [`HolderTime`] just before [`Holder::poll`], and send the returned messages only
//! afterwards. That reading is then a valid t0 for all copies of a seq (rule 3).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::coverage::Order;
use super::extension::Extension;
use super::{Knowledge, Message, Refusal, Rule, Rules, majority};
use crate::engine::base::profile::lease_length;
use crate::engine::{HolderTime, NodeId, Nonce, SessionId, SetId};
use crate::package::Millis;

/// Maximum number of sends that are remembered. The oldest is evicted first, and its acks are then ignored.
pub(crate) const SENDS_MAX: usize = 256;

/// Why a holder has abandoned its session, which it never renews again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// T has passed (rule 8a).
    Lapsed,
    /// The session has ended in the log, according to a voter's refusal (rule 6) or this keeper's own log prefix.
    Expired,
}

/// The lease state of one session. Each new session gets a new `Holder`.
#[derive(Clone, Debug)]
pub struct Holder {
    session: SessionId,
    /// The ttl that renewals request.
    ttl: Millis,
    /// A longer ttl that was requested earlier, and the time until which the lease may depend on it (rule 4a).
    longer: Option<(Millis, HolderTime)>,
    renew_every: Duration,
    rules: Rules,
    next_send: HolderTime,
    last_seq: u64,
    sends: VecDeque<Send>,
    /// Every voter that was sent a message. Replies from other nodes are ignored, which also bounds the maps below.
    contacted: BTreeSet<NodeId>,
    /// Per voter: the t0 of the send that it refused, and the keeper nonce that it returned (rule 6a).
    voter_nonces: BTreeMap<NodeId, (HolderTime, Nonce)>,
    /// n* and members(n*): the newest lease set in any ack (rule 8).
    newest_set: Option<(SetId, BTreeSet<NodeId>)>,
    /// Per voter: the latest t0 + L among its acked renewals, where L derives from the ttl requested at that t0.
    promised: BTreeMap<NodeId, HolderTime>,
    /// Per voter: the t0 of the latest renewal that it acked.
    renewed: BTreeMap<NodeId, HolderTime>,
    /// The t0 of the latest renewal that a majority has granted.
    renewed_at: Option<HolderTime>,
    /// Per voter: the t0 of the latest renewal or query that it acked.
    last_acked: BTreeMap<NodeId, HolderTime>,
    /// The latest t0 up to which a majority has acked renewals or queries; initially the creation time (rule 8a).
    majority_acked: HolderTime,
    /// The end of the lease that the voters granted.
    deadline: Option<HolderTime>,
    extension: Extension,
    /// This keeper's node, while two-node mode is on.
    own_voter: Option<NodeId>,
    ending: Option<Ending>,
}

#[derive(Clone, Copy, Debug)]
struct Send {
    seq: u64,
    t0: HolderTime,
    renew: bool,
    /// The lease length L at the time of the send (rule 1).
    length: Duration,
}

impl Holder {
    /// Creates the holder of a newly registered session. The first renewal is due immediately.
    pub fn new(session: SessionId, ttl: Millis, renew_every: Duration, now: HolderTime) -> Self {
        Self {
            session,
            ttl,
            longer: None,
            renew_every,
            rules: Rules::ALL,
            next_send: now,
            last_seq: 0,
            sends: VecDeque::new(),
            contacted: BTreeSet::new(),
            voter_nonces: BTreeMap::new(),
            newest_set: None,
            promised: BTreeMap::new(),
            renewed: BTreeMap::new(),
            renewed_at: None,
            last_acked: BTreeMap::new(),
            majority_acked: now,
            deadline: None,
            extension: Extension::default(),
            own_voter: None,
            ending: None,
        }
    }

    /// Restores the deadline and the last seq after an in-place upgrade. The lease stays valid and is renewed
    /// immediately.
    pub fn resumed(self, deadline: Option<HolderTime>, last_seq: u64) -> Self {
        Self { deadline, last_seq, ..self }
    }

    /// Restores the extension after an upgrade in place.
    pub(crate) fn with_extension(self, extension: Extension) -> Self {
        Self { extension, ..self }
    }

    /// The local extension of the lease (rule 25).
    pub(crate) fn extension(&self) -> Extension {
        self.extension
    }

    /// Accepts the agent's order to begin or end the lease extension, if it is for this session.
    pub(crate) fn receive_order(&mut self, order: Order) {
        if order.session == self.session {
            self.extension.receive(order);
        }
    }

    /// Extends the lease or ends the extension, as the newest order requires.
    pub(crate) fn extend(&mut self, now: HolderTime) {
        if let Some(promised) = self.granted() {
            self.extension.advance(now, promised, self.length());
        }
    }

    /// Names this keeper's own voter, whose ack is then the only one that counts in a lease set of two (P1). This is
    /// safe at any time, because an expiry needs both members of such a set, and a takeover keeps this one (P7).
    pub fn set_own_voter(&mut self, voter: Option<NodeId>) {
        self.own_voter = voter;
    }

    /// [`Holder::deadline`] without the extension.
    pub(crate) fn granted(&self) -> Option<HolderTime> {
        self.deadline.filter(|_| self.ending.is_none())
    }

    /// The latest time at which no other node can have taken over, even if this machine was paused with its clocks: when
    /// the latest granted renewal was sent, or when the lease was last extended.
    pub(crate) fn renewed_at(&self) -> Option<HolderTime> {
        let extended_at = self.extension.until.map(|until| until.back(self.length()));
        self.renewed_at.max(extended_at).filter(|_| self.ending.is_none())
    }

    /// When the last granted renewal was sent, unless the session is known to have ended in the log.
    pub(crate) fn lapsed_renewal(&self) -> Option<HolderTime> {
        self.renewed_at.filter(|_| self.ending != Some(Ending::Expired))
    }

    /// Requests `ttl` from the next renewal on. The current deadline does not change.
    pub(crate) fn ask_for(&mut self, ttl: Millis, renew_every: Duration, now: HolderTime) {
        if ttl < self.ttl {
            let until = now + self.length();
            // An even longer ttl may have been requested shortly before.
            self.longer = Some((self.bound(now), self.longer.map_or(until, |(_, last)| until.max(last))));
        }
        (self.ttl, self.renew_every) = (ttl, renew_every);
        self.next_send = self.next_send.min(now + renew_every);
    }

    /// The longest ttl on which the lease may still depend (rule 4a).
    pub fn bound(&self, now: HolderTime) -> Millis {
        let longer = self.longer.filter(|(_, until)| now < *until).map(|(ttl, _)| ttl);
        longer.unwrap_or_default().max(self.ttl)
    }

    /// The largest seq sent.
    pub(crate) fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Replaces the enforced rules, for tests.
    pub fn under(self, rules: Rules) -> Self {
        Self { rules, ..self }
    }

    pub fn session(&self) -> SessionId {
        self.session
    }

    /// The ttl that renewals request.
    pub fn ttl(&self) -> Millis {
        self.ttl
    }

    /// T, the time by which all leased resources must have stopped. It is `None` until a majority first acks, and once
    /// the session is over. In between it never decreases.
    pub fn deadline(&self) -> Option<HolderTime> {
        self.deadline.max(self.extension.until).filter(|_| self.ending.is_none())
    }

    /// Whether the lease is valid at `now`.
    pub fn holds(&self, now: HolderTime) -> bool {
        self.deadline().is_some_and(|deadline| now < deadline)
    }

    /// Why the session is over, if it is. The caller must then stop its resources and register a successor (rule 5).
    pub fn ending(&self) -> Option<Ending> {
        self.ending
    }

    /// Whether the session was over at the last call of [`Holder::poll`] or [`Holder::receive`].
    pub fn over(&self) -> bool {
        self.ending.is_some()
    }

    /// Returns the messages to send now, with their recipients: a `Renew`, or a `Query` after ttl/4 without acks from a
    /// majority (rule 8a). The result is empty before [`Holder::next_wake`].
    pub fn poll(&mut self, now: HolderTime, knowledge: &Knowledge) -> Vec<(NodeId, Message)> {
        self.lapse(now);
        if self.ending.is_none() && knowledge.has_ended(self.session) {
            self.ending = Some(Ending::Expired);
        }
        if self.ending.is_some() || now < self.next_send {
            return Vec::new();
        }
        self.next_send = now + self.renew_every;
        let renew = !self.querying(now);
        let seq = self.record_send(now, renew);
        let (session, ttl) = (self.session, self.ttl);
        let targets = self.targets(knowledge);
        self.contacted.extend(&targets);
        let message = |life| {
            if renew { Message::Renew { session, seq, ttl, life } } else { Message::Query { session, seq, life } }
        };
        targets.into_iter().map(|to| (to, message(self.nonce_of(to, knowledge)))).collect()
    }

    /// The keeper nonce to address (rule 6a): the one that the voter last returned, or else the one in the log. A wrong
    /// nonce only costs a refusal, which carries the right one.
    fn nonce_of(&self, voter: NodeId, knowledge: &Knowledge) -> Nonce {
        let named = self.voter_nonces.get(&voter).map(|(_, life)| *life);
        named.or_else(|| knowledge.voters.get(&voter).map(|(life, _)| *life)).unwrap_or_default()
    }

    /// Processes a voter's reply. Returns whether the granted deadline advanced or the session ended.
    pub fn receive(&mut self, now: HolderTime, from: NodeId, message: &Message) -> bool {
        let before = (self.deadline, self.ending);
        self.lapse(now);
        if self.ending.is_none() && self.contacted.contains(&from) {
            match message {
                Message::Ack { session, seq, promised, set, members } if *session == self.session => {
                    self.ack(now, from, Answer { seq: *seq, promised: *promised, set: *set, members });
                }
                Message::Refuse { session, seq, why } if *session == self.session => {
                    self.refused(now, from, *seq, *why);
                }
                Message::Ack { .. }
                | Message::Refuse { .. }
                | Message::Renew { .. }
                | Message::Query { .. }
                | Message::Ask { .. }
                | Message::Agreed { .. }
                | Message::AskSet { .. }
                | Message::KnowsSet { .. }
                | Message::Ping { .. }
                | Message::Pong { .. } => {}
            }
        }
        before != (self.deadline, self.ending)
    }

    /// When to call [`Holder::poll`] next; none once the session is over.
    pub fn next_wake(&self) -> Option<HolderTime> {
        let open = self.ending.is_none();
        let lapse = self.deadline().filter(|_| self.rules.hold(Rule::QueryMode));
        open.then(|| lapse.map_or(self.next_send, |deadline| deadline.min(self.next_send)))
    }

    /// Rule 8a: ends the session once T has passed, so that not even a late ack can revive it.
    fn lapse(&mut self, now: HolderTime) {
        let passed = self.deadline().is_some_and(|deadline| now >= deadline);
        if self.ending.is_none() && passed && self.rules.hold(Rule::QueryMode) {
            self.ending = Some(Ending::Lapsed);
        }
    }

    /// Rule 8a: whether no majority has acked a send from the last ttl/4.
    fn querying(&self, now: HolderTime) -> bool {
        self.rules.hold(Rule::QueryMode) && now.since(self.majority_acked) > self.ttl.duration() / 4
    }

    /// Records a send and returns its seq. The seq derives from t0, so it is unique across a keeper process's sessions.
    fn record_send(&mut self, now: HolderTime, renew: bool) -> u64 {
        let seq = now.0.max(self.last_seq + 1);
        self.last_seq = seq;
        self.sends.retain(|send| send.t0 + send.length > now);
        if self.sends.len() >= SENDS_MAX {
            self.sends.pop_front();
        }
        self.sends.push_back(Send { seq, t0: now, renew, length: self.length() });
        seq
    }

    /// The members of all known lease sets, including the newest one reported in an ack.
    fn targets(&self, knowledge: &Knowledge) -> BTreeSet<NodeId> {
        let named = self.newest_set.iter().flat_map(|(_, members)| members);
        knowledge.sets.values().flatten().chain(named).copied().collect()
    }

    fn ack(&mut self, now: HolderTime, from: NodeId, answer: Answer) {
        let Some(send) = self.sends.iter().find(|send| send.seq == answer.seq).copied() else { return };
        let t0 = if self.rules.hold(Rule::SendTime) { send.t0 } else { now };
        self.adopt_set(answer.set, answer.members);
        keep_latest(&mut self.last_acked, from, send.t0);
        if send.renew && answer.promised {
            keep_latest(&mut self.promised, from, t0 + send.length);
            keep_latest(&mut self.renewed, from, send.t0);
        }
        let Some((_, members)) = &self.newest_set else { return };
        let own = self.own_voter.filter(|voter| members.len() == 2 && members.contains(voter));
        let own = own.map(|voter| BTreeSet::from([voter]));
        let members = own.as_ref().unwrap_or(members);
        // Rule 8: T is the latest time up to which a majority of members(n*) has promised.
        self.deadline = self.deadline.max(reached_by_majority(&self.promised, members));
        self.renewed_at = self.renewed_at.max(reached_by_majority(&self.renewed, members));
        if let Some(majority_acked) = reached_by_majority(&self.last_acked, members) {
            let queried = self.querying(now);
            self.majority_acked = self.majority_acked.max(majority_acked);
            if queried && !self.querying(now) {
                self.next_send = now;
            }
        }
    }

    /// n* is the largest n in any ack for this session (rule 8), and comes from acks only (rule 6).
    fn adopt_set(&mut self, set: SetId, members: &[NodeId]) {
        let adopts = match &self.newest_set {
            None => true,
            Some((newest_set, _)) => set > *newest_set && self.rules.hold(Rule::NewestSet),
        };
        if adopts && !members.is_empty() {
            self.newest_set = Some((set, members.iter().copied().collect()));
        }
    }

    fn refused(&mut self, now: HolderTime, from: NodeId, seq: u64, why: Refusal) {
        match why {
            Refusal::OtherLife { life } => self.learn_nonce(now, from, seq, life),
            Refusal::Expired => self.ending = Some(Ending::Expired),
            // These refusals concern one voter only; the others may still form a majority.
            Refusal::Fenced | Refusal::NotReady => {}
        }
    }

    /// Stores the nonce that a voter returned, and renews immediately if it is new (rule 6a). A refusal of an older
    /// send does not override that of a newer one.
    fn learn_nonce(&mut self, now: HolderTime, voter: NodeId, seq: u64, life: Nonce) {
        let Some(send) = self.sends.iter().find(|send| send.seq == seq).copied() else { return };
        let known = self.voter_nonces.get(&voter);
        if known.is_some_and(|(t0, _)| send.t0 < *t0) {
            return;
        }
        if known.is_none_or(|(_, known)| *known != life) {
            self.next_send = now;
        }
        self.voter_nonces.insert(voter, (send.t0, life));
    }

    /// The lease length L (rule 1).
    fn length(&self) -> Duration {
        if self.rules.hold(Rule::TwoClocksErr) { lease_length(self.ttl) } else { self.ttl.duration() * 99 / 100 }
    }
}

struct Answer<'a> {
    seq: u64,
    promised: bool,
    set: SetId,
    members: &'a [NodeId],
}

fn keep_latest(times: &mut BTreeMap<NodeId, HolderTime>, voter: NodeId, at: HolderTime) {
    let known = times.entry(voter).or_insert(at);
    *known = at.max(*known);
}

/// The latest time t for which a majority of `members` has a value of at least t in `times`.
fn reached_by_majority(times: &BTreeMap<NodeId, HolderTime>, members: &BTreeSet<NodeId>) -> Option<HolderTime> {
    let mut reached: Vec<HolderTime> = members.iter().filter_map(|member| times.get(member).copied()).collect();
    reached.sort_unstable_by(|a, b| b.cmp(a));
    reached.get(majority(members.len()) - 1).copied()
}

#[cfg(test)]
mod tests;
