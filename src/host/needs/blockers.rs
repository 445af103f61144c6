//! Finds the unmet requirements that are certain to fail a start. It runs no programs, so it is cheap enough to repeat.

use tokio::time::timeout;

use super::{CHECK_TIMEOUT, check_on_thread, readable};
use crate::host::units;
use crate::package::kind::{Verb, Verbs};
use crate::package::{Finding, Need, Thing};

/// Why a start would fail for lack of `need`. `None` if it is met, or if that cannot be determined in time.
pub(crate) async fn start_blocker(need: &Need) -> Option<Finding> {
    let executable =
        async |path: String| check_on_thread(&Need { thing: Thing::Executable(path), ..need.clone() }).await;
    let unmet = async {
        match &need.thing {
            Thing::Unit(unit) => units::unavailable(unit).await,
            Thing::Script(path) => executable(path.clone()).await,
            Thing::Agent { agent, .. } => executable(agent.command(Verb::Probe).into_iter().next()?).await,
            Thing::Secret(path) | Thing::Certificates(path) => readable(path).await.err(),
            Thing::VolumeGroup(_) | Thing::Image(_) => None,
            Thing::Interface(_)
            | Thing::FreeAddress(_)
            | Thing::FreeLinkLocal(..)
            | Thing::Executable(_)
            | Thing::User(_) => check_on_thread(need).await,
            Thing::Directory(_) | Thing::Device(_) | Thing::Unmounted(_) => check_on_thread(need).await,
            Thing::FreePort(_) | Thing::Tun | Thing::Path(_) => check_on_thread(need).await,
        }
    };
    let (what, remedy) = timeout(CHECK_TIMEOUT, unmet).await.ok()??;
    Some(Finding { prevents_start: true, ..need.lacks(what, remedy) })
}
