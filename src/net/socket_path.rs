//! Identifies the Unix socket at a path, and detects whether a process has it open.
//!
//! The daemons rebind a deleted socket within a second, unless another live process serves the path.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use nix::errno::Errno;

/// A socket file's device and inode. They are not reused while the socket is open, even if it is unlinked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SocketFile {
    device: u64,
    inode: u64,
}

impl SocketFile {
    /// Identifies the file at `path`.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if there is none, or another I/O error.
    pub fn at(path: &Path) -> io::Result<Self> {
        let found = fs::symlink_metadata(path)?;
        Ok(Self { device: found.dev(), inode: found.ino() })
    }

    /// Whether `path` refers to this file. False if the path cannot be examined.
    pub(crate) fn is_at(self, path: &Path) -> bool {
        Self::at(path).is_ok_and(|found| found == self)
    }
}

/// The state of a path that a socket is to be bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    Nothing,
    /// A socket that no process has open.
    Dead,
    /// A socket that a process has open.
    Live,
    /// Another kind of file.
    NotASocket,
}

/// Examines a path without disturbing its listener. It connects with a datagram socket, which the kernel rejects with
/// EPROTOTYPE for a live stream socket and ECONNREFUSED for a stale one.
pub fn look(path: &Path) -> io::Result<Found> {
    match fs::symlink_metadata(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Found::Nothing),
        Err(e) => return Err(e),
        Ok(found) if !found.file_type().is_socket() => return Ok(Found::NotASocket),
        Ok(_) => {}
    }
    match UnixDatagram::unbound()?.connect(path) {
        Ok(()) => Ok(Found::Live),
        Err(e) if e.raw_os_error() == Some(Errno::EPROTOTYPE as i32) => Ok(Found::Live),
        Err(e) if e.kind() == ErrorKind::ConnectionRefused => Ok(Found::Dead),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Found::Nothing),
        Err(e) => Err(e),
    }
}

/// Waits until a dropped socket is really closed. A process forked by another test has a copy until its exec.
#[cfg(test)]
pub(crate) fn until_dead(path: &Path) {
    const TRIES: u32 = 10_000;
    for _ in 0..TRIES {
        if look(path).unwrap() == Found::Dead {
            return;
        }
        nix::poll::poll(&mut [], 1u16).unwrap();
    }
    panic!("{} is still open", path.display());
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_path_is_classified_without_disturbing_its_listener() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sock");
        assert_eq!(look(&path).unwrap(), Found::Nothing);
        let listener = UnixListener::bind(&path).unwrap();
        assert_eq!(look(&path).unwrap(), Found::Live);
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
        drop(listener);
        until_dead(&path);
        fs::remove_file(&path).unwrap();
        fs::write(&path, "precious").unwrap();
        assert_eq!(look(&path).unwrap(), Found::NotASocket);
    }

    #[test]
    fn a_removed_or_replaced_socket_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sock");
        let _listener = UnixListener::bind(&path).unwrap();
        let file = SocketFile::at(&path).unwrap();
        assert!(file.is_at(&path));
        fs::remove_file(&path).unwrap();
        assert!(!file.is_at(&path));
        let _other = UnixListener::bind(&path).unwrap();
        assert!(!file.is_at(&path));
    }
}
