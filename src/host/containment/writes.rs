//! Finds files that are open for writing on network filesystems. It reads only /proc, so a dead server cannot block it.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

use nix::libc::S_IWUSR;
use nix::unistd::Pid;

use crate::host::mounts::{is_network_filesystem, writable_network_mount};

/// Limit on the descriptors read for one resource. A proxy can have hundreds of thousands of sockets.
const DESCRIPTORS_MAX: usize = 4096;

/// The text of the host's mount table; none if it has no network filesystem.
pub(super) struct NetworkMounts(Option<String>);

impl NetworkMounts {
    pub fn read() -> Self {
        let table = fs::read("/proc/self/mountinfo").ok().map(String::from_utf8_lossy_owned);
        Self(table.filter(|table| table.split(' ').any(is_network_filesystem)))
    }

    /// The mount points on which any of the processes has a file open for writing.
    pub(crate) fn written_by(&self, pids: &BTreeSet<Pid>) -> BTreeSet<String> {
        let Some(table) = &self.0 else { return BTreeSet::new() };
        let descriptors =
            pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok()).flatten().flatten();
        let directory = |link: fs::DirEntry| {
            let path = fs::read_link(link.path()).ok().filter(|path| path.is_absolute())?;
            // The permissions of the link itself show the mode in which the file was opened.
            (link.metadata().ok()?.mode() & S_IWUSR != 0).then_some(path.parent()?.to_string_lossy().into_owned())
        };
        let directories: BTreeSet<String> = descriptors.take(DESCRIPTORS_MAX).filter_map(directory).collect();
        directories.iter().filter_map(|path| Some(writable_network_mount(table, path)?.0)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_is_open_for_writing_counts() {
        let directory = tempfile::tempdir().unwrap();
        let point = directory.path().canonicalize().unwrap().display().to_string();
        let table = format!("1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:50 / {point} rw - nfs4 server:/db rw\n");
        let written = || NetworkMounts(Some(table.clone())).written_by(&[Pid::this()].into());
        let writer = fs::File::create(format!("{point}/file")).unwrap();
        let _reader = fs::File::open(format!("{point}/file")).unwrap();
        assert_eq!(written(), [point].into());
        drop(writer);
        assert_eq!(written(), BTreeSet::new());
    }
}
