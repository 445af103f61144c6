//! Fencing: which packages must wait for it, and what ends the wait.

use std::assert_matches;

use super::*;
use crate::engine::membership::fence::{
    Awaiting, FenceAction, FenceDevice, FenceOutcome, LeveledDevice, TIMEOUT_DEFAULT,
};
use crate::package::FilesystemResource;

fn device() -> FenceDevice {
    let options = [("passwd".to_owned(), "hunter2".to_owned())].into();
    let agent = "/usr/sbin/fence_x".to_owned();
    FenceDevice { agent, options, action: FenceAction::Off, timeout: TIMEOUT_DEFAULT, delay: Millis(0) }
}

/// Node 0 has a fence device, its session has expired, and p1 awaits fencing.
fn waiting() -> (Log, SessionId) {
    let mut log = Log::three();
    log.run();
    log.say(Command::SetFence { node: node_name(0), device: device() });
    let session = log.sessions[0];
    log.assign(0);
    let expiry = log.expire(0, &[1, 2], vec![]);
    assert_eq!(log.say(expiry), Reply::Done);
    let awaiting = Awaiting { node: log.nodes[0], session, since: WallMillis(0), limit: None };
    log.state.awaiting.insert(p1(), awaiting);
    (log, session)
}

/// Redefines p1 with or without an unfenced filesystem.
fn redefine(log: &mut Log, unenforced: bool) {
    let mut definition = package("p1", "10.0.0.100", &[0, 1]);
    if unenforced {
        let device = "/dev/sdz".to_owned();
        let mount = "/srv/z".to_owned();
        let filesystem = "ext4".to_owned();
        let kind = FilesystemResource { device, mount, filesystem, options: vec![], fsck: false, unfenced: true };
        let resource = Resource {
            name: ResourceName::new("filesystem").unwrap(),
            kind: Kind::Filesystem(kind),
            ..definition.resources[0].clone()
        };
        definition.resources.push(resource);
    }
    let replaces = Some(log.state.packages[&p1()].revision);
    let reply = log.say(Command::DefinePackage { definition, replaces });
    assert_matches!(reply, Reply::Revision(_));
}

#[test]
fn an_owner_that_takes_over_during_an_update_is_fenced_for_the_previous_definition() {
    let (mut log, token) = unenforced();
    log.say(Command::RaiseLevel { to: Level::THIRD });
    redefine(&mut log, false);
    log.release(0, token, ReleaseOutcome::Stopped);
    let token = log.assign(0);
    let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
    assert_matches!(log.refused(moving), Rejected::AwaitsFencing { .. });
}

/// Node 0 has a fence device and owns p1, which has an unfenced filesystem.
fn unenforced() -> (Log, Token) {
    let mut log = Log::three();
    redefine(&mut log, true);
    log.run();
    log.say(Command::SetFence { node: node_name(0), device: device() });
    let token = log.assign(0);
    (log, token)
}

#[test]
fn a_reported_escape_lowers_the_guarantee_and_the_takeover_waits_even_if_it_is_withdrawn() {
    use crate::engine::lifecycle::containment::{ContainmentReport, Hazard, HazardClass};
    let mut log = Log::three();
    log.run();
    log.say(Command::SetFence { node: node_name(0), device: device() });
    let token = log.assign(0);
    let node = log.nodes[0];
    let resource = log.state.packages[&p1()].definition.resources[1].clone();
    let hazard = Hazard { class: HazardClass::Uncontained, resource: resource.name.clone(), message: "escaped".into() };
    for (hazards, guarantee) in [([hazard].into(), "none"), ([].into(), "kernel")] {
        let report = ContainmentReport { hazards, ..ContainmentReport::default() };
        assert_eq!(log.say(Command::ReportContainment { package: p1(), node, report }), Reply::Done);
        assert_eq!(log.state.guarantee(&log.state.packages[&p1()], &resource).word(), guarantee);
        let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
        assert_matches!(log.refused(moving), Rejected::AwaitsFencing { .. });
    }
}

#[test]
fn expiry_starts_the_fencing_wait_and_refuses_an_early_takeover() {
    let (mut log, token) = unenforced();
    let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
    assert_matches!(log.refused(moving), Rejected::AwaitsFencing { .. });
    let plain = log.expire(0, &[1, 2], vec![]);
    assert_eq!(log.say(plain), Reply::Done);
    let awaiting = log.state.awaiting[&p1()];
    assert_eq!((awaiting.node, awaiting.session), (log.nodes[0], log.sessions[0]));
    assert_matches!(log.refused(assign(&log)), Rejected::AwaitsFencing { .. });
}

#[test]
fn takeover_does_not_wait_without_a_device_or_an_unenforced_resource() {
    let (mut log, token) = unenforced();
    log.say(Command::DeleteFence { node: node_name(0) });
    let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
    assert_eq!(log.say(moving), Reply::Done);
    let mut log = Log::three();
    log.run();
    log.say(Command::SetFence { node: node_name(0), device: device() });
    let token = log.assign(0);
    let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
    assert_eq!(log.say(moving), Reply::Done);
}

#[test]
fn an_owner_of_an_older_unenforced_definition_must_still_be_fenced() {
    let (mut log, token) = unenforced();
    redefine(&mut log, false);
    let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
    assert_matches!(log.refused(moving), Rejected::AwaitsFencing { .. });
    // The next ownership runs only the new definition.
    log.release(0, token, ReleaseOutcome::Stopped);
    let token = log.assign(0);
    let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
    assert_eq!(log.say(moving), Reply::Done);
}

#[test]
fn manual_fencing_makes_automatic_fencing_unnecessary() {
    let (mut log, token) = unenforced();
    log.say(Command::OrderFence { node: node_name(0), action: FenceAction::Off, force: true });
    log.say(begin(&log));
    let done = end(&log, fenced(&log));
    assert_eq!(log.say(done), Reply::Done);
    let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
    assert_eq!(log.say(moving), Reply::Done);
}

#[test]
fn superseding_a_session_requires_no_fencing() {
    let (mut log, _) = unenforced();
    let old = log.sessions[0];
    log.register(0, Some(old));
    assert!(log.state.awaiting.is_empty());
    assert_matches!(log.say(assign(&log)), Reply::Token(_));
}

fn begin(log: &Log) -> Command {
    let node = log.nodes[0];
    let after = log.state.fencing.get(&node).map_or_default(|f| f.begun);
    Command::BeginFence { node, after, why: "p1 waits".to_owned() }
}

fn end(log: &Log, outcome: FenceOutcome) -> Command {
    let node = log.nodes[0];
    Command::EndFence { node, begun: log.state.fencing.get(&node).map_or_default(|f| f.begun), outcome }
}

fn fenced(log: &Log) -> FenceOutcome {
    FenceOutcome::Fenced { action: FenceAction::Off, by: log.nodes[1] }
}

fn assign(log: &Log) -> Command {
    let last = log.state.packages[&p1()].last_token;
    Command::Assign { package: p1(), last, session: log.sessions[1], why: "why".into() }
}

#[test]
fn a_waiting_package_is_not_assigned_until_its_old_owner_is_fenced() {
    let (mut log, _) = waiting();
    let before = log.next();
    assert_matches!(log.refused(assign(&log)), Rejected::AwaitsFencing { .. });
    assert_eq!(log.say(begin(&log)), Reply::Done);
    assert_matches!(log.refused(assign(&log)), Rejected::AwaitsFencing { .. });
    let failed = end(&log, FenceOutcome::Failed { why: "no route".to_owned() });
    assert_eq!(log.say(failed), Reply::Done);
    assert_matches!(log.refused(assign(&log)), Rejected::AwaitsFencing { .. });
    assert!(log.state.fence_wait(&p1()).unwrap().contains("no route"));
    log.say(begin(&log));
    let done = end(&log, fenced(&log));
    assert_eq!(log.say(done), Reply::Done);
    assert_matches!(log.say(assign(&log)), Reply::Token(_));
    assert_eq!(log.event_kinds(before), ["fencing", "fence_failed", "fencing", "fenced", "unowned", "assigned"]);
}

#[test]
fn the_result_of_a_superseded_attempt_is_refused() {
    let (mut log, _) = waiting();
    log.say(begin(&log));
    let first = end(&log, fenced(&log));
    let old = begin(&log);
    log.say(begin(&log));
    assert_matches!(log.refused(first), Rejected::Invalid(_));
    assert_matches!(log.refused(old), Rejected::Invalid(_), "two leaders do not both begin");
    assert!(log.state.awaiting.contains_key(&p1()));
}

#[test]
fn a_confirmation_ends_the_wait_and_is_refused_if_no_package_waits() {
    let (mut log, _) = waiting();
    let confirm = || Command::ConfirmFence { node: node_name(0) };
    assert_eq!(log.say(confirm()), Reply::Done);
    assert_matches!(log.say(assign(&log)), Reply::Token(_));
    assert_matches!(log.refused(confirm()), Rejected::NobodyWaits { .. });
}

#[test]
fn a_new_session_of_the_node_itself_ends_the_wait() {
    let (mut log, _) = waiting();
    log.say(begin(&log));
    log.register(0, None);
    assert!(log.state.awaiting.is_empty());
    assert!(log.state.fencing.is_empty(), "nobody waits for the attempt");
    assert_matches!(log.say(assign(&log)), Reply::Token(_));
}

#[test]
fn success_proves_nothing_of_a_session_that_began_after_the_attempt() {
    let (mut log, _) = waiting();
    log.say(begin(&log));
    let done = end(&log, fenced(&log));
    let node = log.nodes[0];
    let later = Awaiting { node, session: SessionId(log.next().0 + 1), since: WallMillis(0), limit: None };
    log.state.awaiting.insert(p1(), later);
    assert_eq!(log.say(done), Reply::Done);
    assert!(log.state.awaiting.contains_key(&p1()));
    assert!(log.state.fenced[&node].0 < later.session.0);
}

#[test]
fn a_package_that_waits_is_not_deleted_and_its_node_not_removed() {
    let (mut log, _) = waiting();
    log.stop(StopScope::Everywhere);
    let revision = log.state.packages[&p1()].revision;
    let delete = Command::DeletePackage { package: p1(), revision };
    assert_matches!(log.refused(delete.clone()), Rejected::AwaitsFencing { .. });
    let remove = Command::RemoveNode { node: node_name(0) };
    assert_matches!(log.refused(remove.clone()), Rejected::FenceFirst { .. });
    log.say(Command::ConfirmFence { node: node_name(0) });
    assert_matches!(log.say(remove), Reply::Node(_));
    assert_eq!(log.say(delete), Reply::Done);
}

#[test]
fn fencing_a_live_node_requires_force_and_a_device() {
    let mut log = Log::three();
    let order = |force| Command::OrderFence { node: node_name(0), action: FenceAction::Reboot, force };
    assert_matches!(log.refused(order(true)), Rejected::NoFenceDevice { .. });
    assert_matches!(log.refused(begin(&log)), Rejected::Invalid(_), "nobody asked for it");
    log.say(Command::SetFence { node: node_name(0), device: device() });
    assert_matches!(log.refused(order(false)), Rejected::FenceLives { .. });
    assert_eq!(log.say(order(true)), Reply::Done);
    assert_eq!(log.state.fence_action(log.nodes[0]), Some(FenceAction::Reboot));
    log.say(begin(&log));
    let failed = end(&log, FenceOutcome::Failed { why: "x".to_owned() });
    log.say(failed);
    assert!(log.state.to_be_fenced().is_empty(), "an order is tried once");
}

#[test]
fn a_failed_manual_attempt_does_not_count_as_an_automatic_one() {
    let (mut log, _) = waiting();
    let node = log.nodes[0];
    let order = || Command::OrderFence { node: node_name(0), action: FenceAction::Off, force: true };
    let fail = |log: &mut Log| {
        let failed = end(log, FenceOutcome::Failed { why: "no route".to_owned() });
        assert_eq!(log.say(failed), Reply::Done);
        log.state.fencing[&node].clone()
    };
    log.say(order());
    log.say(begin(&log));
    let ordered = fail(&mut log);
    assert_eq!((ordered.failures, ordered.ordered), (0, None));
    assert!(log.state.fence_wait(&p1()).unwrap().contains("automatic attempts continue"));
    log.say(begin(&log));
    assert_eq!(fail(&mut log).failures, 1);
    assert!(log.state.fence_wait(&p1()).unwrap().contains("attempt 1 failed: no route"));
    // The order arrives during an automatic attempt, whose failure must not consume it.
    log.say(begin(&log));
    log.say(order());
    let automatic = fail(&mut log);
    assert_eq!((automatic.failures, automatic.ordered), (2, Some(FenceAction::Off)));
    log.say(begin(&log));
    let ordered = fail(&mut log);
    assert_eq!((ordered.failures, ordered.ordered), (2, None));
}

#[test]
fn an_order_outlasts_a_successful_attempt_with_the_other_action_from_level_3() {
    for (level, action, remains) in [
        (Level::SECOND, FenceAction::Reboot, false),
        (Level::THIRD, FenceAction::Reboot, true),
        (Level::THIRD, FenceAction::Off, false),
    ] {
        let (mut log, _) = waiting();
        log.say(Command::RaiseLevel { to: level });
        log.say(begin(&log));
        log.say(Command::OrderFence { node: node_name(0), action, force: false });
        assert_eq!(log.say(end(&log, fenced(&log))), Reply::Done);
        assert!(log.state.awaiting.is_empty(), "the package need not wait for the order");
        assert_eq!(log.state.to_be_fenced().contains(&log.nodes[0]), remains, "{level:?}, {action:?}");
    }
}

#[test]
fn no_secret_of_a_device_is_in_the_ledger() {
    let (log, _) = waiting();
    assert!(log.state.events.iter().all(|event| !event.why.to_string().contains("hunter2")));
    assert!(!format!("{:?}", log.state).contains("hunter2"));
}

#[test]
fn an_invalid_device_is_refused_with_all_its_problems() {
    let mut log = Log::three();
    let bad = FenceDevice { agent: "x".to_owned(), timeout: Millis(0), ..device() };
    let Rejected::Invalid(why) = log.refused(Command::SetFence { node: node_name(0), device: bad }) else { panic!() };
    assert_eq!(why.lines().count(), 2, "{why}");
    let stranger = Command::SetFence { node: NodeName::new("zz").unwrap(), device: device() };
    assert_matches!(log.refused(stranger), Rejected::NoSuchNode { .. });
    assert_eq!(log.say(Command::DeleteFence { node: node_name(0) }), Reply::Already);
}

#[test]
fn added_devices_are_ordered_by_level_and_outlive_a_change_of_the_first() {
    let add = |level, plug: &str, password: &str| {
        let options = [("plug", plug), ("passwd", password)].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let device = FenceDevice { options: options.into(), ..device() };
        Command::AddFence { node: node_name(0), added: LeveledDevice { level, device } }
    };
    let mut log = Log::three();
    log.state.level = crate::engine::Level::THIRD;
    assert_matches!(log.refused(add(1, "a", "old")), Rejected::NoFenceDevice { .. });
    log.say(Command::SetFence { node: node_name(0), device: device() });
    let replies = [add(2, "c", "x"), add(1, "b", "old"), add(1, "b", "new"), add(1, "b", "new")].map(|it| log.say(it));
    assert_eq!(replies, [Reply::Done, Reply::Done, Reply::Done, Reply::Already]);
    assert_matches!(log.refused(add(0, "d", "x")), Rejected::Invalid(_));
    let Command::AddFence { node, added } = add(1, "b", "other") else { unreachable!() };
    assert_matches!(log.refused(Command::SetFence { node, device: added.device }), Rejected::Invalid(_));
    log.state.fenced.insert(log.nodes[0], log.state.applied);
    log.say(Command::SetFence { node: node_name(0), device: FenceDevice { delay: Millis(1), ..device() } });
    assert!(log.state.fenced.is_empty(), "the success of a replaced device proves nothing");
    let stored = log.state.fence_topology(log.nodes[0]);
    let stored: Vec<_> = stored.iter().map(|one| (one.level, one.device.options["passwd"].as_str())).collect();
    assert_eq!(stored, [(1, "hunter2"), (1, "new"), (2, "x")]);
    log.say(Command::DeleteFence { node: node_name(0) });
    assert_eq!(log.state.fence_topology(log.nodes[0]), []);
}

#[test]
fn without_a_device_the_resources_decide_the_wait_from_level_eight() {
    use crate::engine::lifecycle::containment::{ContainmentReport, Hazard, HazardClass};
    use crate::engine::membership::fence::wait::TakeoverWait::{Confirmation, Stop};
    const FILESYSTEM: &str = "kind = 'filesystem'\ndevice = '/dev/sdz'\nmount = '/srv/z'\ntype = 'xfs'\n";
    const NFS: &str = "kind = 'network_mount'\nsource = 'nas:/z'\nmount = '/srv/z'\ntype = 'nfs4'\n";
    const SCRIPT: &str = "kind = 'script'\nname = 'service'\nstop_timeout = '7s'\n";
    const HOOK: &str = "hooks = [{ when = ['owner'], command = ['/x'] }]";
    for (resource, has_no_process, expected) in [
        (format!("{FILESYSTEM}unfenced = true"), false, Some(Confirmation)),
        (format!("{FILESYSTEM}unfenced = true\nfailover_without_fencing = true"), false, None),
        (format!("{FILESYSTEM}unfenced = true\noptions = ['ro']"), false, None),
        (format!("kind = 'lun'\ndevice = '/dev/sdz'\n[[resource]]\n{FILESYSTEM}"), false, None),
        (format!("{NFS}unfenced = true"), false, Some(Confirmation)),
        (format!("{NFS}options = ['ro']"), false, None),
        ("kind = 'volume_group'\ngroup = 'vg1'\nunfenced = true".to_owned(), false, Some(Confirmation)),
        (format!("{SCRIPT}script = '/x'"), false, None),
        (format!("{SCRIPT}script = '/x'"), true, Some(Stop(Millis::from_secs(7)))),
        (format!("{SCRIPT}script = '/x'\nunfenced = true"), true, None),
        (format!("{SCRIPT}{HOOK}\nharmless = true"), true, None),
    ] {
        let mut log = Log::three();
        log.say(Command::RaiseLevel { to: Level::PROGRAM });
        let text = format!("name = 'p1'\nnodes = ['{}', '{}']\n[[resource]]\n{resource}", node_name(0), node_name(1));
        let definition = crate::package::parse("p1", &text).unwrap();
        let replaces = Some(log.state.packages[&p1()].revision);
        assert_matches!(log.say(Command::DefinePackage { definition, replaces }), Reply::Revision(_));
        log.run();
        let token = log.assign(0);
        let node = log.nodes[0];
        let session = log.sessions[0];
        if has_no_process {
            let resource = ResourceName::new("service").unwrap();
            let hazard = Hazard { class: HazardClass::Uncontained, resource, message: String::new() };
            let report = ContainmentReport { hazards: [hazard].into(), ..ContainmentReport::default() };
            log.say(Command::ReportContainment { package: p1(), node, report });
        }
        assert_eq!(log.state.takeover_wait(&p1(), node, session), expected, "{resource}");
        let older = State { level: Level::SEVENTH, ..log.state.clone() };
        assert_eq!(older.takeover_wait(&p1(), node, session), None);
        if expected.is_none() {
            continue;
        }
        let moving = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
        assert_matches!(log.refused(moving), Rejected::AwaitsFencing { .. });
        log.say(log.expire(0, &[1, 2], vec![]));
        log.say(Command::EndStopWait { package: p1(), session });
        assert_eq!(log.state.awaiting.contains_key(&p1()), expected == Some(Confirmation), "{resource}");
    }
}
