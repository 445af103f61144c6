//! Graceful stops: delivers the stop signal through wrapper processes, and ends a leash once it is empty.
//!
//! Only the root of each process tree is signalled, because a server such as PostgreSQL stops its own workers in a fixed order.
//! This runs outside the leash, so that it also works for leashes started by an older release, and on a thread of its own,
//! so that the keeper's loop never walks /proc. The core enforces the timeout regardless of this thread.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{fs, io, thread};

use nix::libc::SIGTERM;
use nix::unistd::Pid;

use crate::engine::BootTime;
use crate::host::clock::boot_now;
use crate::host::process::{Process, pid_of};
use crate::host::procfs;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// These kill their child two seconds after a signal, so the child is signalled instead.
const BYPASSED: [&str; 2] = ["su", "runuser"];
/// These defer a trap until their foreground command exits.
const SHELLS: [&str; 9] = ["sh", "dash", "bash", "ash", "busybox", "ksh", "ksh93", "mksh", "zsh"];

/// Handle of the thread.
pub(super) struct Stops(Sender<(u64, Message)>);

enum Message {
    Begin(Stop, Member),
    MainExited { is_empty: bool },
}

impl Stops {
    pub(super) fn start() -> io::Result<Self> {
        let (sender, messages) = channel();
        thread::Builder::new().name("pkgctl-stops".into()).spawn(move || serve(&messages))?;
        Ok(Self(sender))
    }

    /// Starts to stop a leash. On an error no signal has been sent.
    pub(super) fn begin(
        &self,
        leash: u64,
        [init, main]: [BorrowedFd<'_>; 2],
        signal: i32,
        grace: Duration,
    ) -> io::Result<()> {
        let stop = Stop {
            init: Member::of(init)?,
            signal,
            bypass_shells_at: boot_now() + grace / 2,
            poll_at: boot_now(),
            has_main_exited: false,
            signalled: BTreeMap::new(),
            behind_shells: Vec::new(),
        };
        self.0.send((leash, Message::Begin(stop, Member::of(main)?))).map_err(io::Error::other)
    }

    /// Makes the thread signal the remaining processes, and kill the leash once they have exited.
    pub(super) fn main_exited(&self, leash: u64, is_empty: bool) {
        // Without the thread the timeout ends the leash.
        let _ = self.0.send((leash, Message::MainExited { is_empty }));
    }
}

fn serve(messages: &Receiver<(u64, Message)>) {
    let mut stops = BTreeMap::new();
    loop {
        let first = match messages.recv_timeout(if stops.is_empty() { Duration::MAX } else { POLL_INTERVAL }) {
            Ok(message) => Some(message),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        // All waiting messages share one pass over /proc, which must begin after the last of them was sent.
        let waiting: Vec<_> = first.into_iter().chain(messages.try_iter()).collect();
        let tree = ProcessTree::default();
        for (leash, message) in waiting {
            match message {
                Message::Begin(mut stop, main) => {
                    stop.deliver(main, stop.signal, &tree);
                    stops.insert(leash, stop);
                }
                // The usual case needs no pass over /proc.
                Message::MainExited { is_empty: true } => {
                    if let Some(stop) = stops.remove(&leash) {
                        let _ = stop.init.process.kill();
                    }
                }
                Message::MainExited { is_empty: false } => {
                    if let Some(stop) = stops.get_mut(&leash) {
                        (stop.has_main_exited, stop.poll_at) = (true, boot_now());
                    }
                }
            }
        }
        let now = boot_now();
        let trees = [tree, ProcessTree::default()];
        stops.retain(|_, stop| now < stop.poll_at || stop.advance(now, &trees));
    }
}

/// One stop in progress.
struct Stop {
    init: Member,
    signal: i32,
    /// Until then a shell may stop its children in its own way.
    bypass_shells_at: BootTime,
    poll_at: BootTime,
    has_main_exited: bool,
    /// Many servers abort on a second signal.
    signalled: BTreeMap<i32, Process>,
    /// Children that a shell had before its signal. Later ones are the commands of its trap.
    behind_shells: Vec<Member>,
}

impl Stop {
    /// Returns whether the leash still exists.
    fn advance(&mut self, now: BootTime, trees: &[ProcessTree; 2]) -> bool {
        let [tree, _] = trees;
        self.poll_at = now + POLL_INTERVAL;
        self.signalled.retain(|_, process| !process.ended());
        if now >= self.bypass_shells_at {
            for child in std::mem::take(&mut self.behind_shells) {
                self.pass_on(child, tree);
            }
        }
        if self.has_main_exited {
            // Twice, because one pass over /proc can miss a process that is being reparented.
            if trees.iter().all(|tree| tree.children(self.init.pid).is_empty()) {
                let _ = self.init.process.kill();
            } else {
                for orphan in self.init.children(tree) {
                    self.pass_on(orphan, tree);
                }
            }
        }
        !self.init.process.ended()
    }

    /// A shell starts background jobs with SIGINT and SIGQUIT ignored; those get SIGTERM.
    fn pass_on(&mut self, member: Member, tree: &ProcessTree) {
        let ignored = status(member.pid, "SigIgn:").and_then(|mask| u64::from_str_radix(&mask, 16).ok());
        let bit = ignored.zip(u32::try_from(self.signal - 1).ok()).and_then(|(mask, bit)| mask.checked_shr(bit));
        self.deliver(member, if bit.is_some_and(|bit| bit & 1 == 1) { SIGTERM } else { self.signal }, tree);
    }

    fn deliver(&mut self, member: Member, signal: i32, tree: &ProcessTree) {
        if self.signalled.contains_key(&member.pid) {
            return;
        }
        let executable = member.executable().unwrap_or_default();
        if SHELLS.contains(&executable.as_str()) {
            self.behind_shells.extend(member.children(tree));
        }
        let instead = if BYPASSED.contains(&executable.as_str()) { member.children(tree) } else { Vec::new() };
        if instead.is_empty() {
            // It may just have exited.
            let _ = member.process.signal(signal);
        }
        self.signalled.insert(member.pid, member.process);
        for child in instead {
            self.pass_on(child, tree);
        }
    }
}

/// A process in a leash.
struct Member {
    pid: i32,
    process: Process,
}

impl Member {
    fn of(pidfd: BorrowedFd<'_>) -> io::Result<Self> {
        let process = Process::from_fd(pidfd.try_clone_to_owned()?);
        Ok(Self { pid: pid_of(process.as_fd())?, process })
    }

    fn executable(&self) -> Option<String> {
        let path = fs::read_link(format!("/proc/{}/exe", self.pid)).ok()?;
        Some(path.file_name()?.to_str()?.trim_end_matches(" (deleted)").to_owned())
    }

    fn children(&self, tree: &ProcessTree) -> Vec<Self> {
        let open = |pid| Some(Self { pid, process: Process::open(Pid::from_raw(pid)).ok()? });
        // Checked after opening, because either pid may have been reused outside the leash.
        let is_child = |child: &Self| parent(child.pid) == Some(self.pid) && !self.process.ended();
        tree.children(self.pid).into_iter().filter_map(open).filter(is_child).collect()
    }
}

/// The children of each process, for a kernel without `CONFIG_PROC_CHILDREN`. It is read once, when it is first needed.
#[derive(Default)]
struct ProcessTree(OnceCell<BTreeMap<i32, Vec<i32>>>);

impl ProcessTree {
    /// Children of a single-threaded process.
    fn children(&self, pid: i32) -> Vec<i32> {
        if let Ok(list) = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")) {
            return list.split_whitespace().filter_map(|child| child.parse().ok()).collect();
        }
        self.0.get_or_init(Self::read).get(&pid).cloned().unwrap_or_default()
    }

    fn read() -> BTreeMap<i32, Vec<i32>> {
        let mut children = BTreeMap::<i32, Vec<i32>>::new();
        for pid in procfs::pids().into_iter().map(Pid::as_raw) {
            if let Some(parent) = parent(pid) {
                children.entry(parent).or_default().push(pid);
            }
        }
        children
    }
}

fn parent(pid: i32) -> Option<i32> {
    status(pid, "PPid:")?.parse().ok()
}

/// Unlike `stat`, `status` can be read while the process hangs in exec.
fn status(pid: i32, field: &str) -> Option<String> {
    let text = fs::read(format!("/proc/{pid}/status")).ok()?;
    String::from_utf8_lossy(&text).lines().find_map(|line| Some(line.strip_prefix(field)?.trim().to_owned()))
}
