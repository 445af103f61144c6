//! The keeper's handle to a leash. Requests do not block; their results arrive as events (`events.rs`) when
//! [`Leash::events_fd`] is readable.
//!
//! The keeper must not wait for "any child" (`waitpid(-1)`): leash and init are reaped here, by descriptor.

use std::collections::{BTreeMap, VecDeque};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::unistd::Pid;

use super::fault::LeashError;
use super::log;
use super::wire::{ExecRequest, deadline_bytes};
use crate::engine::base::codec;
use crate::engine::base::time::BootTime;
use crate::host::packets::{PACKET_MAX_BYTES, Packets, Wait};
use crate::host::process::{Process, ProcessExit};
use crate::resource::{Credentials, ProgramSpec};

use super::events::LeashEvent;

/// One program run in a leash's namespace; unique within the leash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// A command to run, with borrowed standard streams.
#[derive(Debug)]
pub struct ExecSpec<'a> {
    /// Executable and arguments; an executable without a slash is looked for in the environment's PATH.
    pub argv: &'a [String],
    /// The whole environment; nothing is added.
    pub environment: &'a BTreeMap<String, String>,
    /// `None` runs the command as the keeper's user.
    pub credentials: Option<&'a Credentials>,
    /// Working directory, entered as that user.
    pub directory: &'a str,
    /// Whether the command's process group is killed when it exits.
    pub ends_whole: bool,
    /// Standard input, output and error.
    pub stdio: [BorrowedFd<'a>; 3],
}

/// Dropping this kills the leash and all its processes. Only [`LeashEvent::Gone`] confirms that they are dead.
#[derive(Debug)]
pub struct Leash {
    /// The leash process.
    pub(super) process: Process,
    /// Its status, once it has been reaped.
    pub(super) ended: Option<ProcessExit>,
    /// The namespace's init, once the leash has handed it over.
    pub(super) init: Option<Process>,
    pub(super) control: Channel,
    pub(super) exec: Channel,
    /// An epoll set of the descriptors above, for the keeper's loop.
    pub(super) watch: Epoll,
    pub(super) events: VecDeque<LeashEvent>,
    /// Programs that run.
    pub(super) running: BTreeMap<OpId, Process>,
    pub(super) stage: Stage,
    /// False once the leash or init has reported that it lacks SCHED_FIFO.
    pub(super) fifo: bool,
    pub(super) killed: bool,
    armed: BootTime,
    pub(super) next_op: u64,
}

/// The keeper's ends of the sockets of a leash that is being started.
#[derive(Debug)]
pub struct Ends {
    control: Packets,
    exec: Packets,
}

/// A socket to read from, until its other end is closed.
#[derive(Debug)]
pub(super) struct Channel {
    pub(super) socket: Packets,
    pub(super) open: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Leash and init may run.
    Alive,
    /// Init and all other processes in the namespace have exited. The leash may not have been reaped yet.
    InitGone,
    /// [`LeashEvent::Gone`] has been queued.
    Gone,
}

impl Ends {
    /// Wraps the sockets of an existing leash.
    pub(super) fn of(control: Packets, exec: Packets) -> Self {
        Self { control, exec }
    }

    /// Creates both socket pairs. Returns the keeper's ends, the leash's end and init's end.
    ///
    /// # Errors
    /// [`LeashError::System`].
    pub fn new() -> Result<(Self, Packets, Packets), LeashError> {
        let (control, leash_end) = Packets::pair().map_err(system("create a socket pair for a leash"))?;
        let (exec, init_end) = Packets::pair().map_err(system("create a socket pair for a leash"))?;
        exec.name_senders().map_err(system("enable sender credentials on a leash's socket"))?;
        Ok((Self { control, exec }, leash_end, init_end))
    }
}

impl Leash {
    /// Starts a leash that arms `first_deadline` before it runs anything. `whose` appears in its process title. `exe`
    /// is the pkgctl binary, preferably `/proc/self/exe`, which is unaffected by installing a newer one. The calling
    /// thread must live as long as the keeper, because the leash dies with that thread.
    ///
    /// # Errors
    /// [`LeashError::Spawn`] or [`LeashError::System`]. A failure to create namespaces arrives as an event.
    pub fn spawn(exe: &Path, whose: &str, first_deadline: BootTime) -> Result<Self, LeashError> {
        let (ends, leash_end, init_end) = Ends::new()?;
        let child = Command::new(exe)
            .arg0("pkgctl")
            .arg("leash")
            .arg(whose)
            .arg(std::process::id().to_string())
            .arg(first_deadline.0.to_string())
            .env_clear()
            .stdin(Stdio::from(OwnedFd::from(leash_end)))
            .stdout(Stdio::from(OwnedFd::from(init_end)))
            .spawn()
            .map_err(|e| LeashError::Spawn { exe: exe.display().to_string(), why: e.to_string() })?;
        let pid = i32::try_from(child.id()).map_err(|_| system("open a pidfd for a leash")(Errno::ESRCH))?;
        // The child has not been reaped, so its PID cannot have been reused. Dropping `child` has no effect.
        let process = Process::open(Pid::from_raw(pid)).map_err(system("open a pidfd for a leash"))?;
        Self::over(process, ends, first_deadline)
    }

    /// Creates the handle for a running leash process that holds the peers of `ends`.
    ///
    /// # Errors
    /// [`LeashError::System`]. The leash is killed.
    pub fn over(process: Process, ends: Ends, first_deadline: BootTime) -> Result<Self, LeashError> {
        let Ends { control, exec } = ends;
        let watch = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(|errno| {
            let _ = process.kill();
            system("watch a leash")(errno)
        })?;
        let channel = |socket| Channel { socket, open: true };
        let leash = Self {
            process,
            ended: None,
            init: None,
            control: channel(control),
            exec: channel(exec),
            watch,
            events: VecDeque::new(),
            running: BTreeMap::new(),
            stage: Stage::Alive,
            fifo: true,
            killed: false,
            armed: first_deadline,
            next_op: 1,
        };
        leash.watch(&leash.process)?;
        leash.watch(&leash.control.socket)?;
        leash.watch(&leash.exec.socket)?;
        Ok(leash)
    }

    /// Moves the kill deadline to `at`, normally T minus [`super::leash_margin`] (rule 22). If the update arrives too
    /// late, the leash dies at the previous deadline.
    ///
    /// # Errors
    /// [`LeashError::Gone`], or [`LeashError::Busy`] if the leash is not reading. The old deadline stays in force.
    pub fn arm(&mut self, at: BootTime) -> Result<(), LeashError> {
        self.refuse_if_gone()?;
        self.control.socket.send(&deadline_bytes(at), &[], None, Wait::No).map_err(LeashError::send)?;
        self.armed = at;
        Ok(())
    }

    /// Fails if the leash is known to be dead. A send might still succeed, because another thread's child holds a copy
    /// of every descriptor until its exec.
    fn refuse_if_gone(&self) -> Result<(), LeashError> {
        match (self.stage, &self.ended) {
            (Stage::Alive, None) => Ok(()),
            (Stage::Alive, Some(_)) | (Stage::InitGone | Stage::Gone, _) => Err(LeashError::Gone),
        }
    }

    /// The most recently requested deadline.
    pub fn armed(&self) -> BootTime {
        self.armed
    }

    /// Asks init to run a program, even before [`LeashEvent::Ready`]. The reply is [`LeashEvent::Started`] or
    /// [`LeashEvent::Refused`]. A keeper that resumes after the deadline cannot start anything, because init is dead
    /// (rule 23).
    ///
    /// # Errors
    /// [`LeashError::Gone`], [`LeashError::Busy`] or [`LeashError::TooLarge`]; nothing was started then.
    pub fn exec(&mut self, spec: &ExecSpec<'_>) -> Result<OpId, LeashError> {
        self.refuse_if_gone()?;
        let op = OpId(self.next_op);
        let request = codec::encode(&ExecRequest {
            op: op.0,
            argv: spec.argv.to_vec(),
            environment: spec.environment.clone(),
            credentials: spec.credentials.cloned(),
            directory: spec.directory.to_owned(),
            ends_whole: spec.ends_whole,
        });
        if request.len() > PACKET_MAX_BYTES {
            return Err(LeashError::TooLarge { bytes: request.len() });
        }
        self.exec.socket.send(&request, &spec.stdio, None, Wait::No).map_err(LeashError::send)?;
        self.next_op += 1;
        Ok(op)
    }

    /// Runs a package's program: standard input from /dev/null, output and errors to `output`.
    ///
    /// # Errors
    /// As [`Leash::exec`], and [`LeashError::Log`].
    pub fn start(&mut self, program: &ProgramSpec, output: BorrowedFd<'_>) -> Result<OpId, LeashError> {
        let null = log::null()?;
        self.exec(&ExecSpec {
            argv: &program.command,
            environment: &program.environment,
            credentials: program.credentials.as_ref(),
            directory: &program.working_directory,
            ends_whole: program.ends_whole,
            stdio: [null.as_fd(), output, output],
        })
    }

    /// Signals a program's main process. Safe against PID reuse.
    ///
    /// # Errors
    /// [`LeashError::NotRunning`] if it has ended, or has not started yet.
    pub fn signal(&self, op: OpId, signal: i32) -> Result<(), LeashError> {
        let process = self.running.get(&op).ok_or(LeashError::NotRunning { op: op.0 })?;
        process.signal(signal).map_err(|errno| match errno {
            Errno::ESRCH => LeashError::NotRunning { op: op.0 },
            other => system("signal a program")(other),
        })
    }

    /// The pidfd of a program's main process, while it runs.
    pub(crate) fn main_fd(&self, op: OpId) -> Option<BorrowedFd<'_>> {
        self.running.get(&op).map(Process::as_fd)
    }

    /// Kills the leash and all its processes. [`LeashEvent::Gone`] reports completion.
    pub fn kill(&mut self) {
        self.killed = true;
        self.kill_process();
    }

    pub(super) fn kill_process(&mut self) {
        if self.ended.is_none() {
            // Fails only if it has ended already.
            let _ = self.process.kill();
        }
    }

    /// True unless the leash or init has reported that it lacks SCHED_FIFO, in which case the wider margin is needed.
    pub fn fifo(&self) -> bool {
        self.fifo
    }

    /// Readable when [`Leash::next_event`] has something to do. The same descriptor for the leash's whole life.
    pub fn events_fd(&self) -> BorrowedFd<'_> {
        self.watch.0.as_fd()
    }

    /// Init's pidfd, which becomes readable once the namespace is empty. `None` until the leash has sent it; nothing
    /// runs before then.
    pub fn gone_fd(&self) -> Option<BorrowedFd<'_>> {
        self.init.as_ref().map(Process::as_fd)
    }

    pub(super) fn watch(&self, fd: &impl AsFd) -> Result<(), LeashError> {
        self.watch.add(fd, EpollEvent::new(EpollFlags::EPOLLIN, 0)).map_err(system("watch a leash"))
    }
}

impl Drop for Leash {
    fn drop(&mut self) {
        self.kill_process();
        self.process.reap();
    }
}

pub(super) fn system(what: &'static str) -> impl Fn(Errno) -> LeashError {
    move |errno| LeashError::System { what, errno: errno as i32 }
}
