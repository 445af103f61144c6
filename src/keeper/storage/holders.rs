//! Finds the users of a busy filesystem or device.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::poll::{PollTimeout, poll};
use nix::unistd::{Pid, getpid, getppid};

use crate::host::block::{self, DeviceNumber};
use crate::host::mounts::{self, Mounted};
use crate::package::group_of;

/// Maximum holders listed in a message. The rest are counted.
const NAMED_MAX: usize = 8;
/// Maximum retries while a device is busy. The kernel releases a mount shortly after the last process in its namespace
/// exits.
const POLLS_MAX: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Retries `attempt` for about a second, until it returns `Some`.
pub(crate) fn patiently<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    for _ in 0..POLLS_MAX {
        if let Some(done) = attempt() {
            return Some(done);
        }
        // The kernel has no notification for a released device.
        let _ = poll(&mut [], PollTimeout::try_from(POLL_INTERVAL).unwrap_or(PollTimeout::ZERO));
    }
    attempt()
}

/// Checks that nothing on this node holds a device exclusively.
///
/// # Errors
/// The device is in use, in which case the message names its users, or it cannot be checked.
pub(crate) fn device_is_free(path: &Path) -> Result<(), String> {
    let attempt = || match block::is_free(path) {
        Ok(false) => None,
        Ok(true) => Some(Ok(())),
        Err(e) => Some(Err(e)),
    };
    match patiently(attempt) {
        Some(Ok(())) => Ok(()),
        Some(Err(e)) if block::is_absence(&e) => Ok(()),
        Some(Err(e)) => Err(e.to_string()),
        None => Err(format!("the device is in use on this node{}", told(&of_device(path)))),
    }
}

/// Describes the users of a mount: processes, nested mounts, loop devices and swap files.
pub(crate) fn of_mount(point: &str) -> Vec<String> {
    let table = mounts::of_process(None).unwrap_or_default();
    let device = mounts::covering(&table, point).map(|mounted| mounted.device);
    // A container may have the same path for something else.
    let mut seen: BTreeMap<PathBuf, bool> = BTreeMap::new();
    let mut can_see = |process: &Process| {
        let Some(namespace) = process.link("ns/mnt") else { return true };
        if let Some(sees) = seen.get(&namespace) {
            return *sees;
        }
        let Some(table) = process.mounts() else { return true };
        let sees = table.iter().any(|m| Some(m.device) == device);
        seen.insert(namespace, sees);
        sees
    };
    let mut found: Vec<String> =
        processes().filter(&mut can_see).filter_map(|process| process.uses(Path::new(point))).collect();
    let below = mounts::of_process(None).unwrap_or_default();
    let below = below.iter().filter(|m| m.point != point && Path::new(&m.point).starts_with(point));
    found.extend(below.map(|m| format!("a mount at {}", m.point)));
    found.extend(block::loops_below(point).into_iter().map(|(device, file)| format!("{device}, backed by {file}")));
    let swaps = fs::read_to_string("/proc/swaps").unwrap_or_default();
    let files = swaps.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    found.extend(files.filter(|file| Path::new(file).starts_with(point)).map(|file| format!("swap on {file}")));
    found
}

/// The processes that use a mount and may be terminated, with their names. Init, the keeper and this helper are exempt.
pub(super) fn users_of(mount: &Mounted) -> BTreeMap<Pid, String> {
    let own_namespace = fs::read_link("/proc/self/ns/mnt").ok();
    // In a container, the same path can be another filesystem.
    let sees_mount = |process: &Process| match process.mounts() {
        Some(table) => mounts::covering(&table, &mount.point).is_some_and(|there| there.device == mount.device),
        None => process.link("ns/mnt") == own_namespace,
    };
    processes()
        .filter(|process| ![1, getppid().as_raw(), getpid().as_raw()].contains(&process.pid))
        .filter(|process| process.uses(Path::new(&mount.point)).is_some() && sees_mount(process))
        .map(|process| (Pid::from_raw(process.pid), process.name()))
        .collect()
}

/// Describes the users of a device: mounts in any namespace, stacked devices, and processes that have it open.
pub(crate) fn of_device(path: &Path) -> Vec<String> {
    let Ok(number) = block::number(path) else { return Vec::new() };
    let mut found = mounts_of(number);
    found.extend(block::stacked_on(number).iter().map(|name| stacked(name)));
    let node = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    found.extend(processes().filter_map(|process| process.has_open(&node)));
    if found.is_empty() {
        found.push(
            "the kernel holds it with no visible user, possibly for a frozen filesystem (mount it again and thaw it \
             with fsfreeze -u), an export, or a process in a container"
                .to_owned(),
        );
    }
    found
}

/// Describes a stacked device by its mapper name, with the command that deactivates an LVM volume.
fn stacked(name: &str) -> String {
    let read = |what: &str| fs::read_to_string(format!("/sys/block/{name}/dm/{what}")).unwrap_or_default();
    let map = read("name");
    let uuid = read("uuid");
    let map = map.trim();
    if uuid.starts_with("LVM-")
        && let Some(group) = group_of(map)
    {
        return format!("active LVM volume {map} (deactivate it with 'vgchange -an {group}')");
    }
    if map.is_empty() {
        return format!("{name}, stacked on it");
    }
    format!("{map} ({name}), stacked on it")
}

/// Formats holders as the message suffix `: A; B`, which is empty if there are none.
pub fn told(holders: &[String]) -> String {
    let mut words: Vec<String> = holders.iter().take(NAMED_MAX).cloned().collect();
    if holders.len() > NAMED_MAX {
        words.push(format!("{} more", holders.len() - NAMED_MAX));
    }
    if words.is_empty() { String::new() } else { format!(": {}", words.join("; ")) }
}

/// Describes the device's mounts in all mount namespaces, reading each through one of its processes.
fn mounts_of(number: DeviceNumber) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for process in processes() {
        let Some(namespace) = process.link("ns/mnt") else { continue };
        if seen.contains(&namespace) {
            continue;
        }
        let Some(table) = process.mounts() else { continue };
        seen.insert(namespace);
        let mounted = table.into_iter().filter(|m| m.device == number);
        found.extend(mounted.map(|m| format!("mounted at {} in the mount namespace of {}", m.point, process.name())));
    }
    found
}

struct Process {
    pid: i32,
}

fn processes() -> impl Iterator<Item = Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).map(|pid| Process { pid })
}

impl Process {
    /// Reads a link in /proc/PID without touching the target filesystem, which may hang.
    fn link(&self, name: &str) -> Option<PathBuf> {
        fs::read_link(format!("/proc/{}/{name}", self.pid)).ok()
    }

    /// The mounts of the process's namespace; `None` if it sees only some of them. Kernel threads may see only the
    /// initial root.
    fn mounts(&self) -> Option<Vec<Mounted>> {
        let sees_all = self.link("root").is_some_and(|root| root == Path::new("/"));
        mounts::of_process(Some(self.pid)).ok().filter(|all| sees_all && !all.is_empty())
    }

    fn name(&self) -> String {
        let name = fs::read_to_string(format!("/proc/{}/comm", self.pid)).unwrap_or_default();
        format!("process {} ({})", self.pid, name.trim_end())
    }

    fn descriptors(&self) -> impl Iterator<Item = PathBuf> + '_ {
        let entries = fs::read_dir(format!("/proc/{}/fd", self.pid)).into_iter().flatten().flatten();
        entries.filter_map(|entry| fs::read_link(entry.path()).ok())
    }

    /// Describes how the process uses the mount, if it does.
    fn uses(&self, point: &Path) -> Option<String> {
        let on = |path: Option<PathBuf>| path.is_some_and(|path| path.starts_with(point));
        let what = if on(self.link("cwd")) {
            "has its working directory there"
        } else if on(self.link("root")) {
            "has its root directory there"
        } else if on(self.link("exe")) {
            "runs an executable from there"
        } else if self.descriptors().any(|path| path.starts_with(point)) {
            "has a file open there"
        } else if self.maps(point).unwrap_or(false) {
            "has a file there mapped into memory"
        } else if self.has_socket_below(point) {
            "has a socket there"
        } else {
            return None;
        };
        Some(format!("{} {what}", self.name()))
    }

    fn maps(&self, point: &Path) -> io::Result<bool> {
        let maps = fs::read(format!("/proc/{}/maps", self.pid))?;
        let paths = String::from_utf8_lossy_owned(maps);
        Ok(paths
            .lines()
            .filter_map(|line| line.find('/').map(|at| &line[at..]))
            .any(|p| Path::new(p).starts_with(point)))
    }

    /// A socket's descriptor shows only its inode number.
    fn has_socket_below(&self, point: &Path) -> bool {
        let inode = |link: PathBuf| Some(link.to_str()?.strip_circumfix("socket:[", ']')?.to_owned());
        let inodes: BTreeSet<String> = self.descriptors().filter_map(inode).collect();
        if inodes.is_empty() {
            return false;
        }
        let table = fs::read(format!("/proc/{}/net/unix", self.pid)).unwrap_or_default();
        String::from_utf8_lossy(&table).lines().filter_map(|line| line.split_once(" /")).any(|(fields, path)| {
            fields.rsplit(' ').next().is_some_and(|inode| inodes.contains(inode))
                && Path::new("/").join(path).starts_with(point)
        })
    }

    fn has_open(&self, node: &Path) -> Option<String> {
        let is_self = u32::try_from(self.pid).is_ok_and(|pid| pid == std::process::id());
        let has = !is_self && self.descriptors().any(|path| path == node);
        has.then(|| format!("{} has it open", self.name()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_is_listed_with_its_use_of_the_mount() {
        let dir = tempfile::tempdir().unwrap();
        let path = fs::canonicalize(dir.path()).unwrap();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "echo; read line"]).current_dir(&path).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // `spawn` can return before the kernel has renamed the process.
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let found = of_mount(path.to_str().unwrap());
        child.kill().unwrap();
        child.wait().unwrap();
        let expected = format!("process {} (sh) has its working directory there", child.id());
        assert!(found.contains(&expected), "{found:?}");
        let _socket = std::os::unix::net::UnixListener::bind(path.join("s")).unwrap();
        assert!(of_mount(path.to_str().unwrap()).iter().any(|user| user.contains("has a socket there")));
        let _open = fs::File::create(path.join("x")).unwrap();
        assert!(of_mount(path.to_str().unwrap()).iter().any(|who| who.contains("has a file open there")));
    }

    #[test]
    fn many_holders_are_counted() {
        assert_eq!(told(&[]), "");
        let many: Vec<String> = (0..10).map(|n| n.to_string()).collect();
        assert_eq!(told(&many), ": 0; 1; 2; 3; 4; 5; 6; 7; 2 more");
    }
}
