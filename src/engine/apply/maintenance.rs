//! Starts and ends maintenance of a package, a node or the cluster.

use std::collections::BTreeSet;

use super::step::{NewEvent, Step, clip};
use crate::engine::model::state::PackageEntry;
use crate::engine::reporting::event::EventKind;
use crate::engine::scheduling::maintenance::{Directive, LONG_AFTER, NodeMaintenance, Scope};
use crate::engine::{Rejected, Reply, WallMillis};
use crate::package::PackageName;

/// Suspends automatic actions in `scope`. Starts and stops that are in progress still complete.
pub(super) fn begin(step: &mut Step, scope: &Scope, until: Option<WallMillis>) -> Result<Reply, Rejected> {
    let word = Directive::new(clip(step.by), step.wall, until);
    match scope {
        Scope::Everything => step.state.maintenance.everything = Some(word),
        Scope::Package(package) => {
            step.package(package)?;
            step.state.maintenance.packages.insert(package.clone(), word);
        }
        Scope::Node(name) => {
            let node = step.named(name)?;
            let has = |entry: &PackageEntry| entry.is_owned_by(node);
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

/// Warns once of maintenance that may have been forgotten. Repeating the command that began it restarts the time.
pub(super) fn warn(step: &mut Step, scope: &Scope) -> Result<Reply, Rejected> {
    let directive = match scope {
        Scope::Everything => step.state.maintenance.everything.as_mut(),
        Scope::Package(package) => step.state.maintenance.packages.get_mut(package),
        Scope::Node(name) => {
            let node = step.named(name)?;
            step.state.maintenance.nodes.get_mut(&node).map(|node| &mut node.word)
        }
    };
    let Some(directive) = directive.filter(|it| it.is_due_for_warning(step.wall)) else { return Ok(Reply::Already) };
    directive.warned = true;
    let why = format!(
        "{scope} has been in maintenance for {LONG_AFTER}, set by {}: nothing is restarted or failed over until `pkgctl \
         maintenance off {}`",
        directive.by,
        scope.arguments()
    );
    record(step, scope, EventKind::LongMaintenance, why);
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
