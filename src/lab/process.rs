//! Lists, classifies and signals a node's processes from the host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Result;
use std::iter::successors;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::moment::wait_until;
use crate::host::process::{Process, ended_child, has_children, reap_child};
use crate::host::procfs::{self, read_stat};

/// How long killed processes may take to exit.
const KILL_LIMIT: Duration = Duration::from_secs(30);
/// Roles of the binary that are part of the lab or of the user's package, not of the system under test.
const NOT_OURS: [&str; 5] = ["demo-program", "lab-bed", "lab-init", "lab-enter", "lab-observe"];

/// One process of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeProcess {
    /// The PID in the host's namespace.
    pub pid: i32,
    /// The parent's PID in the host's namespace.
    pub parent: i32,
    /// R, S, D, T, Z …, as in proc(5).
    pub state: char,
    pub argv: Vec<String>,
    /// Start time in clock ticks since boot, which distinguishes processes that reuse a PID.
    started: u64,
}

impl NodeProcess {
    /// The first argument of a pkgctl process, such as `agent`, `keeper` or `leash`; `None` for other programs.
    pub fn role(&self) -> Option<&str> {
        let program = Path::new(self.argv.first()?).file_name()?;
        (program == "pkgctl").then(|| self.argv.get(1).map_or("", String::as_str))
    }

    /// Whether the process belongs to the system under test. The `freeze` fault stops exactly these processes.
    pub fn is_ours(&self) -> bool {
        self.role().is_some_and(|role| !NOT_OURS.contains(&role))
    }

    /// Sends a signal. Returns `false` if the process has exited, even if its PID has been reused.
    pub fn send(&self, signal: Signal) -> Result<bool> {
        let sent = Process::open(Pid::from_raw(self.pid)).and_then(|process| match read(self.pid) {
            // The pidfd refers to the PID's current process; the start time shows whether that is still the same one.
            Some(now) if now.started == self.started => process.signal(signal as i32),
            _ => Err(Errno::ESRCH),
        });
        match sent {
            Ok(()) => Ok(true),
            Err(Errno::ESRCH) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Rereads the process's state; `None` if it has exited or is a zombie.
    pub fn again(&self) -> Option<Self> {
        read(self.pid).filter(|now| now.started == self.started && now.state != 'Z')
    }
}

/// All processes of the node whose init is `init`, its own nested namespaces included; init itself is not listed.
///
/// A snapshot, oldest first: processes may come and go while it is taken.
pub(super) fn of_node(init: i32) -> Vec<NodeProcess> {
    let namespace = |pid: i32| fs::metadata(format!("/proc/{pid}/ns/pid")).map(|m| m.ino()).ok();
    let Some(home) = namespace(init) else { return Vec::new() };
    let all: BTreeMap<i32, NodeProcess> =
        procfs::pids().into_iter().map(Pid::as_raw).filter_map(|pid| Some((pid, read(pid)?))).collect();
    // Include the namespace's members and their descendants, because a leash's init has its own namespace.
    // A loopback node shares its namespace with the whole machine, so only descent counts there.
    let is_isolated = namespace(std::process::id().cast_signed()).is_some_and(|own| own != home);
    let is_member = |pid: &i32| *pid == init || (is_isolated && namespace(*pid) == Some(home));
    let mut members: BTreeSet<i32> = all.keys().copied().filter(is_member).collect();
    loop {
        let before = members.len();
        members.extend(all.values().filter(|p| members.contains(&p.parent)).map(|p| p.pid).collect::<Vec<_>>());
        if members.len() == before {
            break;
        }
    }
    oldest_first(all.into_values().filter(|p| p.pid != init && p.state != 'Z' && members.contains(&p.pid)).collect())
}

/// A new child has its parent's command line, so a search must find the parent first. PIDs wrap around and give no order.
fn oldest_first(mut processes: Vec<NodeProcess>) -> Vec<NodeProcess> {
    let parents: BTreeMap<i32, i32> = processes.iter().map(|process| (process.pid, process.parent)).collect();
    // A PID that is reused during the snapshot can make the ancestry circular.
    let depth = |pid| successors(Some(pid), |pid| parents.get(pid).copied()).take(parents.len() + 1).count();
    processes.sort_by_cached_key(|process| (process.started, depth(process.pid)));
    processes
}

/// Kills and reaps all descendants of this process, which must be a subreaper.
pub(super) fn kill_descendants() {
    wait_until(KILL_LIMIT, || {
        let all = of_node(std::process::id().cast_signed());
        // All are stopped first, so that none can react to the death of another.
        for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
            for process in &all {
                let _ = process.send(signal);
            }
        }
        while ended_child().and_then(reap_child).is_some() {}
        (!has_children()).then_some(())
    });
}

fn read(pid: i32) -> Option<NodeProcess> {
    let stat = read_stat(pid).ok()?;
    let argv = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let argv = argv.split(|b| *b == 0).map(|arg| String::from_utf8_lossy(arg).into_owned());
    let mut argv: Vec<String> = argv.collect();
    argv.pop();
    Some(NodeProcess { pid, parent: stat.ppid, state: stat.state, argv, started: stat.starttime })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(argv: &[&str]) -> NodeProcess {
        let argv = argv.iter().map(|arg| (*arg).to_owned()).collect();
        NodeProcess { pid: 1, parent: 0, state: 'S', argv, started: 0 }
    }

    #[test]
    fn own_process_is_read_and_start_time_detects_pid_reuse() {
        let me = read(std::process::id().cast_signed()).unwrap();
        assert_eq!(me.argv, std::env::args().collect::<Vec<_>>());
        let later = NodeProcess { started: me.started + 1, ..me.clone() };
        assert!(!later.send(Signal::SIGKILL).unwrap(), "a signal to a process that has ended must reach nobody");
        assert!(me.again().is_some() && later.again().is_none());
    }

    #[test]
    fn a_parent_precedes_its_children_after_pids_have_wrapped() {
        // The last two started within one clock tick.
        let by_pid = [(300, 32_000, 900), (811, 32_767, 7), (32_000, 1, 5), (32_767, 32_000, 7)];
        let by_pid =
            by_pid.map(|(pid, parent, started)| NodeProcess { pid, parent, started, ..process(&["postgres"]) });
        let order: Vec<i32> = oldest_first(by_pid.into()).iter().map(|process| process.pid).collect();
        assert_eq!(order, [32_000, 32_767, 811, 300]);
    }

    #[test]
    fn system_under_test_excludes_programs_and_lab_processes() {
        assert!(process(&["/x/pkgctl", "agent"]).is_ours());
        assert!(process(&["pkgctl", "leash", "3"]).is_ours());
        assert!(!process(&["/x/pkgctl", "demo-program"]).is_ours());
        assert!(!process(&["pkgctl", "lab-init"]).is_ours());
        assert!(!process(&["/usr/sbin/nginx"]).is_ours());
    }
}
