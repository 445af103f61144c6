//! A package on one node, step by step.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::restarts::STABLE_UPTIME;
use super::{Action, Duty, Ended, Input, Settled, Supervisor};
use crate::engine::model::command::ReleaseOutcome;
use crate::engine::model::state::{Phase, ResourceState};
use crate::engine::{SessionId, Token, VoterTime};
use crate::package::{
    Constraints, FilesystemResource, IpResource, Kind, Millis, On, Package, PackageName, ProgramResource, Resource,
    ResourceName,
};

const SESSION: SessionId = SessionId(7);
const TOKEN: Token = Token(20);

fn name(text: &str) -> ResourceName {
    ResourceName::new(text).unwrap()
}

fn resource(text: &str, kind: Kind) -> Resource {
    Resource {
        name: name(text),
        on: On::Owner,
        start_timeout: Millis(1000),
        stop_timeout: Millis(1000),
        options: Default::default(),
        check: None,
        kind,
    }
}

fn package(restarts: u32) -> Arc<Package> {
    let program = ProgramResource {
        command: vec!["/bin/true".into()],
        user: None,
        working_directory: None,
        environment: Default::default(),
        stop_signal: 15,
        restarts,
        restart_window: Millis::from_secs(600),
    };
    let ip = IpResource { address: "10.0.0.1".parse().unwrap(), prefix: 24, device: "eth0".into() };
    Arc::new(Package {
        name: PackageName::new("p").unwrap(),
        description: String::new(),
        nodes: vec![],
        constraints: Constraints::default(),
        resources: vec![resource("ip", Kind::Ip(ip)), resource("web", Kind::Program(program))],
    })
}

fn own(definition: &Arc<Package>) -> Duty {
    Duty::Own { token: TOKEN, session: SESSION, definition: definition.clone(), is_in_maintenance: false }
}

fn yielding(definition: &Arc<Package>) -> Duty {
    Duty::Yield { token: TOKEN, session: SESSION, definition: definition.clone(), why: "moving".into() }
}

/// A supervisor with its clock at a fixed reading that tests move by hand.
struct Bench {
    supervisor: Supervisor,
    now: VoterTime,
}

impl Bench {
    fn new(duty: Duty) -> Self {
        let mut bench = Self { supervisor: Supervisor::default(), now: VoterTime::from_millis(1000) };
        bench.give(Input::Duty(duty));
        bench
    }

    fn give(&mut self, input: Input) {
        self.supervisor.handle(input, self.now);
    }

    fn done(&mut self) {
        self.give(Input::Settled(Settled::Done { detail: String::new() }));
    }

    /// The action due, as a word and a name.
    fn due(&mut self) -> String {
        match self.supervisor.next(self.now) {
            None => "nothing".into(),
            Some(Action::Start { resource, .. }) => format!("start {}", resource.name),
            Some(Action::Open { resource, .. }) => format!("open {}", resource.name),
            Some(Action::Check { resource, .. }) => format!("check {}", resource.name),
            Some(Action::Stop { resource, .. }) => format!("stop {}", resource.name),
            Some(Action::Release { outcome: ReleaseOutcome::Stopped, .. }) => "release".into(),
            Some(Action::Release { outcome: ReleaseOutcome::Failed { reason }, .. }) => format!("release: {reason}"),
        }
    }

    /// Completes the opening of the address.
    fn opened(&mut self) {
        self.open_ends(Settled::Done { detail: String::new() });
    }

    fn open_ends(&mut self, settled: Settled) {
        self.give(Input::Opened { resource: name("ip"), token: TOKEN, settled });
    }

    /// Starts the address and leaves its opening in progress.
    fn set_address(&mut self) {
        assert_eq!(self.due(), "start ip");
        self.done();
        assert_eq!(self.due(), "open ip");
    }

    /// Completes every action until none is due, and returns them, except for openings.
    fn settle(&mut self) -> Vec<String> {
        let mut actions = vec![];
        loop {
            match self.due().as_str() {
                "nothing" => return actions,
                "open ip" => {
                    self.opened();
                    continue;
                }
                action => actions.push(action.to_owned()),
            }
            assert!(actions.len() < 20, "it never settles: {actions:?}");
            self.done();
        }
    }

    fn exit(&mut self) {
        self.ends(Ended { how: "signal 9".into(), is_well: false, left_others: false });
    }

    fn ends(&mut self, ended: Ended) {
        self.give(Input::Exited { resource: name("web"), token: TOKEN, ended });
    }

    /// Advances the clock by the minimum uptime.
    fn stays(&mut self) {
        self.runs_for(STABLE_UPTIME);
        assert_eq!(self.due(), "nothing");
    }

    fn runs_for(&mut self, time: Duration) {
        self.now = self.now + time;
    }

    /// The note of the newest report.
    fn last_note(&mut self) -> String {
        self.supervisor.reports().pop().map_or_default(|r| r.note)
    }

    /// Restarts the program that has just exited, and returns the backoff.
    fn pause(&mut self) -> Duration {
        let mut pause = Duration::ZERO;
        if self.due() == "nothing" {
            let wake = self.supervisor.wake().expect("it asks to be woken");
            (pause, self.now) = (wake - self.now, wake);
            assert_eq!(self.due(), "start web");
        }
        self.done();
        pause
    }

    fn last_phase(&mut self) -> Option<Phase> {
        self.supervisor.reports().pop().map(|r| r.phase)
    }
}

mod alone;
mod everywhere;
mod external;
mod health;
mod local_copy;
mod maintenance;
mod random_inputs;
mod updates;

#[test]
fn resources_start_in_order_and_then_the_package_runs() {
    let mut bench = Bench::new(own(&package(3)));
    assert_eq!(bench.settle(), ["start ip", "start web"]);
    bench.stays();
    assert_eq!(bench.last_phase(), Some(Phase::Running));
}

#[test]
fn running_is_reported_only_after_the_minimum_uptime() {
    let mut bench = Bench::new(own(&package(3)));
    bench.settle();
    let said = bench.supervisor.reports();
    let up = said.last().unwrap();
    assert!(up.phase == Phase::Starting && up.note.starts_with("all resources are up"), "{up:?}");
    assert!(up.resources.iter().all(|resource| resource.state == ResourceState::Up));
    assert_eq!(bench.supervisor.wake(), Some(bench.now + STABLE_UPTIME));
    bench.runs_for(STABLE_UPTIME / 2);
    bench.exit();
    assert_eq!(bench.settle(), ["start web"]);
    bench.runs_for(STABLE_UPTIME - Duration::from_millis(1));
    assert_eq!(bench.due(), "nothing");
    assert!(bench.supervisor.reports().iter().all(|report| report.phase == Phase::Starting), "it began anew");
    bench.runs_for(Duration::from_millis(1));
    assert_eq!((bench.due().as_str(), bench.last_phase()), ("nothing", Some(Phase::Running)));
    assert_eq!(bench.supervisor.wake(), None);
}

#[test]
fn an_address_alone_runs_at_once() {
    let mut definition = package(3).as_ref().clone();
    definition.resources.pop();
    let mut bench = Bench::new(own(&Arc::new(definition)));
    assert_eq!(bench.settle(), ["start ip"]);
    assert_eq!(bench.last_phase(), Some(Phase::Running));
}

#[test]
fn a_program_that_daemonizes_at_start_fails_with_foreground_advice() {
    let background = || Ended { how: "exit code 0".into(), is_well: true, left_others: true };
    let mut bench = Bench::new(own(&package(1000)));
    bench.settle();
    bench.ends(background());
    let last = bench.settle();
    assert!(
        last[1].starts_with("release: web (/bin/true) terminated with exit code 0 and left processes running"),
        "{last:?}"
    );
    assert!(last[1].contains("--foreground") && last[1].contains("daemon off;"), "{last:?}");

    let mut bench = Bench::new(own(&package(1000)));
    bench.settle();
    bench.stays();
    bench.ends(background());
    assert!(bench.last_note().contains("--foreground"));
    assert_eq!(bench.settle(), ["start web"], "what comes later is restarted in place");
}

#[test]
fn a_clean_exit_gets_foreground_advice_only_soon_after_the_start() {
    let well = || Ended { how: "exit code 0".into(), is_well: true, left_others: false };
    let mut bench = Bench::new(own(&package(1)));
    bench.settle();
    bench.ends(well());
    assert!(bench.last_note().contains("--foreground"));
    assert_eq!(bench.settle(), ["start web"]);
    bench.ends(well());
    let last = bench.settle();
    assert!(last[1].contains("has reached its restart limit on this node; a program must stay"), "{last:?}");

    let mut bench = Bench::new(own(&package(1)));
    bench.settle();
    bench.stays();
    bench.ends(well());
    let note = bench.last_note();
    assert!(note.contains("exit code 0") && !note.contains("foreground"), "{note}");
}

#[test]
fn resources_stop_in_reverse_and_then_the_ownership_is_released_once() {
    let definition = package(3);
    let mut bench = Bench::new(own(&definition));
    bench.settle();
    bench.give(Input::Duty(yielding(&definition)));
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release"]);
    assert_eq!(bench.due(), "nothing");
    bench.give(Input::Duty(Duty::None));
    assert_eq!(bench.due(), "nothing");
    assert!(bench.supervisor.is_idle());
}

#[test]
fn yielding_during_a_start_stops_only_started_resources() {
    let definition = package(3);
    let mut bench = Bench::new(own(&definition));
    assert_eq!(bench.due(), "start ip");
    bench.give(Input::Duty(yielding(&definition)));
    assert_eq!(bench.due(), "nothing", "one action at a time");
    bench.done();
    assert_eq!(bench.settle(), ["stop ip", "release"]);
}

#[test]
fn a_failed_start_stops_the_resources_and_releases_with_the_reason() {
    let mut bench = Bench::new(own(&package(3)));
    bench.set_address();
    assert_eq!(bench.due(), "start web");
    bench.give(Input::Settled(Settled::Failed { why: "no such file".into() }));
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release: web (/bin/true) did not start: no such file"]);
}

#[test]
fn later_resources_start_while_an_address_is_being_probed() {
    for address_first in [true, false] {
        let mut bench = Bench::new(own(&package(3)));
        bench.set_address();
        assert_eq!(bench.due(), "start web");
        if address_first {
            bench.opened()
        } else {
            bench.done()
        }
        assert_eq!(bench.due(), "nothing");
        assert_eq!(bench.last_phase(), Some(Phase::Starting));
        if address_first {
            bench.done()
        } else {
            bench.opened()
        }
        assert_eq!(bench.due(), "nothing");
        bench.stays();
        assert_eq!(bench.last_phase(), Some(Phase::Running));
    }
}

#[test]
fn an_address_conflict_during_the_start_stops_all_resources() {
    let mut bench = Bench::new(own(&package(3)));
    bench.set_address();
    assert_eq!(bench.due(), "start web");
    bench.open_ends(Settled::Failed { why: "in use by 02:00:00:00:00:01".into() });
    assert_eq!(bench.due(), "nothing", "the start of the program is under way");
    bench.done();
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release: ip did not start: in use by 02:00:00:00:00:01"]);
}

#[test]
fn an_opening_that_was_overtaken_by_a_stop_or_a_lapse_changes_nothing() {
    let definition = package(3);
    let mut bench = Bench::new(own(&definition));
    bench.set_address();
    bench.give(Input::Duty(yielding(&definition)));
    assert_eq!(bench.due(), "stop ip");
    bench.open_ends(Settled::Failed { why: "it was stopped before it was up".into() });
    bench.done();
    assert_eq!(bench.settle(), ["release"]);

    let mut bench = Bench::new(own(&definition));
    bench.set_address();
    bench.give(Input::Lapsed { resource: name("ip"), token: TOKEN, why: "its lease came to its end".into() });
    bench.open_ends(Settled::Refused { why: "its element ran out".into() });
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.settle(), ["start ip", "start web"]);
}

#[test]
fn a_refused_opening_is_retried_without_a_failure() {
    let mut bench = Bench::new(own(&package(3)));
    bench.set_address();
    bench.open_ends(Settled::Refused { why: "the link to the keeper broke".into() });
    assert_eq!(bench.due(), "nothing");
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.settle(), ["start ip", "start web"]);
}

#[test]
fn a_start_that_takes_longer_than_its_timeout_has_failed_and_is_stopped() {
    let mut bench = Bench::new(own(&package(3)));
    bench.set_address();
    bench.opened();
    assert_eq!(bench.due(), "start web");
    assert_eq!(bench.due(), "nothing");
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.due(), "stop web");
    bench.done();
    assert_eq!(bench.settle(), ["stop ip", "release: web (/bin/true) did not start: it was not up within 1s"]);

    let mut bench = Bench::new(own(&package(3)));
    bench.set_address();
    assert_eq!(bench.due(), "start web");
    bench.done();
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release: ip did not start: it was not up within 1s"]);
}

#[test]
fn a_refused_start_is_retried_without_a_failure() {
    let mut bench = Bench::new(own(&package(3)));
    assert_eq!(bench.due(), "start ip");
    bench.give(Input::Settled(Settled::Refused { why: "no lease".into() }));
    assert_eq!(bench.due(), "nothing");
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.settle(), ["start ip", "start web"]);
}

#[test]
fn an_exited_program_is_restarted_in_place_up_to_its_limit() {
    let mut bench = Bench::new(own(&package(2)));
    bench.settle();
    for _ in 0..2 {
        bench.runs_for(Duration::from_secs(1));
        bench.exit();
        assert_eq!(bench.settle(), ["start web"]);
    }
    bench.exit();
    let last = bench.settle();
    assert_eq!(last[0], "stop ip", "what has ended needs no stop");
    assert!(last[1].starts_with("release: web (/bin/true) terminated with signal 9"), "{last:?}");
}

#[test]
fn restart_backoff_grows_and_resets_after_a_stable_run() {
    let ms = Duration::from_millis;
    let mut bench = Bench::new(own(&package(1000)));
    bench.settle();
    let mut pauses = vec![];
    for _ in 0..10 {
        bench.runs_for(ms(3));
        bench.exit();
        pauses.push(bench.pause().as_millis());
    }
    assert_eq!(pauses, [0, 100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
    bench.runs_for(ms(9_999));
    bench.exit();
    assert_eq!(bench.pause(), ms(10_000), "no longer up than down");
    bench.runs_for(ms(10_000));
    bench.exit();
    assert_eq!(bench.pause(), Duration::ZERO);
    bench.runs_for(ms(3));
    bench.exit();
    assert_eq!(bench.pause(), ms(100));
}

#[test]
fn a_pause_is_reported_once_with_its_length() {
    let mut bench = Bench::new(own(&package(1000)));
    bench.settle();
    bench.exit();
    assert_eq!(bench.settle(), ["start web"]);
    bench.exit();
    let note = bench.last_note();
    assert!(note.contains("signal 9") && note.contains("restarted in place in 100ms"), "{note}");
    for _ in 0..3 {
        assert_eq!(bench.due(), "nothing");
        bench.give(Input::Tick);
    }
    assert!(bench.supervisor.reports().is_empty());
}

#[test]
fn the_end_of_an_ownership_does_not_wait_for_a_pause() {
    let definition = package(1000);
    let paused = || {
        let mut bench = Bench::new(own(&definition));
        bench.settle();
        bench.exit();
        assert_eq!(bench.settle(), ["start web"]);
        bench.exit();
        assert_eq!(bench.due(), "nothing");
        bench
    };
    let mut bench = paused();
    bench.give(Input::Duty(yielding(&definition)));
    assert_eq!(bench.settle(), ["stop ip", "release"]);
    let mut bench = paused();
    bench.give(Input::SessionOver { session: SESSION });
    assert_eq!(bench.due(), "nothing");
    assert!(bench.supervisor.is_idle() && bench.supervisor.wake().is_none());
    let mut bench = paused();
    bench.give(Input::Lapsed { resource: name("ip"), token: TOKEN, why: "its lease came to its end".into() });
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.due(), "start ip", "the address comes back by itself");
    bench.done();
    assert_eq!(bench.settle(), ["start web"]);
}

#[test]
fn a_pause_that_ends_during_another_action_requests_no_wakeup() {
    let definition = package(1000);
    let mut bench = Bench::new(own(&definition));
    bench.settle();
    for _ in 0..2 {
        bench.exit();
        bench.due();
        bench.done();
    }
    bench.give(Input::Duty(yielding(&definition)));
    assert_eq!(bench.due(), "stop ip");
    bench.runs_for(Duration::from_secs(60));
    assert_eq!(bench.due(), "nothing", "the stop is under way");
    assert_eq!(bench.supervisor.wake(), None);
}

#[test]
fn an_exit_before_the_start_result_is_processed_after_it() {
    let mut bench = Bench::new(own(&package(1)));
    bench.set_address();
    bench.opened();
    for _ in 0..2 {
        assert_eq!(bench.due(), "start web");
        bench.exit();
        assert_eq!(bench.due(), "nothing", "the start is still under way");
        bench.done();
    }
    let last = bench.settle();
    assert!(last[1].starts_with("release: web (/bin/true) terminated with signal 9"), "{last:?}");
}

#[test]
fn a_lapse_during_a_refused_start_is_discarded() {
    let mut bench = Bench::new(own(&package(3)));
    assert_eq!(bench.due(), "start ip");
    bench.give(Input::Lapsed { resource: name("ip"), token: TOKEN, why: "its lease came to its end".into() });
    bench.give(Input::Settled(Settled::Refused { why: "no lease".into() }));
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.settle(), ["start ip", "start web"]);
}

#[test]
fn old_restarts_are_forgotten() {
    let mut bench = Bench::new(own(&package(1)));
    bench.settle();
    for _ in 0..5 {
        bench.exit();
        assert_eq!(bench.settle(), ["start web"]);
        bench.now = bench.now + Duration::from_secs(601);
    }
}

#[test]
fn an_exit_under_an_older_ownership_changes_nothing() {
    let mut bench = Bench::new(own(&package(0)));
    bench.settle();
    let ended = Ended { how: "code 0".into(), is_well: true, left_others: false };
    bench.give(Input::Exited { resource: name("web"), token: Token(19), ended });
    assert_eq!(bench.due(), "nothing");
}

#[test]
fn a_failed_stop_holds_the_package_and_is_tried_again_before_any_release() {
    let definition = package(3);
    let mut bench = Bench::new(own(&definition));
    bench.settle();
    bench.give(Input::Duty(yielding(&definition)));
    assert_eq!(bench.due(), "stop web");
    bench.give(Input::Settled(Settled::Failed { why: "it hangs".into() }));
    let held = bench.supervisor.reports().pop().unwrap();
    assert_eq!(held.phase, Phase::Held);
    // Only the log line has the phase as a prefix.
    assert!(held.note.starts_with("web (/bin/true) did not stop: it hangs"), "{}", held.note);
    assert!(held.line().starts_with("held: web (/bin/true) did not stop: it hangs"), "{}", held.line());
    assert_eq!(bench.due(), "nothing");
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release"]);
}

#[test]
fn adopted_resources_are_not_restarted() {
    let definition = package(3);
    let mut bench = Bench::new(own(&definition));
    bench.give(Input::Adopt {
        token: TOKEN,
        up: BTreeSet::from([name("ip"), name("web")]),
        said: Some(Phase::Running),
    });
    assert_eq!((bench.due().as_str(), bench.last_phase()), ("nothing", None), "there is nothing new to say");
    bench.exit();
    assert_eq!(bench.settle(), ["start web"]);
}

#[test]
fn a_restarted_agent_sends_the_missing_running_report() {
    for said in [None, Some(Phase::Starting), Some(Phase::Stopping)] {
        let mut bench = Bench::new(own(&package(3)));
        bench.give(Input::Adopt { token: TOKEN, up: BTreeSet::from([name("ip"), name("web")]), said });
        assert_eq!((bench.due().as_str(), bench.last_phase()), ("nothing", Some(Phase::Running)), "{said:?}");
    }
}

#[test]
fn a_restarted_agent_completes_a_partial_start() {
    let mut bench = Bench::new(own(&package(3)));
    bench.give(Input::Adopt { token: TOKEN, up: BTreeSet::from([name("ip")]), said: None });
    assert_eq!(bench.settle(), ["start web"]);
}

#[test]
fn adopted_resources_are_stopped_before_a_release() {
    let mut bench = Bench::new(yielding(&package(3)));
    bench.give(Input::Adopt {
        token: TOKEN,
        up: BTreeSet::from([name("ip"), name("web")]),
        said: Some(Phase::Running),
    });
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release"]);
}

#[test]
fn a_restarted_agent_also_stops_resources_that_may_still_be_starting() {
    let definition = package(0);
    let mut bench = Bench::new(yielding(&definition));
    bench.give(Input::Adopt { token: TOKEN, up: BTreeSet::from([name("ip")]), said: None });
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release"]);
    assert_eq!(Bench::new(yielding(&definition)).settle(), ["stop web", "stop ip", "release"]);
}

#[test]
fn once_a_release_has_begun_the_ownership_is_never_acted_on_again() {
    let definition = package(3);
    let mut bench = Bench::new(own(&definition));
    bench.settle();
    bench.give(Input::Duty(yielding(&definition)));
    assert_eq!(bench.due(), "stop web");
    bench.done();
    assert_eq!(bench.due(), "stop ip");
    bench.done();
    assert_eq!(bench.due(), "release");
    bench.give(Input::Duty(own(&definition)));
    bench.give(Input::Settled(Settled::Failed { why: "no leader".into() }));
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.due(), "release");
}

#[test]
fn a_lapse_of_the_guard_alone_brings_the_address_back_by_a_full_start() {
    let mut bench = Bench::new(own(&package(3)));
    bench.settle();
    bench.give(Input::Lapsed { resource: name("ip"), token: TOKEN, why: "its lease came to its end".into() });
    assert_eq!(bench.due(), "nothing");
    bench.now = bench.supervisor.wake().unwrap();
    assert_eq!(bench.settle(), ["start ip"]);
}

/// A package whose program uses a filesystem.
fn mounted() -> Arc<Package> {
    let filesystem = FilesystemResource {
        device: "/dev/x".into(),
        mount: "/srv/x".into(),
        filesystem: "ext4".into(),
        options: vec![],
        fsck: false,
        unfenced: true,
    };
    let mut package = package(3).as_ref().clone();
    package.resources[0] = resource("data", Kind::Filesystem(filesystem));
    Arc::new(package)
}

/// Simulates an external unmount, which also kills the program.
fn lose(bench: &mut Bench) {
    bench.supervisor.reports();
    for gone in ["data", "web"] {
        bench.give(Input::Lapsed { resource: name(gone), token: TOKEN, why: "/srv/x was unmounted".into() });
    }
    assert_eq!(bench.due(), "nothing", "it may be that the session is over");
    assert!(bench.supervisor.reports().is_empty());
    bench.now = bench.supervisor.wake().unwrap();
}

#[test]
fn a_lost_filesystem_is_remounted_and_obstacles_are_reported() {
    let mut bench = Bench::new(own(&mounted()));
    bench.settle();
    bench.stays();
    lose(&mut bench);
    assert_eq!(bench.due(), "start data");
    let said = bench.supervisor.reports().pop().unwrap();
    assert!(said.phase == Phase::Starting && said.note.contains("data is lost: /srv/x was unmounted"), "{said:?}");
    for (why, news) in [("a shell is in it", true), ("a shell is in it", false), ("an editor is in it", true)] {
        bench.give(Input::Settled(Settled::Refused { why: why.into() }));
        assert_eq!(bench.supervisor.reports().pop().is_some_and(|said| said.note.contains(why)), news, "{why}");
        bench.now = bench.supervisor.wake().unwrap();
        assert_eq!(bench.due(), "start data");
    }
    bench.done();
    assert_eq!(bench.settle(), ["start web"]);
    bench.stays();
    assert_eq!(bench.last_phase(), Some(Phase::Running));
}

#[test]
fn a_lost_filesystem_is_still_stopped_before_a_release() {
    let mut bench = Bench::new(own(&mounted()));
    bench.settle();
    lose(&mut bench);
    bench.give(Input::Duty(yielding(&mounted())));
    assert_eq!(bench.settle(), ["stop data", "release"]);
}

#[test]
fn repeated_loss_of_a_filesystem_releases_the_package() {
    let mut bench = Bench::new(own(&mounted()));
    bench.settle();
    for _ in 0..3 {
        bench.runs_for(Duration::from_secs(5));
        lose(&mut bench);
        assert_eq!(bench.settle(), ["start data", "start web"]);
    }
    lose(&mut bench);
    let last = bench.settle();
    assert_eq!(last[0], "stop data");
    assert!(
        last[1].starts_with("release: data is lost: /srv/x was unmounted; the restart limit has been reached"),
        "{last:?}"
    );
}

#[test]
fn the_end_of_the_session_leaves_nothing_to_do() {
    let mut bench = Bench::new(own(&package(3)));
    bench.settle();
    bench.give(Input::Lapsed { resource: name("web"), token: TOKEN, why: "its lease came to its end".into() });
    bench.give(Input::SessionOver { session: SESSION });
    assert_eq!(bench.due(), "nothing");
    assert!(bench.supervisor.is_idle());
}

#[test]
fn a_changed_resource_restarts_the_package_in_order_under_the_same_ownership() {
    let mut bench = Bench::new(own(&package(3)));
    bench.settle();
    let mut other = package(3).as_ref().clone();
    other.resources[0].kind =
        Kind::Ip(IpResource { address: "10.0.0.2".parse().unwrap(), prefix: 24, device: "eth0".into() });
    bench.give(Input::Duty(own(&Arc::new(other))));
    assert_eq!(bench.settle(), ["stop web", "stop ip", "start ip", "start web"]);
}

#[test]
fn a_changed_limit_counts_from_then_on_and_restarts_nothing() {
    let mut bench = Bench::new(own(&package(3)));
    bench.settle();
    bench.give(Input::Duty(own(&package(0))));
    assert_eq!(bench.due(), "nothing");
    bench.exit();
    assert_eq!(bench.settle()[0], "stop ip");
}

#[test]
fn a_changed_description_restarts_nothing() {
    let mut bench = Bench::new(own(&package(3)));
    bench.settle();
    let mut other = package(3).as_ref().clone();
    other.description = "changed".into();
    bench.give(Input::Duty(own(&Arc::new(other))));
    assert_eq!(bench.due(), "nothing");
}

#[test]
fn a_waiting_start_is_reported_and_continues() {
    let package = package(0);
    let mut bench = Bench::new(own(&package));
    assert_eq!(bench.due(), "start ip");
    bench.supervisor.reports();
    let waits = |resource| Input::Waits { resource: name(resource), token: TOKEN, why: "waiting for /dev/x".into() };
    bench.give(waits("web"));
    assert_eq!(bench.supervisor.reports(), [], "it is not being started");
    bench.give(waits("ip"));
    let reports = bench.supervisor.reports();
    assert_eq!(
        reports.iter().map(|r| (r.phase, r.note.as_str())).collect::<Vec<_>>(),
        [(Phase::Starting, "ip: waiting for /dev/x")]
    );
    assert_eq!(reports[0].resources[0].detail, "waiting for /dev/x");
    bench.done();
    assert_eq!(bench.due(), "open ip");
}
