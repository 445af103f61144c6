//! The lifecycle of this keeper's own session (rules 4, 5 and 8a).
//!
//! A session ends when its lease expires, the log terminates it, or a voter reports that the log has. Its resources are then
//! terminated. Only when they are all gone is it reported as over, which allows the agent to register the session that
//! supersedes it. It is never renewed after that. In a pair, it can resume instead of being reported (P8).

use std::time::Duration;

use super::snapshot::HeldSession;
use crate::engine::lease::coverage::{Order, Report};
use crate::engine::lease::extension::Extension;
use crate::engine::lease::knowledge::KnownSession;
use crate::engine::lease::{Ending, Holder, Knowledge, Message, Rules};
use crate::engine::membership::two_node::SILENCE_MIN;
use crate::engine::{HolderTime, LogIndex, NodeId, Nonce, SessionId};
use crate::keeper_protocol::{Ceiling, LeaseView};
use crate::package::Millis;

#[derive(Clone, Debug, Default)]
pub(crate) struct OwnSession {
    stage: Stage,
    /// Sessions up to this one have ended and are never held again.
    ended: SessionId,
    /// The number of late renewals; see [`LATE_DIVISOR`].
    late: u64,
    /// Set while the ending session has merely lapsed.
    lapse: Option<Lapse>,
}

#[derive(Clone, Debug, Default)]
enum Stage {
    /// No session yet.
    #[default]
    Before,
    /// The session is live as far as known.
    Held(Box<Held>),
    /// The session's resources are being terminated.
    Terminating(SessionId),
    /// The session's resources are gone.
    Over(SessionId),
}

#[derive(Clone, Copy, Debug)]
struct Lapse {
    /// When the last granted renewal was sent.
    renewed_at: HolderTime,
    /// [`OwnSession::ended`] before this session.
    ended_before: SessionId,
}

/// The identity and settings with which the keeper adopts a session.
#[derive(Clone, Copy, Debug)]
pub struct KeeperIdentity {
    pub node: NodeId,
    pub nonce: Nonce,
    pub renew_every: Duration,
    pub rules: Rules,
}

#[derive(Clone, Debug)]
struct Held {
    holder: Holder,
    /// The expiry time last passed to the leashes and the guard.
    propagated_until: Option<HolderTime>,
    /// The longest ttl that may be requested (rule 4a).
    ceiling: Ceiling,
    /// After a ttl change, the shortest earlier ttl on which the current lease may still be based.
    earlier_ttl: Option<Millis>,
}

/// A renewal is late if the remaining lease time was less than the ttl divided by this.
const LATE_DIVISOR: u32 = 3;

/// A new expiry time is passed to the leashes and the guard (rule 22) only if it has advanced by at least the ttl
/// divided by this.
const ADVANCE_DIVISOR: u32 = 20;

impl OwnSession {
    /// Restores the session after an in-place upgrade. The next renewal and the propagation of the deadline are due
    /// immediately.
    pub fn resume(
        held: Option<HeldSession>,
        extension: Extension,
        ended: SessionId,
        renew_every: Duration,
        now: HolderTime,
    ) -> Self {
        let stage = match held {
            Some(HeldSession { session, ttl, until, last_seq, ceiling }) => {
                // The current lease may be based on the longest permitted ttl.
                let longest = ceiling.map_or(ttl, |ceiling| ceiling.ttl);
                let mut holder =
                    Holder::new(session, longest, renew_every, now).resumed(until, last_seq).with_extension(extension);
                holder.ask_for(ttl, renew_every, now);
                let ceiling = ceiling.unwrap_or(Ceiling { ttl, timed: LogIndex(0) });
                Stage::Held(Box::new(Held { holder, propagated_until: None, ceiling, earlier_ttl: None }))
            }
            None if ended == SessionId::NONE => Stage::Before,
            None => Stage::Over(ended),
        };
        Self { stage, ended, late: 0, lapse: None }
    }

    /// The session held, for [`OwnSession::resume`].
    pub(crate) fn held_session(&self) -> Option<HeldSession> {
        let Stage::Held(held) = &self.stage else { return None };
        let holder = &held.holder;
        let (session, ttl, until) = (holder.session(), holder.ttl(), holder.granted());
        Some(HeldSession { session, ttl, until, last_seq: holder.last_seq(), ceiling: Some(held.ceiling) })
    }

    /// The extension of the lease that is held.
    pub fn extension(&self) -> Extension {
        if let Stage::Held(held) = &self.stage { held.holder.extension() } else { Extension::default() }
    }

    /// Accepts an order about the extension. Returns the current report, which a restarted agent has not seen.
    pub(crate) fn receive_order(&mut self, order: Order) -> Option<Report> {
        let Stage::Held(held) = &mut self.stage else { return None };
        held.holder.receive_order(order);
        held.holder.extension().report()
    }

    /// Extends the lease or ends the extension (rules 25 and 26). Returns the report if it has changed.
    pub fn extend(&mut self, now: HolderTime) -> Option<Report> {
        let Stage::Held(held) = &mut self.stage else { return None };
        let before = held.holder.extension().report();
        held.holder.extend(now);
        held.holder.extension().report().filter(|report| Some(*report) != before)
    }

    /// See [`Holder::set_own_voter`].
    pub fn set_own_voter(&mut self, voter: Option<NodeId>) {
        if let Stage::Held(held) = &mut self.stage {
            held.holder.set_own_voter(voter);
        }
    }

    /// Sessions up to this one have ended.
    pub fn ended(&self) -> SessionId {
        self.ended
    }

    /// Adopts the newest live session with this keeper's nonce (rule 4), unless a session is still held or ending (rule
    /// 5). Returns whether one was adopted.
    pub fn adopt(&mut self, knowledge: &Knowledge, identity: KeeperIdentity, now: HolderTime) -> bool {
        match self.stage {
            Stage::Before | Stage::Over(_) => {}
            Stage::Held(_) | Stage::Terminating(_) => return false,
        }
        let mine = |(id, known): (&SessionId, &KnownSession)| {
            let mine = known.node == identity.node && known.nonce == identity.nonce && *id > self.ended;
            mine.then_some((*id, Ceiling { ttl: known.ttl, timed: known.timed }))
        };
        let Some((session, ceiling)) = knowledge.sessions.iter().rev().find_map(mine) else { return false };
        let holder = Holder::new(session, ceiling.ttl, identity.renew_every, now).under(identity.rules);
        self.stage = Stage::Held(Box::new(Held { holder, propagated_until: None, ceiling, earlier_ttl: None }));
        true
    }

    /// Switches to the `wanted` ttl, as far as the log allows (rule 4a). [`Self::view`] reports the resulting ceiling.
    pub(crate) fn set_ttl(&mut self, wanted: Millis, renew_every: Duration, knowledge: &Knowledge, now: HolderTime) {
        let Stage::Held(held) = &mut self.stage else { return };
        let known = knowledge.sessions.get(&held.holder.session());
        if let Some(known) = known.filter(|known| known.timed > held.ceiling.timed) {
            held.ceiling = Ceiling { ttl: known.ttl, timed: known.timed };
        }
        let ttl = wanted.min(held.ceiling.ttl);
        let before = held.holder.ttl();
        if ttl != before {
            held.earlier_ttl = Some(held.earlier_ttl.map_or(before, |earlier_ttl| earlier_ttl.min(before)));
            held.holder.ask_for(ttl, renew_every, now);
        }
        // Once the ceiling has been lowered, only a newer log entry raises it again.
        held.ceiling.ttl = held.ceiling.ttl.min(held.holder.bound(now));
    }

    /// The reason why the session must end now, if the log has terminated it or its lease has expired (rule 8a).
    /// `expiry_cause` explains why the lease was not renewed.
    pub(crate) fn reason_to_end(&self, knowledge: &Knowledge, expiry_cause: &str, now: HolderTime) -> Option<String> {
        let Stage::Held(held) = &self.stage else { return None };
        let session = held.holder.session();
        let lapsed = || Some(format!("the node's lease expired: {expiry_cause}"));
        match held.holder.ending() {
            Some(Ending::Expired) => Some("a voter reports that the cluster revoked this node's lease".to_owned()),
            Some(Ending::Lapsed) => lapsed(),
            None if held.holder.deadline().is_some_and(|deadline| deadline <= now) => lapsed(),
            None => knowledge.has_ended(session).then(|| "the cluster revoked this node's lease".to_owned()),
        }
    }

    /// Handles a voter's reply.
    pub fn receive(&mut self, from: NodeId, message: &Message, now: HolderTime) {
        match &mut self.stage {
            // The core checks after every input whether T has moved or the session has ended.
            Stage::Held(held) => {
                let before = held.holder.deadline();
                let moved = held.holder.receive(now, from, message) && held.holder.deadline() > before;
                // A lease granted before the ttl was raised is measured against the old ttl.
                let ttl = held.earlier_ttl.unwrap_or(held.holder.ttl()).min(held.holder.ttl());
                let is_late = |until: HolderTime| until.since(now) < ttl.duration() / LATE_DIVISOR;
                self.late += u64::from(moved && before.is_some_and(is_late));
                let left = held.holder.deadline().map_or(Duration::ZERO, |until| until.since(now));
                held.earlier_ttl.take_if(|earlier_ttl| left > earlier_ttl.duration());
            }
            Stage::Before | Stage::Terminating(_) | Stage::Over(_) => {}
        }
    }

    /// P8: lets [`Self::adopt`] take up the terminating session again, if only a short stall has ended it and `may_resume` agrees.
    /// Returns whether it did.
    pub(super) fn resume_after_stall(&mut self, now: HolderTime, may_resume: impl FnOnce(SessionId) -> bool) -> bool {
        let (Stage::Terminating(session), Some(lapse)) = (&self.stage, self.lapse.take()) else { return false };
        let resumes = now.since(lapse.renewed_at) < SILENCE_MIN && may_resume(*session);
        if resumes {
            self.ended = lapse.ended_before;
            self.stage = Stage::Before;
        }
        resumes
    }

    /// Ends the current session.
    pub fn end(&mut self) {
        if let Stage::Held(held) = &self.stage {
            let ended_before = self.ended;
            self.lapse = held.holder.lapsed_renewal().map(|renewed_at| Lapse { renewed_at, ended_before });
            self.ended = held.holder.session();
            self.stage = Stage::Terminating(self.ended);
        }
    }

    /// Marks a terminating session as over once its resources are gone. Returns whether the stage changed.
    pub(crate) fn mark_over(&mut self) -> bool {
        let Stage::Terminating(session) = self.stage else { return false };
        self.stage = Stage::Over(session);
        true
    }

    /// Whether the session has ended but still has resources.
    pub(crate) fn is_terminating(&self) -> bool {
        matches!(self.stage, Stage::Terminating(_))
    }

    /// The current session, which may not have a lease yet.
    pub fn held(&self) -> Option<SessionId> {
        match &self.stage {
            Stage::Held(held) => Some(held.holder.session()),
            Stage::Before | Stage::Terminating(_) | Stage::Over(_) => None,
        }
    }

    /// The lease duration; zero without a session.
    pub fn ttl(&self) -> Millis {
        match &self.stage {
            Stage::Held(held) => held.holder.ttl(),
            Stage::Before | Stage::Terminating(_) | Stage::Over(_) => Millis(0),
        }
    }

    /// Whether the current session has ever been granted a lease.
    pub fn has_lease(&self) -> bool {
        matches!(&self.stage, Stage::Held(held) if held.holder.deadline().is_some())
    }

    /// The expiry time last passed to the leashes and the guard.
    pub(crate) fn propagated_until(&self) -> Option<HolderTime> {
        match &self.stage {
            Stage::Held(held) => held.propagated_until,
            Stage::Before | Stage::Terminating(_) | Stage::Over(_) => None,
        }
    }

    /// See [`Holder::renewed_at`].
    pub(crate) fn renewed_at(&self) -> Option<HolderTime> {
        if let Stage::Held(held) = &self.stage { held.holder.renewed_at() } else { None }
    }

    /// Returns the expiry time if it has advanced enough to be propagated, and records it as propagated.
    pub fn advance(&mut self) -> Option<HolderTime> {
        let Stage::Held(held) = &mut self.stage else { return None };
        let until = held.holder.deadline()?;
        let step = held.holder.ttl().duration() / ADVANCE_DIVISOR;
        if held.propagated_until.is_some_and(|propagated_until| until < propagated_until + step) {
            return None;
        }
        held.propagated_until = Some(until);
        Some(until)
    }

    /// The renewals or queries to send now.
    pub fn due(&mut self, knowledge: &Knowledge, now: HolderTime) -> Vec<(NodeId, Message)> {
        match &mut self.stage {
            Stage::Held(held) => held.holder.poll(now, knowledge),
            Stage::Before | Stage::Terminating(_) | Stage::Over(_) => Vec::new(),
        }
    }

    /// When the next renewal is due (if `renewing`) or the lease expires.
    pub fn wake(&self, renewing: bool) -> Option<HolderTime> {
        match &self.stage {
            Stage::Held(held) if renewing => held.holder.next_wake(),
            Stage::Held(held) => held.holder.deadline(),
            Stage::Before | Stage::Terminating(_) | Stage::Over(_) => None,
        }
    }

    /// The session's part of the lease report for the agent.
    pub fn view(&self, now: HolderTime) -> LeaseView {
        let (session, left, over) = match &self.stage {
            Stage::Before => return LeaseView::default(),
            Stage::Held(held) => {
                let left = held.holder.deadline().map_or(Duration::ZERO, |until| until.since(now));
                (held.holder.session(), left.into(), false)
            }
            Stage::Terminating(session) => (*session, Millis(0), false),
            Stage::Over(session) => (*session, Millis(0), true),
        };
        let ceiling = if let Stage::Held(held) = &self.stage { Some(held.ceiling) } else { None };
        LeaseView { session: Some(session), left, over, late: self.late, ceiling, ..LeaseView::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::base::profile::lease_length;
    use crate::engine::lease::{Fact, Learn};
    use crate::engine::{Incarnation, SetId};

    const ME: NodeId = NodeId(1);
    const LIFE: Nonce = Nonce(7);
    const SESSION: SessionId = SessionId(9);
    const EVERY: Duration = Duration::from_millis(100);

    fn at(ms: u64) -> HolderTime {
        HolderTime::from_millis(1_000_000 + ms)
    }

    fn learn(known: &mut Knowledge, fact: Fact) {
        let index = LogIndex(known.index.0 + 1);
        assert!(known.learn(Learn::Step { index, facts: vec![fact] }));
    }

    fn timed(ttl: u64) -> Fact {
        Fact::Registered { session: SESSION, node: ME, nonce: LIFE, ttl: Millis(ttl) }
    }

    /// A single-voter cluster whose session has just been renewed.
    fn held() -> (OwnSession, Knowledge) {
        let mut known = Knowledge { index: LogIndex(6), ..Knowledge::default() };
        learn(&mut known, Fact::SetAdded { set: SetId(7), members: [ME].into() });
        learn(&mut known, Fact::VoterUp { voter: ME, nonce: LIFE, incarnation: Incarnation(8) });
        learn(&mut known, timed(1500));
        let (mut own_session, identity) =
            (OwnSession::default(), KeeperIdentity { node: ME, nonce: LIFE, renew_every: EVERY, rules: Rules::ALL });
        assert!(own_session.adopt(&known, identity, at(0)));
        renew(&mut own_session, &known, 0);
        (own_session, known)
    }

    /// Acks the renewal or query that is due. Returns the requested ttl if it was a renewal.
    fn answered(own_session: &mut OwnSession, known: &Knowledge, ms: u64) -> Option<Millis> {
        let due = own_session.due(known, at(ms));
        let (session, seq, ttl) = match due.first() {
            Some((_, Message::Renew { session, seq, ttl, .. })) => (*session, *seq, Some(*ttl)),
            Some((_, Message::Query { session, seq, .. })) => (*session, *seq, None),
            other => panic!("{other:?}"),
        };
        let ack = Message::Ack { session, seq, promised: true, set: SetId(7), members: vec![ME] };
        own_session.receive(ME, &ack, at(ms));
        ttl
    }

    fn renew(own_session: &mut OwnSession, known: &Knowledge, ms: u64) -> Millis {
        answered(own_session, known, ms).expect("a renewal is due")
    }

    fn ceiling(own_session: &OwnSession) -> u64 {
        own_session.view(at(0)).ceiling.unwrap().ttl.0
    }

    #[test]
    fn the_ceiling_drops_only_after_the_longer_lease_has_expired() {
        let (mut own_session, known) = held();
        let set_ttl =
            |own_session: &mut OwnSession, wanted, ms| own_session.set_ttl(Millis(wanted), EVERY, &known, at(ms));
        set_ttl(&mut own_session, 400, 100);
        assert_eq!((renew(&mut own_session, &known, 100), ceiling(&own_session)), (Millis(400), 1500));
        assert!(own_session.view(at(100)).left > Millis(1300), "the lease that is held stays as long as it is");
        set_ttl(&mut own_session, 400, 1500);
        assert_eq!(ceiling(&own_session), 1500);
        set_ttl(&mut own_session, 400, 1600);
        assert_eq!(ceiling(&own_session), 400);
    }

    #[test]
    fn lateness_is_measured_against_the_renewed_leases_ttl() {
        let (mut own_session, mut known) = held();
        learn(&mut known, timed(4000));
        own_session.set_ttl(Millis(4000), EVERY, &known, at(600));
        let mut late_after = |ms| {
            answered(&mut own_session, &known, ms);
            own_session.view(at(ms)).late
        };
        assert_eq!(late_after(700), 0, "half of the lease of 1.5 s was left");
        assert_eq!(late_after(800), 0);
        assert_eq!(late_after(4200), 0, "who has heard nobody for long asks first");
        assert_eq!(late_after(4300), 1, "little of the one of 4 s was left");
    }

    #[test]
    fn two_changes_in_a_row_wait_for_the_longest_lease_of_all() {
        let (mut own_session, mut known) = held();
        learn(&mut known, timed(4000));
        own_session.set_ttl(Millis(4000), EVERY, &known, at(100));
        assert_eq!(renew(&mut own_session, &known, 100), Millis(4000));
        own_session.set_ttl(Millis(1500), EVERY, &known, at(200));
        own_session.set_ttl(Millis(400), EVERY, &known, at(1000));
        let lease_ends = 100 + u64::try_from(lease_length(Millis(4000)).as_millis()).unwrap();
        own_session.set_ttl(Millis(400), EVERY, &known, at(lease_ends - 1));
        assert_eq!(ceiling(&own_session), 4000, "the lease of 4 s lasts");
        own_session.set_ttl(Millis(400), EVERY, &known, at(lease_ends + 100));
        assert_eq!(ceiling(&own_session), 400);
    }

    #[test]
    fn a_longer_ttl_needs_a_newer_log_entry() {
        let (mut own_session, mut known) = held();
        own_session.set_ttl(Millis(4000), EVERY, &known, at(100));
        assert_eq!(renew(&mut own_session, &known, 100), Millis(1500), "the log does not allow it yet");
        learn(&mut known, timed(4000));
        own_session.set_ttl(Millis(4000), EVERY, &known, at(200));
        assert_eq!(renew(&mut own_session, &known, 200), Millis(4000));
        own_session.set_ttl(Millis(400), EVERY, &known, at(300));
        own_session.set_ttl(Millis(400), EVERY, &known, at(5000));
        assert_eq!(ceiling(&own_session), 400);
        // The lower ceiling may be about to be committed, so the earlier entry no longer permits a longer ttl.
        own_session.set_ttl(Millis(4000), EVERY, &known, at(5100));
        assert_eq!(ceiling(&own_session), 400);
        learn(&mut known, timed(4000));
        own_session.set_ttl(Millis(4000), EVERY, &known, at(5200));
        assert_eq!(ceiling(&own_session), 4000);
    }
}
