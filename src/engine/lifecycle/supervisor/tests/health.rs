//! The effects of health check results.

use super::super::CheckResult;
use super::*;
use crate::engine::reporting::check_warning::CheckProblem;
use crate::package::{Check, CheckMethod};

/// The web server is checked every 10 s, and is unhealthy after three consecutive failures.
fn checked(restarts: u32) -> Arc<Package> {
    let mut package = package(restarts).as_ref().clone();
    let question = CheckMethod::Tcp("127.0.0.1:80".parse().unwrap());
    let every = Millis::from_secs(10);
    let timeout = Millis::from_secs(5);
    package.resources[1].check = Some(Check { question, every, timeout, failures: 3 });
    package.resources.push(package.resources[1].clone());
    (package.resources[2].name, package.resources[2].check) = (name("front"), None);
    Arc::new(package)
}

impl Bench {
    /// Completes the check that is due with `finding`.
    fn complete_check(&mut self, finding: CheckResult) {
        assert_eq!(self.due(), "check web");
        self.give(Input::Checked { resource: name("web"), token: TOKEN, finding });
    }

    fn fail_check(&mut self) {
        self.complete_check(CheckResult::Unhealthy { why: "nothing listens".into() });
    }

    /// Advances the clock to the next wake-up, and returns the elapsed time.
    fn next(&mut self) -> Duration {
        let wake = self.supervisor.wake().expect("it asks to be woken");
        let waited = wake - self.now;
        self.now = wake;
        waited
    }

    /// A package that is running and healthy.
    fn healthy(restarts: u32) -> Self {
        let mut bench = Self::new(own(&checked(restarts)));
        bench.set_address();
        bench.opened();
        assert_eq!(bench.due(), "start web");
        bench.done();
        bench.complete_check(CheckResult::Healthy);
        assert_eq!(bench.settle(), ["start front"]);
        bench.stays();
        assert_eq!(bench.last_phase(), Some(Phase::Running));
        bench
    }
}

#[test]
fn later_resources_wait_until_the_first_check_passes() {
    let mut bench = Bench::new(own(&checked(3)));
    bench.set_address();
    bench.opened();
    assert_eq!(bench.due(), "start web");
    bench.done();
    let mut waits = Vec::new();
    for _ in 0..4 {
        bench.fail_check();
        assert_eq!(bench.due(), "nothing", "front relies on web");
        waits.push(bench.next().as_millis());
    }
    assert_eq!(waits, [50, 100, 200, 400]);
    assert!(bench.last_note().contains("web (/bin/true) has started but is not healthy yet: nothing listens"));
    bench.complete_check(CheckResult::Healthy);
    assert_eq!(bench.settle(), ["start front"]);
}

#[test]
fn a_start_whose_first_check_does_not_pass_in_time_has_failed() {
    let mut bench = Bench::new(own(&checked(3)));
    bench.set_address();
    bench.opened();
    assert_eq!(bench.due(), "start web");
    bench.done();
    let begun = bench.now;
    bench.fail_check();
    while bench.now - begun < Duration::from_secs(1) {
        bench.next();
        if bench.now - begun < Duration::from_secs(1) {
            bench.fail_check();
        }
    }
    let last = bench.settle();
    assert_eq!(last[..2], ["stop web", "stop ip"]);
    assert!(
        last[2].contains("web (/bin/true) did not start: it was not healthy within 1s: nothing listens"),
        "{last:?}"
    );
}

#[test]
fn only_consecutive_failures_cause_a_restart_in_place() {
    let mut bench = Bench::healthy(3);
    for finding in [
        CheckResult::Unhealthy { why: "late".into() },
        CheckResult::Unhealthy { why: "late".into() },
        CheckResult::Healthy,
    ] {
        bench.next();
        bench.complete_check(finding);
        assert_eq!(bench.due(), "nothing");
    }
    for _ in 0..3 {
        assert_eq!(bench.next(), Duration::from_secs(10));
        bench.fail_check();
    }
    assert!(
        bench
            .last_note()
            .contains("web (/bin/true) is unhealthy: 3 consecutive checks failed: nothing listens; restarting it")
    );
    assert_eq!(bench.due(), "stop web");
    bench.done();
    assert_eq!(bench.due(), "start web");
    bench.done();
    bench.complete_check(CheckResult::Healthy);
    assert_eq!(bench.settle(), Vec::<String>::new());
}

fn problems(bench: &Bench) -> Vec<CheckProblem> {
    bench.supervisor.check_warnings(bench.now).iter().map(|warning| warning.problem).collect()
}

#[test]
fn an_inconclusive_check_is_repeated_and_is_a_warning_after_three_intervals() {
    let mut bench = Bench::healthy(3);
    bench.next();
    bench.complete_check(CheckResult::Healthy);
    let overdue_at = bench.now + Duration::from_secs(30);
    bench.next();
    while bench.now < overdue_at {
        bench.complete_check(CheckResult::Unknown { why: "no token".into() });
        assert_eq!(bench.due(), "nothing");
        assert_eq!(problems(&bench), []);
        assert_eq!(bench.supervisor.check_warnings_change_at(bench.now), Some(overdue_at));
        assert_eq!(bench.next(), Duration::from_millis(500));
    }
    assert_eq!(problems(&bench), [CheckProblem::Overdue]);
    assert_eq!(bench.supervisor.check_warnings(bench.now)[0].why, "no token");
    bench.complete_check(CheckResult::Healthy);
    assert_eq!(problems(&bench), []);
}

#[test]
fn a_check_that_never_returns_is_a_warning() {
    let mut bench = Bench::healthy(3);
    bench.next();
    assert_eq!(bench.due(), "check web");
    assert_eq!(problems(&bench), []);
    bench.now = bench.supervisor.check_warnings_change_at(bench.now).unwrap();
    assert_eq!(problems(&bench), [CheckProblem::Overdue]);
}

#[test]
fn failed_checks_are_counted_in_a_warning_until_one_passes_or_the_resource_is_unhealthy() {
    let mut bench = Bench::healthy(3);
    for is_last_run in [false, true] {
        for count in [1, 2] {
            bench.next();
            bench.fail_check();
            assert_eq!(problems(&bench), [CheckProblem::Failed { count, limit: 3 }]);
        }
        bench.next();
        if is_last_run {
            bench.fail_check();
        } else {
            bench.complete_check(CheckResult::Healthy);
        }
        assert_eq!(problems(&bench), []);
    }
    assert_eq!(bench.due(), "stop web");
}

#[test]
fn an_alternating_check_has_one_lasting_warning() {
    let mut bench = Bench::healthy(3);
    let mut reports = Vec::new();
    for round in 0..50 {
        for finding in [CheckResult::Unhealthy { why: format!("error {round}") }, CheckResult::Healthy] {
            bench.next();
            bench.complete_check(finding);
            reports.push(bench.supervisor.check_warnings(bench.now));
        }
    }
    reports.dedup();
    assert_eq!(reports.len(), 5, "{reports:?}");
    assert_eq!(problems(&bench), [CheckProblem::Intermittent { count: 1, limit: 3 }]);
    bench.now = bench.supervisor.check_warnings_change_at(bench.now).unwrap();
    assert_eq!(problems(&bench), []);
}

#[test]
fn an_unhealthy_resource_without_restarts_releases_the_package() {
    let mut bench = Bench::healthy(0);
    for _ in 0..3 {
        bench.next();
        bench.fail_check();
    }
    let last = bench.settle();
    assert_eq!(last[..3], ["stop front", "stop web", "stop ip"]);
    assert!(last[3].starts_with("release: web (/bin/true) is unhealthy"), "{last:?}");
}

#[test]
fn checks_have_no_effect_once_the_package_is_stopping() {
    let mut bench = Bench::healthy(3);
    bench.next();
    assert_eq!(bench.due(), "check web");
    bench.give(Input::Duty(yielding(&checked(3))));
    assert_eq!(bench.due(), "stop front");
    bench.give(Input::Checked {
        resource: name("web"),
        token: TOKEN,
        finding: CheckResult::Unhealthy { why: "late".into() },
    });
    bench.done();
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release"]);
}

#[test]
fn removing_a_check_ends_the_wait_for_it() {
    let mut bench = Bench::new(own(&checked(3)));
    bench.set_address();
    bench.opened();
    assert_eq!(bench.due(), "start web");
    bench.done();
    bench.fail_check();
    let mut without = checked(3).as_ref().clone();
    without.resources[1].check = None;
    bench.give(Input::Duty(own(&Arc::new(without))));
    assert_eq!(bench.settle(), ["start front"]);
}

#[test]
fn a_resource_that_is_not_running_is_restarted_after_one_check() {
    let mut bench = Bench::healthy(3);
    bench.next();
    bench.complete_check(CheckResult::Gone { why: "it is not running".into() });
    assert_eq!(bench.due(), "stop web");
    let said = bench.supervisor.reports().pop().unwrap();
    assert!(
        said.note.contains("web (/bin/true) is unhealthy: it is not running; restarting it in place"),
        "{}",
        said.note
    );
    assert_eq!(said.resources[1].state, ResourceState::Starting, "nobody is told that it is up");
}

#[test]
fn an_adopted_starting_resource_must_still_pass_its_first_check() {
    let mut bench = Bench::new(own(&checked(3)));
    let up = BTreeSet::from([name("ip"), name("web")]);
    bench.give(Input::Adopt { token: TOKEN, up: up.clone(), said: Some(Phase::Starting) });
    for _ in 0..4 {
        bench.fail_check();
        assert_eq!(bench.due(), "nothing", "it may take its time, and front relies on it");
        bench.next();
    }
    bench.complete_check(CheckResult::Healthy);
    assert_eq!(bench.settle(), ["start front"]);

    let mut ran = Bench::new(own(&checked(3)));
    ran.give(Input::Adopt { token: TOKEN, up, said: Some(Phase::Running) });
    ran.fail_check();
    assert_eq!(ran.settle(), ["start front"], "what ran has passed it");
}

#[test]
fn an_unhealthy_resource_is_reported_as_failed_during_maintenance_and_restarted_afterwards() {
    let mut bench = Bench::healthy(3);
    let reported = |bench: &Bench| bench.supervisor.current_report().unwrap().resources[1].state;
    let fail = |bench: &mut Bench, checks| {
        for _ in 0..checks {
            bench.next();
            bench.fail_check();
        }
    };
    bench.give(Input::Duty(Duty::Own {
        token: TOKEN,
        session: SESSION,
        definition: checked(3),
        is_in_maintenance: true,
    }));
    fail(&mut bench, 2);
    assert_eq!(reported(&bench), ResourceState::Up);
    fail(&mut bench, 1);
    assert_eq!((reported(&bench), bench.due().as_str()), (ResourceState::Failed, "nothing"));

    bench.next();
    bench.complete_check(CheckResult::Healthy);
    assert_eq!(reported(&bench), ResourceState::Up);
    assert!(bench.last_note().ends_with("is healthy again"));

    fail(&mut bench, 3);
    bench.give(Input::Duty(own(&checked(3))));
    fail(&mut bench, 1);
    assert_eq!(bench.due(), "stop web");
}

#[test]
fn a_copy_that_is_refused_after_a_restart_is_released_with_the_cause_of_the_restart() {
    let text = "name = 'p'\nnodes = ['n1']\n[[resource]]\nname = 'web'\nkind = 'script'\nscript = '/bin/true'\nreplication = 'async'";
    let mut package = crate::package::parse("p", text).unwrap();
    package.resources[0].on = crate::package::On::Owner;
    package.resources[0].check = checked(3).resources[1].check.clone();
    let mut bench = Bench::new(own(&Arc::new(package)));
    assert_eq!(bench.due(), "start web");
    bench.done();
    bench.complete_check(CheckResult::Healthy);
    bench.stays();
    bench.next();
    bench.complete_check(CheckResult::Gone { why: "too many clients".into() });
    assert_eq!(bench.due(), "stop web");
    bench.done();
    assert_eq!(bench.due(), "start web");
    bench.give(Input::Settled(Settled::Failed { why: "n1 may be empty".into() }));
    let release = bench.settle().pop().unwrap();
    assert!(release.contains("did not start: n1 may be empty; cause of the restart: too many clients"), "{release}");
}
