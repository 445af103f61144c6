//! Starts and ends maintenance of a package, a node or the cluster.

use std::collections::BTreeSet;

use super::step::{NewEvent, Step, clip};
use crate::engine::event::EventKind;
use crate::engine::maintenance::{Directive, NodeMaintenance, Scope};
use crate::engine::state::PackageEntry;
use crate::engine::{Rejected, Reply, WallMillis};
use crate::package::PackageName;

/// Suspends automatic actions in `scope`. Starts and stops that are in progress still complete.
pub(super) fn begin(step: &mut Step, scope: &Scope, until: WallMillis) -> Result<Reply, Rejected> {
    let word = Directive { by: clip(step.by), since: step.wall, until: Some(until) };
    match scope {
        Scope::Everything => step.state.maintenance.everything = Some(word),
        Scope::Package(package) => {
            step.package(package)?;
            step.state.maintenance.packages.insert(package.clone(), word);
        }
        Scope::Node(name) => {
            let node = step.named(name)?;
            let has = |entry: &PackageEntry| entry.owner.as_ref().is_some_and(|owner| owner.node == node);
            let owned = step.state.packages.iter().filter(|(_, entry)| has(entry)).map(|(package, _)| package.clone());
            let owned: BTreeSet<PackageName> = owned.collect();
            let before = step.state.maintenance.nodes.remove(&node).map_or_default(|before| before.packages);
            let packages = before.into_iter().chain(owned).collect();
            step.state.maintenance.nodes.insert(node, NodeMaintenance { word, packages });
        }
    }
    let why = format!("maintenance of {scope} begins: nothing is started, stopped or moved");
    record(step, scope, EventKind::MaintenanceStarted, why);
    Ok(Reply::Done)
}

/// Resumes automatic actions in `scope`.
pub(super) fn end(step: &mut Step, scope: &Scope) -> Result<Reply, Rejected> {
    let was = match scope {
        Scope::Everything => {
            super::keep_running::end(step);
            step.state.maintenance.everything.take().is_some()
        }
        Scope::Package(package) => {
            step.package(package)?;
            step.state.maintenance.packages.remove(package).is_some()
        }
        Scope::Node(name) => {
            let node = step.named(name)?;
            step.state.maintenance.nodes.remove(&node).is_some()
        }
    };
    if !was {
        return Ok(Reply::Already);
    }
    record(step, scope, EventKind::MaintenanceEnded, format!("maintenance of {scope} has ended"));
    Ok(Reply::Done)
}

fn record(step: &mut Step, scope: &Scope, kind: EventKind, why: String) {
    let mut event = NewEvent::new(kind, why);
    match scope {
        Scope::Everything => {}
        Scope::Node(node) => event.node = Some(node.clone()),
        Scope::Package(package) => event.package = Some(package.clone()),
    }
    step.record(event);
}
