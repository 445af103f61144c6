//! The machine-wide lab lock. Concurrent labs compete for CPU and distort measurements, so the lock is exclusive by
//! default. Labs that measure nothing may share it.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{Read, Result, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

/// Not in TMPDIR: it must be one file for all users of the machine.
const LOCK: &str = "/tmp/pkgctl-lab.lock";
/// Held by the next lab in line, so that shared holders cannot starve an exclusive one.
const QUEUE_LOCK: &str = "/tmp/pkgctl-lab.door";

/// Acquires the lab lock, exclusively if `is_alone`. Before each wait, calls `waiting` with a description of the
/// holder.
///
/// The lock is released when the result is dropped or the process exits.
pub(super) fn acquire(is_alone: bool, waiting: impl Fn(&str) -> Result<()>) -> Result<Flock<File>> {
    let (nonblocking, blocking) = if is_alone {
        (FlockArg::LockExclusiveNonblock, FlockArg::LockExclusive)
    } else {
        (FlockArg::LockSharedNonblock, FlockArg::LockShared)
    };
    let _queue_lock = match Flock::lock(open(Path::new(QUEUE_LOCK))?, FlockArg::LockExclusiveNonblock) {
        Ok(queue_lock) => queue_lock,
        Err((queue_lock, Errno::EWOULDBLOCK)) => {
            // The caller treats a long wait that is not reported as a hang.
            waiting("others are queued")?;
            wait_for(queue_lock, FlockArg::LockExclusive)?
        }
        Err((_, errno)) => return Err(errno.into()),
    };
    let file = open(Path::new(LOCK))?;
    let mut lock = match Flock::lock(file, nonblocking) {
        Ok(lock) => lock,
        Err((mut file, Errno::EWOULDBLOCK)) => {
            let mut holder = String::new();
            file.read_to_string(&mut holder)?;
            waiting(holder.trim())?;
            wait_for(file, blocking)?
        }
        Err((_, errno)) => return Err(errno.into()),
    };
    // The PID is only informational. Another user's file may be read-only, which does not affect the lock.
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
