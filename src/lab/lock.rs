//! Labs take each other's CPU and spoil each other's measurements: one has the machine for itself, unless it says that it
//! measures nothing. Then there may be others of the same kind.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{Read, Result, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

/// Not in TMPDIR: it must be one file for all users of the machine.
const LOCK: &str = "/tmp/pkgctl-lab.lock";
/// Held by whoever is next, or those that may be several would never leave room for one that has to be alone.
const DOOR: &str = "/tmp/pkgctl-lab.door";

/// Takes the machine's lab lock, waiting for as long as other labs live, or for one that has to be alone; `waiting` is told who
/// holds it, before each wait.
///
/// Whoever holds the result holds the lock; the kernel releases it when the process ends.
pub(super) fn acquire(is_alone: bool, waiting: impl Fn(&str) -> Result<()>) -> Result<Flock<File>> {
    let (at_once, blocking) = match is_alone {
        true => (FlockArg::LockExclusiveNonblock, FlockArg::LockExclusive),
        false => (FlockArg::LockSharedNonblock, FlockArg::LockShared),
    };
    let _door = match Flock::lock(open(Path::new(DOOR))?, FlockArg::LockExclusiveNonblock) {
        Ok(door) => door,
        Err((door, Errno::EWOULDBLOCK)) => {
            // The caller treats a long wait that is not reported as a hang.
            waiting("others are queued")?;
            wait_for(door, FlockArg::LockExclusive)?
        }
        Err((_, errno)) => return Err(errno.into()),
    };
    let file = open(Path::new(LOCK))?;
    let mut lock = match Flock::lock(file, at_once) {
        Ok(lock) => lock,
        Err((mut file, Errno::EWOULDBLOCK)) => {
            let mut holder = String::new();
            file.read_to_string(&mut holder)?;
            waiting(holder.trim())?;
            wait_for(file, blocking)?
        }
        Err((_, errno)) => return Err(errno.into()),
    };
    // For the message above only; a file of another user may not be writable, and the lock holds all the same.
    lock.rewind()?;
    if lock.set_len(0).is_ok() {
        write!(lock, "pid {}", std::process::id())?;
    }
    Ok(lock)
}

fn wait_for(mut file: File, how: FlockArg) -> Result<Flock<File>> {
    loop {
        match Flock::lock(file, how) {
            Ok(lock) => return Ok(lock),
            Err((again, Errno::EINTR)) => file = again,
            Err((_, errno)) => return Err(errno.into()),
        }
    }
}

/// Opens the lock file for all users to share. O_CREAT on another user's file in a sticky directory is refused by
/// fs.protected_regular, so an existing one is opened without.
fn open(path: &Path) -> Result<File> {
    if let Ok(file) = OpenOptions::new().read(true).write(true).open(path) {
        return Ok(file);
    }
    if let Ok(file) = File::open(path) {
        return Ok(file);
    }
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    file.set_permissions(Permissions::from_mode(0o666))?;
    Ok(file)
}
