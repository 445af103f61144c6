//! Runs hooks and `on_host` checks, which may start daemons that must outlive both the command and the agent.
//!
//! Their output is discarded, because such a daemon would get SIGPIPE from a pipe that the agent has closed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use tokio::process::Command;
use tokio::time::timeout;

use super::command::{self, CheckNotStarted, ProcessGroup};
use super::running_hooks::RunningHooks;
use super::sched;
use crate::package::Millis;
use crate::resource::{OperationError, ProgramSpec, Ran};

/// Waits up to `within` for the command. A check, which has `ends_whole` set, is killed after that or if the caller is cancelled.
/// A hook continues until `hooks` ends it.
pub(crate) async fn run(spec: &ProgramSpec, within: Duration, hooks: &RunningHooks) -> Result<Ran, OperationError> {
    let program = spec.command.first().map_or("", String::as_str);
    let status = if spec.ends_whole {
        run_check(program, spec, within).await?
    } else {
        run_hook(program, spec, within, hooks).await?
    };
    let how = status.code().map_or_else(|| status.to_string(), |code| format!("exit code {code}"));
    Ok(Ran { code: status.code(), how, said: String::new() })
}

async fn run_check(program: &str, spec: &ProgramSpec, within: Duration) -> Result<ExitStatus, OperationError> {
    let (mut child, check) = match command::spawn_check(program, prepare(program, spec)).await {
        Ok(started) => started,
        Err(CheckNotStarted::StillRunning(why)) => return Err(OperationError::Failed(why.to_owned())),
        Err(CheckNotStarted::Spawn(error)) => return Err(cannot_run(error)),
    };
    let mut group = ProcessGroup::of(&child);
    let Ok(status) = timeout(within, child.wait()).await else { return Err(timed_out(within)) };
    group.release();
    check.exited();
    status.map_err(cannot_run)
}

async fn run_hook(
    program: &str,
    spec: &ProgramSpec,
    within: Duration,
    hooks: &RunningHooks,
) -> Result<ExitStatus, OperationError> {
    let mut child = command::spawn(program, prepare(program, spec)).await.map_err(cannot_run)?;
    if let Some(group) = ProcessGroup::of(&child).release() {
        hooks.add(spec, group);
    }
    let Ok(status) = timeout(within, child.wait()).await else { return Err(timed_out(within)) };
    status.map_err(cannot_run)
}

fn cannot_run(error: io::Error) -> OperationError {
    OperationError::Failed(format!("cannot run it: {error}"))
}

fn timed_out(within: Duration) -> OperationError {
    OperationError::Failed(format!("it did not finish within {}", Millis::from(within)))
}

fn prepare(program: &str, spec: &ProgramSpec) -> Command {
    let mut command = command::prepare(program);
    command.args(spec.command.iter().skip(1)).envs(&spec.environment).current_dir(&spec.working_directory);
    // The first two would attribute a daemon to the resource, and have it reported or killed.
    command.env_remove("PKG_RESOURCE").env_remove("PKG_TOKEN").env_remove("SYSTEMCTL_FORCE_BUS");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(false);
    let cgroup = keeper_cgroup();
    let credentials = spec.credentials.clone();
    let groups: Vec<Gid> = credentials.iter().flat_map(|user| &user.groups).copied().map(Gid::from_raw).collect();
    let before_exec = move || {
        if let Some(mut processes) = cgroup.as_ref() {
            // On failure, the command still works in the agent's cgroup.
            let _ = processes.write(b"0");
        }
        sched::ordinary()?;
        umask(Mode::S_IWGRP | Mode::S_IWOTH);
        if let Some(user) = &credentials {
            setgroups(&groups)?;
            setgid(Gid::from_raw(user.gid))?;
            setuid(Uid::from_raw(user.uid))?;
        }
        Ok(())
    };
    // SAFETY: the closure only makes system calls, and does not allocate.
    unsafe { command.pre_exec(before_exec) };
    command
}

/// The process list of the keeper's unit. systemd kills everything in the agent's unit whenever the agent restarts.
fn keeper_cgroup() -> Option<File> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    let slice = own.lines().find_map(|line| line.strip_circumfix("0::", "/pkgctl-agent.service"))?;
    File::options().write(true).open(format!("/sys/fs/cgroup{slice}/pkgctl-keeper.service/cgroup.procs")).ok()
}
