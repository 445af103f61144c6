//! A node of a pair that is paused, and the resumption of its lease afterwards (P8 in docs/internals/two-nodes.md).
//!
//! This wraps the lease model. That model lets acks revive a lapsed lease at any time, so it already covers a resumption that
//! races with an expiry. Added here are the two events that end a session without its voter: the node's own `Register`, and a
//! takeover by a peer that has mistaken the pause for a power loss.

use stateright::{Checker, Model, Property};

use super::model::{ONE_ACTOR, Step};
use super::state::{Bounds, FACTS, World};
use super::two_node::Weakening;

/// The voter on the holder's node. Voter 0 can take over from it.
const OWN: usize = 1;
/// The silence after which the peer may take over, and the limit of a resumed stall, in ticks.
const SILENCE_MIN: u8 = 4;
const RESUMES: &str = "the lease resumes after a stall";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    /// The keeper resumes a session that it has reported as over.
    ResumesAfterOver,
    /// The keeper resumes after a stall of any length.
    NoLimit,
}

#[derive(Clone, Debug)]
struct Pausing {
    leases: Bounds,
    /// The node's clocks stop during a pause, as in some virtual machines.
    clocks_stop: bool,
    /// The peer's fence device reports a paused node as off.
    looks_off: bool,
    mistake: Option<Mistake>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct State {
    world: World,
    is_paused: bool,
    /// Ticks since the last granted renewal, on the peer's clock and on the holder's.
    silence: u8,
    stall: u8,
    has_stalled: bool,
    /// The keeper has reported the session as over, so its agent may have proposed a successor.
    is_over: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Lease(Step),
    TogglePause,
    ReportOver,
}

impl Pausing {
    fn new() -> Self {
        let pair = Bounds::two_node(&[0b11, 0b01]).lean();
        // The base model's takeover then leaves the paused node's memory intact.
        let weakening = Some(Weakening::PeerRuns);
        let leases = Bounds { own_voter: Some(OWN), takeovers: true, weakening, ..pair };
        Self { leases, clocks_stop: false, looks_off: false, mistake: None }
    }

    fn may_renew(&self, state: &State) -> bool {
        let is_recent = state.stall < SILENCE_MIN || self.mistake == Some(Mistake::NoLimit);
        let is_open = !state.is_over || self.mistake == Some(Mistake::ResumesAfterOver);
        !state.is_paused && is_recent && is_open
    }

    fn allows(&self, state: &State, step: Step) -> bool {
        match step {
            Step::Renew(..) | Step::Ack(..) => self.may_renew(state),
            Step::Agree(voter) | Step::Learn(voter) | Step::Up(voter) | Step::Confirm(voter) => {
                voter != OWN || !state.is_paused
            }
            // A demotion is covered by `two_node`. Here the second set comes only from a takeover.
            Step::AddSet => false,
            Step::TakeOver => self.looks_off && state.is_paused && state.silence >= SILENCE_MIN,
            _ => true,
        }
    }

    fn take(&self, last: &State, step: Step) -> Option<State> {
        let world = self.leases.next_state(&last.world, step).unwrap_or(last.world);
        let mut now = State { world, ..*last };
        let later = |ticks: u8| (ticks + 1).min(SILENCE_MIN);
        match step {
            Step::Tick(..) if last.is_paused && self.clocks_stop => {
                now.silence = later(last.silence);
                now.world.lease = last.world.lease;
                now.world.voters[OWN] = last.world.voters[OWN];
                now.world.voters[0].ack_age = last.world.voters[0].ack_age;
            }
            Step::Tick(..) => {
                now.silence = later(last.silence);
                now.stall = later(last.stall);
                now.has_stalled |= last.world.lease == 1;
            }
            Step::Renew(..) if world.lease > last.world.lease => (now.silence, now.stall) = (0, 0),
            _ => {}
        }
        Some(now).filter(|now| now != last)
    }

    fn has_split_brain(self) -> bool {
        let checked = self.checker().spawn_bfs().join();
        println!("{} states", checked.unique_state_count());
        checked.assert_any_discovery(RESUMES);
        checked.discovery(ONE_ACTOR).is_some()
    }
}

impl Model for Pausing {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let world = World::new(&self.leases);
        vec![State { world, is_paused: false, silence: 0, stall: 0, has_stalled: false, is_over: false }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let mut steps = Vec::new();
        self.leases.actions(&state.world, &mut steps);
        steps.retain(|step| self.allows(state, *step));
        if state.is_over && !state.world.ended() && usize::from(state.world.length) < FACTS {
            steps.push(Step::Supersede);
        }
        actions.extend(steps.into_iter().map(Action::Lease));
        actions.push(Action::TogglePause);
        if state.world.lease == 0 && !state.is_paused && !state.is_over {
            actions.push(Action::ReportOver);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        match action {
            Action::Lease(step) => self.take(last, step),
            Action::TogglePause => Some(State { is_paused: !last.is_paused, ..*last }),
            Action::ReportOver => {
                // A session that has ended has no acks left to count.
                let mut world = last.world;
                for voter in &mut world.voters {
                    voter.ack_age = self.leases.lease;
                }
                Some(State { world, is_over: true, ..*last })
            }
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_ACTOR, |_, state: &State| !state.world.acts() || state.world.new_owners == 0),
            Property::sometimes(RESUMES, |_, state: &State| state.has_stalled && state.world.acts()),
        ]
    }
}

#[lab_test::extended]
fn a_short_stall_is_resumed_safely_even_if_a_paused_node_looks_off() {
    assert!(!Pausing { looks_off: true, ..Pausing::new() }.has_split_brain());
}

#[lab_test::extended]
fn each_condition_of_a_resumption_is_needed() {
    for mistake in [Mistake::ResumesAfterOver, Mistake::NoLimit] {
        assert!(Pausing { looks_off: true, mistake: Some(mistake), ..Pausing::new() }.has_split_brain(), "{mistake:?}");
    }
}

#[lab_test::extended]
fn stopped_clocks_are_safe_in_a_pair_unless_the_node_looks_off() {
    let stopped = Pausing { clocks_stop: true, ..Pausing::new() };
    assert!(!stopped.clone().has_split_brain());
    assert!(Pausing { looks_off: true, ..stopped }.has_split_brain());
}
