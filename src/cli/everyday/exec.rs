//! `pkgctl exec P -- COMMAND`: runs a command in the PID and mount namespaces of a package's resource.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};

use clap::Parser;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sched::{CloneFlags, setns};
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, Pid, fork, getsid};

use crate::api::route::Route;
use crate::api::types::operations::Namespace;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::package::{PackageName, ResourceName};

/// Exit codes as in the shell.
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
const SIGNALLED: i32 = 128;
const KILLED: u8 = 137;
/// How long a command has to react to each signal when its resource stops.
const GRACE_MS: u16 = 500;
/// Each round kills one level of nested shells.
const KILL_ROUNDS_MAX: usize = 16;

/// `pkgctl exec`.
#[derive(Clone, Debug, Parser)]
pub struct Exec {
    /// The package
    pub package: PackageName,
    /// The resource [default: the first program, script, OCF agent, systemd unit, container or replicated resource]
    pub resource: Option<ResourceName>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

/// Exits with the command's exit code, unless the namespace cannot be entered.
pub async fn exec(client: &Client, verb: &Exec) -> Result<(), Failed> {
    client.on_this_node("exec")?;
    let name = &verb.package;
    let query = verb.resource.as_ref().map_or_default(|resource| format!("?resource={resource}"));
    let namespace: Namespace = client.get(Route::PackageNamespace.of(name).query(&query)).await?;
    let code = match namespace.pid {
        Some(pid) => run_inside(pid, &namespace, &verb.command)
            .map_err(|error| Failed::outcome(format!("cannot enter the namespace of package '{name}': {error}")))?,
        None => run(&namespace, &verb.command, Child::wait),
    };
    std::process::exit(code.into())
}

/// A namespace cannot end while one of its processes is waiting to be reaped from outside, so a suspended `pkgctl exec`
/// would block the package's stop. The command's parent is therefore orphaned to the namespace's init, and returns the
/// exit code through a pipe.
fn run_inside(pid: i32, namespace: &Namespace, command: &[OsString]) -> io::Result<u8> {
    let pids = File::open(format!("/proc/{pid}/ns/pid"))?;
    let mounts = File::open(format!("/proc/{pid}/ns/mnt"))?;
    let (mut reader, mut writer) = io::pipe()?;
    setns(pids, CloneFlags::CLONE_NEWPID)?;
    // SAFETY: the client of a Unix socket has one thread, so the children may do what any process may.
    if let ForkResult::Parent { child } = unsafe { fork() }? {
        drop((writer, mounts));
        waitpid(child, None)?;
        leave_interrupts_to_command();
        // The pipe closes without a code when the resource stops or its lease ends.
        let mut code = [0];
        return Ok(reader.read_exact(&mut code).map_or(KILLED, |()| code[0]));
    }
    // SAFETY: as above.
    let forked = setns(mounts, CloneFlags::CLONE_NEWNS).and_then(|()| unsafe { fork() });
    let code = match forked {
        Ok(ForkResult::Parent { .. }) => None,
        Ok(ForkResult::Child) => Some(run(namespace, command, |child| supervise(child))),
        Err(error) => {
            eprintln!("pkgctl: cannot enter the namespace: {}", error.desc());
            Some(CANNOT_RUN)
        }
    };
    // The reader may have exited.
    let _ = writer.write_all(code.as_slice());
    // SAFETY: exits the child without running the parent's exit handlers.
    unsafe { libc::_exit(0) }
}

fn run(namespace: &Namespace, command: &[OsString], wait: fn(&mut Child) -> io::Result<ExitStatus>) -> u8 {
    let Some((program, arguments)) = command.split_first() else { return NOT_FOUND };
    let terminal = std::env::var_os("TERM").map(|value| ("TERM", value));
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(terminal).envs(&namespace.environment).current_dir(&namespace.directory);
    let status = command.spawn().and_then(|mut child| {
        leave_interrupts_to_command();
        wait(&mut child)
    });
    match status {
        Ok(status) => {
            let code = status.code().or(status.signal().map(|signal| SIGNALLED + signal));
            code.and_then(|code| u8::try_from(code).ok()).unwrap_or(CANNOT_RUN)
        }
        Err(error) => {
            eprintln!("pkgctl: cannot run {}: {error}", program.display());
            if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN }
        }
    }
}

/// Waits for the command, or ends it when the resource stops. The keeper sends the stop signal to this process and waits until
/// the namespace is empty, but an interactive shell ignores the usual stop signals.
fn supervise(command: &Child) -> io::Result<ExitStatus> {
    let watched = SigSet::from_iter([Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT]);
    watched.thread_block()?;
    // Ctrl-Z must not suspend this process together with the command.
    SigSet::from_iter([Signal::SIGTSTP, Signal::SIGTTIN, Signal::SIGTTOU]).thread_block()?;
    let signals = SignalFd::new(&watched)?;
    set_child_subreaper(true)?;
    loop {
        if let Some(status) = reap(command) {
            return Ok(status);
        }
        // Signals from the terminal and from exiting children have other codes.
        if signals.read_signal()?.is_some_and(|signal| signal.ssi_code == libc::SI_USER) {
            break;
        }
    }
    for signal in [Signal::SIGTERM, Signal::SIGHUP].into_iter().chain([Signal::SIGKILL; KILL_ROUNDS_MAX]) {
        let children = children_in_session();
        if children.is_empty() {
            break;
        }
        for child in children {
            let _ = kill(child, signal);
        }
        if poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], GRACE_MS)? > 0 {
            signals.read_signal()?;
        }
        reap(command);
    }
    Ok(ExitStatus::from_raw(libc::SIGKILL))
}

/// Reaps the children that have exited, and returns the command's status if it is among them.
fn reap(command: &Child) -> Option<ExitStatus> {
    let mut found = None;
    loop {
        let mut status = 0;
        // SAFETY: the pointer is valid during the call. nix cannot decode an exit by a real-time signal.
        match unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) } {
            ..=0 => return found,
            pid if pid.cast_unsigned() == command.id() => found = Some(ExitStatus::from_raw(status)),
            _ => {}
        }
    }
}

/// A daemon that the command has started is in a session of its own, and is left to the keeper's graceful stop.
fn children_in_session() -> Vec<Pid> {
    let listed = std::fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
    let children = listed.split_whitespace().filter_map(|pid| pid.parse().ok().map(Pid::from_raw));
    children.filter(|child| getsid(Some(*child)) == getsid(None)).collect()
}

/// The terminal signals the whole process group, and a command such as psql survives Ctrl-C.
fn leave_interrupts_to_command() {
    let _ = SigSet::from_iter([Signal::SIGINT, Signal::SIGQUIT]).thread_block();
}
