//! A leash's events. All replies are delivered before the single, final `Gone`.

use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::sys::epoll::Epoll;
use nix::unistd::Pid;

use super::fault::{ExecFault, LeashError, SetupStep};
use super::tether::{Channel, Leash, OpId, Stage, system};
use super::wire::{FromInit, FromLeash};
use crate::engine::base::codec;
use crate::host::clock::boot_now;
use crate::host::loopback_demo;
use crate::host::packets::{Packet, Wait};
use crate::host::process::{Process, ProcessExit, pid_of};
use crate::keeper_protocol::Exit;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeashEvent {
    /// The namespace is complete.
    Ready {
        /// The first PID was randomized. Otherwise a stale PID file may keep PostgreSQL from starting.
        random_pids: bool,
    },
    /// A program runs.
    Started {
        op: OpId,
        /// Its main process in the keeper's PID namespace.
        pid: i32,
    },
    /// A program did not start.
    Refused { op: OpId, fault: ExecFault },
    /// A program's main process exited. Its children may keep running until the leash is killed.
    Exited {
        op: OpId,
        exit: Exit,
        /// Other processes were still running.
        left_others: bool,
        /// The leash is known to have no process left.
        is_empty: bool,
    },
    /// The leash failed and is being killed. [`LeashEvent::Gone`] follows.
    Failed(LeashError),
    /// The final event: no process is left in the namespace. Programs without an [`LeashEvent::Exited`] were killed
    /// with it.
    Gone(End),
}

/// Why a leash died.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// [`Leash::kill`].
    Killed,
    /// Its deadline.
    Deadline,
    /// Any other cause.
    Unexpected {
        /// The exit status of the leash process, if known.
        leash: Option<ProcessExit>,
    },
}

impl Leash {
    /// The next event. When [`Leash::events_fd`] is readable, call this until it returns `None`. [`LeashEvent::Gone`]
    /// is final.
    pub fn next_event(&mut self) -> Option<LeashEvent> {
        if self.events.is_empty()
            && let Err(error) = self.gather()
        {
            self.fail(error);
        }
        self.events.pop_front()
    }

    fn gather(&mut self) -> Result<(), LeashError> {
        // Check for exits before reading the sockets, so that messages sent before an exit are delivered before it.
        let leash_ended = self.ended.is_some() || self.process.ended();
        let init_ended = self.init.as_ref().is_some_and(Process::ended);
        while let Some(packet) = read(&self.watch, &mut self.control)? {
            self.handle_leash_message(packet)?;
        }
        while let Some(packet) = read(&self.watch, &mut self.exec)? {
            self.handle_init_message(packet)?;
        }
        // If the leash died before sending init's pidfd, it never let init proceed, so nothing has run.
        let nothing_left = init_ended || (leash_ended && self.init.is_none());
        if nothing_left && self.stage == Stage::Alive {
            self.stage = Stage::InitGone;
            self.kill_process();
            if let Some(init) = &self.init {
                let _ = self.watch.delete(init);
                // Succeeds only if the leash has exited and init was reparented to this subreaper.
                init.reap();
            }
        }
        if leash_ended && self.ended.is_none() {
            self.ended = self.process.reap();
            let _ = self.watch.delete(&self.process);
        }
        if leash_ended && self.stage == Stage::InitGone {
            self.stage = Stage::Gone;
            // Try again, because the leash's exit may have reparented init to this process.
            self.init.as_ref().map(Process::reap);
            self.running.clear();
            let end = self.end();
            self.events.push_back(LeashEvent::Gone(end));
        }
        Ok(())
    }

    fn end(&self) -> End {
        match self.ended {
            _ if self.killed => End::Killed,
            Some(ProcessExit::Signal(nix::libc::SIGKILL)) if boot_now() >= self.armed() => End::Deadline,
            leash => End::Unexpected { leash },
        }
    }

    /// Reports a failure and kills the leash.
    fn fail(&mut self, error: LeashError) {
        self.events.push_back(LeashEvent::Failed(error));
        self.kill_process();
    }

    fn handle_leash_message(&mut self, packet: Packet) -> Result<(), LeashError> {
        match codec::decode(&packet.bytes).map_err(|_| garbled())? {
            FromLeash::Init { fifo } => {
                self.fifo &= fifo;
                let fd = packet.fds.into_iter().next().ok_or_else(garbled)?;
                let init = Process::from_fd(fd);
                let watched = self.watch(&init);
                self.init = Some(init);
                watched
            }
            FromLeash::Fault { step, errno } => Err(LeashError::setup(step, errno)),
        }
    }

    fn handle_init_message(&mut self, packet: Packet) -> Result<(), LeashError> {
        match codec::decode(&packet.bytes).map_err(|_| garbled())? {
            FromInit::Ready { random_pids, fifo } => {
                self.fifo &= fifo;
                self.events.push_back(LeashEvent::Ready { random_pids });
            }
            FromInit::Started { op } => {
                let fd = packet.fds.into_iter().next().ok_or_else(garbled)?;
                let pid = if loopback_demo::is_node() {
                    pid_of(fd.as_fd()).unwrap_or(0)
                } else {
                    packet.pid.map_or(0, Pid::as_raw)
                };
                self.running.insert(OpId(op), Process::from_fd(fd));
                self.events.push_back(LeashEvent::Started { op: OpId(op), pid });
            }
            FromInit::Refused { op, fault } => self.events.push_back(LeashEvent::Refused { op: OpId(op), fault }),
            FromInit::Exited { op, exit, left_others, is_empty } => {
                self.running.remove(&OpId(op));
                self.events.push_back(LeashEvent::Exited { op: OpId(op), exit, left_others, is_empty });
            }
            FromInit::Fault { step, errno } => return Err(LeashError::setup(step, errno)),
        }
        Ok(())
    }
}

/// The next pending packet.
fn read(watch: &Epoll, channel: &mut Channel) -> Result<Option<Packet>, LeashError> {
    if !channel.open {
        return Ok(None);
    }
    let read = channel.socket.receive(Wait::No);
    if let Err(Errno::EAGAIN) = read {
        return Ok(None);
    }
    if !matches!(read, Ok(Some(_))) {
        // A closed socket would stay readable forever.
        channel.open = false;
        let _ = watch.delete(&channel.socket);
    }
    read.map_err(system("read from a leash"))
}

fn garbled() -> LeashError {
    LeashError::Setup { step: SetupStep::Serving, errno: Errno::EBADMSG as i32 }
}
