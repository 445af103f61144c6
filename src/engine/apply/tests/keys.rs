//! Key rotation: no keeper sends with a key that another may not accept yet.

use std::assert_matches;

use super::*;
use crate::engine::access::keys::KeyStep;
use crate::engine::reporting::event::TEXT_MAX_BYTES;

fn add(id: u32) -> Command {
    Command::AddKey { id, key: DatagramKey([9; 32]) }
}

fn confirm(log: &mut Log, at: usize) -> Reply {
    let node = log.nodes[at];
    let changed = log.state.rotation.changed;
    log.say(Command::HaveKeys { node, nonce: Nonce(at as u64), at: changed })
}

fn ids(log: &Log) -> Vec<u32> {
    log.state.datagram_keys().unwrap().keys().copied().collect()
}

/// Three nodes with a key that is added but not yet in use.
fn with_pending_key() -> Log {
    let mut log = Log::three();
    assert_eq!(log.say(Command::RotateKey), Reply::Done);
    assert_eq!(log.say(add(2)), Reply::Done);
    log
}

#[test]
fn each_rotation_step_waits_until_all_keepers_confirm_the_previous_one() {
    let mut log = Log::three();
    assert_eq!(log.state.key_step(), None);
    assert!(log.refused(add(2)).to_string().contains("no rotation is pending"), "nobody wants one");
    let before = log.next();
    log.say(Command::RotateKey);
    assert!(log.refused(add(3)).to_string().contains("key 2 is to be added"), "ids have no gaps");
    assert_eq!(log.say(add(2)), Reply::Done);
    assert_eq!((ids(&log), log.state.sealing_key()), (vec![1, 2], Some(1)), "accepted by all, used by none");
    assert!(log.refused(add(3)).to_string().contains("key 2 is to be used"), "one at a time");
    let another = Command::AddKey { id: 2, key: DatagramKey([8; 32]) };
    assert!(log.refused(another).to_string().contains("key 2 is to be used"), "an earlier leader was first");
    assert_eq!(log.state.datagram_keys().unwrap()[&2], DatagramKey([9; 32]));

    for (step, sealing, left) in
        [(Command::UseKey { id: 2 }, Some(2), vec![1, 2]), (Command::DropKeys { keep: 2 }, Some(2), vec![2])]
    {
        assert_eq!(confirm(&mut log, 0), Reply::Done);
        assert_eq!(confirm(&mut log, 0), Reply::Already);
        confirm(&mut log, 1);
        let why = log.refused(step.clone()).to_string();
        assert!(why.contains("the keepers of n3 have not confirmed"), "a majority is there, but n3 is up: {why}");
        confirm(&mut log, 2);
        assert_eq!(log.say(step), Reply::Done);
        assert_eq!((ids(&log), log.state.sealing_key()), (left, sealing));
    }
    assert_eq!(log.state.key_step(), None);
    assert_eq!(log.event_kinds(before), ["key", "key", "key"]);
}

#[test]
fn a_confirmation_applies_only_to_its_keeper_process_and_key_version() {
    let mut log = with_pending_key();
    let node = log.nodes[2];
    let changed = log.state.rotation.changed;
    for at in [0, 1].into_iter() {
        assert_matches!(confirm(&mut log, at), Reply::Done);
    }
    let stale = Command::HaveKeys { node, nonce: Nonce(2), at: LogIndex(changed.0 - 1) };
    assert!(log.refused(stale).to_string().contains("outdated confirmation"));
    let stranger = Command::HaveKeys { node: NodeId(999), nonce: Nonce(2), at: changed };
    assert_matches!(log.refused(stranger), Rejected::NoSuchNode { .. });
    log.say(Command::HaveKeys { node, nonce: Nonce(77), at: changed });
    assert_eq!(log.state.keys_wait_for(), [node].into(), "another life than that of its session");
    confirm(&mut log, 2);
    assert_eq!(log.say(Command::UseKey { id: 2 }), Reply::Done);
    assert_eq!(log.state.keys_wait_for().len(), 3, "what was said of the keys before says nothing of these");
}

#[test]
fn rotation_waits_for_dead_nodes_only_if_a_majority_needs_them() {
    let mut log = with_pending_key();
    let all: BTreeSet<NodeId> = log.nodes.iter().copied().collect();
    assert_eq!(log.state.keys_wait_for(), all);
    confirm(&mut log, 0);
    let expire_two = log.expire(1, &[0, 1, 2], vec![]);
    let expire_three = log.expire(2, &[0, 1, 2], vec![]);
    assert_eq!(log.say(expire_two), Reply::Done);
    assert_eq!(log.say(expire_three), Reply::Done);
    let down: BTreeSet<NodeId> = log.nodes[1..].iter().copied().collect();
    assert_eq!(log.state.keys_wait_for(), down, "one of three is no majority, so either is needed");
    assert!(log.refused(Command::UseKey { id: 2 }).to_string().contains("n2, n3"));
    confirm(&mut log, 1);
    assert_eq!(log.say(Command::UseKey { id: 2 }), Reply::Done);
}

#[test]
fn a_removal_during_a_rotation_triggers_another_rotation() {
    let mut log = with_pending_key();
    let gone = log.nodes[2];
    confirm(&mut log, 2);
    log.state.sessions.retain(|_, session| session.node != gone);
    log.state.down.insert(gone, WallMillis(0));
    log.say(Command::RemoveNode { node: node_name(2) });
    log.state.raft_voters.remove(&gone);
    log.state.lease_sets.values_mut().for_each(|set| set.retain(|member| *member != gone));
    assert_eq!(log.say(Command::ForgetNode { node: gone }), Reply::Done);
    assert!(!log.state.rotation.confirmed.contains_key(&gone));
    for id in [2, 3] {
        if id == 3 {
            let why = "n3 was removed, and knows the one before".to_owned();
            assert_eq!(log.state.key_step(), Some(KeyStep::Add { id, why }), "it may have learned of key 2");
            log.say(add(id));
        }
        for step in [Command::UseKey { id }, Command::DropKeys { keep: id }] {
            for at in [0, 1].into_iter() {
                assert_matches!(confirm(&mut log, at), Reply::Done);
            }
            assert_eq!(log.say(step), Reply::Done);
        }
    }
    assert_eq!((ids(&log), log.state.key_step()), (vec![3], None));
}

#[test]
fn key_ids_do_not_overflow_and_reasons_are_bounded() {
    let mut log = Log::three();
    log.state.cluster.as_mut().unwrap().datagram_keys = [(u32::MAX, DatagramKey([1; 32]))].into();
    log.say(Command::RotateKey);
    assert_eq!(log.state.key_step(), None);
    log.refused(add(0));
    assert!(log.state.rotation.wanted.as_ref().unwrap().len() <= TEXT_MAX_BYTES);
}

#[test]
fn rotation_waits_for_new_and_restarted_keepers_once_they_have_a_session() {
    let mut log = with_pending_key();
    for at in [0, 1, 2].into_iter() {
        assert_eq!(confirm(&mut log, at), Reply::Done);
    }
    log.say(Command::IssueToken { digest: digest(2), expires: WallMillis(1_000_000) });
    let joins = Command::AddNode { node: new_node(3), token: digest(2), request: Nonce(103) };
    let Reply::Node(fourth) = log.say(joins) else { panic!("it joins") };
    log.nodes.push(fourth);
    assert_eq!(log.state.keys_wait_for(), BTreeSet::new(), "it hosts nothing yet, and learns the keys from the log");
    log.register(3, None);
    assert!(log.refused(Command::UseKey { id: 2 }).to_string().contains("the keepers of n4 have not confirmed"));
    confirm(&mut log, 3);
    assert_eq!(log.say(Command::UseKey { id: 2 }), Reply::Done);

    // All keepers confirm the active key. Then n2's keeper restarts and must confirm it again.
    (0..4).for_each(|at| assert_eq!(confirm(&mut log, at), Reply::Done));
    let node = log.nodes[1];
    let nonce = Nonce(50);
    let supersedes = Some(log.sessions[1]);
    assert_matches!(log.say(Command::VoterUp { voter: node, nonce }), Reply::Incarnation(_));
    log.say(Command::Register { node, nonce, ttl: Millis(1500), supersedes });
    assert!(log.refused(Command::DropKeys { keep: 2 }).to_string().contains("the keepers of n2 have not confirmed"));
    let at = log.state.rotation.changed;
    assert_eq!(log.say(Command::HaveKeys { node, nonce, at }), Reply::Done);
    assert_eq!(log.say(Command::DropKeys { keep: 2 }), Reply::Done);
}

#[test]
fn a_state_that_predates_rotation_keeps_its_key() {
    let log = Log::three();
    let mut written = serde_json::to_value(&log.state).unwrap();
    assert!(written.as_object_mut().unwrap().remove("rotation").is_some());
    let read: crate::engine::State = serde_json::from_value(written).unwrap();
    assert_eq!(read, log.state);
    assert_eq!((read.sealing_key(), read.key_step()), (Some(1), None));
}
