//! `--keep-running`: a covered session expires only after an acknowledgement, a new session or proof that its node was off.

use super::*;
use crate::engine::lease::coverage::{Report, Stage};
use crate::engine::membership::fence::{FenceAction, FenceDevice, FenceOutcome};
use crate::engine::scheduling::maintenance::Scope;

const ON: Command = Command::BeginKeepRunning { until: WallMillis(1) };
const OFF: Command = Command::EndMaintenance { scope: Scope::Everything };

fn report(log: &Log, stage: Stage) -> Command {
    Command::ReportKeepRunning { report: Report { session: log.sessions[0], index: log.state.applied, stage } }
}

/// n1 owns the package and is covered; the mode has been turned off again.
fn unacknowledged() -> (Log, Token) {
    let mut log = Log::three();
    log.run();
    let token = log.assign(0);
    assert_eq!(log.say(ON), Reply::Done);
    assert_eq!(log.say(report(&log, Stage::Ready)), Reply::Done);
    assert!(!expires(&mut log));
    assert_eq!(log.say(OFF), Reply::Done);
    assert!(!expires(&mut log));
    (log, token)
}

fn expires(log: &mut Log) -> bool {
    log.say(log.expire(0, &[1, 2], Vec::new())) == Reply::Done
}

#[test]
fn only_an_acknowledgement_of_the_latest_end_counts() {
    let (mut log, _) = unacknowledged();
    let delayed = report(&log, Stage::Ended);
    log.say(ON);
    log.refused(delayed.clone());
    log.say(OFF);
    log.refused(delayed);
    assert_eq!(log.state.keep_running_waits_for(), ["n1".to_owned()].into());
    assert_eq!(log.say(report(&log, Stage::Ended)), Reply::Done);
    assert!(log.state.keep_running_waits_for().is_empty());
    assert!(expires(&mut log));
}

#[test]
fn a_confirmation_a_new_session_or_a_release_ends_the_protection() {
    let (mut log, _) = unacknowledged();
    assert_eq!(log.say(Command::ConfirmFence { node: node_name(0) }), Reply::Done);
    assert!(expires(&mut log));

    let (mut log, _) = unacknowledged();
    log.register(0, Some(log.sessions[0]));
    assert!(!log.state.coverage.covers(log.sessions[0]) && log.owner().is_none());

    let (mut log, token) = unacknowledged();
    log.release(0, token, ReleaseOutcome::Stopped);
    assert!(expires(&mut log));
}

#[test]
fn only_successful_fencing_ends_the_protection() {
    let (mut log, _) = unacknowledged();
    let node = log.nodes[0];
    let action = FenceAction::Off;
    let agent = "/usr/sbin/fence_dummy".to_owned();
    let device = FenceDevice { agent, options: BTreeMap::new(), action, timeout: Millis(5000), delay: Millis(0) };
    assert_eq!(log.say(Command::SetFence { node: node_name(0), device }), Reply::Done);
    let mut after = LogIndex(0);
    let failed = FenceOutcome::Failed { why: "timeout".into() };
    let fenced = FenceOutcome::Fenced { action, by: log.nodes[1] };
    for (outcome, is_off) in [(failed, false), (fenced, true)] {
        assert_eq!(log.say(Command::OrderFence { node: node_name(0), action, force: true }), Reply::Done);
        assert_eq!(log.say(Command::BeginFence { node, after, why: "test".into() }), Reply::Done);
        after = log.state.applied;
        assert_eq!(log.say(Command::EndFence { node, begun: after, outcome }), Reply::Done);
        assert_eq!(expires(&mut log), is_off);
    }
}

#[test]
fn an_owner_that_never_reports_is_listed_but_not_covered() {
    let mut log = Log::three();
    log.run();
    log.assign(0);
    log.say(ON);
    assert_eq!(log.state.keep_running_waits_for(), ["n1".to_owned()].into());
    assert!(expires(&mut log));
    assert_eq!(ON.level(), Level::THIRD);
}
