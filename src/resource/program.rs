//! Runs a foreground program in a leash. It counts as up as soon as it has been executed.

use std::collections::BTreeMap;

use super::{ForceCause, Host, OperationError, ProgramSpec, StopOutcome, Target};
use crate::engine::Token;
use crate::package::{Millis, ProgramResource};

/// The default `PATH`, which the resource's definition can override.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Starts the program.
///
/// # Errors
/// The user does not exist, or the program could not be executed.
pub async fn start<H: Host>(host: &H, target: &Target, program: &ProgramResource) -> Result<String, OperationError> {
    if let Some(user) = &program.user {
        // Less than the whole timeout: nothing may start after the supervisor has given up.
        host.resolve_user(user, Millis(target.resource.start_timeout.0 / 4 * 3)).await?;
    }
    let pid = host.program_up(target.place(), spec(host, target, program, &program.command)?).await?;
    Ok(format!("pid {pid}"))
}

/// Builds a command with the program's user, working directory and environment.
///
/// # Errors
/// There is no such user.
pub fn spec<H: Host>(
    host: &H,
    target: &Target,
    program: &ProgramResource,
    command: &[String],
) -> Result<ProgramSpec, OperationError> {
    let spec = ProgramSpec {
        command: command.to_vec(),
        credentials: None,
        working_directory: program.working_directory.clone().unwrap_or_else(|| "/".to_owned()),
        environment: environment(target, &program.environment),
        log: host.log_file(&target.package),
        ends_whole: false,
    };
    as_user(host, program.user.as_deref(), spec)
}

/// Makes a command run as a resolved user, if one is given. The command's own variables take precedence over the user's.
pub(crate) fn as_user<H: Host>(
    host: &H,
    user: Option<&str>,
    mut spec: ProgramSpec,
) -> Result<ProgramSpec, OperationError> {
    if let Some(user) = user {
        spec.credentials = Some(host.credentials(user)?);
        for (name, value) in host.user_variables(user) {
            spec.environment.entry(name).or_insert(value);
        }
    }
    Ok(spec)
}

/// Builds a command that runs as root with only the standard environment.
pub(crate) fn as_root<H: Host>(host: &H, target: &Target, command: Vec<String>) -> ProgramSpec {
    ProgramSpec {
        command,
        credentials: None,
        working_directory: "/".to_owned(),
        environment: environment(target, &BTreeMap::new()),
        log: host.log_file(&target.package),
        ends_whole: false,
    }
}

/// Sends the stop signal, waits up to the stop timeout, and then kills the remaining processes.
///
/// # Errors
/// A process cannot be killed. The error names it.
pub async fn stop<H: Host>(host: &H, target: &Target, program: &ProgramResource) -> Result<String, OperationError> {
    stop_with_outcome(host, target, program).await.map(StopOutcome::into_detail)
}

/// Like [`stop`], with the outcome as a value.
pub(super) async fn stop_with_outcome<H: Host>(
    host: &H,
    target: &Target,
    program: &ProgramResource,
) -> Result<StopOutcome, OperationError> {
    terminate(host, target, program.stop_signal, target.resource.stop_timeout).await
}

/// Signals the processes in a leash and kills those that outlast `grace`.
pub(super) async fn terminate<H: Host>(
    host: &H,
    target: &Target,
    signal: i32,
    grace: Millis,
) -> Result<StopOutcome, OperationError> {
    if host.stop_gracefully(target.place(), signal, grace).await? {
        return Ok(StopOutcome::Graceful);
    }
    Ok(StopOutcome::Forced(ForceCause::StopTimeout(target.resource.stop_timeout)))
}

pub(super) fn environment(target: &Target, given: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    // From another PID namespace, systemctl can reach systemd only over D-Bus.
    let defaults = [("PATH", DEFAULT_PATH), ("SYSTEMCTL_FORCE_BUS", "1")];
    let mut all = BTreeMap::from(defaults.map(|(name, value)| (name.to_owned(), value.to_owned())));
    all.extend(given.clone());
    all.insert("PKG_NAME".to_owned(), target.package.to_string());
    all.insert("PKG_NODE".to_owned(), target.node.to_string());
    all.insert("PKG_RESOURCE".to_owned(), target.resource.name.to_string());
    // Every-node resources have no fencing token.
    if target.token != Token::NONE {
        all.insert("PKG_TOKEN".to_owned(), target.token.to_string());
    }
    all
}
