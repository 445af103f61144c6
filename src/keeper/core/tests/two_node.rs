//! Two-node mode: the keeper's own ack suffices in a lease set of two (P1).

use super::*;

/// Whether the program outlives three lease durations in which no other voter responds.
fn survives(b: &mut Bench) -> bool {
    b.run(3 * LEASE_MS);
    !b.done().contains(&"kill db".to_owned())
}

fn with_lease_set(members: &[u64]) -> Bench {
    let (mut b, session) = Bench::leased();
    b.running(&place("p", "db", 3, session), 7);
    b.learn(Fact::SetAdded { set: SetId(b.index + 1), members: members.iter().copied().map(NodeId).collect() });
    b.frame(ToKeeper::TwoNode { on: true, index: LogIndex(10) });
    b
}

#[test]
fn only_a_member_of_a_set_of_two_renews_alone() {
    for (members, expected) in [(&[1, 2][..], true), (&[1, 2, 3], false), (&[2, 3], false), (&[2], false)] {
        assert_eq!(survives(&mut with_lease_set(members)), expected, "{members:?}");
    }
}

#[test]
fn the_newest_setting_outlasts_an_upgrade_and_a_replay() {
    let mut b = with_lease_set(&[1, 2]);
    assert!(b.upgrade(50));
    b.attach();
    b.frame(ToKeeper::TwoNode { on: false, index: LogIndex(9) });
    assert!(survives(&mut b));
    b.frame(ToKeeper::TwoNode { on: false, index: LogIndex(11) });
    assert!(!survives(&mut b));
}

/// The keeper's view after a stall of a pair's node, during which the peer may have asked for an expiry.
fn after_stall(members: &[u64], stall_ms: u64, is_asked: bool) -> LeaseView {
    let (mut b, session) = Bench::leased();
    let db = place("p", "db", 3, session);
    b.running(&db, 7);
    b.learn(Fact::SetAdded { set: SetId(b.index + 1), members: members.iter().copied().map(NodeId).collect() });
    b.frame(ToKeeper::TwoNode { on: true, index: LogIndex(10) });
    b.run(200);
    b.frozen(stall_ms);
    b.input(Input::Tick);
    if is_asked {
        b.input(Input::Datagram { from: NodeId(2), message: Message::Ask { session, ttl: TTL } });
    }
    assert!(b.done().contains(&"kill db".to_owned()));
    b.gone(&db);
    b.run(200);
    b.last_view().unwrap()
}

#[test]
fn a_lease_resumes_only_in_a_pair_after_a_short_stall_without_an_agreed_expiry() {
    let resumed = after_stall(&[1, 2], 4500, false);
    assert!(!resumed.over && resumed.left > Millis(0), "{resumed:?}");
    for (members, stall_ms, is_asked) in [(&[1, 2][..], 5000, false), (&[1, 2], 2000, true), (&[1, 2, 3], 2000, false)]
    {
        assert!(after_stall(members, stall_ms, is_asked).over, "{members:?}, {stall_ms} ms, asked: {is_asked}");
    }
}
