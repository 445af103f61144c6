//! Each resource that runs code has a leash, which kills its processes before the lease expires even if every pkgctl
//! process on the node is frozen (rules 22 and 23).
//!
//! ```text
//! keeper ── leash ── init (pid 1 of its own PID and mount namespace) ── programs, and whatever they leave behind
//! ```
//!
//! A kernel timer kills the leash, or the fork server that is its parent, at a deadline that the keeper keeps moving.
//! Init dies with the leash (PDEATHSIG), and the kernel then kills everything in the namespace. None of this needs
//! pkgctl's code to run. The outer process is necessary because PID 1 would survive a SIGKILL from its own timer.
//!
//! - [`tether`]: the keeper's end: spawn, arm, exec, signal, kill, events.
//! - [`events`]: the reports to the keeper.
//! - [`inherited`]: the state for an in-place upgrade.
//! - [`output`], `copy`, `queue`, `log`: copying program output to the logs.
//! - `process`: the leash itself.
//! - `init`: the namespace's init, a small exec server.
//! - `namespace`: the namespace's mounts and PIDs.
//! - `launch`: from init's fork to the program's exec.
//! - `wire`: the messages between keeper, leash and init.
//! - [`fault`]: the error types and their messages.
//!
//! No program runs untracked: init runs nothing until the leash has passed its descriptor to the keeper.

mod init;
mod launch;
mod log;
mod namespace;
mod process;
mod queue;

pub mod copy;
pub mod events;
pub mod fault;
pub mod inherited;
pub mod output;
pub(crate) mod tether;
pub mod wire;

pub use events::{End, LeashEvent};
pub use fault::{ExecFault, ExecStep, LeashError, SetupStep};
pub use inherited::LeashState;
pub use output::OutputsState;
pub(crate) use output::{Outputs, output_pipe};
pub use process::run;
pub use tether::{Ends, ExecSpec, Leash, OpId};

use std::time::Duration;

use crate::engine::base::profile::KERNEL_LATENESS;

/// Time allowed for killing a namespace's processes once its leash has died.
const KILL_TIME: Duration = Duration::from_millis(15);
/// The total margin without SCHED_FIFO. Under full load, a process was observed running 83 ms after its deadline.
const MARGIN_BEST_EFFORT: Duration = Duration::from_millis(150);

/// How long before T a leash kills its processes (rule 22).
pub fn leash_margin(fifo: bool) -> Duration {
    if fifo { KERNEL_LATENESS + KILL_TIME } else { MARGIN_BEST_EFFORT }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn margins_are_those_of_rule_22() {
        assert_eq!(leash_margin(true), Duration::from_millis(40));
        assert_eq!(leash_margin(false), Duration::from_millis(150));
    }
}
