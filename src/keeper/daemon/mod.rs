//! The keeper process: one thread around the core, waiting for whatever comes first. Nothing it does waits for disk,
//! network or another process: slow things about addresses are the address worker's, and others are jobs.
//!
//! - `start`: what happens before the first turn: lock, privileges, and an end of everything an earlier life left.
//! - `resume`: the same for a program that goes on in a keeper's process.
//! - `turn`: the loop. `attend`: what its descriptors bring.
//! - `links`: datagrams; `apart`: whom only further networks reach. `agent_end`: the agent's connection. `leashes`: programs; `beside`: commands that run with them. `addresses`: the address worker.
//! - `storages`: processes that mount and take. `jobs`, `storage_jobs`: threads for what may wait.
//! - `watchdog`: the machine's watchdog.
//! - `upgrade`: becoming another program, with everything under it running on.
//! - `waits`: what is said of a start that takes its time.
//! - `lock`, `inits`: what one life leaves for the next to find.
//! - [`command`]: `pkgctl keeper`. [`log`]: lines for people that never make the keeper wait.
//!
//! Nothing may delay a renewal, so the loop does bounded work between lease steps. It limits concurrent starts, reads
//! at most 256 datagrams at a time, and logs dropped datagrams once per ten seconds.
//!
//! The main thread both starts the fork server and calls exec for an upgrade, because PDEATHSIG follows the parent
//! thread. A trial leash at startup tests for SCHED_FIFO, which allows a shorter kill margin (rule 22).

mod addresses;
mod agent_end;
mod apart;
mod attend;
mod beside;
pub mod command;
mod inits;
mod jobs;
mod leashes;
mod links;
mod lock;
pub mod log;
mod resume;
mod start;
mod storage_jobs;
mod storages;
mod turn;
mod upgrade;
mod waits;
mod watchdog;

use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

use nix::errno::Errno;

use crate::config::{Places, Scheduling};
use crate::keeper::core::Enforcement;

pub use start::run;
pub use watchdog::WatchdogOptions;

/// Permissions of the run directory when the keeper makes it.
const RUN_MODE: u32 = 0o755;

/// What the command line says.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where files lie.
    pub places: Places,
    /// Whether real-time scheduling is used.
    pub scheduling: Scheduling,
    /// Silence of the agent after which renewals stop.
    pub agent_grace: Duration,
    /// The machine's watchdog, if one is to be used.
    pub watchdog: Option<WatchdogOptions>,
    /// The descriptor with what the program before has left, if this one goes on in its process.
    pub inherited: Option<RawFd>,
    /// Whether a lease's end ends anything; anything but [`Enforcement::Kernel`] is for the lab.
    pub enforcement: Enforcement,
}

/// Why a keeper did not start or could not go on. Programs under it have ended, or do so with it.
#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    /// Rule 9: two keepers of one node never live at once.
    #[error("another keeper is already running on this node (process {pid}, lock file {}), and only one is allowed; \
         nothing was changed", path.display())]
    Running {
        /// Its process, as the lock file says.
        pid: String,
        /// The lock file.
        path: PathBuf,
    },
    /// A file or directory cannot be used.
    #[error(
        "cannot {what} {}: {why}; nothing was started. Check the directory, its owner and its free space",
        path.display()
    )]
    File {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// What the system said.
        why: std::io::Error,
    },
    /// `scheduling = "fifo"`, and it is refused.
    #[error(
        "{refusal}, but the configuration requires real-time scheduling; grant CAP_SYS_NICE or set scheduling = \
         \"auto\""
    )]
    Scheduling {
        /// What the kernel said.
        refusal: String,
    },
    /// The kernel refused something that the keeper cannot do without.
    #[error("cannot {what}: {}; nothing was started", why.desc())]
    System {
        /// What was tried.
        what: &'static str,
        /// What it said.
        why: Errno,
    },
    /// What the program before has left cannot be used.
    #[error(
        "cannot restore the keeper's state after the upgrade: {why}; the keeper exits, which terminates this node's \
         resources"
    )]
    Inherited {
        /// What is wrong with it.
        why: String,
    },
    /// Told to end while an earlier life's leavings were still there.
    #[error("stopped by a signal while waiting to clean up after a previous keeper: {what}")]
    NotClean {
        /// What is left.
        what: String,
    },
}

fn file(what: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> KeeperError {
    let path = path.into();
    move |why| KeeperError::File { what, path, why }
}

fn system(what: &'static str) -> impl FnOnce(Errno) -> KeeperError {
    move |why| KeeperError::System { what, why }
}

fn thread(what: &'static str) -> impl FnOnce(std::io::Error) -> KeeperError {
    move |why| KeeperError::System { what, why: Errno::from_raw(why.raw_os_error().unwrap_or(nix::libc::EAGAIN)) }
}
