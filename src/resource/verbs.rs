//! Runs resources that have start, stop and status commands: scripts and OCF agents. All commands and their children
//! run in one leash, which an idle anchor process holds open.

use super::check::CheckFailure;
use super::instance::Instance;
use super::{ForceCause, Host, OperationError, ProgramSpec, Ran, StopOutcome, Target, program};
use crate::engine::SessionId;
use crate::package::Millis;
use crate::package::kind::{Verb, Verbs};
use crate::package::secret::variables;

/// `/proc/self/exe` is the binary that the leash's init runs, even if an upgrade has replaced the file; see
/// `keeper::unit`.
const ANCHOR: [&str; 2] = ["/proc/self/exe", "anchor"];
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
/// Time for the anchor to exit when the stop command has used up the timeout.
const GRACE_MIN: Millis = Millis(250);
/// The probe for leftovers and their stop each get the start timeout divided by this. Half of the timeout thus remains
/// for the start, even if both hang.
const CLEANUP_TIMEOUT_DIVISOR: u64 = 4;

/// Opens a leash and runs the start command in it.
///
/// # Errors
/// The command failed. Its processes remain in the leash until the resource is stopped.
pub async fn start<H: Host>(host: &H, target: &Target, verbs: &dyn Verbs) -> Result<String, OperationError> {
    if let Some(directory) = verbs.directory() {
        host.make_directory(directory);
    }
    let anchor = spec(host, target, verbs, Verb::Start, ANCHOR.map(str::to_owned).to_vec());
    let pid = host.program_up(target.place(), anchor).await?;
    clean_up_leftovers(host, target, verbs).await;
    // The full timeout is only an upper bound. The supervisor enforces the overall deadline.
    let started = run(host, target, verbs, Verb::Start, target.resource.start_timeout).await;
    // After a failed start, the stop command needs the leash to clean up. A refused start is not followed by a stop.
    if matches!(started, Err(OperationError::Refused(_))) {
        host.program_down(target.place(), SIGKILL, Millis(0)).await?;
    }
    started.map(|_| format!("started, in the PID namespace of process {pid}"))
}

/// Cleans up after a killed leash, whose stale PID files could make the start command assume a running service.
async fn clean_up_leftovers<H: Host>(host: &H, target: &Target, verbs: &dyn Verbs) {
    let probe = spec(host, target, verbs, Verb::Probe, verbs.command(Verb::Probe));
    let within = Millis(target.resource.start_timeout.0 / CLEANUP_TIMEOUT_DIVISOR);
    let probed = host.run(target.place(), probe, within).await;
    let may_be_left = match probed {
        Ok(ran) => !verbs.is_down(ran.code),
        // The probe timed out or could not run.
        Err(OperationError::Failed(_)) => true,
        Err(OperationError::Refused(_)) => false,
    };
    if may_be_left {
        // If a problem remains, the start reports it.
        let _ = run(host, target, verbs, Verb::Stop, target.resource.stop_timeout.min(within)).await;
    }
    if let Some(command) = verbs.recovery_command(&instance_name(target)) {
        // It can report an error and still have had its effect.
        let _ = host.run(target.place(), spec(host, target, verbs, Verb::Stop, command), within).await;
    }
}

/// Runs the stop command. Processes that remain get SIGTERM and the rest of the timeout.
///
/// # Errors
/// A process cannot be killed. The error names it.
pub async fn stop<H: Host>(host: &H, target: &Target, verbs: &dyn Verbs) -> Result<String, OperationError> {
    stop_with_outcome(host, target, verbs).await.map(StopOutcome::into_detail)
}

/// Like [`stop`], with the outcome as a value.
pub(super) async fn stop_with_outcome<H: Host>(
    host: &H,
    target: &Target,
    verbs: &dyn Verbs,
) -> Result<StopOutcome, OperationError> {
    let began = host.now();
    let stopped = run(host, target, verbs, Verb::Stop, target.resource.stop_timeout).await;
    let rest = target.resource.stop_timeout.duration().saturating_sub(host.now().since(began));
    let terminated = program::terminate(host, target, SIGTERM, Millis::from(rest).max(GRACE_MIN)).await?;
    Ok(match stopped {
        // The stop command failed, so the processes were terminated by signal.
        Err(OperationError::Failed(why)) => StopOutcome::Forced(ForceCause::StopCommandFailed(why)),
        // A refusal means that the resource was not up, or was killed with the lease.
        Ok(_) | Err(OperationError::Refused(_)) => terminated,
    })
}

/// Runs the stop command in a new leash that has no deadline, for a service that has outlived its own leash. On the host,
/// the command could kill an unrelated process: a pid file written in the old leash holds an id of that namespace.
pub(crate) async fn stop_without_lease<H: Host>(
    host: &H,
    instance: &Instance,
    verbs: &dyn Verbs,
) -> Result<(), OperationError> {
    let target = &Target { session: SessionId::NONE, ..instance.target() };
    let mut anchor = spec(host, target, verbs, Verb::Stop, ANCHOR.map(str::to_owned).to_vec());
    // A start needs readable secret files, which may be on a filesystem that is gone. The stop command can use cached values.
    anchor.environment.retain(|_, value| variables::file(value).is_none());
    host.program_up(target.place(), anchor).await?;
    let stopped = run(host, target, verbs, Verb::Stop, target.resource.stop_timeout).await;
    // Many stop commands fail if the service is already stopped. A generic error of `status` does not prove that.
    let is_stopped = stopped.is_ok() || {
        let probed = call(host, target, verbs, Verb::Probe, target.resource.stop_timeout).await;
        probed.is_ok_and(|(_, ran)| verbs.is_gone(ran.code) || (verbs.is_down(ran.code) && instance.may_have_crashed()))
    };
    host.program_down(target.place(), SIGKILL, Millis(0)).await?;
    if is_stopped { Ok(()) } else { stopped.map(drop) }
}

/// Runs the status command.
///
/// # Errors
/// The resource is unhealthy.
pub async fn ask<H: Host>(host: &H, target: &Target, verbs: &dyn Verbs, within: Millis) -> Result<(), CheckFailure> {
    let (words, ran) = call(host, target, verbs, Verb::Ask, within).await.map_err(|trouble| trouble.to_string())?;
    if let Some(script) = verbs.dead_if_lsb(ran.code)
        && host.has_lsb_header(script).await
    {
        return Err(format!("{words}: the service is dead and its lock file exists (LSB status 2)").into());
    }
    let is_gone = verbs.is_gone(ran.code);
    check_exit_code(verbs, Verb::Ask, &words, ran).map(|_| ()).map_err(|why| CheckFailure { why, is_gone })
}

async fn run<H: Host>(
    host: &H,
    target: &Target,
    verbs: &dyn Verbs,
    verb: Verb,
    within: Millis,
) -> Result<Ran, OperationError> {
    let (words, ran) = call(host, target, verbs, verb, within).await?;
    check_exit_code(verbs, verb, &words, ran).map_err(OperationError::Failed)
}

/// Runs the command for an action. Returns its command line and result, without interpreting the exit code.
async fn call<H: Host>(
    host: &H,
    target: &Target,
    verbs: &dyn Verbs,
    verb: Verb,
    within: Millis,
) -> Result<(String, Ran), OperationError> {
    let command = verbs.command(verb);
    let words = command.join(" ");
    let ran = host.run(target.place(), spec(host, target, verbs, verb, command), within).await;
    let ran = ran.map_err(|trouble| match trouble {
        OperationError::Failed(why) => OperationError::Failed(format!("{words}: {why}")),
        OperationError::Refused(why) => OperationError::Refused(why),
    })?;
    Ok((words, ran))
}

/// Interprets a command's exit code. The error includes the command's output, if any.
fn check_exit_code(verbs: &dyn Verbs, verb: Verb, words: &str, ran: Ran) -> Result<Ran, String> {
    match verbs.trouble(verb, ran.code) {
        None => Ok(ran),
        Some(what) if ran.said.is_empty() => Err(format!("{words}: {what}")),
        Some(what) => Err(format!("{words}: {what}: {}", ran.said)),
    }
}

/// Builds a command that runs as root with the resource's environment.
pub(super) fn spec<H: Host>(
    host: &H,
    target: &Target,
    verbs: &dyn Verbs,
    verb: Verb,
    command: Vec<String>,
) -> ProgramSpec {
    let within = match verb {
        Verb::Start | Verb::Probe => target.resource.start_timeout,
        Verb::Stop => target.resource.stop_timeout,
        Verb::Ask => target.resource.check.as_ref().map_or(target.resource.start_timeout, |check| check.timeout),
    };
    let mut spec = program::as_root(host, target, command);
    spec.environment.insert("HOSTNAME".to_owned(), target.node.to_string());
    spec.environment.extend(verbs.environment(&instance_name(target), verb, within));
    spec
}

/// OCF agents name their state files after this, so it must be unique across packages.
fn instance_name(target: &Target) -> String {
    format!("{}-{}", target.package, target.resource.name)
}
