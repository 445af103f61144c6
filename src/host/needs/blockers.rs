//! Finds the unmet requirements that are certain to fail a start. It runs no programs, so it is cheap enough to repeat.

use tokio::time::timeout;

use super::{CHECK_TIMEOUT, Problem, local, readable};
use crate::host::units;
use crate::package::kind::{Verb, Verbs};
use crate::package::{Need, NodeProblem, Thing};

/// Why a start would fail for lack of `need`. `None` if it is met, or if that cannot be determined in time.
pub(crate) async fn start_blocker(need: &Need) -> Option<NodeProblem> {
    let (what, remedy) = timeout(CHECK_TIMEOUT, find_problem(&need.thing)).await.ok()??;
    Some(NodeProblem { prevents_start: true, ..need.lacks(what, remedy) })
}

async fn find_problem(thing: &Thing) -> Option<Problem> {
    match thing {
        Thing::Unit(unit) => units::unavailable(unit).await,
        Thing::Script(path) => local::check(&Thing::Executable(path.clone())).await.err(),
        Thing::Agent { agent, .. } => {
            let path = agent.command(Verb::Probe).into_iter().next()?;
            local::check(&Thing::Executable(path)).await.err()
        }
        Thing::Secret(path) | Thing::Certificates(path) => readable(path).await.err(),
        Thing::VolumeGroup(_) | Thing::Image(_) => None,
        Thing::Interface(_)
        | Thing::FreeAddress(_)
        | Thing::FreeLinkLocal(..)
        | Thing::FreePort(_)
        | Thing::Tun
        | Thing::Executable(_)
        | Thing::User(_)
        | Thing::Directory(_)
        | Thing::Path(_)
        | Thing::Device(_)
        | Thing::Unmounted(_) => local::check(thing).await.err(),
    }
}
