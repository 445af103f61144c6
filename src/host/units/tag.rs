//! Finds a unit's processes after they have left its cgroup, as they do under `su -` with pam_systemd, or under Podman.
//!
//! The unit's drop-in sets a timer slack that no other unit has. Descendants inherit it through fork, exec, a change of
//! user and a change of cgroup. The obvious alternatives do not survive `su -`, which resets the environment and the
//! resource limits, and parent ids are lost when a daemon detaches.

use std::collections::BTreeSet;
use std::fs;

use nix::unistd::{Pid, gethostname};

use crate::host::procfs;

/// Tags are odd numbers of nanoseconds between the kernel's default slack and twice that, too close to affect a service.
const FIRST_NS: u32 = 50_001;
const COUNT: u32 = 25_000;
/// With more new process ids than this, listing /proc is cheaper than probing each id.
const PROBES_MAX: i32 = 256;

/// A timer slack that identifies the processes of one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tag(pub u32);

impl Tag {
    /// An unused tag. The host name is part of it because a host also sees the processes of its containers.
    pub(crate) fn allocate(unit: &str, taken: &BTreeSet<Tag>) -> Option<Tag> {
        let seed = crc32fast::hash(format!("{:?} {unit}", gethostname()).as_bytes()) % COUNT;
        (seed..seed + COUNT).map(|index| Tag(FIRST_NS + 2 * (index % COUNT))).find(|tag| !taken.contains(tag))
    }

    /// The timer slack of a process. A zombie keeps its value.
    pub fn of(pid: Pid) -> Option<Tag> {
        fs::read_to_string(format!("/proc/{pid}/timerslack_ns")).ok()?.trim().parse().ok().map(Tag)
    }

    /// All live processes with this tag.
    pub fn processes(self) -> Vec<Pid> {
        procfs::pids().into_iter().filter(|pid| Tag::of(*pid) == Some(self) && procfs::stat(*pid).is_some()).collect()
    }
}

/// Follows the processes with one tag. Each update costs time in proportion to the forks since the previous one.
pub(crate) struct Tracker {
    tag: Tag,
    members: BTreeSet<Pid>,
    /// The newest process id at the last two updates. Each id is probed twice, as it exists before its /proc entry does.
    seen: [Option<i32>; 2],
}

impl Tracker {
    /// To be called before the unit starts.
    pub fn new(tag: Tag) -> Self {
        Self { tag, members: BTreeSet::new(), seen: [procfs::last_pid(); 2] }
    }

    /// The tagged tasks. `in_cgroup` adds those that systemd tagged some time after their fork.
    pub fn update(&mut self, in_cgroup: &[Pid]) -> &BTreeSet<Pid> {
        let newest = procfs::last_pid();
        match self.seen[0].zip(newest).filter(|(from, to)| (0..=PROBES_MAX).contains(&(to - from))) {
            Some((from, to)) => self.members.extend((from + 1..=to).map(Pid::from_raw)),
            None => self.members.extend(procfs::pids()),
        }
        self.seen = [self.seen[1], newest];
        let in_cgroup: BTreeSet<Pid> = in_cgroup.iter().copied().collect();
        self.members.retain(|pid| !in_cgroup.contains(pid) && Tag::of(*pid) == Some(self.tag));
        self.members.extend(in_cgroup);
        &self.members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_stable_and_never_shared() {
        let first = Tag::allocate("a.service", &BTreeSet::new()).unwrap();
        assert_eq!(Tag::allocate("a.service", &BTreeSet::new()), Some(first));
        let second = Tag::allocate("a.service", &[first].into()).unwrap();
        assert_ne!(first, second);
        assert!([first, second].iter().all(|Tag(ns)| ns % 2 == 1 && (50_000..100_000).contains(ns)));
    }
}
