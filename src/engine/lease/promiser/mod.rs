//! A voter: promises not to let sessions expire, and agrees to expiries (rules 6, 6a, 9, 10, 11).
//!
//! The state is lost when the keeper restarts. This is safe because a new keeper neither acks nor agrees until its own
//! `VoterUp` is applied (rule 9), and agrees to no expiry until it has been up for the session's ttl (rule 10).
//!
//! The caller must read its [`VoterTime`] after it has received the message (rule 3).

mod record;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::record::SessionRecord;
use super::{Knowledge, Message, Refusal, Rule, Rules};
use crate::engine::model::command::TTL_MAX;
use crate::engine::{Incarnation, LogIndex, NodeId, Nonce, SessionId, VoterTime};
use crate::package::Millis;

/// Maximum number of tracked sessions. Each node has at most one live session; any others are newer than the known log.
pub const LINES_MAX: usize = 1024;
/// Maximum number of pending `Ask` requests per session.
pub(crate) const PARKED_MAX: usize = 16;
/// Rule 11: the minimum interval between requests for a new incarnation.
pub(crate) const VOTER_UP_EVERY: Duration = Duration::from_secs(10);
/// A session that is not in the known log may be evicted after this long without a renewal, because every promise to it
/// has expired by then.
const UNKNOWN_RETENTION: Duration = TTL_MAX.duration();

/// An output of the voter: a message to send, or a report for the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    Send {
        to: NodeId,
        message: Message,
    },
    /// No renewal of a live session has arrived for ttl/4. Repeated every ttl/4.
    Silent {
        session: SessionId,
        /// The time since the last renewal, or else since the session became known.
        since: Duration,
    },
    /// A session that was reported as `Silent` has renewed.
    Heard {
        session: SessionId,
    },
}

/// The voter state of one keeper process. It is serialized for in-place upgrades (rule 5), so the field names must not
/// change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promiser {
    node: NodeId,
    nonce: Nonce,
    up_since: VoterTime,
    /// All rules, except in tests.
    #[serde(skip)]
    rules: Rules,
    incarnation: Option<Incarnation>,
    /// The last index of the log prefix that was processed.
    seen: LogIndex,
    lines: BTreeMap<SessionId, SessionRecord>,
    /// When a new incarnation was last requested (rule 11).
    wished: Option<VoterTime>,
}

impl Promiser {
    /// Creates the voter when the keeper starts. It must be kept for the keeper's lifetime, across agent restarts.
    pub fn new(node: NodeId, nonce: Nonce, now: VoterTime) -> Self {
        Self {
            node,
            nonce,
            up_since: now,
            rules: Rules::ALL,
            incarnation: None,
            seen: LogIndex(0),
            lines: BTreeMap::new(),
            wished: None,
        }
    }

    /// Replaces the enforced rules, for tests.
    pub fn under(self, rules: Rules) -> Self {
        Self { rules, ..self }
    }

    /// Whether this keeper's own `VoterUp` is applied (rule 9). Readiness cannot require a known lease set, because a
    /// cluster's first set waits for ready members. An ack does require one, because it must name the set.
    pub fn ready(&self, knowledge: &Knowledge) -> bool {
        knowledge.incarnation_of(self.node, self.nonce).is_some() || !self.rules.hold(Rule::VoterUpFirst)
    }

    /// Whether this voter has agreed to the session's expiry, in an incarnation whose agreements still count.
    pub(crate) fn has_agreed(&self, session: SessionId) -> bool {
        self.lines.get(&session).is_some_and(SessionRecord::is_fenced)
    }

    /// Processes a message, and returns the replies and reports.
    pub fn receive(&mut self, now: VoterTime, from: NodeId, message: &Message, knowledge: &Knowledge) -> Vec<Notice> {
        self.follow_log(now, knowledge);
        let mut out = Vec::new();
        match message {
            Message::Renew { session, seq, ttl, life } => {
                let request = Request { from, session: *session, seq: *seq, nonce: *life, renews: Some(*ttl) };
                self.answer_request(now, &request, knowledge, &mut out);
            }
            Message::Query { session, seq, life } => {
                let request = Request { from, session: *session, seq: *seq, nonce: *life, renews: None };
                self.answer_request(now, &request, knowledge, &mut out);
            }
            Message::Ask { session, .. } => self.queue_ask(now, from, *session, &mut out),
            Message::Ack { .. }
            | Message::Refuse { .. }
            | Message::Agreed { .. }
            | Message::AskSet { .. }
            | Message::KnowsSet { .. }
            | Message::Ping { .. }
            | Message::Pong { .. } => {}
        }
        out
    }

    /// Returns the agreements and the reports of unresponsive sessions that are now due. Also call it whenever the
    /// known log prefix has grown.
    pub fn poll(&mut self, now: VoterTime, knowledge: &Knowledge) -> Vec<Notice> {
        self.follow_log(now, knowledge);
        let mut out = Vec::new();
        for (session, record) in &mut self.lines {
            record.drop_stale_asks(now);
            if let Some(since) = record.report_silence(now) {
                out.push(Notice::Silent { session: *session, since });
            }
        }
        let sessions: Vec<SessionId> = self.lines.keys().copied().collect();
        for session in sessions {
            self.answer_asks(now, session, &mut out);
        }
        out
    }

    /// Rule 11: whether the node should commit a new `VoterUp`. A fenced session that keeps renewing or querying for
    /// longer than its ttl plus `jitter` shows that its expiry was abandoned. True at most once in [`VOTER_UP_EVERY`]
    /// plus `jitter`.
    pub fn wants_voter_up(&mut self, now: VoterTime, jitter: Duration) -> bool {
        let too_soon = self.wished.is_some_and(|at| now < at + VOTER_UP_EVERY + jitter);
        let wants = !too_soon && self.lines.values().any(|record| record.outlives_its_fence(now, jitter));
        if wants {
            self.wished = Some(now);
        }
        wants
    }

    /// When to call [`Promiser::poll`] next.
    pub fn next_wake(&self) -> Option<VoterTime> {
        let ready = self.incarnation.is_some();
        self.lines.values().filter_map(|record| record.next_wake(self.up_since, ready, &self.rules)).min()
    }

    /// Catches up with the known log prefix: drops ended sessions and tracks new ones. A new incarnation of this keeper
    /// clears the fences and keeps the promises (rule 11).
    fn follow_log(&mut self, now: VoterTime, knowledge: &Knowledge) {
        if knowledge.index <= self.seen {
            return;
        }
        self.seen = knowledge.index;
        let incarnation = knowledge.incarnation_of(self.node, self.nonce);
        if incarnation > self.incarnation {
            self.lines.values_mut().for_each(SessionRecord::clear_fence);
        }
        self.incarnation = incarnation;
        if self.rules.hold(Rule::LogRefuse) {
            self.lines.retain(|session, _| !knowledge.has_ended(*session));
        }
        for (session, known) in &knowledge.sessions {
            self.lines
                .entry(*session)
                .or_insert_with(|| SessionRecord::new(known.ttl, now))
                .register(known.ttl, known.timed);
        }
    }

    /// Answers a `Renew` or a `Query` (rules 6, 6a, 8a, 9).
    fn answer_request(&mut self, now: VoterTime, request: &Request, knowledge: &Knowledge, out: &mut Vec<Notice>) {
        let known = knowledge.sessions.get(&request.session);
        if known.is_some_and(|known| known.node != request.from) {
            return;
        }
        if self.rules.hold(Rule::LogRefuse) && knowledge.has_ended(request.session) {
            out.push(request.refuse(Refusal::Expired));
            return;
        }
        if self.rules.hold(Rule::ThisLife) && request.nonce != self.nonce {
            out.push(request.refuse(Refusal::OtherLife { life: self.nonce }));
            return;
        }
        let set = knowledge.newest_set().filter(|_| self.ready(knowledge));
        if !self.has_capacity(now, request.session, knowledge) {
            out.push(request.refuse(Refusal::NotReady));
            return;
        }
        let ttl = request.renews.unwrap_or_default().min(TTL_MAX);
        let record = self.lines.entry(request.session).or_insert_with(|| SessionRecord::new(ttl, now));
        // Record the seq even if the request is refused below. Otherwise a later replay of it could be accepted.
        if !record.accept_seq(request.seq) && self.rules.hold(Rule::TakenOnce) {
            return;
        }
        let Some((set, members)) = set else {
            out.push(request.refuse(Refusal::NotReady));
            return;
        };
        if record.record_contact(now, request.renews) {
            out.push(Notice::Heard { session: request.session });
        }
        if self.rules.hold(Rule::Fence) && record.is_fenced() {
            out.push(request.refuse(Refusal::Fenced));
            return;
        }
        if let Some(ttl) = request.renews {
            record.promise(now, ttl.min(TTL_MAX));
        }
        let (session, seq, promised) = (request.session, request.seq, request.renews.is_some());
        let members = members.iter().copied().collect();
        let message = Message::Ack { session, seq, promised, set, members };
        out.push(Notice::Send { to: request.from, message });
    }

    /// Whether the session is or can be tracked. Sessions that are not in the known log are evicted only when the table
    /// is full, because eviction loses their replay protection (rule 6a).
    fn has_capacity(&mut self, now: VoterTime, session: SessionId, knowledge: &Knowledge) -> bool {
        if self.lines.len() >= LINES_MAX && !self.lines.contains_key(&session) {
            let known = |session: &SessionId| knowledge.sessions.contains_key(session);
            self.lines.retain(|session, record| known(session) || record.renewed_within(now, UNKNOWN_RETENTION));
        }
        self.lines.len() < LINES_MAX || self.lines.contains_key(&session)
    }

    /// Rule 10: answers an `Ask` now, or keeps it pending. It is not answered before the session is in the known log,
    /// because the ttl must come from the log and never from the requester.
    fn queue_ask(&mut self, now: VoterTime, from: NodeId, session: SessionId, out: &mut Vec<Notice>) {
        if let Some(record) = self.lines.get_mut(&session) {
            record.queue_ask(now, from);
            self.answer_asks(now, session, out);
        }
    }

    /// Answers the session's pending `Ask` requests if rule 10 allows it, which requires an incarnation (rule 9).
    fn answer_asks(&mut self, now: VoterTime, session: SessionId, out: &mut Vec<Notice>) {
        let (Some(incarnation), Some(record)) = (self.incarnation, self.lines.get_mut(&session)) else { return };
        for to in record.agree(now, self.up_since, &self.rules) {
            out.push(Notice::Send { to, message: Message::Agreed { session, incarnation } });
        }
    }
}

/// A `Renew` or a `Query`.
struct Request {
    from: NodeId,
    session: SessionId,
    seq: u64,
    /// The nonce of the addressed keeper process.
    nonce: Nonce,
    /// The requested ttl of a `Renew`; `None` for a `Query`.
    renews: Option<Millis>,
}

impl Request {
    fn refuse(&self, why: Refusal) -> Notice {
        let message = Message::Refuse { session: self.session, seq: self.seq, why };
        Notice::Send { to: self.from, message }
    }
}
