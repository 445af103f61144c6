//! The keeper process: a single-threaded event loop around the core. Work that can block on a disk, the network or
//! another process runs on worker threads.
//!
//! - `start`: the lock, privileges and cleanup after a previous keeper. `startup_status` reports its progress.
//! - `upgrade`, `resume`: an in-place upgrade, before and after the exec.
//! - `event_loop`, `dispatch`: the loop and the handling of ready descriptors.
//! - `links`, `partitions`: datagrams, and failures of the `listen` network.
//! - `agent_socket`: the agent's connection.
//! - `leashes`, `leash_commands`: programs, and the commands that run in their leashes.
//! - `addresses`, `storages`, `watchdog`: the address worker, the storage helpers and the watchdog device.
//! - `jobs`, `storage_jobs`: worker threads.
//! - `lock`, `inits`: files that the next keeper checks.
//! - [`command`], [`log`]: the entry point and non-blocking logging.
//!
//! Nothing may delay a renewal, so the loop does bounded work between lease steps. It limits concurrent starts, reads
//! at most 256 datagrams at a time, and logs dropped datagrams once per ten seconds.
//!
//! The main thread both starts the fork server and calls exec for an upgrade, because PDEATHSIG follows the parent
//! thread. A trial leash at startup tests for SCHED_FIFO, which allows a shorter kill margin (rule 22).

mod addresses;
mod agent_socket;
pub mod command;
mod dispatch;
mod event_loop;
mod inits;
mod jobs;
mod journal;
mod leash_commands;
mod leashes;
mod links;
mod lock;
pub mod log;
mod partitions;
mod resume;
mod start;
mod startup_status;
mod storage_jobs;
mod storages;
mod upgrade;
mod watchdog;

use std::os::fd::RawFd;
use std::path::PathBuf;
use std::time::Duration;

use nix::errno::Errno;

use crate::config::{Places, Scheduling};
use crate::keeper::core::Enforcement;

pub use start::run;
pub use watchdog::WatchdogOptions;

/// Permissions of the run directory, if the keeper creates it.
const RUN_MODE: u32 = 0o755;

/// Settings from the command line and the configuration file.
#[derive(Clone, Debug)]
pub struct Options {
    /// File locations.
    pub places: Places,
    /// Whether real-time scheduling is used.
    pub scheduling: Scheduling,
    /// How long the agent may be unresponsive before renewals stop.
    pub agent_grace: Duration,
    /// The machine's watchdog, if one is to be used.
    pub watchdog: Option<WatchdogOptions>,
    /// After an in-place upgrade, the descriptor that holds the previous binary's state.
    pub inherited: Option<RawFd>,
    /// Always [`Enforcement::Kernel`] outside the lab.
    pub enforcement: Enforcement,
}

/// Why a keeper could not start or continue. Its programs die with it.
#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    /// Only one keeper may run per node (rule 9).
    #[error("another keeper is already running on this node (process {pid}, lock file {}), and only one is allowed; \
         nothing was changed", path.display())]
    Running {
        /// The PID in the lock file.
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
        /// The failed action.
        what: &'static str,
        path: PathBuf,
        why: std::io::Error,
    },
    /// `scheduling = "fifo"` is configured, but the kernel refuses it.
    #[error(
        "{refusal}, but the configuration requires real-time scheduling; grant CAP_SYS_NICE or set scheduling = \
         \"auto\""
    )]
    Scheduling { refusal: String },
    /// An essential system call failed.
    #[error("cannot {what}: {}; nothing was started", why.desc())]
    System {
        /// The failed action.
        what: &'static str,
        why: Errno,
    },
    /// The state of an in-place upgrade cannot be restored.
    #[error(
        "cannot restore the keeper's state after the upgrade: {why}; the keeper exits, which terminates this node's \
         resources"
    )]
    Inherited { why: String },
    /// A signal interrupted the cleanup after a previous keeper.
    #[error("stopped by a signal while waiting to clean up after a previous keeper: {what}")]
    NotClean {
        /// The remaining resources.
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
