//! Manages the keeper's leashes without blocking the loop. The fork server starts them, and a worker thread does the
//! disk I/O.
//!
//! - `state`: saving and restoring for in-place upgrades.
//! - `stops`: graceful stops.

mod state;
mod stops;

pub use state::LeashesState;

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use self::stops::Stops;
use super::inits::{InitEntry, Inits};
use super::jobs::Jobs;
use super::leash_commands::LeashCommands;
use crate::engine::BootTime;
use crate::host::clock::boot_now;
use crate::keeper::core::ProgramEvent;
use crate::keeper::fork_server::{ForkServer, ForkServerEvent, Forked};
use crate::keeper::leash::{End, Ends, Leash, LeashEvent, OpId, Outputs};
use crate::keeper_protocol::{Exit, Place, ProgramSpec};

/// The running binary, even if its file has since been replaced.
pub(crate) const OWN_EXE: &str = "/proc/self/exe";

/// Maximum events per epoll call.
const READY_MAX: usize = 16;
/// How long an exiting keeper waits for program output to be flushed, in case the worker is blocked.
const FINISH_WITHIN: Duration = Duration::from_secs(2);
/// Epoll keys. Leashes use the following numbers, which are never reused.
const JOBS: u64 = 0;
const SERVER: u64 = 1;

/// Marks an epoll key as the number of a command, whose output is polled too.
const COMMAND_KEY: u64 = 1 << 63;

/// Reopens a pipe, so that `O_NONBLOCK` does not affect its other writers.
fn reopen_nonblocking(output: &OwnedFd) -> Option<File> {
    let path = format!("/proc/self/fd/{}", output.as_raw_fd());
    File::options().write(true).custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC).open(path).ok()
}

/// A set of leashes that share a fork server and a deadline.
pub struct Leashes {
    jobs: Jobs<WorkerState, Recorded>,
    /// The fork server dies with the thread that started it. That is the main thread, which also survives the exec of
    /// an upgrade.
    server: Option<ForkServer>,
    /// The most recently requested kill deadline.
    armed: Option<BootTime>,
    pending: BTreeMap<u64, PendingLeash>,
    live: BTreeMap<u64, Live>,
    numbers: BTreeMap<Place, u64>,
    commands: LeashCommands,
    stops: Stops,
    /// Leashes in a graceful stop. The exit of the main process is withheld here, because the core would kill the rest.
    stopping: BTreeMap<u64, Option<Exit>>,
    last_number: u64,
    poll: Epoll,
    ready: VecDeque<u64>,
    events: VecDeque<(Place, ProgramEvent)>,
}

/// A leash that the fork server has not forked yet.
struct PendingLeash {
    place: Place,
    program: ProgramSpec,
    ends: Ends,
    killed: bool,
}

struct Live {
    leash: Leash,
    place: Place,
    /// The program to start once the namespace is ready and recorded.
    program: Option<ProgramSpec>,
    op: Option<OpId>,
    entry: Option<InitEntry>,
    /// A non-blocking handle to the program's log pipe, for the output of commands.
    log: Option<File>,
}

/// The state of the worker thread.
struct WorkerState {
    inits: Inits,
    outputs: Outputs,
}

/// The result of recording a namespace and creating its output pipe.
struct Recorded {
    number: u64,
    outcome: Result<(InitEntry, OwnedFd), String>,
}

impl Leashes {
    /// Starts the worker threads.
    ///
    /// # Errors
    /// A thread or descriptor cannot be created.
    pub fn start(inits: Inits) -> io::Result<Self> {
        Self::with_worker(WorkerState { inits, outputs: Outputs::new(Path::new(OWN_EXE)) })
    }

    fn with_worker(worker: WorkerState) -> io::Result<Self> {
        let jobs = Jobs::start("pkgctl-programs", worker)?;
        let poll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        poll.add(&jobs, EpollEvent::new(EpollFlags::EPOLLIN, JOBS))?;
        Ok(Self {
            jobs,
            server: None,
            armed: None,
            pending: BTreeMap::new(),
            live: BTreeMap::new(),
            numbers: BTreeMap::new(),
            commands: LeashCommands::default(),
            stops: Stops::start()?,
            stopping: BTreeMap::new(),
            last_number: SERVER,
            poll,
            ready: VecDeque::new(),
            events: VecDeque::new(),
        })
    }

    pub fn count(&self) -> usize {
        self.pending.len() + self.live.len()
    }

    /// Sets the deadline of all current and future leashes. On failure, the old deadline stays in force.
    pub fn arm(&mut self, deadline: BootTime) {
        self.armed = Some(deadline);
        if let Some(server) = &self.server {
            if let Err(why) = server.arm(deadline) {
                tracing::warn!("cannot update the kill deadline of this node's programs: {}", why.desc());
            }
        // Start the fork server early, so that it is ready for the first program.
        } else if let Err(why) = self.start_server(deadline) {
            tracing::error!("{why}");
        }
    }

    /// Blocks for about a millisecond. Needed only once, and again after the fork server has died with all its leashes.
    fn start_server(&mut self, deadline: BootTime) -> Result<(), String> {
        let failed = |why: &str| format!("cannot start programs on this node: {why}");
        let server = ForkServer::start(Path::new(OWN_EXE)).map_err(|why| failed(&why.to_string()))?;
        let armed = server.arm(deadline);
        let watched = armed.and_then(|()| self.poll.add(&server, EpollEvent::new(EpollFlags::EPOLLIN, SERVER)));
        watched.map_err(|errno| failed(errno.desc()))?;
        self.server = Some(server);
        Ok(())
    }

    /// Starts a leash for a program. The result arrives as an event.
    pub fn spawn(&mut self, place: Place, program: ProgramSpec, deadline: BootTime) {
        let (ends, leash_end, init_end) = match Ends::new() {
            Ok(ends) => ends,
            Err(why) => return self.failed(place, why.to_string()),
        };
        if self.armed != Some(deadline) {
            self.arm(deadline);
        }
        self.last_number += 1;
        self.numbers.insert(place.clone(), self.last_number);
        let whose = format!("{}/{}", place.package, place.resource);
        self.pending.insert(self.last_number, PendingLeash { place, program, ends, killed: false });
        let pending = match &self.server {
            Some(server) => server.fork(self.last_number, &whose, &leash_end, &init_end).map_err(Errno::desc),
            None => Err("the helper process that starts programs is not running; see the keeper's log"),
        };
        if let Err(why) = pending {
            self.fail_pending(
                self.last_number,
                format!("cannot start the resource's supervisor process (leash): {why}"),
            );
        }
    }

    /// Reports that a requested leash could not be started.
    fn fail_pending(&mut self, number: u64, why: String) {
        if let Some(PendingLeash { place, .. }) = self.pending.remove(&number) {
            self.numbers.remove(&place);
            self.failed(place, why);
        }
    }

    fn failed(&mut self, place: Place, why: String) {
        self.events.push_back((place.clone(), ProgramEvent::Failed { why }));
        self.events.push_back((place, ProgramEvent::Gone { by_deadline: false }));
    }

    /// Asks every process of a program to exit within `grace`.
    pub(super) fn stop(&mut self, place: &Place, signal: i32, grace: Duration) {
        if signal != libc::SIGKILL
            && let Some(number) = self.begin_stop(place, signal, grace)
        {
            self.stopping.insert(number, None);
        } else {
            self.signal(place, signal);
        }
    }

    /// Begins a graceful stop. Returns the leash's number, or none if the stop cannot be tracked.
    fn begin_stop(&mut self, place: &Place, signal: i32, grace: Duration) -> Option<u64> {
        let number = *self.numbers.get(place)?;
        let Live { leash, op, .. } = self.live.get(&number)?;
        self.stops.begin(number, [leash.gone_fd()?, leash.main_fd((*op)?)?], signal, grace).ok()?;
        Some(number)
    }

    /// Signals a program's main process.
    pub fn signal(&mut self, place: &Place, signal: i32) {
        if let Some(live) = self.numbers.get(place).and_then(|number| self.live.get_mut(number))
            && let Some(op) = live.op
            && let Err(why) = live.leash.signal(op, signal)
        {
            tracing::info!(package = %place.package, resource = %place.resource, "signal {signal} not sent: {why}");
        }
    }

    /// Runs a command in a program's leash. The result arrives as an event.
    pub fn run(&mut self, number: u64, place: &Place, command: &ProgramSpec) {
        let begun = match self.numbers.get(place).and_then(|leash| Some((*leash, self.live.get_mut(leash)?))) {
            Some((leash, live)) => {
                let log = live.log.as_ref();
                self.commands.begin(number, (leash, &mut live.leash, log), command, (&self.poll, number | COMMAND_KEY))
            }
            None => Err("the resource's program has just exited".to_owned()),
        };
        if let Err(why) = begun {
            self.events.push_back((place.clone(), ProgramEvent::Ran { number, how: Err(why), said: String::new() }));
        }
    }

    /// Kills a command started by [`Self::run`].
    pub(crate) fn end_run(&mut self, number: u64) {
        self.commands.kill(number);
    }

    /// Kills a leash and all its processes.
    pub fn kill(&mut self, place: &Place) {
        let Some(number) = self.numbers.get(place) else { return };
        if let Some(live) = self.live.get_mut(number) {
            live.leash.kill();
        }
        if let Some(pending) = self.pending.get_mut(number) {
            pending.killed = true;
        }
    }

    pub fn next_event(&mut self) -> Option<(Place, ProgramEvent)> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            match self.ready.pop_front().or_else(|| self.poll_ready())? {
                JOBS => {
                    while let Some(Recorded { number, outcome }) = self.jobs.next_done() {
                        self.recorded(number, outcome);
                    }
                }
                SERVER => self.handle_server_event(),
                number if number & COMMAND_KEY != 0 => self.commands.read_output(number & !COMMAND_KEY),
                number => self.handle_leash_events(number),
            }
        }
    }

    /// Polls without blocking. Returns the first ready key and queues the rest.
    fn poll_ready(&mut self) -> Option<u64> {
        let mut ready = [EpollEvent::empty(); READY_MAX];
        let count = self.poll.wait(&mut ready, EpollTimeout::ZERO).unwrap_or(0);
        self.ready.extend(ready[..count].iter().map(EpollEvent::data));
        self.ready.pop_front()
    }

    fn fail_all_pending(&mut self, why: &str) {
        let waiting: Vec<u64> = self.pending.keys().copied().collect();
        for number in waiting {
            self.fail_pending(number, format!("cannot start the resource's supervisor process (leash): {why}"));
        }
    }

    fn handle_server_event(&mut self) {
        let Some(server) = &self.server else { return };
        match server.next_answer() {
            None => {}
            Some(ForkServerEvent::Forked(Forked { number, process })) => self.forked(number, process),
            Some(ForkServerEvent::Ended) => {
                // Each leash reports its own death. Dropping the server removes it from the poll set.
                self.server = None;
                self.fail_all_pending("the helper process that starts programs has exited");
                if !self.is_past_deadline() {
                    tracing::error!(
                        "the helper process that starts programs exited, which killed the programs that it had \
                         started; restarting the helper"
                    );
                    let armed = self.armed.unwrap_or_default();
                    self.start_server(armed).unwrap_or_else(|why| tracing::error!("{why}"));
                }
            }
        }
    }

    fn is_past_deadline(&self) -> bool {
        self.armed.is_none_or(|at| at <= boot_now())
    }

    fn forked(&mut self, number: u64, process: Result<crate::host::process::Process, Errno>) {
        let Some(PendingLeash { place, program, ends, killed, .. }) = self.pending.remove(&number) else { return };
        let leash = match process {
            Ok(process) => Leash::over(process, ends, self.armed.unwrap_or_default()).map_err(|why| why.to_string()),
            Err(errno) => Err(format!("cannot start the resource's supervisor process (leash): {}", errno.desc())),
        };
        let watched = leash.and_then(|leash| {
            let event = EpollEvent::new(EpollFlags::EPOLLIN, number);
            self.poll.add(leash.events_fd(), event).map_err(|errno| {
                format!("cannot monitor the resource's supervisor process (leash): {}", errno.desc())
            })?;
            Ok(leash)
        });
        match watched {
            Ok(mut leash) => {
                if killed {
                    leash.kill();
                }
                self.live
                    .insert(number, Live { leash, place, program: Some(program), op: None, entry: None, log: None });
            }
            Err(why) => {
                self.numbers.remove(&place);
                self.failed(place, why);
            }
        }
    }

    fn handle_leash_events(&mut self, number: u64) {
        while let Some(live) = self.live.get_mut(&number) {
            let Some(event) = live.leash.next_event() else { return };
            let place = live.place.clone();
            let report = match event {
                LeashEvent::Ready { random_pids } => {
                    self.record(number, random_pids);
                    continue;
                }
                LeashEvent::Started { op, pid } if self.commands.started(number, op, pid) => continue,
                LeashEvent::Started { op: _, pid } => ProgramEvent::Started { pid },
                LeashEvent::Refused { op, fault } => {
                    let report = self.commands.ended(number, op, Err(fault.to_string()));
                    report.unwrap_or_else(|| ProgramEvent::Failed { why: fault.to_string() })
                }
                LeashEvent::Exited { op, exit, left_others, is_empty } => {
                    let report = self.commands.ended(number, op, Ok(exit));
                    if let (None, Some(withheld)) = (&report, self.stopping.get_mut(&number)) {
                        *withheld = Some(exit);
                        self.stops.main_exited(number, is_empty);
                        continue;
                    }
                    report.unwrap_or(ProgramEvent::Exited { exit, left_others })
                }
                LeashEvent::Failed(error) => ProgramEvent::Failed { why: error.to_string() },
                LeashEvent::Gone(end) => {
                    let ran = self.commands.gone(number);
                    self.events.extend(ran.into_iter().map(|event| (place.clone(), event)));
                    self.gone(number, &place, &end)
                }
            };
            self.events.push_back((place, report));
        }
    }

    /// Records a new namespace. Nothing may run in it before that is done (rule 5).
    fn record(&mut self, number: u64, random_pids: bool) {
        let Some(live) = self.live.get_mut(&number) else { return };
        if !random_pids {
            tracing::warn!(package = %live.place.package,
                "PIDs in the resource's namespace start at 1, so a program may mistake its stale PID file for a \
                 running instance and refuse to start; if that happens, delete the PID file");
        }
        let Some(program) = live.program.clone() else { return };
        let init = live.leash.gone_fd().map(|fd| fd.try_clone_to_owned());
        self.jobs.send(move |worker| {
            let init = init
                .ok_or("the resource's PID namespace has no init process".to_owned())
                .and_then(|fd| fd.map_err(|e| e.to_string()));
            let outcome = init.and_then(|init| worker.prepare(number, &init, &program.log));
            Some(Recorded { number, outcome })
        });
    }

    fn recorded(&mut self, number: u64, outcome: Result<(InitEntry, OwnedFd), String>) {
        let live = self.live.get_mut(&number);
        let why = match (live, outcome) {
            (Some(live), Ok((entry, output))) => {
                live.entry = Some(entry);
                live.log = reopen_nonblocking(&output);
                let Some(program) = live.program.take() else { return };
                match live.leash.start(&program, output.as_fd()) {
                    Ok(op) => return live.op = Some(op),
                    Err(why) => why.to_string(),
                }
            }
            (Some(_), Err(why)) => why,
            // The leash has died in the meantime.
            (None, Ok((entry, _))) => return self.clear(number, Some(entry)),
            (None, Err(_)) => return,
        };
        if let Some(live) = self.live.get(&number) {
            self.events.push_back((live.place.clone(), ProgramEvent::Failed { why }));
        }
    }

    /// Closes the output and removes the record of a program that is gone.
    fn clear(&self, number: u64, entry: Option<InitEntry>) {
        self.jobs.send(move |worker| {
            worker.outputs.close(number);
            if let Some(entry) = &entry {
                worker.inits.remove(entry);
            }
            None
        });
    }

    /// Restarts the output process if it has died. Call this every second.
    pub(crate) fn check_output(&self) {
        if !self.live.is_empty() {
            self.jobs.send(|worker| {
                worker.tend();
                None
            });
        }
    }

    /// Waits briefly for all program output to reach the logs.
    pub(crate) fn finish_output(&self) {
        let (sender, receiver) = channel();
        self.jobs.send(move |worker| {
            worker.outputs.finish();
            // The receiver may have timed out.
            let _ = sender.send(());
            None
        });
        let _ = receiver.recv_timeout(FINISH_WITHIN);
    }

    fn gone(&mut self, number: u64, place: &Place, end: &End) -> ProgramEvent {
        let entry = self.live.remove(&number).and_then(|live| live.entry);
        self.numbers.remove(place);
        self.clear(number, entry);
        let withheld = self.stopping.remove(&number).flatten();
        self.events.extend(withheld.map(|exit| (place.clone(), ProgramEvent::Exited { exit, left_others: false })));
        let by_deadline = match end {
            End::Deadline => true,
            End::Killed => false,
            End::Unexpected { .. } if self.is_past_deadline() => true,
            End::Unexpected { .. } if withheld.is_some() => false,
            End::Unexpected { leash } => {
                let how = crate::host::process::ProcessExit::describe(*leash);
                tracing::warn!(package = %place.package, resource = %place.resource,
                    "the resource's supervisor process (leash) exited unexpectedly: {how}");
                false
            }
        };
        ProgramEvent::Gone { by_deadline }
    }
}

impl WorkerState {
    /// Records a namespace and creates its program's output pipe.
    fn prepare(&mut self, number: u64, init: &OwnedFd, log: &str) -> Result<(InitEntry, OwnedFd), String> {
        let entry =
            self.inits.add(init.as_fd()).map_err(|e| format!("cannot record the resource's PID namespace: {e}"))?;
        let output = self.outputs.open(number, log).inspect_err(|_| self.inits.remove(&entry));
        self.tend();
        Ok((entry, output.map_err(|e| e.to_string())?))
    }

    fn tend(&mut self) {
        self.outputs.mind_end();
        if let Err(why) = self.outputs.tend() {
            tracing::error!("{why}; retrying every second");
        }
    }
}

impl AsFd for Leashes {
    /// Readable when [`Leashes::next_event`] has something to do.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.poll.0.as_fd()
    }
}
