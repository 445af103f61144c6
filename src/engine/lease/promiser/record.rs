//! A voter's state for one session: its promise, its fence and the pending `Ask` requests.
//!
//! It is serialized for in-place upgrades, so the field names must not change.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::PARKED_MAX;
use crate::engine::lease::{Rule, Rules};
use crate::engine::{LogIndex, NodeId, VoterTime};
use crate::package::Millis;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SessionRecord {
    ttl: Millis,
    /// The index that last set the session's ttl; zero if unknown.
    #[serde(default)]
    timed: LogIndex,
    /// Whether the session is in the known log prefix. Only then may the voter agree to its expiry.
    registered: bool,
    /// The voter does not agree to the expiry before this time (rules 6 and 10).
    promise: Option<VoterTime>,
    /// The highest seq received, whether it was acked or refused (rule 6a).
    #[serde(rename = "taken")]
    highest_seq: Option<u64>,
    fence: Option<Fence>,
    /// When the last renewal arrived, or else when the session became known.
    #[serde(rename = "heard")]
    renewed_at: VoterTime,
    /// When the session was last reported as unresponsive; cleared by a renewal.
    #[serde(rename = "silent")]
    reported_at: Option<VoterTime>,
    /// The nodes with a pending `Ask`, and when each last sent it.
    parked: BTreeMap<NodeId, VoterTime>,
}

/// This voter agreed to the session's expiry in this incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Fence {
    /// The first and last arrival in the current run of renewals and queries. A gap of more than ttl/2 starts a new
    /// run.
    #[serde(rename = "heard")]
    arrivals: Option<(VoterTime, VoterTime)>,
}

impl SessionRecord {
    pub fn new(ttl: Millis, now: VoterTime) -> Self {
        let parked = BTreeMap::new();
        Self {
            ttl,
            timed: LogIndex(0),
            registered: false,
            promise: None,
            highest_seq: None,
            fence: None,
            renewed_at: now,
            reported_at: None,
            parked,
        }
    }

    /// Adopts the ttl from the log. If the entry that set it is already known, a longer ttl from a renewal is kept.
    pub fn register(&mut self, ttl: Millis, timed: LogIndex) {
        self.registered = true;
        self.ttl = if timed > self.timed { ttl } else { self.ttl.max(ttl) };
        self.timed = timed;
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.fence.is_some()
    }

    /// Called for a new incarnation. Earlier agreements no longer count, so the fence is unnecessary (rule 11).
    pub(crate) fn clear_fence(&mut self) {
        self.fence = None;
    }

    pub(crate) fn renewed_within(&self, now: VoterTime, time: Duration) -> bool {
        now.since(self.renewed_at) < time
    }

    /// Rule 6a: records `seq`, and returns whether it exceeds all earlier ones. This rejects replays, and also copies
    /// that arrive over a second link; the reply to the first copy is sent over every link.
    pub(crate) fn accept_seq(&mut self, seq: u64) -> bool {
        let newer = Some(seq) > self.highest_seq;
        self.highest_seq = self.highest_seq.max(Some(seq));
        newer
    }

    /// Records a renewal or query, and returns whether an unresponsive session has recovered. Only a renewal counts as
    /// recovery: a holder that queries lacks a majority, and its lease will lapse (rule 8a). Both show that a fenced
    /// session is still alive (rule 11).
    pub(crate) fn record_contact(&mut self, now: VoterTime, renews: Option<Millis>) -> bool {
        let half = self.ttl.duration() / 2;
        if let Some(fence) = &mut self.fence {
            let since = fence.arrivals.filter(|(_, last)| now.since(*last) <= half).map_or(now, |(first, _)| first);
            fence.arrivals = Some((since, now));
        }
        if renews.is_none() {
            return false;
        }
        self.renewed_at = now;
        self.reported_at.take().is_some()
    }

    /// Rule 6: extends the promise to at least `now + ttl`. A promise is never shortened.
    pub fn promise(&mut self, now: VoterTime, ttl: Millis) {
        self.ttl = self.ttl.max(ttl);
        self.promise = self.promise.max(Some(now + self.ttl.duration()));
    }

    /// Returns the time since the last renewal if a report is due. Reports repeat every ttl/4, because a restarted
    /// agent has missed the earlier ones.
    pub(crate) fn report_silence(&mut self, now: VoterTime) -> Option<Duration> {
        if !self.registered || now < self.silence_due() {
            return None;
        }
        self.reported_at = Some(now);
        Some(now.since(self.renewed_at))
    }

    fn silence_due(&self) -> VoterTime {
        self.reported_at.unwrap_or(self.renewed_at) + self.ttl.duration() / 4
    }

    pub(crate) fn queue_ask(&mut self, now: VoterTime, requester: NodeId) {
        if self.parked.len() < PARKED_MAX || self.parked.contains_key(&requester) {
            self.parked.insert(requester, now);
        }
    }

    /// Drops each `Ask` that was not repeated within ttl/2.
    pub(crate) fn drop_stale_asks(&mut self, now: VoterTime) {
        let half = self.ttl.duration() / 2;
        self.parked.retain(|_, requested_at| now.since(*requested_at) <= half);
    }

    /// Rule 10: if an `Ask` is pending and the session may expire, fences the session and then returns the nodes to
    /// answer.
    pub(crate) fn agree(&mut self, now: VoterTime, up_since: VoterTime, rules: &Rules) -> Vec<NodeId> {
        let lapsed = now >= self.may_agree_at(up_since, rules);
        if self.parked.is_empty() || !self.registered || !lapsed {
            return Vec::new();
        }
        self.fence.get_or_insert_default();
        std::mem::take(&mut self.parked).into_keys().collect()
    }

    /// Rule 10: the later of the promise's end and one ttl of uptime, which covers promises lost in a restart.
    fn may_agree_at(&self, up_since: VoterTime, rules: &Rules) -> VoterTime {
        let promise = self.promise.filter(|_| rules.hold(Rule::PromiseLapsed)).unwrap_or_default();
        let up = if rules.hold(Rule::UpForTtl) { up_since + self.ttl.duration() } else { up_since };
        promise.max(up)
    }

    /// Rule 11: whether the fenced session has kept sending for longer than its ttl plus `jitter`.
    pub(crate) fn outlives_its_fence(&self, now: VoterTime, jitter: Duration) -> bool {
        let half = self.ttl.duration() / 2;
        let arrivals = self.fence.and_then(|fence| fence.arrivals);
        arrivals
            .is_some_and(|(first, last)| now.since(last) <= half && last.since(first) > self.ttl.duration() + jitter)
    }

    pub fn next_wake(&self, up_since: VoterTime, ready: bool, rules: &Rules) -> Option<VoterTime> {
        let silence = self.registered.then(|| self.silence_due());
        let is_requested = self.registered && ready && !self.parked.is_empty();
        let agree = is_requested.then(|| self.may_agree_at(up_since, rules));
        let stale = self
            .parked
            .values()
            .min()
            .map(|requested_at| *requested_at + self.ttl.duration() / 2 + Duration::from_nanos(1));
        [silence, agree, stale].into_iter().flatten().min()
    }
}
