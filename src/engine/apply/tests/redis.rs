//! The order in which Redis copies are promoted (R19, R20).

use super::*;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use crate::engine::replication::{
    Binding, Change, Content, CopyId, CopyReport, Details, Holdings, Monitor, Observation, Positions, RedisDetails,
    Role, Saving, StreamEnd,
};
use crate::engine::scheduling::placement::cannot_serve;
use crate::engine::{Level, VoterTime};

const HISTORY: u64 = 0xa;

fn definition() -> Package {
    let text =
        "name = 'p1'\nnodes = ['n1', 'n2', 'n3']\n[[resource]]\nkind = 'redis'\nconfig = '/etc/redis/redis.conf'";
    crate::package::parse("p1", text).unwrap()
}

fn content(id: usize) -> Content {
    Content::Data { dataset: 0, id: Some(CopyId(id as u64)) }
}

/// The first node is the primary, and the others follow it. Each copy's id is the index of its node.
fn with_replicas() -> (Log, Token) {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: Level::PROGRAM });
    log.say(log.redefinition(definition()));
    log.run();
    log.say(log.seed(0, false));
    for at in 0..3 {
        let report = LocalReport {
            condition: LocalHealth::Healthy,
            since: WallMillis(0),
            resources: vec![],
            note: String::new(),
        };
        log.say(Command::ReportLocalHealth {
            package: p1(),
            node: log.nodes[at],
            report: Some(report),
            steps: Vec::new(),
        });
        log.has_on_disk(at, content(at));
    }
    let token = promote(&mut log, 0);
    let following = log.group().stored.claim.unwrap().index;
    for at in 1..3 {
        let copy = CopyId(at as u64);
        log.say(log.change(Change::Join { node: log.nodes[at], copy, following, rebuilt: LogIndex(0) }));
    }
    (log, token)
}

fn promote(log: &mut Log, at: usize) -> Token {
    let token = log.assign(at);
    log.say(log.change(Change::Claim { binding: Binding { token, id: 1 }, copy: CopyId(at as u64), dataset: 0 }));
    token
}

fn describe(log: &mut Log, at: usize, redis: RedisDetails) {
    let details = Box::new(Details { redis: Some(redis), ..Details::default() });
    log.say(log.change(Change::Describe { node: log.nodes[at], details }));
}

fn ends_at(log: &mut Log, at: usize, history: u64, offset: u64) {
    let data = Holdings { has_keys: true, end: Some(StreamEnd { claim: LogIndex(1), history, offset }) };
    describe(log, at, RedisDetails { data: Some(data), ..RedisDetails::default() });
}

fn restarts(log: &mut Log, at: usize, has_keys: bool) {
    log.has_on_disk(at, content(at + 10));
    describe(log, at, RedisDetails { data: Some(Holdings { has_keys, end: None }), ..RedisDetails::default() });
}

fn obstacles(log: &Log) -> Vec<String> {
    log.nodes.iter().map(|node| log.group().obstacle(*node).unwrap_or_default()).collect()
}

#[test]
fn redis_needs_level_7() {
    assert_eq!(Command::DefinePackage { definition: definition(), replaces: None }.level(), Level::SEVENTH);
}

#[test]
fn a_replica_takes_over_from_a_demoted_primary_only_with_its_offset_in_the_same_history() {
    let (mut log, token) = with_replicas();
    log.release(0, token, ReleaseOutcome::Stopped);
    ends_at(&mut log, 0, HISTORY, 900);
    ends_at(&mut log, 1, HISTORY, 800);
    ends_at(&mut log, 2, HISTORY + 1, 900);
    assert_eq!(
        obstacles(&log),
        ["", "lacks the last 100 B of writes that n1 has", "lacks the latest writes that n1 has"]
    );

    ends_at(&mut log, 1, HISTORY, 900);
    let before = LogIndex(log.next().0 - 1);
    promote(&mut log, 1);
    assert!(!log.event_kinds(before).contains(&"writes_lost"));
}

#[test]
fn a_primary_that_cannot_resume_hands_over_to_the_best_replica_and_the_loss_is_recorded() {
    let (mut log, token) = with_replicas();
    log.stop(StopScope::Node(node_name(0)));
    log.release(0, token, ReleaseOutcome::Stopped);
    for (at, offset) in [900, 700, 800].into_iter().enumerate() {
        ends_at(&mut log, at, HISTORY, offset);
    }
    assert_eq!(obstacles(&log), ["", "lacks the last 100 B of writes that n3 has", ""]);
    promote(&mut log, 2);
    let event = log.state.events.iter().next_back().unwrap();
    assert_eq!(
        event.why.to_string(),
        "the copy on n3 is promoted without the last 100 B of writes that n1 had acknowledged"
    );
}

#[test]
fn a_durable_primary_that_was_stopped_with_more_is_awaited_unless_it_has_failed() {
    let obstacle_after = |end: fn(&mut Log, Token)| {
        let (mut log, token) = with_replicas();
        describe(&mut log, 0, RedisDetails { appends: Some(true), ..RedisDetails::default() });
        end(&mut log, token);
        for (at, offset) in [900, 800, 800].into_iter().enumerate() {
            ends_at(&mut log, at, HISTORY, offset);
        }
        log.group().obstacle(log.nodes[1])
    };
    let stopped = obstacle_after(|log, token| {
        log.stop(StopScope::Node(node_name(0)));
        log.release(0, token, ReleaseOutcome::Stopped);
    });
    assert_eq!(stopped.unwrap(), "lacks the last 100 B of writes that n1 has");
    let failed =
        obstacle_after(|log, token| drop(log.release(0, token, ReleaseOutcome::Failed { reason: "hung".into() })));
    assert_eq!(failed, None);
    let failed_to_resume = obstacle_after(|log, token| {
        log.release(0, token, ReleaseOutcome::Stopped);
        let token = log.assign(0);
        log.release(0, token, ReleaseOutcome::Failed { reason: "did not start".into() });
    });
    assert_eq!(failed_to_resume.unwrap(), "lacks the last 100 B of writes that n1 has");
}

#[test]
fn a_seed_of_a_current_copy_changes_nothing_below_level_8_and_is_refused_from_then_on() {
    let (mut log, _) = with_replicas();
    assert!(log.refused(log.seed(1, false)).to_string().contains("--accept-loss"));
    log.state.level = Level::SEVENTH;
    assert_eq!(log.say(log.seed(1, false)), Reply::Already);
}

#[test]
fn a_candidate_waits_for_the_other_offsets_but_not_for_ever() {
    let (mut log, token) = with_replicas();
    log.release(0, token, ReleaseOutcome::Stopped);
    restarts(&mut log, 0, true);
    let binding = Some(Binding { token: log.assign(1), id: 1 });
    let positions = Some(Positions::default());
    let seen = Observation { role: Role::Replica, content: content(1), binding, positions, ..Observation::default() };
    let claims = |monitor: &mut Monitor, log: &Log, seconds: u64| {
        let now = VoterTime(0) + std::time::Duration::from_secs(seconds);
        let proposed = monitor.decide(&log.state, (&p1(), log.nodes[1]), &seen, now, || unreachable!());
        proposed.iter().any(|entry| matches!(entry, Command::ChangeReplication { change: Change::Claim { .. }, .. }))
    };
    let mut monitor = Monitor::default();
    assert!(!claims(&mut monitor, &log, 0) && !claims(&mut monitor, &log, 10), "its own offset is unknown");
    ends_at(&mut log, 1, HISTORY, 800);
    assert!(!claims(&mut monitor, &log, 10) && claims(&mut monitor, &log, 12));
    ends_at(&mut log, 2, HISTORY, 800);
    assert!(claims(&mut Monitor::default(), &log, 0));
    ends_at(&mut log, 2, HISTORY, 801);
    assert!(!claims(&mut monitor, &log, 20));
}

#[test]
fn a_new_primary_that_crashes_before_its_replicas_follow_is_not_preferred_to_them() {
    let (mut log, token) = with_replicas();
    log.release(0, token, ReleaseOutcome::Stopped);
    let token = promote(&mut log, 1);
    log.release(1, token, ReleaseOutcome::Stopped);
    restarts(&mut log, 1, true);
    let promotable: Vec<bool> = obstacles(&log).iter().map(String::is_empty).collect();
    assert_eq!(promotable, [true, false, true]);
}

#[test]
fn among_restarted_copies_the_last_primary_comes_first_unless_it_alone_is_empty() {
    for (has_keys, expected) in [
        ([true, true, true], [true, false, false]),
        ([false, false, false], [true, false, false]),
        ([false, false, true], [false, false, true]),
    ] {
        let (mut log, token) = with_replicas();
        log.release(0, token, ReleaseOutcome::Stopped);
        (0..3).for_each(|at| restarts(&mut log, at, has_keys[at]));
        assert_eq!(obstacles(&log).iter().map(String::is_empty).collect::<Vec<_>>(), expected, "{has_keys:?}");
    }
}

#[test]
fn a_failed_save_makes_a_primary_leave_only_if_it_refuses_writes() {
    let (mut log, _) = with_replicas();
    let report = CopyReport { role: Role::Primary, content: content(0), ..CopyReport::default() };
    log.say(log.change(Change::Report { node: log.nodes[0], report }));
    for (at, saving, cannot_serve) in [
        (0, Saving::Fails, false),
        (0, Saving::BlocksWrites, true),
        (1, Saving::Fails, true),
        (1, Saving::Works, false),
    ] {
        describe(&mut log, at, RedisDetails { saving, ..RedisDetails::default() });
        let why =
            crate::engine::scheduling::placement::cannot_serve(&log.state, &log.state.packages[&p1()], log.nodes[at]);
        assert_eq!(why.is_some(), cannot_serve, "{at} {saving:?}: {why:?}");
    }
}

/// Like [`with_replicas`], with a floating IP, and every copy on port 6379.
fn with_address() -> (Log, Token) {
    let (mut log, token) = with_replicas();
    let address = "name = 'p1'\nnodes = ['n1']\n[[resource]]\nkind = 'ip'\naddress = '10.0.0.9/24'";
    let mut with_address = definition();
    with_address.resources.extend(crate::package::parse("p1", address).unwrap().resources);
    log.state.packages.get_mut(&p1()).unwrap().definition = with_address;
    (0..3).for_each(|at| listens_on(&mut log, at, 6379));
    (log, token)
}

fn listens_on(log: &mut Log, at: usize, port: u16) {
    let report = CopyReport { content: content(at), port: Some(port), ..CopyReport::default() };
    log.say(log.change(Change::Report { node: log.nodes[at], report }));
}

fn can_serve(log: &Log) -> Vec<bool> {
    log.nodes.iter().map(|node| cannot_serve(&log.state, &log.state.packages[&p1()], *node).is_none()).collect()
}

#[test]
fn a_copy_with_another_port_cannot_serve_even_after_its_promotion() {
    let (mut log, token) = with_address();
    listens_on(&mut log, 1, 6380);
    assert_eq!(can_serve(&log), [true, false, true]);
    log.release(0, token, ReleaseOutcome::Stopped);
    promote(&mut log, 1);
    assert_eq!(can_serve(&log), [true, false, true]);
    listens_on(&mut log, 1, 6379);
    assert_eq!(can_serve(&log), [true, true, true]);
}

#[test]
fn a_new_port_counts_once_every_copy_has_it() {
    let (mut log, _) = with_address();
    listens_on(&mut log, 0, 6380);
    listens_on(&mut log, 1, 6380);
    assert_eq!(can_serve(&log), [false, false, true]);
    listens_on(&mut log, 2, 6380);
    assert_eq!(can_serve(&log), [true, true, true]);
    listens_on(&mut log, 2, 6379);
    assert_eq!(can_serve(&log), [true, true, false]);
}

#[test]
fn ports_may_differ_in_a_package_without_an_address() {
    let (mut log, _) = with_replicas();
    (0..3).zip(6379..).for_each(|(at, port)| listens_on(&mut log, at, port));
    assert_eq!(can_serve(&log), [true, true, true]);
}

#[test]
fn an_unbound_address_is_stored_only_from_level_8() {
    let redis = RedisDetails { unbound: "10.0.0.9".parse().ok(), ..RedisDetails::default() };
    let details = Details { redis: Some(redis), ..Details::default() };
    assert_eq!(details.clone().at_level(Level::SEVENTH).redis, Some(RedisDetails::default()));
    assert_eq!(details.clone().at_level(Level::EIGHTH), details);
}

#[test]
fn a_replica_that_has_restarted_from_older_files_does_not_outrank_the_last_primary() {
    let (mut log, token) = with_replicas();
    let durable = RedisDetails { appends: Some(true), ..RedisDetails::default() };
    describe(&mut log, 0, durable);
    log.release(0, token, ReleaseOutcome::Stopped);
    let recovered = RedisDetails { is_recovered: true, data: Some(Holdings { has_keys: true, end: None }), ..durable };
    log.has_on_disk(0, content(10));
    describe(&mut log, 0, recovered);
    describe(&mut log, 1, recovered);
    let (primary, replica) = (log.nodes[0], log.nodes[1]);
    assert!(log.group().obstacle(primary).unwrap().contains("a replica that has kept running"));

    describe(&mut log, 2, recovered);
    assert_eq!(log.group().obstacle(primary), None);
    assert_eq!(log.group().obstacle(replica).unwrap(), "has restarted, and may have older files than n1");
}
