//! Starts and stops of a unit that pkgctl did not request.

use super::super::external::{UPGRADE_GRACE, UPGRADE_WAIT_MAX};
use super::super::{CheckResult, UnitActivity, UnitCheck};
use super::*;
use crate::package::parse;

const UPGRADING: UnitActivity = UnitActivity::Upgrading { manager: "dpkg" };

/// Without restarts, anything that counts as a failure releases the package.
fn unit() -> Arc<Package> {
    let text = "name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'systemd'\nname = 'db'\nunit = 'db'\nrestarts = 0\n\
                check = { tcp = '127.0.0.1:1', every = '1s', failures = 1 }";
    Arc::new(parse("p", text).unwrap())
}

fn unknown() -> CheckResult {
    CheckResult::Unknown { why: "not run".into() }
}

fn ill() -> CheckResult {
    CheckResult::Unhealthy { why: "nothing listens".into() }
}

/// The supervisor of one unit. A second passes before each check.
struct Host {
    bench: Bench,
    seconds: u64,
}

impl Host {
    fn running() -> Self {
        let mut host = Self { bench: Bench::new(own(&unit())), seconds: 0 };
        assert_eq!(host.bench.due(), "start db");
        host.bench.done();
        host.check(CheckResult::Healthy, None);
        assert_eq!(host.bench.due(), "nothing");
        assert_eq!(host.bench.last_note(), "running");
        host
    }

    fn pass(&mut self, time: Duration) {
        self.seconds += time.as_secs();
        self.bench.now = self.bench.now + time;
    }

    fn check(&mut self, finding: CheckResult, activity: Option<UnitActivity>) {
        self.pass(Duration::from_secs(1));
        assert_eq!(self.bench.due(), "check db");
        let check = UnitCheck { finding, began_us: self.seconds * 1_000_000, activity };
        self.bench.supervisor.checked_unit(&name("db"), TOKEN, check, self.bench.now);
    }

    /// Fails a check of a unit that was started at `second`.
    fn fail_started_at(&mut self, second: u64) {
        let ago = Duration::from_secs(self.seconds + 1 - second);
        self.check(ill(), Some(UnitActivity::Started { ago, began_us: second * 1_000_000, timeout: None }));
    }

    fn exit(&mut self, activity: UnitActivity) -> bool {
        let ended = Ended { how: "exit code 0".into(), is_well: true, left_others: false };
        assert!(self.bench.supervisor.defer_exit(&name("db"), TOKEN, &ended).is_some());
        self.bench.supervisor.resolve_exit(&name("db"), TOKEN, Some(activity), self.bench.now)
    }

    fn reopen(&mut self) {
        assert_eq!(self.bench.due(), "open db");
        let settled = Settled::Done { detail: String::new() };
        self.bench.give(Input::Opened { resource: name("db"), token: TOKEN, settled });
    }

    fn upgrading() -> Self {
        let mut host = Self::running();
        assert!(host.exit(UPGRADING));
        assert!(host.bench.last_note().contains("waiting up to 10 min for dpkg"));
        host.reopen();
        host.check(unknown(), Some(UPGRADING));
        assert_eq!(host.bench.due(), "nothing");
        host
    }

    fn has_failed(&mut self) -> bool {
        let reports = self.bench.supervisor.reports();
        reports.iter().any(|report| report.phase == Phase::Stopping)
    }
}

#[test]
fn a_unit_that_dpkg_stopped_is_started_when_dpkg_has_finished() {
    let mut host = Host::upgrading();
    host.check(unknown(), None);
    assert_eq!(host.bench.due(), "nothing");
    host.check(unknown(), Some(UnitActivity::Stopped));
    assert_eq!(host.bench.due(), "start db");
    assert!(!host.has_failed());
}

#[test]
fn a_long_wait_becomes_an_outage_and_then_ends() {
    let mut host = Host::upgrading();
    host.pass(UPGRADE_GRACE);
    host.check(unknown(), Some(UPGRADING));
    assert_eq!(host.bench.supervisor.reports().pop().unwrap().phase, Phase::Starting);
    assert_eq!(host.bench.due(), "nothing");
    host.pass(UPGRADE_WAIT_MAX);
    host.check(unknown(), Some(UPGRADING));
    assert_eq!(host.bench.due(), "start db");
}

#[test]
fn a_start_by_the_package_ends_the_wait_and_gets_the_start_timeout() {
    let mut host = Host::upgrading();
    let second = host.seconds;
    host.fail_started_at(second);
    host.fail_started_at(second);
    assert_eq!(host.bench.due(), "nothing");
    host.check(CheckResult::Healthy, None);
    assert_eq!(host.bench.last_note(), "db (db.service) is running again");
}

#[test]
fn a_crash_is_a_failure_even_during_the_wait() {
    for mut host in [Host::running(), Host::upgrading()] {
        assert!(!host.exit(UnitActivity::Stopped));
        assert!(host.has_failed());
    }
}

#[test]
fn a_move_ends_the_wait_and_maintenance_outlasts_it() {
    let mut host = Host::upgrading();
    host.bench.give(Input::Duty(yielding(&unit())));
    assert_eq!(host.bench.settle(), ["stop db", "release"]);

    let mut host = Host::upgrading();
    host.bench.give(Input::Duty(Duty::Own {
        token: TOKEN,
        session: SESSION,
        definition: unit(),
        is_in_maintenance: true,
    }));
    host.check(unknown(), Some(UnitActivity::Stopped));
    assert_eq!(host.bench.due(), "nothing");
    host.bench.give(Input::Duty(own(&unit())));
    assert_eq!(host.bench.due(), "start db");
}

#[test]
fn a_restarted_agent_resumes_the_wait() {
    let mut host = Host { bench: Bench::new(own(&unit())), seconds: 0 };
    host.bench.give(Input::Adopt { token: TOKEN, up: BTreeSet::from([name("db")]), said: Some(Phase::Running) });
    host.check(CheckResult::Gone { why: "inactive".into() }, Some(UPGRADING));
    host.reopen();
    assert!(!host.has_failed());
}

#[test]
fn only_a_start_that_has_not_passed_a_check_gets_a_start_period() {
    let mut host = Host::running();
    host.fail_started_at(0);
    assert!(host.has_failed());

    let mut host = Host::running();
    host.check(ill(), Some(UnitActivity::Stopping { ago: Duration::from_secs(1) }));
    let second = host.seconds;
    for _ in 1..90 {
        host.fail_started_at(second);
    }
    assert!(!host.has_failed());
    host.pass(Duration::from_secs(1));
    assert_eq!(host.bench.due(), "stop db");
}

#[test]
fn a_crash_loop_under_systemds_restarts_does_not_extend_the_start_period_forever() {
    let mut host = Host::running();
    for _ in 0..9 {
        host.pass(Duration::from_secs(9));
        host.fail_started_at(host.seconds);
    }
    assert!(!host.has_failed());
    host.pass(Duration::from_secs(45));
    assert_eq!(host.bench.due(), "stop db");
}

#[test]
fn a_units_longer_timeout_replaces_only_the_default() {
    for (seconds, expected) in [(90, "nothing"), (91, "stop db")] {
        let mut package = unit().as_ref().clone();
        package.resources[0].start_timeout = Millis::from_secs(seconds);
        let mut bench = Bench::new(own(&Arc::new(package)));
        assert_eq!(bench.due(), "start db");
        bench.supervisor.extend_start(&name("db"), TOKEN, Millis::from_secs(900));
        bench.now = bench.now + Duration::from_secs(899);
        assert_eq!(bench.due(), expected);
    }
}
