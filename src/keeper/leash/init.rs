//! The namespace's init: starts programs for the keeper, reaps all processes and reports exits. It dies with the leash,
//! which kills everything in the namespace.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

use super::fault::{ExecFault, ExecStep, SetupStep};
use super::launch::{Launch, launch};
use super::namespace;
use super::process::{Failure, bind_to_leash, request_realtime};
use super::wire::{ExecRequest, FromInit};
use crate::engine::base::codec;
use crate::host::loopback_demo;
use crate::host::packets::{Packet, Packets, Wait};
use crate::host::process::{Process, ProcessExit, ended_child, has_children, name_thread, reap_child, show_words};
use crate::keeper_protocol::Exit;

/// Maximum concurrent operations per resource. A start, a monitor, a stop and an operator's `exec` need far fewer.
const OPERATIONS_MAX: usize = 64;

/// Runs as pid 1 of the new namespace, in the child of the leash's fork.
pub fn run(exec: Packets, leash: UnixStream, control: &Packets, whose: &str) -> ! {
    // Close the inherited control socket, so that the keeper sees EOF when the leash exits. This function never
    // returns, so the descriptor is not closed twice.
    // SAFETY: nothing in this process uses the descriptor after this.
    unsafe { libc::close(control.as_fd().as_raw_fd()) };
    let Err((step, errno)) = begin(leash, whose).and_then(|setup| serve(&exec, setup));
    // Fails only if the keeper is gone.
    let _ = send_to_keeper(&exec, &FromInit::Fault { step, errno: errno as i32 });
    // SAFETY: exits without running the leash's destructors or exit handlers.
    unsafe { libc::_exit(1) }
}

/// The results of the setup.
struct Setup {
    random_pids: bool,
    fifo: bool,
    children: SignalFd,
}

fn begin(leash: UnixStream, whose: &str) -> Result<Setup, Failure> {
    bind_to_leash(leash).map_err(|errno| (SetupStep::Parent, errno))?;
    name_thread("pkgctl-init");
    show_words(&["pkgctl", "leash", "init", whose]);
    namespace::enter()?;
    let mut ended = SigSet::empty();
    ended.add(Signal::SIGCHLD);
    let children = SignalFd::with_flags(&ended, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
        .map_err(|errno| (SetupStep::Housekeeping, errno))?;
    // The leash's scheduling policy is reset on fork.
    Ok(Setup { fifo: request_realtime(), random_pids: namespace::randomize_pids(), children })
}

#[derive(Default)]
struct Operations {
    launching: Vec<Launch>,
    /// Each process's operation id, and whether its process group is killed when it exits.
    running: BTreeMap<Pid, (u64, bool)>,
}

fn serve(exec: &Packets, setup: Setup) -> Result<Infallible, Failure> {
    let failed = |errno: Errno| (SetupStep::Serving, errno);
    send_to_keeper(exec, &FromInit::Ready { random_pids: setup.random_pids, fifo: setup.fifo }).map_err(failed)?;
    let mut operations = Operations::default();
    loop {
        let (asked, ended, finished) = watch(exec, &setup.children, &operations.launching).map_err(failed)?;
        for index in finished.into_iter().rev() {
            let launch = operations.launching.swap_remove(index);
            operations.finish(exec, launch).map_err(failed)?;
        }
        if ended {
            while setup.children.read_signal().map_err(failed)?.is_some() {}
            operations.reap(exec).map_err(failed)?;
        }
        if asked {
            match exec.receive(Wait::No) {
                Ok(Some(packet)) => operations.start(exec, packet).map_err(failed)?,
                // The keeper has closed the socket or died.
                Ok(None) => return Err(failed(Errno::EPIPE)),
                Err(Errno::EAGAIN) => {}
                Err(errno) => return Err(failed(errno)),
            }
        }
    }
}

/// Waits for work. Returns whether a request is pending, whether a child has exited, and the ascending indexes of
/// finished launches.
fn watch(exec: &Packets, children: &SignalFd, launching: &[Launch]) -> Result<(bool, bool, Vec<usize>), Errno> {
    let pipes: Vec<_> = launching.iter().map(Launch::pipe).collect();
    let mut watched =
        vec![PollFd::new(exec.as_fd(), PollFlags::POLLIN), PollFd::new(children.as_fd(), PollFlags::POLLIN)];
    watched.extend(pipes.iter().map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)));
    while let Err(errno) = poll(&mut watched, PollTimeout::NONE) {
        if errno != Errno::EINTR {
            return Err(errno);
        }
    }
    let mut ready = watched.iter().map(|fd| fd.any().unwrap_or(true));
    let asked = ready.next() == Some(true);
    let ended = ready.next() == Some(true);
    Ok((asked, ended, ready.enumerate().filter(|(_, ready)| *ready).map(|(index, _)| index).collect()))
}

impl Operations {
    fn start(&mut self, exec: &Packets, packet: Packet) -> Result<(), Errno> {
        let request: ExecRequest = codec::decode(&packet.bytes).map_err(|_| Errno::EBADMSG)?;
        let op = request.op;
        if self.launching.len() + self.running.len() >= OPERATIONS_MAX {
            let program = request.argv.into_iter().next().unwrap_or_default();
            let directory = request.directory;
            let fault = ExecFault { program, directory, step: ExecStep::Fork, errno: Errno::EAGAIN as i32 };
            return send_to_keeper(exec, &FromInit::Refused { op, fault });
        }
        match launch(request, &packet.fds) {
            Ok(launch) => self.launching.push(launch),
            Err(fault) => send_to_keeper(exec, &FromInit::Refused { op, fault })?,
        }
        Ok(())
    }

    /// Reports the result of a launch. The child has not been reaped, so its PID cannot have been reused.
    fn finish(&mut self, exec: &Packets, launch: Launch) -> Result<(), Errno> {
        let op = launch.op;
        let pid = launch.pid;
        let kills_group = launch.kills_group;
        if let Err(fault) = launch.finish() {
            return send_to_keeper(exec, &FromInit::Refused { op, fault });
        }
        self.running.insert(pid, (op, kills_group));
        let process = Process::open(pid)?;
        // The kernel translates the PID into the keeper's namespace. That needs CAP_SYS_ADMIN.
        let pid = (!loopback_demo::is_node()).then_some(pid);
        exec.send(&codec::encode(&FromInit::Started { op }), &[process.as_fd()], pid, Wait::Forever)
    }

    /// Reaps all exited children, including orphans, and then reports the programs among them.
    fn reap(&mut self, exec: &Packets) -> Result<(), Errno> {
        let mut exits = Vec::new();
        while let Some(pid) = ended_child() {
            if let Some(index) = self.launching.iter().position(|launch| launch.pid == pid) {
                let launch = self.launching.swap_remove(index);
                self.finish(exec, launch)?;
            }
            if let Some((_, true)) = self.running.get(&pid) {
                // The child has not been reaped yet, so its PID still identifies its process group.
                let _ = killpg(pid, Signal::SIGKILL);
            }
            let Some(ended) = reap_child(pid) else { continue };
            if let Some((op, _)) = self.running.remove(&pid) {
                let exit = match ended {
                    ProcessExit::Code(code) => Exit::Code(code),
                    ProcessExit::Signal(signal) => Exit::Signal(signal),
                };
                exits.push((op, exit));
            }
        }
        // Orphans are reparented to this process.
        let is_empty = !has_children();
        let left_others = self.launching.is_empty() && self.running.is_empty() && !is_empty;
        for (op, exit) in exits {
            send_to_keeper(exec, &FromInit::Exited { op, exit, left_others, is_empty })?;
        }
        Ok(())
    }
}

/// May block. A keeper that does not read is frozen or dead, and the deadline handles both cases.
fn send_to_keeper(exec: &Packets, message: &FromInit) -> Result<(), Errno> {
    exec.send(&codec::encode(message), &[], None, Wait::Forever)
}
