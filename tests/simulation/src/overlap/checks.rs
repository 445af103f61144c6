//! The properties that overlapping operations must keep.

use std::collections::BTreeSet;
use std::time::Duration;

use pkgctl::engine::State;
use pkgctl::engine::model::state::PackageEntry;
use pkgctl::engine::scheduling::dependencies::{bases, colocated_bases, priority};
use pkgctl::package::{On, Package, PackageName};

use super::MACHINES;
use super::operation::{NodeAction, Operation, PackageAction};
use super::packages::is_bad;
use crate::world::{World, now, sleep};

/// A healthy package that no operation involves keeps its token.
pub fn bystanders(before: &State, after: &State, operations: &[Operation]) -> Result<(), String> {
    let failed: BTreeSet<usize> = operations
        .iter()
        .filter_map(|operation| if let Operation::Node(at, NodeAction::Fail(_)) = operation { Some(*at) } else { None })
        .collect();
    // Without quorum, all packages stop.
    if failed.len() > MACHINES / 2 {
        return Ok(());
    }
    let is_addressed = |entry: &PackageEntry| {
        operations.iter().any(|operation| match operation {
            Operation::Package(package, _) => *package == entry.definition.name,
            Operation::Node(_, NodeAction::Maintenance) | Operation::Harmless(_) => false,
            Operation::Node(at, _) => {
                entry.owner.as_ref().is_some_and(|owner| before.name_of(owner.node) == format!("n{}", at + 1))
            }
        })
    };
    let is_involved = |entry: &PackageEntry| {
        is_addressed(entry) || can_be_displaced(before, entry) || has_broken_companion(before, entry, operations)
    };
    let token = |state: &State, package: &PackageName| Some(state.packages.get(package)?.owner.as_ref()?.token);
    for (package, entry) in before.packages.iter().filter(|(_, entry)| entry.owner.is_some()) {
        let is_bystander = !bases(before, entry).into_iter().chain([entry]).any(is_involved);
        if is_bystander && token(before, package) != token(after, package) {
            return Err(format!("the bystander '{package}' was interrupted"));
        }
    }
    Ok(())
}

/// A companion that is stopped during a bad update starts the bad every-node resources on its node. Its bases then move with
/// it to a healthy one.
fn has_broken_companion(state: &State, base: &PackageEntry, operations: &[Operation]) -> bool {
    state.packages.values().any(|other| {
        let actions = operations.iter().filter_map(|operation| match operation {
            Operation::Package(package, action) if package == other.name() => Some(action),
            Operation::Package(..) | Operation::Node(..) | Operation::Harmless(_) => None,
        });
        colocated_bases(state, other).iter().any(|one| one.name() == base.name())
            && actions.clone().any(|action| matches!(action, PackageAction::Stop))
            && actions.clone().any(|action| matches!(action, PackageAction::Update { on: On::EveryNode, is_bad: true }))
    })
}

fn can_be_displaced(state: &State, entry: &PackageEntry) -> bool {
    let own = &entry.definition;
    let competes = |other: &Package| {
        are_apart(own, other) || !(own.constraints.needs.is_empty() || other.constraints.needs.is_empty())
    };
    state.packages.values().any(|other| priority(state, other) > priority(state, entry) && competes(&other.definition))
}

fn are_apart(one: &Package, other: &Package) -> bool {
    one.constraints.apart_from.contains(&other.name) || other.constraints.apart_from.contains(&one.name)
}

/// No bad update remains.
pub fn rolled_back(state: &State) -> Result<(), String> {
    match state.packages.values().find(|entry| is_bad(&entry.definition)) {
        Some(entry) => Err(format!("the bad update of '{}' was not rolled back", entry.definition.name)),
        None => Ok(()),
    }
}

/// The last hook on each node is that of its role.
pub fn hook_roles(world: &World, state: &State) -> Result<(), String> {
    let has_hooks = |entry: &&PackageEntry| pkgctl::package::to_toml(&entry.definition).contains("hooks");
    for entry in state.packages.values().filter(has_hooks) {
        let package = &entry.definition.name;
        for machine in world.machines() {
            let is_owner = entry.owner.as_ref().is_some_and(|owner| Some(owner.node) == machine.node());
            let expected = if is_owner { "owner" } else { "standby" };
            let last = machine.kernel().last_hooks.get(package.as_str()).cloned();
            if last.as_deref() != Some(expected) {
                return Err(format!("the last hook of '{package}' on {} was {last:?}, not {expected}", machine.name));
            }
        }
    }
    Ok(())
}

/// Completes when two packages that must be apart are active on one machine.
pub async fn watch_separation(world: &World, definitions: &[Package]) -> String {
    let definition = |name: &PackageName| definitions.iter().find(|definition| definition.name == *name);
    loop {
        sleep(Duration::from_millis(20)).await;
        let acts = world.acts.now(now());
        for one in acts.values() {
            for other in acts.values().filter(|other| other.machine == one.machine) {
                if definition(&one.package).zip(definition(&other.package)).is_some_and(|(a, b)| are_apart(a, b)) {
                    return format!(
                        "'{}' and '{}' must be apart, but share n{}",
                        one.package,
                        other.package,
                        one.machine + 1
                    );
                }
            }
        }
    }
}
