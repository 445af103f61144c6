//! Catches client commands such as `systemctl start` while they run, and records them for the resource that ran them.
//!
//! systemd does not record which process asked for a unit, and a client lives for only milliseconds. inotify reports
//! that a client's executable was opened; a real-time thread then finds the process in /proc. The kernel's process
//! events and fanotify would name the process, but neither is available in containers.

use std::iter::successors;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpid};

use super::members::{is_check, is_stop_command};
use super::table::is_marked;
use crate::host::clock::monotonic_us;
use crate::host::process::signal_all;
use crate::host::{procfs, sched};
use crate::package::kind::Verb;
use crate::resource::inspector::Instances;
use crate::resource::instance::Instance;
use crate::resource::launch::Launch;

const DIRECTORIES: [&str; 5] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/bin"];
/// The lowest real-time priority: ahead of the client, behind the keeper.
const PRIORITY: i32 = 1;
/// Only the newest processes are searched, which bounds the cost on a large host.
const SEARCHED_MAX: usize = 256;
/// The executable is opened before exec completes. This many busy processes are therefore read again every millisecond,
/// for a limited number of rounds.
const PENDING_MAX: usize = 16;
const ROUNDS_MAX: u32 = 200;
const ANCESTORS_MAX: usize = 32;

/// Watches the executables of the recognized clients.
pub(super) struct ClientWatch(Option<Arc<Inotify>>);

impl ClientWatch {
    /// Starts a thread that lasts as long as the process.
    pub fn new(instances: Instances) -> Self {
        let start = || {
            let inotify = Arc::new(Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?);
            let events = inotify.clone();
            std::thread::Builder::new().name("pkgctl-clients".to_owned()).spawn(move || watch(&events, &instances))?;
            std::io::Result::Ok(inotify)
        };
        let warn = |error: &std::io::Error| {
            tracing::warn!(
                "cannot watch for resource scripts that run `systemctl start`: {error}; check \
                 fs.inotify.max_user_instances"
            );
        };
        let new = Self(start().inspect_err(warn).ok());
        new.refresh();
        new
    }

    /// Adds the clients that were installed or upgraded since the last call.
    pub(crate) fn refresh(&self) {
        let Some(inotify) = &self.0 else { return };
        for path in Launch::programs().flat_map(|name| DIRECTORIES.map(|directory| Path::new(directory).join(name))) {
            // Most of them are not installed.
            let _ = inotify.add_watch(&path, AddWatchFlags::IN_OPEN);
        }
    }
}

fn watch(inotify: &Inotify, instances: &Instances) {
    let _ = sched::prefer_fifo(PRIORITY);
    let mut pending: Vec<Pid> = Vec::new();
    let mut rounds: u32 = 0;
    loop {
        let wait = if pending.is_empty() || rounds >= ROUNDS_MAX { PollTimeout::NONE } else { PollTimeout::from(1_u8) };
        let _ = poll(&mut [PollFd::new(inotify.as_fd(), PollFlags::POLLIN)], wait);
        if inotify.read_events().is_ok() && instances.with(|all| !all.is_empty()) {
            (pending, rounds) = (newest_processes(), 0);
        }
        pending.retain(|pid| examine(*pid, instances) == Some(Progress::Pending));
        pending.truncate(PENDING_MAX);
        rounds = rounds.saturating_add(1);
    }
}

fn newest_processes() -> Vec<Pid> {
    let mut pids = procfs::pids();
    let last = procfs::last_pid().unwrap_or(i32::MAX);
    // Process ids wrap around, so those above the last one are the oldest.
    let newer = pids.partition_point(|pid| pid.as_raw() <= last);
    pids.rotate_left(newer);
    pids.into_iter().rev().filter(|pid| *pid != getpid()).take(SEARCHED_MAX).collect()
}

#[derive(PartialEq, Eq)]
enum Progress {
    /// The process may be in the middle of exec.
    Pending,
    Recorded,
}

fn examine(pid: Pid, instances: &Instances) -> Option<Progress> {
    let stat = procfs::stat(pid)?;
    // The name identifies a client that is a script; the executable identifies one that was called through a link.
    let executable = procfs::link(pid, "exe").unwrap_or_default();
    let program = Launch::programs().find(|name| *name == stat.name || executable.file_name() == Some(name.as_ref()));
    let command = program.map_or_default(|_| procfs::arguments(pid));
    if command.is_empty() {
        return stat.is_busy.then_some(Progress::Pending);
    }
    let launch = Launch::parse(program?, &command)?;
    // su, sudo and `env -i` clear the environment, but their callers still have it.
    let ancestors = successors(Some(stat.parent), |pid| Some(procfs::stat(*pid)?.parent)).take(ANCESTORS_MAX);
    // An administrator's login session is not part of the service, even if the SSH server is.
    let ancestors = ancestors.take_while(|pid| procfs::stat(*pid).is_some_and(|stat| !stat.name.starts_with("sshd")));
    let variables = [pid].into_iter().chain(ancestors).map(procfs::package_variables).find(|all| !all.is_empty())?;
    let is_untraceable = launch.client().is_some();
    if is_untraceable && is_check(&variables) {
        return None;
    }
    let fails_start = instances.with(|all| {
        // A stop can interrupt a service that is still starting. Other requests during a stop are not for the service.
        let is_starting = |one: &Instance| one.is_new(monotonic_us()) && !is_stop_command(&variables);
        let mut running = all.values_mut().filter(|one| one.operation != Some(Verb::Stop) || is_starting(one));
        let instance = running.find(|one| is_marked(&variables, &one.place.package, &one.node, &one.resource))?;
        instance.record_launch(launch);
        Some(instance.is_on_probation(monotonic_us()))
    })?;
    // The start fails anyway, and a workload that this daemon had accepted could not be found and stopped.
    if is_untraceable && fails_start {
        signal_all(&[pid], Signal::SIGKILL);
    }
    Some(Progress::Recorded)
}
