//! The steps of a roll, and whose drains they are.

use super::*;
use crate::engine::membership::roll::{Baseline, Roll, RollChange, RollOrder, RollState, RollStep};
use crate::package::Millis;

fn begin() -> RollChange {
    let minute = Millis::from_secs(60);
    let order = RollOrder {
        command: vec!["Zq9secret".to_owned()],
        reboot: true,
        command_timeout: minute,
        wait_timeout: minute,
    };
    RollChange::Begin { order, nodes: vec![node_name(1), node_name(0)], baseline: Baseline::new() }
}

impl Log {
    fn rolling() -> Self {
        let mut log = Self::three();
        log.say(Command::RaiseLevel { to: Level::PROGRAM });
        log.change_roll(begin());
        log
    }

    fn change_roll(&mut self, change: RollChange) -> Reply {
        self.say(Command::ChangeRoll(Box::new(change)))
    }

    fn roll(&self) -> &Roll {
        self.state.roll.as_ref().unwrap()
    }

    fn advance_roll_to(&mut self, step: RollStep) {
        while self.roll().step != step {
            assert_eq!(self.change_roll(RollChange::Advance { step: self.roll().step_id }), Reply::Done);
        }
    }

    fn stop_roll(&mut self, has_step_failed: bool) {
        self.change_roll(RollChange::Stop { step: self.roll().step_id, why: "it failed".to_owned(), has_step_failed });
    }

    fn resume_roll(&mut self) {
        self.change_roll(RollChange::Resume { baseline: Baseline::new() });
    }

    fn drained_nodes(&self) -> Vec<bool> {
        self.nodes.iter().map(|node| self.state.drained.contains_key(node)).collect()
    }
}

#[test]
fn one_node_is_drained_at_a_time_and_no_event_quotes_the_command() {
    let mut log = Log::rolling();
    assert_eq!(
        log.refused(Command::ChangeRoll(Box::new(begin()))).to_string().split(';').next(),
        Some("another roll has not ended")
    );
    for drained in [[false, true, false], [true, false, false]] {
        log.advance_roll_to(RollStep::Returning);
        assert_eq!(log.drained_nodes(), drained);
        log.advance_roll_to(RollStep::Verifying);
        assert_eq!(log.drained_nodes(), [false; 3]);
        let advance = RollChange::Advance { step: log.roll().step_id };
        assert_eq!([log.change_roll(advance.clone()), log.change_roll(advance)], [Reply::Done, Reply::Already]);
    }
    assert_eq!(log.roll().state, RollState::Finished);
    assert!(!format!("{:?}", log.state.events).contains("Zq9secret"));
}

#[test]
fn the_command_does_not_begin_on_a_node_that_owns_a_package() {
    let mut log = Log::rolling();
    log.run();
    log.assign(1);
    log.advance_roll_to(RollStep::Draining);
    assert_eq!(log.change_roll(RollChange::Advance { step: log.roll().step_id }), Reply::Already);
}

#[test]
fn a_resumed_roll_never_repeats_the_command() {
    let mut log = Log::rolling();
    log.advance_roll_to(RollStep::Running);
    let run = log.roll().step_id;
    log.stop_roll(false);
    assert_eq!(log.change_roll(RollChange::Advance { step: run }), Reply::Already);
    log.resume_roll();
    assert_eq!((log.roll().step, log.roll().step_id), (RollStep::Running, run), "after a timeout, it is awaited again");
    log.stop_roll(true);
    log.resume_roll();
    assert_eq!(log.roll().step, RollStep::Rebooting);
}

#[test]
fn a_failure_leaves_the_node_drained_even_after_its_undrain() {
    let mut log = Log::rolling();
    log.advance_roll_to(RollStep::Verifying);
    log.stop_roll(false);
    assert_eq!(log.drained_nodes(), [false, true, false]);
    log.change_roll(RollChange::Abort);
    assert_eq!(log.drained_nodes(), [false, true, false]);
}

#[test]
fn an_operators_drain_outlasts_the_roll() {
    for drained_at in [RollStep::Checking, RollStep::Running] {
        let mut log = Log::rolling();
        log.advance_roll_to(drained_at);
        log.say(Command::DrainNode { node: node_name(1), until: None });
        log.advance_roll_to(RollStep::Verifying);
        assert_eq!(log.drained_nodes(), [false, true, false], "{drained_at:?}");
    }
}
