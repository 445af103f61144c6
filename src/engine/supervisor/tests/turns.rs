//! After any sequence of inputs, a package that should run is eventually reported as running or is released.

use proptest::prelude::*;

use super::*;

/// A random input to the supervisor.
#[derive(Clone, Copy, Debug)]
enum Turn {
    Wanted,
    Unwanted,
    /// The action in progress, if any, succeeds.
    Done,
    Failed,
    Refused,
    Opened,
    Exited,
    Lapsed,
    /// The clock advances to the next wake-up.
    Waited,
}

fn turn() -> impl Strategy<Value = Turn> {
    use Turn::*;
    let turns = [Wanted, Unwanted, Done, Done, Done, Failed, Refused, Opened, Opened, Exited, Lapsed, Waited, Waited];
    prop::sample::select(turns.to_vec())
}

/// The actions in progress, as the agent would track them.
#[derive(Default)]
struct UnderWay {
    action: Option<String>,
    is_opening: bool,
}

impl UnderWay {
    /// Begins all actions that are due. Returns whether one is the release.
    fn take_up(&mut self, bench: &mut Bench) -> bool {
        loop {
            match bench.due().as_str() {
                "nothing" => return false,
                "open ip" => self.is_opening = true,
                action => {
                    self.action = Some(action.to_owned());
                    if action.starts_with("release") {
                        return true;
                    }
                }
            }
        }
    }

    fn ends(&mut self, bench: &mut Bench, settled: Settled) {
        if self.action.take().is_some() {
            bench.give(Input::Settled(settled));
        }
    }

    fn opens(&mut self, bench: &mut Bench) {
        if std::mem::take(&mut self.is_opening) {
            bench.opened();
        }
    }
}

fn after(bench: &mut Bench, under_way: &mut UnderWay, turn: Turn) {
    let why = || "because".to_owned();
    match turn {
        Turn::Wanted => bench.give(Input::Duty(own(&package(3)))),
        Turn::Unwanted => bench.give(Input::Duty(yielding(&package(3)))),
        Turn::Done => under_way.ends(bench, Settled::Done { detail: String::new() }),
        Turn::Failed => under_way.ends(bench, Settled::Failed { why: why() }),
        Turn::Refused => under_way.ends(bench, Settled::Refused { why: why() }),
        Turn::Opened => under_way.opens(bench),
        Turn::Exited => bench.exit(),
        Turn::Lapsed => bench.give(Input::Lapsed { resource: name("ip"), token: TOKEN, why: why() }),
        Turn::Waited => bench.now = bench.supervisor.wake().unwrap_or(bench.now).max(bench.now),
    }
}

proptest! {
    #[test]
    fn a_package_that_is_wanted_here_in_the_end_is_said_to_run_or_given_back(turns in prop::collection::vec(turn(), 0..40)) {
        let mut bench = Bench::new(own(&package(3)));
        let (mut under_way, mut said) = (UnderWay::default(), None);
        let ending = std::iter::once(Turn::Wanted).chain([Turn::Done, Turn::Opened, Turn::Waited].into_iter().cycle().take(60));
        for turn in turns.into_iter().chain(ending) {
            after(&mut bench, &mut under_way, turn);
            if under_way.take_up(&mut bench) {
                return Ok(());
            }
            said = bench.last_phase().or(said);
        }
        prop_assert_eq!(said, Some(Phase::Running));
        prop_assert_eq!(bench.supervisor.wake(), None);
    }
}
