//! `pkgctl exec P -- COMMAND`: runs a command in the PID and mount namespaces of a package's resource.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use clap::Parser;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::wait::waitpid;
use nix::unistd::{ForkResult, fork};

use super::client::Client;
use super::exit::Failed;
use crate::api::types::operations::Namespace;
use crate::package::{PackageName, ResourceName};

/// Exit codes as in the shell.
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
const SIGNALLED: i32 = 128;
const KILLED: u8 = 137;

/// `pkgctl exec`.
#[derive(Debug, Parser)]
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
    let query = verb.resource.as_ref().map(|resource| format!("?resource={resource}")).unwrap_or_default();
    let namespace: Namespace = client.get(&format!("/v1/packages/{name}/namespace{query}")).await?;
    let code = match namespace.pid {
        Some(pid) => run_inside(pid, &namespace, &verb.command)
            .map_err(|error| Failed::outcome(format!("cannot enter the namespace of package '{name}': {error}")))?,
        None => run(&namespace, &verb.command),
    };
    std::process::exit(code.into())
}

/// A namespace cannot end while one of its processes is waiting to be reaped from outside, so a suspended `pkgctl exec`
/// would block the package's stop. The command's parent is therefore orphaned to the namespace's init, and returns the
/// exit code through a pipe.
fn run_inside(pid: i32, namespace: &Namespace, command: &[OsString]) -> io::Result<u8> {
    let (pids, mounts) = (File::open(format!("/proc/{pid}/ns/pid"))?, File::open(format!("/proc/{pid}/ns/mnt"))?);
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
        Ok(ForkResult::Child) => Some(run(namespace, command)),
        Err(error) => {
            eprintln!("pkgctl: cannot enter the namespace: {}", error.desc());
            Some(CANNOT_RUN)
        }
    };
    // Nobody may be left to read it.
    let _ = writer.write_all(code.as_slice());
    // SAFETY: ends a child without running what belongs to the parent.
    unsafe { libc::_exit(0) }
}

fn run(namespace: &Namespace, command: &[OsString]) -> u8 {
    let Some((program, arguments)) = command.split_first() else { return NOT_FOUND };
    let terminal = std::env::var_os("TERM").map(|value| ("TERM", value));
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(terminal).envs(&namespace.environment).current_dir(&namespace.directory);
    let status = command.spawn().and_then(|mut child| {
        leave_interrupts_to_command();
        child.wait()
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

/// The terminal signals the whole process group, and a command such as psql survives Ctrl-C.
fn leave_interrupts_to_command() {
    let _ = SigSet::from_iter([Signal::SIGINT, Signal::SIGQUIT]).thread_block();
}
