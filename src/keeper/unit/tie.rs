//! `pkgctl lease NAME.service`: what PID 1 runs beside a service for as long as that may run.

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
use crate::host::units::bond::Binding;
use crate::host::units::tag::{Tag, Tracker};

/// Time between two looks for new process groups, while there is none yet and later.
const LOOK_SOON_MS: u16 = 5;
const LOOK_EVERY_MS: u16 = 100;
/// A oneshot unit may never have a process; the short interval is used for two seconds at most.
const SOON_LOOKS_MAX: u64 = 400;
/// How long an anchor may take to listen.
const LISTENS_WITHIN_MS: u16 = 2000;

/// Runs the role.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let [unit] = arguments else {
        eprintln!("pkgctl lease is an internal command started by systemd; nothing was done");
        return ExitCode::from(2);
    };
    let unit = unit.to_string_lossy();
    match lease(&unit) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!(
                "cannot start {unit}: it belongs to a package that does not run on this node ({error}); use `pkgctl \
                 status` to see where the package runs, or `pkgctl move` to move it here"
            );
            ExitCode::FAILURE
        }
    }
}

fn lease(unit: &str) -> io::Result<()> {
    let line = Packets::from_fd(OwnedFd::from(reach(&line(unit))?));
    let packet = line.receive(Wait::Forever)?.ok_or(Errno::EPIPE)?;
    let pipe = packet.fds.into_iter().next().ok_or(Errno::EBADMSG)?;
    let binding = Binding::of(unit).unwrap_or_default();
    let mut ties = Ties { pipe, of: BTreeMap::new(), tagged: binding.tag.map(Tracker::new) };
    let _own = ties.tie(getpid().as_raw())?;
    // A pipe that was closed before signals nobody.
    if ties.is_closed() {
        return Err(Errno::EPIPE.into());
    }
    // First of all: the service waits for it, and to lock memory takes milliseconds.
    Systemd::of_environment().ready();
    // As for leashes: refused where the keeper's own are, which says so.
    let _ = sched::prefer_fifo(sched::HANDS_PRIORITY);
    let _ = sched::protect_from_oom();
    let _ = sched::lock_memory();
    if binding.unfenced {
        // Only this process dies with the lease, and systemd then stops the service.
        return line.receive(Wait::Forever).map(drop).map_err(io::Error::from);
    }
    follow(unit, binding.tag, &mut ties, &line)
}

/// Ties the service's processes until the lease ends, or until the service has stopped and none of them remains.
fn follow(unit: &str, tag: Option<Tag>, ties: &mut Ties, line: &Packets) -> io::Result<()> {
    let term = SigSet::from(Signal::SIGTERM);
    term.thread_block()?;
    let stop_request = SignalFd::with_flags(&term, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let remaining = || tag.map(Tag::processes).unwrap_or_default();
    let (mut found, mut is_stopping) = (None, false);
    for looks in 0_u64.. {
        ties.look(unit, &mut found);
        let is_starting = ties.of.is_empty() && looks < SOON_LOOKS_MAX;
        let pause = if is_starting { LOOK_SOON_MS } else { LOOK_EVERY_MS };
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

/// The anchor's end of the line. Its leash is open before the anchor listens: on a busy machine PID 1 may be sooner.
fn reach(socket: &Path) -> io::Result<UnixStream> {
    for _ in 0..LISTENS_WITHIN_MS / LOOK_SOON_MS {
        match UnixStream::connect(socket) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                let _ = poll(&mut [], PollTimeout::from(LOOK_SOON_MS));
            }
            other => return other,
        }
    }
    UnixStream::connect(socket)
}

/// Whom the kernel kills when the pipe is closed.
struct Ties {
    pipe: OwnedFd,
    /// By process group.
    of: BTreeMap<i32, File>,
    /// Follows processes that leave the cgroup.
    tagged: Option<Tracker>,
}

impl Ties {
    /// Ties every process group that the service has now, and lets go of those that are gone: their numbers may come again.
    fn look(&mut self, unit: &str, found: &mut Option<PathBuf>) {
        if found.as_ref().is_none_or(|cgroup| !cgroup.is_dir()) {
            *found = cgroup::of(unit);
        }
        let mut processes = found.as_deref().map(cgroup::processes).unwrap_or_default();
        if let Some(tagged) = &mut self.tagged {
            processes = tagged.update(&processes).iter().copied().collect();
        }
        let mut here = BTreeMap::new();
        for pid in processes {
            // Held while it is asked and tied, so that its number means no other.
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

    /// Opens the pipe anew for somebody: a process, or a group as a negative number.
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
