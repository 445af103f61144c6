//! Keeps the keeper and leashes responsive with SCHED_FIFO, locked memory and OOM protection, and resets these for
//! programs.
//!
//! Each privilege can be denied, for example in a rootless container. That is not an error: the denial is reported, and
//! deadlines get a wider margin.

use std::fmt;
use std::fs;
use std::io;

use nix::errno::Errno;
use nix::libc;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

/// A leash only has to exit on time, so it takes precedence over the keeper.
pub(crate) const LEASH_PRIORITY: i32 = 60;
/// The priority of the keeper's threads that renew the lease.
pub const KEEPER_PRIORITY: i32 = 50;
/// The priority of the keeper's threads that start and stop resources: below renewals, but above ordinary processes.
pub(crate) const HANDS_PRIORITY: i32 = 45;

const OOM_SCORE: &str = "/proc/self/oom_score_adj";
/// The OOM killer picks any other process first. With −1000, a leak in pkgctl could take down the machine.
const OOM_PROTECTED: i32 = -999;
/// Soft limits that a program starts with, as a service manager would set them; hard limits stay as they are.
const PROGRAM_LIMITS: [(Resource, u64); 2] = [(Resource::RLIMIT_NOFILE, 1024), (Resource::RLIMIT_MEMLOCK, 8 << 20)];

/// How this process is scheduled.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Scheduling {
    Fifo,
    /// Normal scheduling.
    BestEffort {
        /// Why SCHED_FIFO is not in use.
        refusal: String,
    },
}

impl Scheduling {
    pub(crate) fn is_fifo(&self) -> bool {
        matches!(self, Scheduling::Fifo)
    }

    /// The word for `status`: `fifo` or `best-effort`.
    pub fn word(&self) -> &'static str {
        self.into()
    }
}

impl fmt::Display for Scheduling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scheduling::Fifo => f.write_str("fifo"),
            Scheduling::BestEffort { refusal } => write!(f, "best-effort ({refusal})"),
        }
    }
}

/// Asks for SCHED_FIFO for the calling thread; children start as ordinary processes again.
pub fn prefer_fifo(priority: i32) -> Scheduling {
    match set_scheduler(libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, priority) {
        Ok(()) => Scheduling::Fifo,
        Err(refusal) => Scheduling::BestEffort { refusal: format!("SCHED_FIFO refused: {}", refusal.desc()) },
    }
}

/// Switches the calling thread to SCHED_OTHER.
pub(crate) fn ordinary() -> Result<(), Errno> {
    set_scheduler(libc::SCHED_OTHER, 0)
}

/// Switches the calling thread to SCHED_IDLE.
pub fn only_when_idle() -> Result<(), Errno> {
    set_scheduler(libc::SCHED_IDLE, 0)
}

/// Sets the calling thread's policy. Bypasses the C library, because musl's `sched_param` has more fields and its
/// `sched_setscheduler` always fails.
fn set_scheduler(policy: i32, priority: i32) -> Result<(), Errno> {
    // SAFETY: the kernel's `struct sched_param` is one int, which it reads during the call.
    Errno::result(unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const priority) }).map(drop)
}

/// Locks this process's pages in memory as they are touched, if RLIMIT_MEMLOCK is unlimited. With a limit, allocations
/// beyond it would fail, which is worse than a page fault.
///
/// # Errors
/// The reason why memory is not locked.
pub(crate) fn lock_memory() -> Result<(), String> {
    let (soft, _) = getrlimit(Resource::RLIMIT_MEMLOCK)
        .map_err(|e| format!("cannot read the locked-memory limit: {}", e.desc()))?;
    if soft != RLIM_INFINITY {
        return Err(format!("memory not locked: RLIMIT_MEMLOCK is {} KiB, not unlimited", soft / 1024));
    }
    let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault)
        .map_err(|e| format!("memory not locked: {}", e.desc()))
}

/// Makes this process the OOM killer's last choice.
///
/// # Errors
/// Lowering the score needs CAP_SYS_RESOURCE.
pub(crate) fn protect_from_oom() -> io::Result<()> {
    fs::write(OOM_SCORE, OOM_PROTECTED.to_string())
}

/// Restores an ordinary OOM score, limits and scheduling for a program. It only gives up privileges, so it needs none.
pub(crate) fn reset_for_program() -> Result<(), Errno> {
    ordinary()?;
    for (resource, limit) in PROGRAM_LIMITS {
        let (soft, hard) = getrlimit(resource)?;
        if soft > limit {
            setrlimit(resource, limit.min(hard), hard)?;
        }
    }
    // Lower the hard limit too, so that a package's user cannot preempt the keeper and the leashes.
    setrlimit(Resource::RLIMIT_RTPRIO, 0, 0)?;
    // Raising the score needs no privilege. Without /proc, it cannot have been lowered.
    let score = fs::read_to_string(OOM_SCORE).ok().and_then(|s| s.trim().parse::<i32>().ok());
    if score.is_some_and(|score| score < 0) {
        fs::write(OOM_SCORE, "0").map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(0)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reported_scheduling_matches_the_kernels_policy() {
        let asked = std::thread::spawn(|| {
            let scheduling = prefer_fifo(LEASH_PRIORITY);
            // SAFETY: no arguments by reference.
            let policy = i32::try_from(unsafe { libc::syscall(libc::SYS_sched_getscheduler, 0) }).unwrap();
            (scheduling, policy & !libc::SCHED_RESET_ON_FORK)
        });
        // SAFETY: no arguments by reference.
        let inherited = unsafe { libc::sched_getscheduler(0) };
        match asked.join().expect("the thread ends") {
            (Scheduling::Fifo, policy) => assert_eq!(policy, libc::SCHED_FIFO),
            (refused @ Scheduling::BestEffort { .. }, policy) => {
                assert_eq!(policy, inherited);
                assert!(refused.to_string().contains("SCHED_FIFO refused"), "{refused}");
            }
        }
    }
}
