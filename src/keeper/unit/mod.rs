//! Services of systemd under this node's lease, although they are not our children.
//!
//! ```text
//! keeper ── leash ── anchor, which has the only writer of a pipe
//! PID 1 ──┬─ pkgctl-lease@NAME.service, which has readers of that pipe
//!         └─ NAME.service, bound to it
//! ```
//!
//! A reader can say whom the kernel is to signal when the pipe is closed, and with what. So a leash that dies by its timer
//! kills every process group of the service, and the process of its lease, in the same moment; nothing of ours has to run
//! for that. A session that began since the last look is left to PID 1: it stops what is bound to a lease that has ended, and the
//! lease's last command kills until the service's cgroup is gone.
//!
//! - `anchor`: the process in the leash. `tie`: that of the service's lease. `end`: the lease's last command.
//! - `cgroup`: which processes a service has. `tag`: those that have left its cgroup.
//!
//! An `unfenced` service is not killed: PID 1 stops it gracefully when its lease ends.

mod anchor;
mod end;
mod tie;

use std::path::{Path, PathBuf};

/// Where the anchor of a service takes the process of its lease. PID 1 starts that with nothing but the name.
pub fn line(unit: &str) -> PathBuf {
    Path::new("/run/pkgctl/units").join(unit)
}

pub use anchor::run as run_anchor;
pub use end::run as run_end;
pub use tie::run as run_tie;

pub use crate::host::units::cgroup;
