//! Gives the agent enough file descriptors for full listeners, which would otherwise starve each other and the Raft log.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// About twice the connections of all listeners. Hooks inherit the limit, and some programs are slow with a very high one.
const WANTED: u64 = 8192;

/// Raises a lower soft limit, such as the 1024 of an agent that was started from a shell.
pub(super) fn raise() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(soft, hard)| setrlimit(Resource::RLIMIT_NOFILE, soft.max(WANTED.min(hard)), hard));
    if let Err(why) = raised {
        tracing::warn!("cannot raise the limit of open files to {WANTED}: {why}; many clients could exhaust it");
    }
}
