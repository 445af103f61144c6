//! The lock that allows one process at a time to serve a directory. It is also used to find and stop that process.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::time::{sleep, timeout};

use super::Home;
use crate::cli::exit::Failed;
use crate::host::own_files;
use crate::host::process::Process;

/// Polling interval while waiting for the process to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Held as long as a directory is served.
#[derive(Debug)]
pub(super) struct DirectoryLock(Flock<File>);

fn lock_path(home: &Home) -> PathBuf {
    home.places.run_dir().join("serve.lock")
}

fn open(home: &Home) -> Result<File, Failed> {
    let path = lock_path(home);
    own_files::dir(&home.places.run_dir(), 0o755)
        .and_then(|()| own_files::lock_file(&path))
        .map_err(|e| Failed::usage(format!("cannot use {}: {e}", path.display())))
}

/// Locks the directory. The inner error is the PID of the current holder.
pub(super) fn take(home: &Home) -> Result<Result<DirectoryLock, i32>, Failed> {
    match Flock::lock(open(home)?, FlockArg::LockExclusiveNonblock) {
        Ok(mut lock) => {
            // The PID is only used to find this process, so a failure to write it is not fatal.
            let _ =
                lock.set_len(0).and_then(|()| lock.rewind()).and_then(|()| writeln!(lock, "{}", std::process::id()));
            Ok(Ok(DirectoryLock(lock)))
        }
        Err((mut file, _)) => {
            let mut text = String::new();
            let _ = file.read_to_string(&mut text);
            Ok(Err(text.trim().parse().unwrap_or(0)))
        }
    }
}

/// The PID of the process that serves the directory. Creates no files if the directory was never served.
pub(super) fn serving_pid(home: &Home) -> Result<Option<i32>, Failed> {
    if !lock_path(home).exists() {
        return Ok(None);
    }
    match take(home)? {
        Ok(DirectoryLock(lock)) => {
            drop(lock);
            Ok(None)
        }
        Err(pid) => Ok(Some(pid)),
    }
}

/// Sends SIGTERM to the serving process and waits for it to exit. Returns false if there is none.
pub(super) async fn end(home: &Home, within: Duration) -> Result<bool, Failed> {
    let Some(pid) = serving_pid(home)? else { return Ok(false) };
    let gone =
        |why: String| Failed::outcome(format!("cannot signal process {pid}, which serves this directory: {why}"));
    let process = Process::open(Pid::from_raw(pid)).map_err(|e| gone(e.to_string()))?;
    // Check the lock again after opening the pidfd, in case the PID was reused.
    if serving_pid(home)? != Some(pid) {
        return Ok(false);
    }
    process.signal(Signal::SIGTERM as i32).map_err(|e| gone(e.to_string()))?;
    let ended = async {
        while !process.ended() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(within, ended).await.map(|()| true).map_err(|_| {
        Failed::waiting(format!(
            "process {pid} is still stopping after {within:?}; shutdown continues in the background"
        ))
    })
}

/// A process that serves the directory.
pub(super) struct Started {
    pub(super) child: Child,
    /// The file that receives its output.
    pub(super) log: PathBuf,
    /// The offset at which its output begins.
    pub(super) from: u64,
}

/// Starts a process that serves the directory and outlives this one.
pub(super) fn detach(home: &Home, words: &[String]) -> Result<Started, Failed> {
    let log = home.log();
    let bad = |e: std::io::Error| {
        Failed::usage(format!("cannot start pkgctl in the background with the log file {}: {e}", log.display()))
    };
    own_files::dir(&home.places.log_dir(), 0o755).map_err(bad)?;
    let out = own_files::append(&log).map_err(bad)?;
    let err = out.try_clone().map_err(bad)?;
    let from = out.metadata().map_err(bad)?.len();
    let mut command = Command::new("/proc/self/exe");
    // Use the canonical path, since a link may change, and leave the working directory so that it can be unmounted.
    command.args(["serve", "--detached"]).args(words).arg(&home.dir).current_dir("/");
    let child = command.stdin(Stdio::null()).stdout(out).stderr(err).spawn().map_err(bad)?;
    Ok(Started { child, log, from })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lock_is_exclusive_and_queries_create_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(dir.path()).unwrap();
        assert!(!end(&home, Duration::ZERO).await.unwrap());
        assert!(serving_pid(&home).unwrap().is_none() && std::fs::read_dir(dir.path()).unwrap().next().is_none());
        let held = take(&home).unwrap().unwrap();
        let own = i32::try_from(std::process::id()).unwrap();
        assert_eq!((take(&home).unwrap().err(), serving_pid(&home).unwrap()), (Some(own), Some(own)));
        drop(held);
        assert_eq!(serving_pid(&home).unwrap(), None);
    }
}
