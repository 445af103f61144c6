//! Detects whether dpkg or rpm is changing this host's software, by testing their locks without taking them.

use std::fs::{self, File};
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

const DPKG: &str = "/var/lib/dpkg";
const RPM_LOCKS: [&str; 2] = ["/var/lib/rpm/.rpm.lock", "/usr/lib/sysimage/rpm/.rpm.lock"];

/// The name of the package manager that is working.
pub(super) fn holder() -> Option<&'static str> {
    if is_dpkg_working(Path::new(DPKG)) {
        return Some("dpkg");
    }
    RPM_LOCKS.iter().any(|path| is_locked(Path::new(path))).then_some("rpm")
}

/// apt holds the frontend lock between two runs of dpkg, but also afterwards, while a hook such as needrestart waits for input.
fn is_dpkg_working(directory: &Path) -> bool {
    let has_unfinished = || fs::read(directory.join("status")).is_ok_and(|status| has_unfinished(&status));
    is_locked(&directory.join("lock")) || (is_locked(&directory.join("lock-frontend")) && has_unfinished())
}

fn has_unfinished(status: &[u8]) -> bool {
    let status = String::from_utf8_lossy(status);
    let mut states = status.lines().filter_map(|line| line.strip_prefix("Status: ")?.rsplit(' ').next());
    states.any(|state| matches!(state, "half-installed" | "unpacked" | "half-configured"))
}

/// Only write locks count, because any user who can read the file can take a read lock.
fn is_locked(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let mut lock = whole_file(libc::F_RDLCK);
    fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok() && i32::from(lock.l_type) != libc::F_UNLCK
}

fn whole_file(kind: i32) -> libc::flock {
    libc::flock { l_type: i16::try_from(kind).unwrap_or_default(), l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_frontend_lock_counts_only_while_a_package_is_unfinished() {
        let directory = tempfile::tempdir().unwrap();
        let lock = |name: &str, kind| {
            let path = directory.path().join(name);
            fs::write(&path, "").unwrap();
            let file = File::options().read(true).write(true).open(path).unwrap();
            fcntl(&file, FcntlArg::F_OFD_SETLK(&whole_file(kind))).unwrap();
            file
        };
        let is_working_with = |state: &str| {
            fs::write(directory.path().join("status"), format!("Package: a\nStatus: install ok {state}\n")).unwrap();
            is_dpkg_working(directory.path())
        };
        assert!(!is_working_with("unpacked"));
        let _frontend = lock("lock-frontend", libc::F_WRLCK);
        assert!(is_working_with("unpacked"));
        assert!(!is_working_with("installed"));
        let held = lock("lock", libc::F_RDLCK);
        assert!(!is_working_with("installed"));
        fcntl(&held, FcntlArg::F_OFD_SETLK(&whole_file(libc::F_WRLCK))).unwrap();
        assert!(is_working_with("installed"));
    }
}
