//! `pkgctl lab-enter PID COMMAND…`: runs a command inside a node. PID is the host PID of the node's init.

use std::fs;
use std::io::{Error, Result};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode};

use nix::sched::{CloneFlags, setns};
use nix::sys::prctl;
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::Pid;

use crate::host::process::Process;

/// Exit code when the command was not run at all, as in sh(1).
const NOT_RUN: u8 = 127;

/// Runs the command in the node and exits with its status (128 + n for signal n).
pub fn main(args: &[String]) -> ExitCode {
    let [pid, program, arguments @ ..] = args else {
        eprintln!("usage: pkgctl lab-enter PID COMMAND [ARGUMENT…]   (PID: the node's init, as the lab prints it)");
        return ExitCode::from(NOT_RUN);
    };
    match enter(pid).and_then(|()| run(program, arguments)) {
        Ok(code) => ExitCode::from(code),
        Err(e) => {
            eprintln!("lab-enter: cannot run {program} in the node with pid {pid}: {e}");
            ExitCode::from(NOT_RUN)
        }
    }
}

/// Joins the node's namespaces. The PID namespace applies only to future children.
fn enter(pid: &str) -> Result<()> {
    let node = Process::open(Pid::from_raw(pid.parse().map_err(Error::other)?))?;
    let mut spaces = CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC;
    // setns fails for the user namespace that the process is already in.
    let user = |whose: &str| fs::metadata(format!("/proc/{whose}/ns/user")).map(|m| m.ino());
    if user(pid)? != user("self")? {
        spaces |= CloneFlags::CLONE_NEWUSER;
    }
    let here = std::env::current_dir();
    setns(node, spaces)?;
    // Joining a mount namespace resets the working directory. The host's directories also exist in the node.
    here.and_then(std::env::set_current_dir).or(Ok(()))
}

/// Runs the command as a child, because a process cannot change its own PID namespace.
fn run(program: &str, arguments: &[String]) -> Result<u8> {
    let mut command = Command::new(program);
    command.args(arguments);
    // SAFETY: one system call, allowed between fork and exec.
    unsafe {
        command.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?));
    }
    let mut child = command.spawn()?;
    // Leave Ctrl-C to the command, as a shell does. This follows the spawn because ignored signals are inherited.
    for key in [Signal::SIGINT, Signal::SIGQUIT] {
        // SAFETY: ignoring a signal runs no code of ours.
        unsafe { signal(key, SigHandler::SigIgn) }?;
    }
    let status = child.wait()?;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    Ok(u8::try_from(code).unwrap_or(u8::MAX))
}
