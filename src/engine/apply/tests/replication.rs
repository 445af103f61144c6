//! The rules of the in-sync set that involve other commands. `tests/lease_model` explores the entries themselves.

use proptest::prelude::*;

use super::standalone::gone_standalone;
use super::*;
use crate::engine::VoterTime;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use crate::engine::replication::{
    Binding, Change, Content, CopyId, CopyReport, Follower, Group, Monitor, Observation, Password, Positions, Role,
    orders, promotion_blocker,
};
use crate::engine::reporting::view::{StateWord, package_view};
use crate::engine::scheduling::planner::{Observations, plan};

fn database(nodes: &str, settings: &str) -> Package {
    let text = format!(
        "name = \"p1\"\nnodes = {nodes}\n[[resource]]\nkind = \"postgresql\"\ncluster = \"15/main\"\n{settings}"
    );
    crate::package::parse("p1", &text).unwrap()
}

impl Log {
    /// `p1` is a database on the first two nodes, and has been told to run.
    fn with_database() -> Self {
        let mut log = Self::three();
        log.say(Command::RaiseLevel { to: crate::engine::Level::THIRD });
        let definition = log.redefinition(database("[\"n1\", \"n2\"]", ""));
        log.say(definition);
        log.run();
        log
    }

    pub(super) fn redefinition(&self, definition: Package) -> Command {
        Command::DefinePackage { definition, replaces: Some(self.state.packages[&p1()].revision) }
    }

    pub(super) fn change(&self, change: Change) -> Command {
        let revision = self.state.replication.get(&p1()).map_or_default(|stored| stored.revision);
        Command::ChangeReplication { package: p1(), revision, change }
    }

    pub(super) fn seed(&self, at: usize, accept_loss: bool) -> Command {
        self.change(Change::Seed { node: self.nodes[at], accept_loss, password: Password("secret".to_owned()) })
    }

    pub(super) fn has_on_disk(&mut self, at: usize, content: Content) {
        let report = CopyReport { content, ..CopyReport::default() };
        self.say(self.change(Change::Report { node: self.nodes[at], report }));
    }

    fn promote_first(&mut self) -> Token {
        self.say(self.seed(0, false));
        let token = self.assign(0);
        self.say(self.change(Change::Claim { binding: Binding { token, id: 1 }, copy: CopyId(1), dataset: 7 }));
        token
    }

    /// The first node is the primary, and the second is in sync.
    fn with_replica(level: crate::engine::Level) -> (Self, Token) {
        let mut log = Self::with_database();
        log.say(Command::RaiseLevel { to: level });
        let token = log.promote_first();
        let node = log.nodes[1];
        let following = log.state.replication[&p1()].claim.unwrap().index;
        log.say(log.change(Change::Join { node, copy: CopyId(2), following, rebuilt: LogIndex(0) }));
        log.say(log.change(Change::Admit { node }));
        (log, token)
    }

    pub(super) fn group(&self) -> Group<'_> {
        Group::of(&self.state, &self.state.packages[&p1()]).unwrap()
    }
}

/// Whether the first node, which is empty, proposes to create the database.
fn seeds(log: &Log) -> bool {
    let seen = Observation { content: Content::Empty, ..Observation::default() };
    let password = || Password("secret".to_owned());
    let proposed = Monitor::default().decide(&log.state, (&p1(), log.nodes[0]), &seen, VoterTime(0), password);
    proposed.iter().any(|entry| matches!(entry, Command::ChangeReplication { change: Change::Seed { .. }, .. }))
}

#[test]
fn a_standalone_node_creates_no_database_by_itself_after_the_lost_node_is_unlisted() {
    let mut log = gone_standalone(&Log::with_database());
    log.say(log.redefinition(database("[\"n1\"]", "")));
    log.has_on_disk(0, Content::Empty);
    assert!(!seeds(&log));
    log.state.standalone = None;
    assert!(seeds(&log));
}

#[test]
fn an_empty_node_creates_no_database_by_itself_while_a_listed_node_is_no_member() {
    let mut log = Log::with_database();
    (0..2).for_each(|at| log.has_on_disk(at, Content::Empty));
    assert!(seeds(&log));
    // As after force-standalone, when the database is on the lost node.
    log.state.nodes.remove(&log.nodes[1]);
    assert!(!seeds(&log));
    let view = package_view(&log.state, &p1()).unwrap();
    assert!(view.state == StateWord::Awaiting && view.reason.contains("no member has data"), "{}", view.reason);
}

#[test]
fn a_database_is_created_only_if_every_node_is_known_to_be_empty() {
    let mut log = Log::with_database();
    let initializes = |log: &Log| orders(&log.state, &p1(), log.nodes[0]).unwrap().initialize;
    log.has_on_disk(0, Content::Empty);
    log.say(log.seed(0, false));
    assert!(!initializes(&log), "n2 has not reported yet");
    log.has_on_disk(1, Content::Data { dataset: 7, id: None });
    let view = package_view(&log.state, &p1()).unwrap();
    assert!(!initializes(&log) && view.state == StateWord::Awaiting && view.reason.contains("n1 has no data"));
    log.has_on_disk(1, Content::Empty);
    assert!(initializes(&log));
    assert!(orders(&log.state, &p1(), log.nodes[1]).unwrap().state.is_none(), "n2 is left alone");
}

#[test]
fn the_last_copy_in_sync_cannot_be_removed_unlisted_or_overridden_silently() {
    let mut log = Log::with_database();
    let token = log.promote_first();
    log.release(0, token, ReleaseOutcome::Stopped);
    let drop = Change::Drop { node: log.nodes[0], is_unfit: true, why: String::new() };
    for (command, why) in [
        (Command::RemoveNode { node: node_name(0) }, "the only current data of 'p1' is on n1"),
        (log.redefinition(database("[\"n2\", \"n3\"]", "")), "the only current data of 'p1' is on n1"),
        (log.redefinition(package("p1", "10.0.0.100", &[0, 1])), "run `pkgctl halt p1` first"),
        (log.change(drop), "the only one that is in sync"),
        (log.seed(1, false), "--accept-loss"),
    ] {
        let refusal = log.refused(command).to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
    log.say(log.seed(1, true));
    log.assign(1);
    assert!(orders(&log.state, &p1(), log.nodes[0]).unwrap().rebuild.is_some_and(|rebuild| rebuild.replace));
}

/// The database of [`Log::with_database`], with other keys in place of its `cluster`.
fn located(keys: &str) -> Package {
    let text = format!("name = 'p1'\nnodes = ['n1', 'n2']\n[[resource]]\nkind = 'postgresql'\n{keys}");
    crate::package::parse("p1", &text).unwrap()
}

#[test]
fn a_running_database_keeps_its_data_directory() {
    let (mut log, _) = Log::with_replica(crate::engine::Level::EIGHTH);
    for keys in ["cluster = '17/main'", "cluster = '15/next'", "data = '/srv/db'\nbin = '/usr/bin'"] {
        let refusal = log.refused(log.redefinition(located(keys))).to_string();
        assert!(refusal.contains("docs/guides/postgresql-upgrade.md"), "{refusal}");
    }
    let same =
        located("data = '/var/lib/postgresql/15/main'\nbin = '/opt/15.9/bin'\nconfig = '/etc/postgresql/15/main'");
    assert!(matches!(log.say(log.redefinition(same)), Reply::Revision(_)));
}

#[test]
fn a_database_that_has_never_had_a_primary_can_get_another_cluster() {
    let mut log = Log::with_database();
    log.say(Command::RaiseLevel { to: crate::engine::Level::EIGHTH });
    assert!(matches!(log.say(log.redefinition(located("cluster = '17/main'"))), Reply::Revision(_)));
}

#[test]
fn below_level_8_another_cluster_is_refused_in_a_plan_but_replays() {
    let (mut log, _) = Log::with_replica(crate::engine::Level::SEVENTH);
    let new = located("cluster = '17/main'");
    let batch = crate::engine::apply::batch::Batch { define: vec![new.clone()], delete: Vec::new(), force: true };
    let plan = crate::engine::apply::batch::plan(log.state.clone(), &batch);
    assert!(plan.problems[&p1()].contains("docs/guides/postgresql-upgrade.md"), "{plan:?}");
    assert!(matches!(log.say(log.redefinition(new)), Reply::Revision(_)));
}

#[test]
fn force_standalone_remembers_a_stale_copy() {
    for is_in_sync in [false, true] {
        let mut log = Log::with_database();
        log.say(Command::RaiseLevel { to: crate::engine::Level::FIFTH });
        log.say(log.seed(1, false));
        let token = log.assign(1);
        log.say(log.change(Change::Claim { binding: Binding { token, id: 1 }, copy: CopyId(1), dataset: 7 }));
        if is_in_sync {
            let node = log.nodes[0];
            let following = log.state.replication[&p1()].claim.unwrap().index;
            log.say(log.change(Change::Join { node, copy: CopyId(2), following, rebuilt: LogIndex(0) }));
            log.say(log.change(Change::Admit { node }));
        }
        let mut log = gone_standalone(&log);
        if !is_in_sync {
            let refusal = log.refused(log.seed(0, false)).to_string();
            assert!(refusal.contains("was stale") && refusal.contains("--accept-loss"), "{refusal}");
        }
        log.say(log.seed(0, !is_in_sync));
        assert!(log.state.copy_history.values().all(|history| history.stale.is_empty()));
    }
}

#[test]
fn a_target_needs_the_final_position_only_while_the_last_primary_can_resume() {
    let (mut log, token) = Log::with_replica(crate::engine::Level::FIFTH);
    let target = log.nodes[1];
    log.say(log.change(Change::Demoted { token, position: Some(100) }));
    log.release(0, token, ReleaseOutcome::Stopped);
    let token = log.assign(1);
    let claims = |state: &State, current| {
        let seen = Observation {
            role: Role::Replica,
            content: Content::Data { dataset: 7, id: Some(CopyId(2)) },
            binding: Some(Binding { token, id: 2 }),
            positions: Some(Positions { current, is_replay_idle: true, ..Positions::default() }),
            ..Observation::default()
        };
        let commands = Monitor::default().decide(state, (&p1(), target), &seen, VoterTime(0), || unreachable!());
        let claims =
            commands.iter().any(|it| matches!(it, Command::ChangeReplication { change: Change::Claim { .. }, .. }));
        assert_eq!(promotion_blocker(state, &p1(), target, &seen).is_none(), claims);
        claims
    };
    assert!(claims(&log.state, 100) && !claims(&log.state, 99));
    let primary = log.nodes[0];
    log.state.sessions.retain(|_, session| session.node != primary);
    assert!(claims(&log.state, 99));
}

#[test]
fn a_replica_is_dropped_before_its_shutdown_unless_the_primary_shuts_down_too() {
    let (mut log, token) = Log::with_replica(Level::PROGRAM);
    let is_dropped = |log: &Log| {
        let binding = log.group().primary().map(|claim| claim.binding);
        assert_eq!(binding.map(|binding| binding.token), Some(token));
        let seen = Observation {
            role: Role::Primary,
            binding,
            positions: Some(Positions::default()),
            ..Observation::default()
        };
        let commands =
            Monitor::default().decide(&log.state, (&p1(), log.nodes[0]), &seen, VoterTime(0), || unreachable!());
        let is_dropped =
            commands.iter().any(|it| matches!(it, Command::ChangeReplication { change: Change::Drop { .. }, .. }));
        assert_eq!(log.group().awaits_drop(log.nodes[1]), is_dropped);
        is_dropped
    };
    for (node, stops, expected) in [(1, false, false), (1, true, true), (0, true, false)] {
        let session = log.state.session_of(log.nodes[node]).unwrap();
        log.say(Command::ReportShutdown { session, ends: true, stops });
        assert_eq!(is_dropped(&log), expected, "node {node}, stops: {stops}");
    }
}

#[test]
fn a_replica_is_dropped_for_its_own_stall_but_not_while_the_primary_hangs() {
    let mut log = Log::with_database();
    let token = log.promote_first();
    let following = log.state.replication[&p1()].claim.unwrap().index;
    log.say(log.change(Change::Join { node: log.nodes[1], copy: CopyId(2), following, rebuilt: LogIndex(0) }));
    let mut monitor = Monitor::default();
    let mut is_dropped = |seen: &Observation, second: u64| {
        let now = VoterTime(second * 1_000_000_000);
        let commands = monitor.decide(&log.state, (&p1(), log.nodes[0]), seen, now, || unreachable!());
        commands.iter().any(|command| matches!(command, Command::ChangeReplication { change: Change::Drop { .. }, .. }))
    };
    let behind = |flushed| Positions {
        current: 100,
        followers: [(CopyId(2), Follower { flushed, replayed: 0 })].into(),
        ..Positions::default()
    };
    let mut seen =
        Observation { role: Role::Primary, binding: Some(Binding { token, id: 1 }), ..Observation::default() };

    // The primary hangs after a reading with progress, and after one without.
    for (flushed, from) in [(50, 0), (60, 20), (60, 40)] {
        seen.record(behind(flushed));
        assert!((from..from + 20).all(|second| !is_dropped(&seen, second)));
    }
    for (second, expected) in [(60, false), (61, false), (62, false), (63, true)] {
        seen.record(behind(70));
        assert_eq!(is_dropped(&seen, second), expected, "at second {second}");
    }
}

#[test]
fn a_stopped_asynchronous_primary_does_not_start_while_a_dropped_replica_may_have_the_data() {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: crate::engine::Level::SEVENTH });
    let text =
        "name = 'p1'\nnodes = ['n1', 'n2']\n[[resource]]\nkind = 'script'\nscript = '/bin/true'\nreplication = 'async'";
    log.say(log.redefinition(crate::package::parse("p1", text).unwrap()));
    log.run();
    log.promote_first();
    let [primary, replica] = [log.nodes[0], log.nodes[1]];
    let data = |id| Content::Data { dataset: 0, id: Some(CopyId(id)) };
    let following = log.state.replication[&p1()].claim.unwrap().index;
    log.has_on_disk(1, data(2));
    log.say(log.change(Change::Join { node: replica, copy: CopyId(2), following, rebuilt: LogIndex(0) }));
    log.say(log.expire(1, &[0, 2], Vec::new()));
    let drop = Change::Drop { node: replica, is_unfit: false, why: "its node is down".to_owned() };
    assert_eq!(log.say(log.change(drop)), Reply::Done);
    let must_wait = |log: &Log| orders(&log.state, &p1(), primary).unwrap().is_followed;

    // The controller that stops the unhealthy service reports the old id, and its successor a new one.
    for id in [1, 3] {
        log.has_on_disk(0, data(id));
        assert!(must_wait(&log), "copy {id}");
    }
    log.has_on_disk(1, data(4));
    assert!(!must_wait(&log), "the replica has restarted too");
}

#[test]
fn the_password_is_not_printed() {
    let mut log = Log::with_database();
    log.promote_first();
    assert!(!format!("{:?} {:?}", log.seed(0, false), log.state.replication).contains("secret"));
}

fn any_change() -> impl Strategy<Value = Change> {
    let number = || prop_oneof![8 => 0..16u64, 1 => Just(u64::MAX)];
    (0..7, number(), number(), any::<bool>()).prop_map(|(which, first, second, flag)| {
        let node = NodeId(first);
        let copy = CopyId(second % 3);
        let index = LogIndex(second);
        match which {
            0 => Change::Seed { node, accept_loss: flag, password: Password("other".to_owned()) },
            1 => Change::Claim { binding: Binding { token: Token(first), id: second }, copy, dataset: 7 },
            2 => Change::Join { node, copy, following: index, rebuilt: index },
            3 => Change::Admit { node },
            4 => Change::Drop { node, is_unfit: flag, why: "test".to_owned() },
            5 => Change::Rebuild { node, replace: flag },
            _ => Change::Progress { floor: second, lags: [(node, second)].into() },
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_changes_never_panic_or_empty_the_in_sync_set(changes in prop::collection::vec(any_change(), 1..60)) {
        let mut log = Log::with_database();
        log.promote_first();
        for change in changes {
            // `Log::apply` checks that a refusal changes nothing.
            let _ = log.apply(log.change(change));
            let group = crate::engine::replication::Group::of(&log.state, &log.state.packages[&p1()]).unwrap();
            prop_assert!(group.in_sync().next().is_some());
        }
    }
}

#[test]
fn only_a_loss_of_quorum_makes_a_replica_wait_for_the_last_primary() {
    let (mut log, _) = Log::with_replica(crate::engine::Level::FIFTH);
    let [primary, replica] = [log.nodes[0], log.nodes[1]];
    let awaited = |log: &Log, after: u64| {
        log.group().awaited_primary(replica, WallMillis(log.state.well_since[&replica].0 + after))
    };
    log.state.well_since.insert(replica, WallMillis(0));
    assert_eq!(awaited(&log, 0), None, "the replica has kept its lease");
    log.register(1, log.state.session_of(replica));
    assert_eq!([0, 1999, 2000].map(|after| awaited(&log, after)), [Some(primary), Some(primary), None]);
    assert_eq!(log.group().first_after_lease_loss(), None);
    log.register(0, log.state.session_of(primary));
    assert_eq!(log.group().first_after_lease_loss(), Some(primary));
    log.state.two_node.on = true;
    assert_eq!(awaited(&log, 0), None, "the survivor of a pair");
}

#[test]
fn a_moved_copy_regains_its_standing_only_between_a_graceful_halt_and_the_next_claim() {
    let (mut log, token) = Log::with_replica(crate::engine::Level::SIXTH);
    let replica = log.nodes[1];
    let adopt = |log: &Log| log.change(Change::Adopt { node: replica, copy: CopyId(9) });
    let assert_refused = |log: &mut Log, command, why: &str| {
        let refusal = log.refused(command).to_string();
        assert!(refusal.contains(why) && !refusal.contains("--accept-loss"), "{refusal}");
    };
    let halt = |log: &mut Log, token, position| {
        log.stop(StopScope::Everywhere);
        log.say(log.change(Change::Demoted { token, position }));
        log.release(0, token, ReleaseOutcome::Stopped);
        log.state.unconfirmed_halts.clear();
    };
    let command = adopt(&log);
    assert_refused(&mut log, command, "is not halted");
    halt(&mut log, token, Some(100));

    log.has_on_disk(1, Content::Data { dataset: 7, id: None });
    log.say(log.change(Change::Drop { node: replica, is_unfit: true, why: String::new() }));
    let command = log.seed(1, false);
    assert_refused(&mut log, command, "pkgctl replica adopt p1 --node n2");
    log.say(adopt(&log));
    assert_eq!((log.group().obstacle(replica), log.group().advice_if_moved(replica)), (None, None));
    assert_eq!(log.say(adopt(&log)), Reply::Already);
    log.has_on_disk(1, Content::Data { dataset: 7, id: Some(CopyId(2)) });
    assert!(log.group().obstacle(replica).and(log.group().advice_if_moved(replica)).is_some(), "the old disk is back");

    log.run();
    let token = log.assign(0);
    log.say(log.change(Change::Resume { binding: Binding { token, id: 2 }, copy: CopyId(1) }));
    assert_eq!(log.group().history().graceful_stop, None);
    halt(&mut log, token, None);
    let command = adopt(&log);
    assert_refused(&mut log, command, "no graceful stop");
}

#[test]
fn a_completed_rebuild_does_not_prevent_the_adoption_of_a_copy_that_never_joins() {
    let (mut log, token) = Log::with_replica(crate::engine::Level::SIXTH);
    let node = log.nodes[1];
    log.say(log.change(Change::Rebuild { node, replace: true }));
    log.stop(StopScope::Everywhere);
    log.say(log.change(Change::Demoted { token, position: Some(100) }));
    log.release(0, token, ReleaseOutcome::Stopped);
    log.state.unconfirmed_halts.clear();
    log.say(log.change(Change::Adopt { node, copy: CopyId(9) }));
    assert!(log.group().obstacle(node).is_some(), "it stays stale");
}

#[test]
fn a_standby_is_adopted_only_in_place_of_a_stopped_stale_copy_of_a_running_database() {
    let (mut log, token) = Log::with_replica(Level::SEVENTH);
    let node = log.nodes[1];
    let assert_refused = |log: &mut Log, at: usize, why: &str| {
        let refusal = log.refused(log.change(Change::AdoptStandby { node: log.nodes[at] })).to_string();
        assert!(refusal.contains(why), "{refusal}");
    };
    let report_controller = |log: &mut Log, report| {
        log.say(Command::ReportLocalHealth { package: p1(), node, report, steps: Vec::new() });
    };
    assert_refused(&mut log, 0, "is a current copy already");
    assert_refused(&mut log, 1, "is a current copy already");
    assert_refused(&mut log, 2, "add it to 'nodes'");

    log.say(log.change(Change::Drop { node, is_unfit: true, why: String::new() }));
    let running =
        LocalReport { condition: LocalHealth::Healthy, since: WallMillis(0), resources: vec![], note: String::new() };
    report_controller(&mut log, Some(running));
    assert_refused(&mut log, 1, "run `pkgctl stop p1 --node n2` first");
    report_controller(&mut log, None);
    assert_eq!(log.say(log.change(Change::AdoptStandby { node })), Reply::Done);
    assert!(log.group().obstacle(node).is_some(), "it stays stale");

    let sessions = log.state.sessions.clone();
    log.state.sessions.retain(|_, session| session.node != node);
    assert!(log.group().standby_adoption(node).is_err_and(|why| why.contains("the node is down")));
    log.state.sessions = sessions;
    log.release(0, token, ReleaseOutcome::Stopped);
    assert_refused(&mut log, 1, "has no running primary");
}

#[test]
fn the_adoption_of_a_standby_needs_level_7() {
    let mut log = Log::with_database();
    log.say(Command::RaiseLevel { to: Level::SIXTH });
    log.promote_first();
    let node = log.nodes[1];
    assert_eq!(log.change(Change::AdoptStandby { node }).level(), Level::SEVENTH);
    log.say(Command::RaiseLevel { to: Level::SEVENTH });
    assert!(log.group().adoption(node).is_ok());
}

#[test]
fn only_an_operator_has_an_adopted_copy_overwritten_before_its_admission() {
    let mut log = Log::with_database();
    log.say(Command::RaiseLevel { to: Level::SEVENTH });
    log.promote_first();
    let node = log.nodes[1];
    let proposes_rebuild = |log: &Log| {
        let content = Content::Data { dataset: 7, id: Some(CopyId(2)) };
        let seen = Observation { content, needs_rebuild: true, ..Observation::default() };
        let commands = Monitor::default().decide(&log.state, (&p1(), node), &seen, VoterTime(0), || unreachable!());
        commands.iter().any(|it| matches!(it, Command::ChangeReplication { change: Change::Rebuild { .. }, .. }))
    };
    let following = log.state.replication[&p1()].claim.unwrap().index;
    let join = Change::Join { node, copy: CopyId(2), following, rebuilt: LogIndex(0) };
    let drop = Change::Drop { node, is_unfit: true, why: String::new() };
    let commit = |log: &mut Log, change: &Change| assert_eq!(log.say(log.change(change.clone())), Reply::Done);

    for change in [&Change::AdoptStandby { node }, &join, &drop] {
        commit(&mut log, change);
    }
    assert!(!proposes_rebuild(&log));
    let refusal = log.refused(log.change(Change::Rebuild { node, replace: false })).to_string();
    assert!(refusal.contains("only an operator"), "{refusal}");

    commit(&mut log, &Change::Rebuild { node, replace: true });
    assert!(!log.group().is_being_adopted(node));
    commit(&mut log, &Change::AdoptStandby { node });
    assert!(orders(&log.state, &p1(), node).unwrap().rebuild.is_none(), "the permission is withdrawn");

    for change in [&join, &Change::Admit { node }, &drop] {
        commit(&mut log, change);
    }
    assert!(proposes_rebuild(&log));
}

#[test]
fn a_removal_waits_if_the_other_copy_fails_after_it_was_accepted() {
    let (mut log, token) = Log::with_replica(crate::engine::Level::EIGHTH);
    let (leaving, other) = (log.nodes[0], log.nodes[1]);
    log.release(0, token, ReleaseOutcome::Stopped);
    log.state.leaving.insert(leaving);
    let waits = |log: &Log| plan(&log.state, &Observations::default()).waits.map_or_default(|waits| waits.why);
    assert!(!waits(&log).contains("only current data"), "{}", waits(&log));
    log.say(log.change(Change::Drop { node: other, is_unfit: true, why: String::new() }));
    let why = waits(&log);
    assert!(why.contains("the only current data of 'p1' is on n1") && why.contains("remove n1 --undo"), "{why}");
}
