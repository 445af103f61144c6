//! `pkgctl lease NAME.service`: the main process of a service's lease unit. It *ties* the service's process groups to
//! the anchor's pipe, so that the kernel kills them when the pipe closes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getpgid, getpgrp, getpid};

use super::{cgroup, line};
use crate::host::packets::{Packets, Wait};
use crate::host::process::{Process, signal_all};
use crate::host::replica::kill_on_close;
use crate::host::sched;
use crate::host::systemd::Systemd;
use crate::host::units::bond::{self, Binding};
use crate::host::units::tag::{Tag, Tracker};

/// Intervals between scans for new process groups, before and after the first is found.
const FAST_POLL_INTERVAL_MS: u16 = 5;
const POLL_INTERVAL_MS: u16 = 100;
/// A oneshot unit may never have a process; the short interval is used for two seconds at most.
const FAST_POLLS_MAX: u64 = 400;
/// While a service has no processes, its cgroup is searched for once in this many polls.
const IDLE_POLLS_PER_SEARCH: u64 = 10;
/// How long an anchor may take to listen.
const LISTENS_WITHIN_MS: u16 = 2000;

/// The entry point of `pkgctl lease`.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let [unit] = arguments else {
        eprintln!("pkgctl lease is an internal command started by systemd; nothing was done");
        return ExitCode::from(2);
    };
    let unit = unit.to_string_lossy();
    let unit = bond::leased_unit(&unit);
    match lease(unit) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!(
                "cannot start {unit}: it belongs to a package that does not run on this node ({error}); use `pkgctl \
                 status` to see where the package runs, and `pkgctl why PACKAGE` to see whether it can move here"
            );
            ExitCode::FAILURE
        }
    }
}

fn lease(unit: &str) -> io::Result<()> {
    let line = Packets::from_fd(OwnedFd::from(connect(&line(unit))?));
    let packet = line.receive(Wait::Forever)?.ok_or(Errno::EPIPE)?;
    let pipe = packet.fds.into_iter().next().ok_or(Errno::EBADMSG)?;
    let service = bond::service_of(unit);
    let binding = Binding::of(&service).unwrap_or_default();
    let mut ties = Ties { pipe, of: BTreeMap::new(), tagged: binding.tag.map(Tracker::new) };
    let _own = ties.tie(getpid().as_raw())?;
    // A pipe that is already closed would never send the signal.
    if ties.is_closed() {
        return Err(Errno::EPIPE.into());
    }
    // Report readiness first, because the service is waiting and locking memory takes milliseconds.
    Systemd::of_environment().ready();
    // Errors are ignored because the keeper reports the same refusals for itself.
    let _ = sched::prefer_fifo(sched::HANDS_PRIORITY);
    let _ = sched::protect_from_oom();
    let _ = sched::lock_memory();
    if binding.unfenced {
        // Only this process dies with the lease, and systemd then stops the service.
        return line.receive(Wait::Forever).map(drop).map_err(io::Error::from);
    }
    follow(&service, binding.tag, &mut ties, &line)
}

/// Ties the service's processes until the lease ends, or until the service has stopped and none of them remains.
fn follow(unit: &str, tag: Option<Tag>, ties: &mut Ties, line: &Packets) -> io::Result<()> {
    let term = SigSet::from(Signal::SIGTERM);
    term.thread_block()?;
    let stop_request = SignalFd::with_flags(&term, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let remaining = || tag.map_or_default(Tag::processes);
    let mut found = None;
    let mut is_stopping = false;
    for polls in 0_u64.. {
        // A timer's job has no cgroup most of the time, and the search is costly. Its tag reveals a new process first.
        let may_search = polls < FAST_POLLS_MAX || !ties.of.is_empty() || polls % IDLE_POLLS_PER_SEARCH == 0;
        if may_search && found.as_ref().is_none_or(|cgroup: &PathBuf| !cgroup.is_dir()) {
            found = cgroup::of(unit).or(found);
        }
        ties.scan(found.as_deref());
        let is_starting = ties.of.is_empty() && polls < FAST_POLLS_MAX;
        let pause = if is_starting { FAST_POLL_INTERVAL_MS } else { POLL_INTERVAL_MS };
        let mut fds = [line.as_fd(), stop_request.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        let _ = poll(&mut fds, PollTimeout::from(pause));
        if stop_request.read_signal()?.is_some() {
            // systemd has stopped the service, but has not signalled processes outside its cgroup.
            signal_all(&remaining(), Signal::SIGTERM);
            is_stopping = true;
        }
        if fds[0].any() == Some(true) || (is_stopping && remaining().is_empty()) {
            break;
        }
    }
    Ok(())
}

/// Connects to the anchor. Retries because on a busy machine systemd may start this unit before the anchor listens.
fn connect(socket: &Path) -> io::Result<UnixStream> {
    for _ in 0..LISTENS_WITHIN_MS / FAST_POLL_INTERVAL_MS {
        match UnixStream::connect(socket) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                let _ = poll(&mut [], PollTimeout::from(FAST_POLL_INTERVAL_MS));
            }
            other => return other,
        }
    }
    UnixStream::connect(socket)
}

/// The process groups that the kernel kills when the pipe closes.
struct Ties {
    pipe: OwnedFd,
    /// One reader of the pipe per process group id.
    of: BTreeMap<i32, File>,
    /// Follows processes that leave the cgroup.
    tagged: Option<Tracker>,
}

impl Ties {
    /// Ties the service's current process groups, and drops those that are gone because their ids may be reused.
    fn scan(&mut self, cgroup: Option<&Path>) {
        let mut processes = cgroup.map_or_default(cgroup::processes);
        if let Some(tagged) = &mut self.tagged {
            processes = tagged.update(&processes).iter().copied().collect();
        }
        let mut here = BTreeMap::new();
        for pid in processes {
            // The pidfd detects an exit, and thus possible PID reuse, while the group is being tied.
            let Ok(process) = Process::open(pid) else { continue };
            let Some(group) = getpgid(Some(pid)).ok().map(Pid::as_raw).filter(|group| *group > 1) else { continue };
            if here.contains_key(&group) || group == getpgrp().as_raw() {
                continue;
            }
            let tied = self.of.remove(&group).map_or_else(|| self.tie(-group), Ok);
            if let Ok(tie) = tied
                && !process.ended()
            {
                here.insert(group, tie);
            }
        }
        self.of = here;
    }

    /// Reopens the pipe so that its closing kills `owner`, which is a PID or a negated process group id.
    fn tie(&self, owner: i32) -> io::Result<File> {
        let path = format!("/proc/self/fd/{}", self.pipe.as_raw_fd());
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC).open(path)?;
        kill_on_close(file.as_fd(), owner)?;
        Ok(file)
    }

    fn is_closed(&self) -> bool {
        let mut fds = [PollFd::new(self.pipe.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
    }
}
