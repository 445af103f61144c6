//! The lock file that allows only one keeper per node (rule 9).

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::{AsFd, BorrowedFd, RawFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::{KeeperError, file};
use crate::host::inherited::take as take_fd;
use crate::host::own_files;

/// Held until the process exits or crashes.
#[derive(Debug)]
pub struct Lock(Flock<File>);

/// Takes the lock and writes the PID to the file, for diagnostics.
///
/// # Errors
/// [`KeeperError::Running`] if another process holds it.
pub fn take(run_dir: &Path) -> Result<Lock, KeeperError> {
    let path = path(run_dir);
    let opened = own_files::lock_file(&path).map_err(file("open the lock file", &path))?;
    let mut lock = match Flock::lock(opened, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => lock,
        Err((mut held, _)) => {
            let mut pid = String::new();
            // Only for the message.
            let _ = held.read_to_string(&mut pid);
            return Err(KeeperError::Running { pid: pid.trim().to_owned(), path });
        }
    };
    let write = |lock: &mut File| {
        lock.set_len(0)?;
        lock.rewind()?;
        lock.write_all(std::process::id().to_string().as_bytes())
    };
    write(&mut lock).map_err(file("write the lock file", &path))?;
    Ok(Lock(lock))
}

impl Lock {
    /// Adopts the lock after an in-place upgrade, during which it stayed held.
    ///
    /// # Errors
    /// The descriptor is missing or cannot be locked.
    pub fn resume(number: RawFd) -> Result<Self, Errno> {
        Flock::lock(File::from(take_fd(number)?), FlockArg::LockExclusiveNonblock).map(Self).map_err(|(_, why)| why)
    }
}

impl AsFd for Lock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("keeper.lock")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_keeper_is_refused_with_the_pid_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let first = take(dir.path()).unwrap();
        let refused = take(dir.path()).unwrap_err();
        assert!(refused.to_string().contains(&std::process::id().to_string()), "{refused}");
        drop(first);
        take(dir.path()).unwrap();
    }
}
