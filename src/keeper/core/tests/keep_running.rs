//! `--keep-running`: the keeper extends its own lease (rules 25 and 26).

use super::*;
use crate::engine::lease::coverage::{Order, Stage};

impl Bench {
    fn order(&mut self, session: SessionId, index: u64, extend: bool) {
        self.frame(ToKeeper::KeepRunning(Order { session, index: LogIndex(index), extend }));
    }

    fn reported(&mut self) -> Vec<Stage> {
        let stage = |frame| if let FromKeeper::KeepRunning(report) = frame { Some(report.stage) } else { None };
        self.told().into_iter().filter_map(stage).collect()
    }

    fn has_killed(&mut self) -> bool {
        self.done().contains(&"kill db".to_owned())
    }

    /// Answers the next query and the renewals of the following second.
    fn reconnect(&mut self, session: SessionId) {
        self.sent_to(2);
        self.run(200);
        let Some(Message::Query { seq, .. }) = self.sent_to(2).pop() else { panic!("no query") };
        self.ack(2, session, seq);
        self.live(1000);
    }
}

/// A keeper whose program has outlived its promised lease.
fn extending() -> (Bench, SessionId) {
    let (mut b, session) = Bench::leased();
    b.running(&place("p", "db", 3, session), 7);
    b.order(session, 10, true);
    assert_eq!(b.reported(), [Stage::Extending]);
    b.run(3 * LEASE_MS);
    assert!(!b.has_killed());
    (b, session)
}

#[test]
fn the_end_is_acknowledged_only_after_voters_renew_the_lease() {
    let (mut b, session) = extending();
    b.order(session, 11, false);
    b.run(2 * LEASE_MS);
    assert!(b.reported().is_empty() && !b.has_killed());
    b.reconnect(session);
    assert_eq!(b.reported(), [Stage::Ended]);
    assert!(!b.has_killed());
    b.run(LEASE_MS);
    assert!(b.has_killed());
}

#[test]
fn an_upgrade_preserves_the_extension_and_the_newest_order() {
    let (mut b, session) = extending();
    assert!(b.upgrade(50));
    b.attach();
    b.run(2 * LEASE_MS);
    assert!(!b.has_killed());
    b.order(session, 11, false);
    b.reconnect(session);
    assert!(b.upgrade(50));
    b.attach();
    b.order(session, 10, true);
    assert_eq!(b.reported(), [Stage::Ended], "a restarted agent receives the current report");
    b.run(LEASE_MS);
    assert!(b.has_killed());
}

#[test]
fn a_frozen_keeper_loses_the_lease_and_does_not_extend_the_next_one() {
    let (mut b, session) = extending();
    assert!(b.core.leash_deadline().is_some_and(|deadline| at_ms(deadline) < b.ms + LEASE_MS));
    b.frozen(LEASE_MS);
    b.input(Input::Tick);
    assert!(b.has_killed());
    b.gone(&place("p", "db", 3, session));
    b.sent_to(2);
    let next = b.register();
    b.renewed();
    b.running(&place("p", "db", 4, next), 8);
    b.order(session, 20, true);
    b.run(LEASE_MS);
    assert!(b.has_killed());
}

#[test]
fn the_extension_stops_when_the_agent_is_gone() {
    let (mut b, _) = extending();
    b.run(u64::try_from(GRACE.as_millis()).unwrap());
    assert!(b.has_killed());
}
