//! Finds the unmet requirements that are certain to fail a start. It runs no programs, so it is cheap enough to repeat.

use tokio::time::timeout;

use super::{CHECK_TIMEOUT, Problem, local, readable};
use crate::host::units;
use crate::package::Prerequisite;
use crate::package::kind::{Verb, Verbs};

/// Why a start would fail. `None` if the prerequisite is met, or if that cannot be determined in time.
pub(super) async fn start_blocker(prerequisite: &Prerequisite) -> Option<Problem> {
    timeout(CHECK_TIMEOUT, find_problem(prerequisite)).await.ok()?
}

async fn find_problem(thing: &Prerequisite) -> Option<Problem> {
    match thing {
        Prerequisite::Unit(unit) => units::unavailable(unit).await,
        Prerequisite::Script(path) => local::check(&Prerequisite::Executable(path.clone())).await.err(),
        Prerequisite::Agent { agent, .. } => {
            let path = agent.command(Verb::Probe).into_iter().next()?;
            local::check(&Prerequisite::Executable(path)).await.err()
        }
        Prerequisite::Secret(path) | Prerequisite::Certificates(path) => readable(path).await.err(),
        Prerequisite::VolumeGroup(_) | Prerequisite::Image(_) => None,
        Prerequisite::Interface(_)
        | Prerequisite::FreeAddress(_)
        | Prerequisite::FreeLinkLocal(..)
        | Prerequisite::FreePort(_)
        | Prerequisite::Tun
        | Prerequisite::Executable(_)
        | Prerequisite::User(_)
        | Prerequisite::Directory(_)
        | Prerequisite::Path(_)
        | Prerequisite::Device(_)
        | Prerequisite::Unmounted(_) => local::check(thing).await.err(),
    }
}
