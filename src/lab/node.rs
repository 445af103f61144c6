//! Powers a node on and off by creating and destroying its namespaces and init process.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io::{BufReader, Error, ErrorKind, Result};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, dup2_stderr, dup2_stdin, dup2_stdout, execv};

use super::bridge;
use super::cut::LinkFaults;
use super::init::{InitReport, InitSpec};
use super::line::DelayLine;
use super::order::{TestbedNode, receive, send};
use crate::host::loopback_demo::INIT_ARGUMENTS;
use crate::host::process::Process;

/// Boot timeout. Setting up namespaces, mounts and addresses normally takes milliseconds.
const UP_LIMIT: Duration = Duration::from_secs(20);
/// Timeout for a node's processes to exit after its init is killed. Uninterruptible sleep can delay them.
const DOWN_LIMIT: Duration = Duration::from_secs(20);

/// The namespaces of a node: network, mounts, PIDs, host name and System V IPC.
const MACHINE: i32 =
    libc::CLONE_NEWNET | libc::CLONE_NEWNS | libc::CLONE_NEWPID | libc::CLONE_NEWUTS | libc::CLONE_NEWIPC;

/// A node that is on.
pub(super) struct Running {
    pid: Pid,
    init: Process,
    /// The delay line of a node with added latency.
    line: Option<DelayLine>,
    is_loopback: bool,
}

impl Running {
    /// The host PID of the node's init.
    pub(super) fn pid(&self) -> i32 {
        self.pid.as_raw()
    }
}

/// Creates the namespaces and the link, and waits until init has configured the node and started `command`.
pub(super) fn power_on(node: &TestbedNode, command: Vec<String>, is_loopback: bool) -> Result<Running> {
    let console = OpenOptions::new().create(true).append(true).open(&node.console)?;
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(UP_LIMIT))?;
    let pid = start_init(theirs.into(), &console, is_loopback)?;
    let mut running = Running { pid, init: Process::open(pid)?, line: None, is_loopback };
    let plugged = if is_loopback { Ok(None) } else { bridge::plug(&node.wiring, running.pid()) };
    let up = plugged.and_then(|line| {
        running.line = line;
        let spec = InitSpec { name: node.name.clone(), wiring: node.wiring.clone(), command };
        send(&ours, &spec)?;
        match receive::<InitReport>(BufReader::new(&ours))? {
            Some(InitReport::Up) => Ok(()),
            Some(InitReport::Failed { reason }) => Err(Error::other(reason)),
            None => Err(Error::new(ErrorKind::UnexpectedEof, "its init process exited; see its console log")),
        }
    });
    match up {
        Ok(()) => Ok(running),
        Err(e) => {
            let _ = power_off(node, running, &LinkFaults::default());
            Err(e)
        }
    }
}

/// Simulates a power failure: blocks the node's traffic, then kills its processes, then deletes its link.
pub(super) fn power_off(node: &TestbedNode, running: Running, faults: &LinkFaults) -> Result<()> {
    if running.is_loopback {
        return end_init(&running);
    }
    let port_down = bridge::take_port_down(&node.wiring);
    end_init(&running)?;
    bridge::change(&node.wiring, faults, &LinkFaults::default())?;
    bridge::unplug(&node.wiring)?;
    port_down
}

/// The signal that ends an init and its node. Without a PID namespace, init has to kill the other processes itself.
fn power_signal(is_loopback: bool) -> Signal {
    if is_loopback { Signal::SIGTERM } else { Signal::SIGKILL }
}

fn end_init(running: &Running) -> Result<()> {
    running.init.signal(power_signal(running.is_loopback) as i32)?;
    if !running.init.wait_for_exit(DOWN_LIMIT)? {
        return Err(Error::new(ErrorKind::TimedOut, "one of its processes cannot be killed"));
    }
    waitpid(running.pid, Some(WaitPidFlag::empty()))?;
    Ok(())
}

/// Forks a child into new namespaces, where it becomes `pkgctl lab-init` with `socket` as its standard input.
fn start_init(socket: OwnedFd, console: &File, is_loopback: bool) -> Result<Pid> {
    // This path names the running binary even if the file has been replaced.
    let path = CString::new("/proc/self/exe")?;
    let (arguments, namespaces) = if is_loopback { (&INIT_ARGUMENTS[..], 0) } else { (&["lab-init"][..], MACHINE) };
    let argv = ["pkgctl"].iter().chain(arguments).map(|word| Ok(CString::new(*word)?)).collect::<Result<Vec<_>>>()?;
    // SAFETY: the testbed has one thread, so a fork by bare clone (no stack, no shared memory) leaves a consistent child.
    let pid = unsafe { libc::syscall(libc::SYS_clone, namespaces | libc::SIGCHLD, 0, 0, 0, 0) };
    match i32::try_from(pid) {
        Ok(0) => {
            let failed = become_init(&path, &argv, &socket, console, power_signal(is_loopback));
            eprintln!("lab-init: {failed}");
            // SAFETY: exits the forked child without running the parent's exit handlers.
            unsafe { libc::_exit(127) }
        }
        Ok(pid) if pid > 0 => Ok(Pid::from_raw(pid)),
        Ok(_) | Err(_) => Err(Error::last_os_error()),
    }
}

fn become_init(path: &CString, argv: &[CString], socket: &OwnedFd, console: &File, on_orphaned: Signal) -> Error {
    let prepared = prctl::set_pdeathsig(on_orphaned)
        .and_then(|()| dup2_stdin(socket.as_fd()))
        .and_then(|()| dup2_stdout(console.as_fd()))
        .and_then(|()| dup2_stderr(console.as_fd()));
    debug_assert!(socket.as_raw_fd() > 2);
    match prepared.and_then(|()| execv(path, argv)) {
        Ok(never) => match never {},
        Err(errno) => errno.into(),
    }
}
