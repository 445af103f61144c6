//! Raft cluster scenarios. Each runs in virtual time with a seeded network, and in real time on threads.

use std::assert_matches;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use crate::testbed::{Node, PATIENCE, Testbed};
use openraft::AsyncRuntime;
use openraft::async_runtime::Instant;
use pkgctl::engine::base::codec;
use pkgctl::engine::kv::VALUE_MAX_BYTES;
use pkgctl::engine::lease::{Knowledge, Learn};
use pkgctl::engine::{FOUNDER, Level, LogIndex, NodeId, Profile, Reply, State, WallMillis};
use pkgctl::raft::record::{LogMark, Vote};
use pkgctl::raft::store::snapshot::{Snapshot, SnapshotHead};
use pkgctl::raft::wire::{Answer, SnapshotPart, SnapshotTaken};
use pkgctl::raft::{DiskTime, MembersError, PeerCall, ProposeError, ReadError, Role, Unfit};
use sim_runtime::SimRuntime;

type RealRuntime = openraft::TokioRuntime;

const N1: NodeId = FOUNDER;
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// Long enough for the other nodes to notice a restart, on either runtime.
const RESTART_TAKES: Duration = Duration::from_millis(400);

macro_rules! on_both_runtimes {
    ($($scenario:ident),* $(,)?) => {
        mod simulated {
            $(#[lab_test::extended] fn $scenario() {
                use super::AsyncRuntime;
                for seed in 0..3 {
                    // From a fast disk to one so slow that a power cut always finds something unwritten.
                    let disk_time = super::DiskTime::Simulated(super::Duration::from_micros(400 + 8_000 * seed));
                    super::SimRuntime::with_seed(seed).block_on(async {
                        let testbed = super::Testbed::new(seed, super::Duration::from_millis(4), disk_time);
                        super::$scenario::<super::SimRuntime>(testbed).await;
                    });
                }
            })*
        }
        mod real {
            $(#[test] fn $scenario() {
                use super::AsyncRuntime;
                super::RealRuntime::new(2).block_on(async {
                    let testbed = super::Testbed::new(7, super::Duration::from_millis(1), super::DiskTime::Threads);
                    super::$scenario::<super::RealRuntime>(testbed).await;
                });
            })*
        }
    };
}

on_both_runtimes!(
    one_node_keeps_what_it_acknowledged_across_restarts,
    one_grows_to_three_and_any_node_takes_commands,
    losing_the_leader_loses_nothing,
    a_node_far_behind_gets_a_snapshot,
    a_large_snapshot_is_transferred_during_writes,
    a_snapshot_of_a_higher_level_is_not_installed,
    leadership_is_handed_over,
    leadership_is_transferred_to_a_voter_that_has_just_restarted,
    a_transfer_to_an_isolated_node_does_not_block_writes_forever,
    one_node_of_a_pair_cannot_demote_the_other_alone,
    heartbeats_are_not_reported_as_changes_of_leadership,
    a_failed_sync_retires_the_node_and_the_others_continue,
    power_lost_everywhere_at_once_loses_nothing,
    a_minority_refuses_writes_and_linearizable_reads,
    a_leader_that_cannot_receive_is_replaced,
    a_restarted_voter_does_not_vote_immediately,
    the_feed_follows_the_log_across_restarts_and_snapshots,
);

async fn one_node_keeps_what_it_acknowledged_across_restarts<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    let node = testbed.found().await;
    testbed.write(&node, 30).await;
    let before = node.state();
    let again = node.found(crate::testbed::address_of(N1), testbed.command(1), PATIENCE).await.unwrap();
    assert_eq!(again.reply, Reply::Done, "founding again only proposes");
    testbed.stop(N1).await;
    Rt::sleep(RESTART_TAKES).await;
    let node = testbed.start(N1).await;
    assert!(node.read(|state| state.applied) >= before.applied, "what was applied is applied again at once");
    testbed.all_agree().await;
    testbed.write(&node, 5).await;
    testbed.crash(N1).await;
    Rt::sleep(RESTART_TAKES).await;
    testbed.start(N1).await;
    testbed.all_agree().await;
    assert_eq!(testbed.acknowledged().len(), 35);
}

async fn one_grows_to_three_and_any_node_takes_commands<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    let first = testbed.found().await;
    testbed.write(&first, 10).await;
    let second = testbed.join(N2).await;
    testbed.write(&second, 10).await;
    let third = testbed.join(N3).await;
    testbed.write(&third, 10).await;
    let seen = third.linearize(PATIENCE).await.unwrap();
    assert!(seen >= testbed.acknowledged().last().unwrap().0, "a follower's read sees what was acknowledged");
    testbed.holds_all_acknowledged(&third.state());
    let status = testbed.leader().await.status();
    assert_eq!(status.voters, [N1, N2, N3].into());
    assert_eq!((status.learners.len(), status.changing), (0, false));
    assert_eq!(third.read(|state| state.raft_voters.clone()), [N1, N2, N3].into());
    testbed.all_agree().await;
    assert_eq!(testbed.up().iter().map(|node| node.fit()).collect::<Vec<_>>(), [Ok(()), Ok(()), Ok(())]);
}

async fn losing_the_leader_loses_nothing<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(3).await;
    for _ in 0..3 {
        let leader = testbed.leader().await;
        testbed.write(&leader, 10).await;
        let lost = leader.node();
        testbed.crash(lost).await;
        let other = testbed.up()[0].clone();
        testbed.write(&other, 10).await;
        assert_ne!(testbed.leader().await.node(), lost);
        Rt::sleep(RESTART_TAKES).await;
        testbed.start(lost).await;
        testbed.all_agree().await;
    }
    assert_eq!(testbed.acknowledged().len(), 60);
}

async fn a_node_far_behind_gets_a_snapshot<Rt: AsyncRuntime>(mut testbed: Testbed<Rt>) {
    testbed.profile = Profile::Vm;
    testbed.cluster(2).await;
    let leader = testbed.leader().await;
    // More entries than the log retains after a snapshot.
    for _ in 0..12 {
        let writes = (0..100).map(|_| testbed.submit(&leader, 1, PATIENCE));
        for outcome in futures::future::join_all(writes).await {
            outcome.unwrap();
        }
    }
    testbed.compact(&leader).await;
    testbed.write(&leader, 5).await;
    testbed.join(N3).await;
    assert!(testbed.snapshot_parts_sent() > 0, "the log alone brought it up to date");
    testbed.all_agree().await;
    testbed.crash(N3).await;
    Rt::sleep(RESTART_TAKES).await;
    testbed.start(N3).await;
    testbed.all_agree().await;
}

async fn a_large_snapshot_is_transferred_during_writes<Rt: AsyncRuntime>(mut testbed: Testbed<Rt>) {
    (testbed.snapshot_period, testbed.profile) = (100, Profile::Vm);
    testbed.cluster(2).await;
    let leader = testbed.leader().await;
    let put = |n: usize| Testbed::<Rt>::put(&format!("large/{n:03}"), vec![7; VALUE_MAX_BYTES]);
    for n in 0..110 {
        leader.submit(put(n), PATIENCE).await.unwrap();
    }
    testbed.compact(&leader).await;
    let joined = Cell::new(false);
    let writes = async {
        let mut written = 0;
        while !joined.get() {
            leader.submit(put(written % 110), PATIENCE).await.unwrap();
            written += 1;
        }
        written
    };
    let join = async {
        testbed.join(N3).await;
        joined.set(true);
    };
    let (written, ()) = futures::join!(writes, join);
    assert!(written > 0, "nothing was written meanwhile");
    assert!(testbed.snapshot_parts_sent() >= 14, "{} parts", testbed.snapshot_parts_sent());
    testbed.all_agree().await;
    testbed.crash(N3).await;
    Rt::sleep(RESTART_TAKES).await;
    testbed.start(N3).await;
    testbed.all_agree().await;
}

/// Sends a snapshot of `level` to the node, as the leader n1 would, and returns the last answer.
async fn send_snapshot<Rt: AsyncRuntime>(node: &Node<Rt>, level: Level) -> Answer<SnapshotTaken> {
    let last = Some(LogMark { term: 1, index: 50 });
    let state = Arc::new(State { level, applied: LogIndex(50), ..State::default() });
    let file = codec::seal(&Snapshot { head: SnapshotHead { last, ..SnapshotHead::default() }, state });
    let total = file.len() as u64;
    let send = async |at, bytes| {
        let part = SnapshotPart { vote: Vote { term: 1, node: N1, committed: true }, last, total, at, bytes };
        let answer = node.serve(N1, PeerCall::Snapshot, codec::encode(&part), WallMillis(0)).await;
        codec::decode::<Answer<SnapshotTaken>>(&answer).unwrap()
    };
    assert_matches!(send(0, file).await, Ok(SnapshotTaken::Next(at)) if at == total);
    send(total, Vec::new()).await
}

async fn a_snapshot_of_a_higher_level_is_not_installed<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    let node = testbed.make(N2).await;
    let refusal = send_snapshot(&node, Level(Level::PROGRAM.0 + 1)).await.unwrap_err();
    assert!(refusal.ends_with("upgrade the follower"), "{refusal}");
    assert_eq!(*node.state(), State::default());

    // Nothing was stored, so the node still starts, and accepts a snapshot that it can read.
    testbed.stop(N2).await;
    let node = testbed.start(N2).await;
    assert_matches!(send_snapshot(&node, Level::PROGRAM).await, Ok(SnapshotTaken::Done(_)));
    testbed.eventually("the snapshot is installed", || node.state().level == Level::PROGRAM).await;
}

async fn leadership_is_handed_over<Rt: AsyncRuntime>(mut testbed: Testbed<Rt>) {
    testbed.profile = Profile::Vm;
    testbed.cluster(3).await;
    let leader = testbed.leader().await;
    testbed.write(&leader, 5).await;
    let to = if leader.node() == N3 { N2 } else { N3 };
    leader.transfer_leader(to).await.unwrap();
    testbed.eventually("the target leads", || testbed.node(to).status().is_leader()).await;
    testbed.write(&leader, 5).await;
    testbed.leader().await.step_down().await.unwrap();
    assert_matches!(
        leader.transfer_leader(NodeId(8)).await,
        Err(MembersError::NotLeader { .. } | MembersError::NotVoter { .. })
    );
    // A write during the election may have an unknown outcome.
    let successor = testbed.leader().await.node();
    testbed
        .eventually("the new leader is known", || leader.status().leader.is_some_and(|(id, _)| id == successor))
        .await;
    testbed.write(&leader, 5).await;
    testbed.all_agree().await;
}

/// As in a rolling upgrade. The leader has given up its lease, so the quiet period after a restart protects nothing.
async fn leadership_is_transferred_to_a_voter_that_has_just_restarted<Rt: AsyncRuntime>(mut testbed: Testbed<Rt>) {
    testbed.profile = Profile::Vm;
    testbed.cluster(3).await;
    testbed.write(&testbed.leader().await, 5).await;
    testbed.all_agree().await;
    let to = if testbed.leader().await.node() == N3 { N2 } else { N3 };
    testbed.stop(to).await;
    let restarted = testbed.start(to).await;
    testbed.leader().await.transfer_leader(to).await.unwrap();
    testbed.eventually("the target leads", || restarted.status().is_leader()).await;
    testbed.write(&restarted, 5).await;
    testbed.all_agree().await;
}

async fn a_transfer_to_an_isolated_node_does_not_block_writes_forever<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(3).await;
    let leader = testbed.leader().await;
    testbed.write(&leader, 5).await;
    let isolated = if leader.node() == N3 { N2 } else { N3 };
    testbed.isolate(isolated);
    let handed = leader.transfer_leader(isolated).await;
    assert_matches!(handed, Err(MembersError::NotTaken { .. }));
    testbed.write(&leader, 5).await;
    testbed.heal();
    testbed.all_agree().await;
}

/// P2 of the two-node protocol.
async fn one_node_of_a_pair_cannot_demote_the_other_alone<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(2).await;
    let leader = testbed.leader().await;
    testbed.write(&leader, 5).await;
    let peer = if leader.node() == N1 { N2 } else { N1 };
    let committed = leader.status().last_log;
    testbed.isolate(peer);
    let demoted = Rt::timeout(RESTART_TAKES, leader.demote(peer)).await;
    assert!(!matches!(demoted, Ok(Ok(_))), "{demoted:?}");
    let status = leader.status();
    assert!(status.voters.contains(&peer) && status.committed <= committed, "{status:?}");
}

async fn heartbeats_are_not_reported_as_changes_of_leadership<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(3).await;
    testbed.write(&testbed.leader().await, 1).await;
    testbed.all_agree().await;
    let follower = testbed.up().into_iter().find(|node| !node.status().is_leader()).unwrap();
    let before = follower.status();
    let mut leadership = follower.leadership();
    let is_reported = Rt::timeout(RESTART_TAKES, leadership.changed()).await.is_ok();
    let after = follower.status();
    // On the real runtime, a stall can cause an election.
    let has_changed = (before.term, before.role, before.leader) != (after.term, after.role, after.leader);
    assert!(!is_reported || has_changed, "{after:?}");
}

async fn a_failed_sync_retires_the_node_and_the_others_continue<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(3).await;
    let leader = testbed.leader().await;
    testbed.write(&leader, 10).await;
    testbed.disk(leader.node()).fail_syncs(libc::EIO);
    let failed = testbed.submit(&leader, 1, PATIENCE).await;
    assert_matches!(failed, Err(ProposeError::Fatal { .. } | ProposeError::Unknown { .. }));
    let failure = leader.failed().await;
    assert!(failure.disk && failure.why.contains("stops its packages, and kills any"), "{failure:?}");
    assert_matches!(leader.fit(), Err(Unfit::Failed { .. }));
    assert_eq!(leader.status().role, Role::Down);
    assert!(leader.status().fatal.is_some());
    assert_matches!(leader.linearize(PATIENCE).await, Err(ReadError::Fatal { .. }));

    testbed.disk(leader.node()).fail_syncs(0);
    let retired = testbed.submit(&leader, 1, PATIENCE).await;
    assert!(retired.is_err(), "a failed store stays failed");
    testbed.stop(leader.node()).await;
    let other = testbed.up()[0].clone();
    testbed.write(&other, 10).await;
    testbed.all_agree().await;
}

#[lab_test::extended]
fn a_follower_with_a_hung_disk_stops_counting_towards_quorum() {
    RealRuntime::new(2).block_on(async {
        let testbed = Testbed::<RealRuntime>::new(7, Duration::from_millis(1), DiskTime::Threads);
        testbed.cluster(2).await;
        let leader = testbed.leader().await;
        testbed.write(&leader, 5).await;
        let follower = testbed.node(if leader.node() == N1 { N2 } else { N1 });
        testbed.disk(follower.node()).hang_syncs(true);
        assert!(testbed.submit(&leader, 1, RESTART_TAKES).await.is_err());
        testbed.eventually("the stall is detected", || matches!(follower.fit(), Err(Unfit::Stalled(_)))).await;
        let has_quorum = || leader.status().majority_heard.is_some_and(|ago| ago.duration() < 5 * RESTART_TAKES);
        testbed.eventually("the leader loses quorum", || !has_quorum()).await;
        testbed.disk(follower.node()).hang_syncs(false);
        testbed.write(&testbed.leader().await, 5).await;
        testbed.all_agree().await;
    });
}

async fn power_lost_everywhere_at_once_loses_nothing<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(3).await;
    for round in 0..3 {
        let nodes = testbed.up();
        let writes = (0..20).map(|n| testbed.submit(&nodes[n % 3], 1, Duration::from_secs(5)));
        let crash = async {
            // Crash while writes are in flight.
            testbed.eventually("some writes are acknowledged", || testbed.acknowledged().len() > round * 20 + 5).await;
            // The nodes crash simultaneously, because each future cuts the power on its first poll.
            futures::future::join_all([N1, N2, N3].map(|id| testbed.crash(id))).await;
        };
        futures::join!(futures::future::join_all(writes), crash);
        Rt::sleep(RESTART_TAKES).await;
        for id in [N1, N2, N3] {
            testbed.start(id).await;
        }
        testbed.all_agree().await;
        // Reach the count that the next round expects.
        while testbed.acknowledged().len() < (round + 1) * 20 {
            testbed.write(&testbed.node(N1), 1).await;
        }
    }
}

async fn a_minority_refuses_writes_and_linearizable_reads<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(3).await;
    let leader = testbed.leader().await;
    testbed.write(&leader, 5).await;
    testbed.isolate(leader.node());
    let others: Vec<_> = testbed.up().into_iter().filter(|node| node.node() != leader.node()).collect();
    // A command forwarded to the isolated leader fails with `Unknown` as soon as a new leader is known.
    let sent = testbed.submit(&others[0], 1, PATIENCE).await;
    assert_matches!(sent, Ok(_) | Err(ProposeError::Unknown { .. }));
    let replaced = |leads: Option<(NodeId, _)>| leads.is_some_and(|(id, _)| id != leader.node());
    testbed.eventually("another one leads", || replaced(others[0].status().leader)).await;
    testbed.write(&others[0], 5).await;
    // The old leader may not know that it was replaced, but it can neither commit nor serve a linearizable read.
    let refused = testbed.submit(&leader, 1, Duration::from_millis(800)).await;
    assert_matches!(refused, Err(ProposeError::NoLeader { .. } | ProposeError::Unknown { .. }));
    let late = leader.linearize(Duration::from_millis(800)).await;
    assert_matches!(late, Err(ReadError::Late { .. }));
    assert_eq!(leader.fit(), Ok(()), "a node that is cut off is not broken");
    testbed.heal();
    testbed.all_agree().await;
    testbed.write(&leader, 5).await;
}

async fn a_leader_that_cannot_receive_is_replaced<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(3).await;
    let leader = testbed.leader().await;
    for other in [N1, N2, N3].into_iter().filter(|other| *other != leader.node()) {
        testbed.cut_way(other, leader.node());
    }
    let other = testbed.up().into_iter().find(|node| node.node() != leader.node()).unwrap();
    let replaced = |leads: Option<(NodeId, _)>| leads.is_some_and(|(id, _)| id != leader.node());
    testbed.eventually("another one leads", || replaced(other.status().leader)).await;
    testbed.write(&other, 5).await;
    testbed.heal();
    testbed.all_agree().await;
}

async fn a_restarted_voter_does_not_vote_immediately<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    testbed.cluster(3).await;
    testbed.leader().await.linearize(PATIENCE).await.unwrap();
    for id in [N1, N2, N3] {
        testbed.stop(id).await;
    }
    Rt::sleep(RESTART_TAKES).await;
    let starting = Rt::Instant::now();
    let node = testbed.start(N1).await;
    // A voter normally denies a request for term 0. During the quiet period, it returns an error instead.
    let ask = || async {
        #[derive(serde::Serialize)]
        struct Ask {
            vote: pkgctl::raft::record::Vote,
            last: Option<pkgctl::raft::record::LogMark>,
            transfer: bool,
        }
        let vote = pkgctl::raft::record::Vote { term: 0, node: N3, committed: false };
        let body = pkgctl::engine::base::codec::encode(&Ask { vote, last: None, transfer: false });
        let answer = node.serve(N3, pkgctl::raft::PeerCall::Vote, body, pkgctl::engine::WallMillis(0)).await;
        String::from_utf8_lossy(&answer).contains("does not vote yet")
    };
    let quiet = ask().await;
    // In real time, the machine may have stalled past the end of the quiet period.
    let stalled = starting.elapsed() >= Profile::Default.election().1;
    assert!(quiet || stalled, "it answered at once after its restart");
    testbed.start(N2).await;
    testbed.eventually("it is a voter again", || node.status().role != Role::Learner).await;
    testbed.leader().await;
    assert!(!ask().await);
    testbed.start(N3).await;
    testbed.all_agree().await;
}

async fn the_feed_follows_the_log_across_restarts_and_snapshots<Rt: AsyncRuntime>(testbed: Testbed<Rt>) {
    let node = testbed.found().await;
    let mut changes = node.changes();
    let mut known = Knowledge::default();
    testbed.write(&node, 20).await;
    let upto = node.read(|state| state.applied);
    while known.index < upto {
        let step = changes.next().await.unwrap();
        if let Learn::Step { index, .. } = &step {
            assert_eq!(*index, LogIndex(known.index.0 + 1), "a step was left out");
        }
        assert!(known.learn(step));
    }
    assert_eq!(known, Knowledge::of(&node.state()));
    testbed.stop(N1).await;
    while let Some(step) = changes.next().await {
        known.learn(step);
    }
    let node = testbed.start(N1).await;
    let mut changes = node.changes();
    assert_matches!(changes.next().await, Some(Learn::Whole(whole)) if whole.index >= known.index);
}
