//! Whether an update or a restart would leave a running package down. Each check returns the reason to refuse it.

use super::{Preflight, is_in_service};
use crate::engine::model::state::{PackageEntry, Phase};
use crate::engine::replication::Group;
use crate::engine::scheduling::dependencies::is_leaving;
use crate::engine::scheduling::forecast::{Scenario, forecast};
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::placement::ExcludedNodes;
use crate::engine::scheduling::planner::Observations;
use crate::engine::{Command, State};
use crate::package::{Package, PackageName};

/// Why the constraints of a new definition would leave a running package without a node, if they would.
pub(crate) fn update_outage(state: &State, seen: &Observations, new: &Package) -> Option<String> {
    let entry = state.packages.get(&new.name)?;
    if entry.definition.constraints == new.constraints {
        return None;
    }
    let update = Scenario::Said(Command::DefinePackage { definition: new.clone(), replaces: Some(entry.revision) });
    // An invalid definition is refused when it is applied.
    let changes = forecast(state, seen, &update, "").ok()?.packages;
    let stopped = changes.iter().find(|change| change.to.is_none() && would_keep_running(state, &change.package))?;
    Some(format!("it would stop package '{}' ({})", stopped.package, stopped.why))
}

/// Whether the package has an owner, and would keep it without the update.
fn would_keep_running(state: &State, package: &PackageName) -> bool {
    let Some(entry) = state.packages.get(package) else { return false };
    entry.owner.is_some() && is_in_service(state, entry) && !is_leaving(state, entry)
}

/// Why a running package could not start its resources on its owner. One that is not running has nothing to lose.
pub(crate) fn start_outage(state: &State, entry: &PackageEntry) -> Option<String> {
    if entry.report.as_ref()?.phase != Phase::Running {
        return None;
    }
    let owner = entry.owner.as_ref()?.node;
    let why = state.unready(entry.name(), owner)?;
    Some(format!("{} cannot start the package: {why}", state.name_of(owner)))
}

/// Why a package or its dependents could not start again after a restart on its owner.
pub(crate) fn restart_outage(state: &State, barred: &ExcludedNodes, entry: &PackageEntry) -> Option<String> {
    let owner = entry.owner.as_ref()?.node;
    if Group::of(state, entry).is_some_and(|group| group.would_stay_stopped(owner)) {
        return Some(
            "its primary has an overwritten file, and would not start again (see `pkgctl replica status`)".to_owned(),
        );
    }
    let preflight = Preflight { state, barred, backoff_at: None };
    let obstacle = preflight.check_dependents(entry, owner, Occupancy::of(state), None).err()?;
    Some(format!("it {obstacle}"))
}
