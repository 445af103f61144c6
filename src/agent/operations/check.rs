//! Runs health checks. The time for which the agent or its machine is stalled does not count against a check.
//!
//! The timeout of a TCP or HTTP check is paused during a stall (`net::health`). The keeper enforces that of a command, which is
//! therefore repeated with a longer one.

use std::pin::pin;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::KeeperHost;
use crate::agent::platform::Platform;
use crate::engine::lifecycle::supervisor::CheckResult;
use crate::package::kind::Hold;
use crate::package::{Check, CheckMethod, Millis, Prerequisite};
use crate::resource::check::CheckFailure;
use crate::resource::{Target, check};

/// Tick interval of the stall detector.
const TICK: Duration = Duration::from_millis(50);
/// A tick that is late by more than this indicates a stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(250);
/// A repeated check gets this multiple of the first attempt's stalls as extra time, because it may meet more of them.
const EXTENSION_FACTOR: u32 = 3;

/// A check that has timed out is killed, and has exited, within this time.
const KILLED_WITHIN: Duration = Duration::from_millis(500);

/// An ordinary exit closes the leash within this time, and must not be counted twice.
const EXIT_REPORTED_WITHIN: Duration = Duration::from_millis(500);

/// Checks a resource that is up. A file that only the check lacks says nothing about the service, and would also prevent
/// its restart. The first check after a start or an update uses [`finding`], and fails for such a file.
pub(crate) async fn routine_finding<P: Platform>(keeper_host: &KeeperHost<P>, target: &Target) -> CheckResult {
    let Some(check) = &target.resource.check else { return CheckResult::Healthy };
    let needs = match (&check.question, target.resource.hold()) {
        (CheckMethod::Request(request), _) => request.needs(),
        (
            CheckMethod::Command(_) | CheckMethod::HostCommand(_) | CheckMethod::Own,
            Hold::Program(_) | Hold::Verbs(_),
        ) => target.resource.needs().into_iter().map(|(_, thing)| thing).collect(),
        (
            CheckMethod::Command(_)
            | CheckMethod::HostCommand(_)
            | CheckMethod::Own
            | CheckMethod::Tcp(_)
            | CheckMethod::Http(_),
            _,
        ) => Vec::new(),
    };
    for thing in needs {
        if let Prerequisite::Secret(path) | Prerequisite::Certificates(path) = thing
            && let Err(why) = keeper_host.platform.read_secret(&path, true).await
        {
            return skip(keeper_host, target, check, &why).await;
        }
    }
    finding(keeper_host, target).await
}

/// Logs that a check cannot be run, at most once in its interval.
async fn skip<P: Platform>(keeper_host: &KeeperHost<P>, target: &Target, check: &Check, why: &str) -> CheckResult {
    keeper_host.platform.log_line(&target.package, &format!("{}: check skipped: {why}", target.resource.name));
    P::Rt::sleep(check.every.duration()).await;
    CheckResult::Unknown { why: format!("it was skipped: {why}") }
}

/// Runs the resource's health check once.
pub(crate) async fn finding<P: Platform>(keeper_host: &KeeperHost<P>, target: &Target) -> CheckResult {
    let Some(check) = &target.resource.check else { return CheckResult::Healthy };
    // An adopted program may have no saved credentials. A failed lookup says nothing about its health.
    if let (CheckMethod::Command(_) | CheckMethod::HostCommand(_), Hold::Program(program)) =
        (&check.question, target.resource.hold())
        && let Some(user) = program.user.as_deref().filter(|user| keeper_host.platform.credentials(user).is_err())
        && let Err(why) = keeper_host.platform.resolve_user(user, check.timeout.duration()).await
    {
        return skip(keeper_host, target, check, &why.to_string()).await;
    }
    let inspector = keeper_host.platform.inspector().map(|inspector| (inspector.instances(), inspector.now_us()));
    // The end of the leash ends the other checks.
    let is_on_host = matches!(check.question, CheckMethod::HostCommand(_))
        || (matches!(check.question, CheckMethod::Command(_)) && target.resource.hold().unit().is_some());
    let asked = pin!(ask_despite_stalls(keeper_host, target, check));
    let attempt = if is_on_host {
        keeper_host.ops.interruptions.run(&target.package, Some(&target.resource.name), asked).await
    } else {
        Some(asked.await)
    };
    let Some(attempt) = attempt else { return CheckResult::Unknown { why: "a stop has interrupted it".to_owned() } };
    let is_conclusive = attempt.is_conclusive(check);
    let seen = attempt.result;
    if seen.is_ok()
        && let Some((instances, began_us)) = inspector
    {
        instances.update(&target.place(), |instance| instance.passed_check(began_us));
    }
    match seen {
        Ok(()) => CheckResult::Healthy,
        // The controller is stopping the service, and then exits. A stop of its leash would only interfere.
        Err(_) if let Some(why) = replica_failure(keeper_host, target) => {
            if target.place().is_leased() {
                CheckResult::Gone { why }
            } else {
                CheckResult::Unknown { why }
            }
        }
        Err(_) if !is_conclusive => {
            CheckResult::Unknown { why: "the agent or its machine keeps stalling during the check".to_owned() }
        }
        Err(CheckFailure { why, is_gone: true }) => CheckResult::Gone { why },
        Err(CheckFailure { why, .. }) if has_stopped_unnoticed(keeper_host, target).await => CheckResult::Gone { why },
        Err(CheckFailure { why, is_gone: false }) => match keeper_host.platform.pressure() {
            None => CheckResult::Unhealthy { why },
            Some(pressure) => CheckResult::Unhealthy { why: format!("{why}; {pressure}") },
        },
    }
}

/// Why the controller of a replicated resource has given up its service, if it has.
fn replica_failure<P: Platform>(keeper_host: &KeeperHost<P>, target: &Target) -> Option<String> {
    if !target.resource.is_replicated() {
        return None;
    }
    keeper_host.platform.replica_failure(&target.package)
}

/// One run of a check.
struct Attempt {
    result: Result<(), CheckFailure>,
    took: Duration,
    /// The part of `took` for which this process was stalled.
    stalled: Duration,
}

impl Attempt {
    /// A failure counts unless a stall may have caused it. Stalls are measured in ticks, so a tenth of the timeout may be missing.
    fn is_conclusive(&self, check: &Check) -> bool {
        let had_its_time = self.took.saturating_sub(self.stalled) >= check.timeout.duration() * 9 / 10;
        self.result.is_ok() || self.stalled.is_zero() || had_its_time
    }
}

async fn ask_despite_stalls<P: Platform>(keeper_host: &KeeperHost<P>, target: &Target, check: &Check) -> Attempt {
    let first = attempt(keeper_host, target, check).await;
    if first.is_conclusive(check) {
        return first;
    }
    let timeout = check.timeout.duration();
    let extended = Millis::from(timeout + (first.stalled * EXTENSION_FACTOR).min(timeout));
    attempt(keeper_host, target, &Check { timeout: extended, ..check.clone() }).await
}

/// Runs the check, and measures the stalls of this process meanwhile.
async fn attempt<P: Platform>(keeper_host: &KeeperHost<P>, target: &Target, check: &Check) -> Attempt {
    let platform = &keeper_host.platform;
    let mut asked = pin!(ask(keeper_host, target, check));
    let began = platform.now();
    let mut stalled = Duration::ZERO;
    loop {
        let before = platform.now();
        let answer = P::Rt::timeout(TICK, asked.as_mut()).await;
        let late = platform.now().since(before).saturating_sub(TICK);
        if late > STALL_THRESHOLD {
            stalled += late;
        }
        if let Ok(result) = answer {
            return Attempt { result, took: platform.now().since(began), stalled };
        }
    }
}

async fn ask<P: Platform>(keeper_host: &KeeperHost<P>, target: &Target, check: &Check) -> Result<(), CheckFailure> {
    if target.resource.is_replicated() && check.question == CheckMethod::Own {
        return Ok(keeper_host.check_replica(target).await?);
    }
    let asked = check::ask(keeper_host, target, check);
    if matches!(check.question, CheckMethod::Tcp(_) | CheckMethod::Http(_) | CheckMethod::Request(_)) {
        return asked.await;
    }
    // A command that has timed out is normally reported once it has exited. One that waits for a hung disk cannot be killed, and
    // must fail all the same. It is not started again while it lives (`host::killed`), and keeps its resource from being released
    // (rule 20).
    let answer = P::Rt::timeout(check.timeout.duration() + KILLED_WITHIN, asked).await;
    answer.unwrap_or_else(|_| Err(format!("the check timed out after {}, and has not exited", check.timeout).into()))
}

/// Whether a unit is stopped although its leash is open. That happens if maintenance ends while the agent restarts.
async fn has_stopped_unnoticed<P: Platform>(keeper_host: &KeeperHost<P>, target: &Target) -> bool {
    let Some(unit) = target.resource.hold().unit() else { return false };
    let leash = keeper_host.ops.pid(&target.place());
    if !keeper_host.platform.is_unit_stopped(unit, EXIT_REPORTED_WITHIN).await {
        return false;
    }
    P::Rt::sleep(EXIT_REPORTED_WITHIN).await;
    keeper_host.platform.is_unit_stopped(unit, EXIT_REPORTED_WITHIN).await
        && keeper_host.ops.pid(&target.place()) == leash
}
