//! Two-node mode: its preconditions and end, departures, and the takeover.

use std::assert_matches;

use super::*;
use crate::engine::apply::{PeerOff, take_over};
use crate::engine::membership::fence::{FenceAction, FenceDevice, LeveledDevice, TIMEOUT_DEFAULT};
use crate::engine::membership::two_node::FencingChoices;
use crate::engine::membership::two_node::NotCurrent;

const UNCHOSEN: FencingChoices = FencingChoices { is_delay_set: false, without_gateway: false };
const ON: Command = Command::SetTwoNode { on: true, fence_delay: None, choices: UNCHOSEN };

impl Log {
    fn change_lease_voters(&mut self, to: &[usize]) {
        let members = to.iter().map(|at| self.nodes[*at]).collect();
        let Reply::Set(set) = self.say(Command::AddLeaseSet { members, after: Some(self.set) }) else { panic!() };
        let old = std::mem::replace(&mut self.set, set);
        assert_eq!(self.say(Command::RetireLeaseSet { set: old }), Reply::Done);
    }

    fn remove_last_node(&mut self) {
        let last = self.state.nodes.len() - 1;
        self.say(Command::RemoveNode { node: node_name(last) });
        self.change_lease_voters(&[0, 1][..last]);
        let index = self.next();
        apply_membership(&mut self.state, index, self.nodes[..last].iter().copied().collect());
        assert_eq!(self.say(Command::ForgetNode { node: self.nodes[last] }), Reply::Done);
    }

    fn pair() -> Self {
        let mut log = Self::three();
        log.say(Command::RaiseLevel { to: Level::FOURTH });
        assert_matches!(log.refused(ON), Rejected::TwoNode { .. });
        log.remove_last_node();
        assert_eq!((log.say(ON), log.say(ON)), (Reply::Done, Reply::Already));
        log
    }
}

#[test]
fn the_mode_ends_with_the_removal_of_the_peer() {
    let mut log = Log::pair();
    log.remove_last_node();
    assert!(!log.state.two_node.on);
}

#[test]
fn only_one_node_departs_and_only_after_its_packages() {
    let mut log = Log::pair();
    let departing = |log: &Log| [0, 1].map(|at| log.state.is_departing(log.nodes[at]));
    log.run();
    let token = log.assign(0);
    log.say(Command::ReportShutdown { session: log.sessions[0], ends: true, stops: true });
    assert_eq!(departing(&log), [false, false]);
    log.report(token, Phase::Held);
    assert_eq!(departing(&log), [true, false], "a failed stop does not prevent the shutdown");
    log.release(0, token, ReleaseOutcome::Stopped);
    assert_eq!(departing(&log), [true, false]);
    log.say(Command::ReportShutdown { session: log.sessions[1], ends: true, stops: true });
    assert_eq!(departing(&log), [false, false]);
    log.change_lease_voters(&[1]);
    assert_eq!(departing(&log), [true, false], "a departure that has begun is completed");
}

#[test]
fn a_current_node_has_registered_and_is_in_every_set() {
    let mut log = Log::pair();
    let me = log.nodes[0];
    let peer = log.nodes[1];
    let session = Some(log.sessions[0]);
    let joint = [BTreeSet::from([me, peer]), BTreeSet::from([peer])];
    assert_eq!(log.state.check_current(me, session, &joint[..1]), Ok(peer));
    assert_eq!(log.state.check_current(me, None, &joint[..1]), Err(NotCurrent::Unregistered));
    assert_eq!(log.state.check_current(me, session, &joint), Err(NotCurrent::NoVote));
    log.say(Command::AddLeaseSet { members: [peer].into(), after: Some(log.set) });
    assert_eq!(log.state.check_current(me, session, &joint[..1]), Err(NotCurrent::NoVote));
}

#[test]
fn after_a_takeover_one_agreement_expires_the_peer() {
    let mut log = Log::pair();
    log.run();
    let token = log.assign(0);
    let expiry = log.expire(0, &[1], vec![log.takeover(token, 1)]);
    assert_matches!(log.refused(expiry.clone()), Rejected::NoMajority { .. });
    let me = log.nodes[1];
    let peer = log.nodes[0];
    take_over(
        &mut log.state,
        PeerOff { me, peer, action: None, took: None, wall: WallMillis(0), by: "root".to_owned() },
    );
    assert_eq!(log.say(expiry), Reply::Done);
    assert!(log.owner().is_some_and(|(node, next)| node == me && next > token));
}

#[test]
fn the_owner_fences_first() {
    let mut log = Log::pair();
    log.state.two_node.fence_delay = Some(Millis::from_secs(10));
    let delays = |log: &Log| [0, 1].map(|at| log.state.fence_delay_of(log.nodes[at], log.nodes[1 - at]).as_secs());
    assert_eq!(delays(&log), [0, 10]);
    log.run();
    log.assign(1);
    assert_eq!(delays(&log), [10, 0]);
}

#[test]
fn the_fence_delay_follows_the_slower_power_off_from_level_eight() {
    use crate::engine::Level;
    for (level, configured_s, is_delay_set, power_offs_ms, expected_ms) in [
        (Level::SEVENTH, 10, false, &[13_700, 1000][..], 10_000),
        (Level::EIGHTH, 10, false, &[], 30_000),
        (Level::EIGHTH, 10, false, &[1000], 30_000),
        (Level::EIGHTH, 10, false, &[40_000], 60_000),
        (Level::EIGHTH, 10, false, &[1000, 2000], 10_000),
        (Level::EIGHTH, 10, false, &[13_701, 1000], 20_552),
        (Level::EIGHTH, 10, true, &[], 10_000),
        (Level::EIGHTH, 3, false, &[], 3000),
        (Level::EIGHTH, 3, true, &[4000], 6000),
    ] {
        let mut log = Log::pair();
        log.state.level = level;
        log.state.two_node.fence_delay = Some(Millis::from_secs(configured_s));
        log.state.two_node.choices.is_delay_set = is_delay_set;
        log.state.power_off_times.extend(log.nodes.iter().copied().zip(power_offs_ms.iter().copied().map(Millis)));
        assert_eq!(log.state.fence_delay(), Some(Millis(expected_ms)), "{configured_s} s, {power_offs_ms:?}");
    }
}

fn controller(ip: &str, password: &str) -> FenceDevice {
    let options = [("ip".to_owned(), ip.to_owned()), ("password".to_owned(), password.to_owned())].into();
    let agent = "/usr/sbin/fence_ipmilan".to_owned();
    FenceDevice { agent, options, action: FenceAction::Off, timeout: TIMEOUT_DEFAULT, delay: Millis(0) }
}

#[test]
fn a_timed_power_off_counts_until_the_devices_change_or_the_node_is_removed() {
    let timed_pair = || {
        let mut log = Log::pair();
        log.state.level = crate::engine::Level::PROGRAM;
        log.say(Command::SetFence { node: node_name(1), device: controller("10.9.0.2", "old") });
        assert_eq!(log.say(Command::ReportPowerOff { node: log.nodes[1], took: Millis(3000) }), Reply::Done);
        log
    };
    let outlasts = |command: Command| {
        let mut log = timed_pair();
        assert_eq!(log.say(command), Reply::Done);
        !log.state.power_off_times.is_empty()
    };
    assert!(outlasts(Command::SetFence { node: node_name(1), device: controller("10.9.0.2", "new") }));
    assert!(outlasts(Command::SetFence { node: node_name(0), device: controller("10.9.0.1", "old") }));
    assert!(outlasts(Command::SetTwoNode { on: false, fence_delay: None, choices: FencingChoices::default() }));
    assert!(!outlasts(Command::SetFence { node: node_name(1), device: controller("10.9.0.9", "old") }));
    let added = LeveledDevice { level: 1, device: controller("10.9.0.9", "old") };
    assert!(!outlasts(Command::AddFence { node: node_name(1), added }));
    assert!(!outlasts(Command::DeleteFence { node: node_name(1) }));
    let mut log = timed_pair();
    log.remove_last_node();
    assert!(log.state.power_off_times.is_empty());
}

#[test]
fn a_takeover_records_only_a_timed_power_off_and_only_from_level_seven() {
    let recorded = |level, times: &[Option<Millis>]| {
        let mut log = Log::pair();
        log.state.level = crate::engine::Level(level);
        let me = log.nodes[0];
        let peer = log.nodes[1];
        let action = Some(FenceAction::Off);
        for &took in times {
            take_over(&mut log.state, PeerOff { me, peer, action, took, wall: WallMillis(0), by: "root".to_owned() });
        }
        log.state.power_off_times.get(&peer).copied()
    };
    assert_eq!(recorded(7, &[Some(Millis(9000)), Some(Millis(3000)), None]), Some(Millis(3000)));
    assert_eq!(recorded(6, &[Some(Millis(3000))]), None);
}
