//! Validates a package's definition against the cluster. Each check appends to one list, so that the operator sees all
//! problems at once.

use std::collections::BTreeSet;

use super::contradiction::contradictions;
use super::replication;
use super::step::{Step, listed};
use crate::engine::model::command::PACKAGES_MAX;
use crate::engine::network::steering;
use crate::engine::scheduling::placement::ExcludedNodes;
use crate::engine::scheduling::preflight::targets;
use crate::engine::{Feature, Rejected, State};
use crate::package::conflict::find_conflicts;
use crate::package::{IpResource, NodeName, NodeProblem, Package};

/// Fails with all problems of the definition, one per line.
pub(super) fn check_definition(step: &Step, definition: &Package) -> Result<(), Rejected> {
    let state = &*step.state;
    let mut problems = Vec::new();
    if !state.packages.contains_key(&definition.name) && state.packages.len() >= PACKAGES_MAX {
        problems.push(format!("there are {PACKAGES_MAX} packages already; delete one first"));
    }
    check_nodes(state, definition, &mut problems);
    check_owner_is_listed(state, definition, &mut problems);
    check_resources(definition, &mut problems);
    check_addresses(state, definition, &mut problems);
    replication::check_definition(state, definition, &mut problems);
    if changes_placement(state, definition) {
        problems.extend(contradictions(state, definition));
    }
    if problems.is_empty() { Ok(()) } else { Err(Rejected::Invalid(problems.join("\n"))) }
}

/// Whether the package is new, or has other constraints or nodes than its stored definition.
fn changes_placement(state: &State, definition: &Package) -> bool {
    let Some(stored) = state.packages.get(&definition.name) else { return true };
    stored.definition.constraints != definition.constraints || stored.definition.nodes != definition.nodes
}

/// The node list must name at least one member, each at most once, and no witness.
fn check_nodes(state: &State, definition: &Package, problems: &mut Vec<String>) {
    let name = &definition.name;
    if definition.nodes.is_empty() {
        problems.push(format!("package '{name}' lists no nodes"));
    }
    let members: BTreeSet<&NodeName> = state.nodes.values().map(|node| &node.name).collect();
    let unknown: Vec<&NodeName> = definition.nodes.iter().filter(|node| !members.contains(node)).collect();
    if !unknown.is_empty() {
        let unknown = listed(unknown);
        let members = listed(members);
        problems.push(format!("package '{name}' lists unknown nodes: {unknown}; the cluster's nodes are {members}"));
    }
    for witness in state.nodes.values().filter(|node| node.witness && definition.nodes.contains(&node.name)) {
        problems.push(format!(
            "package '{name}' lists {}, a witness, which cannot run packages; remove it from `nodes`",
            witness.name
        ));
    }
    let distinct: BTreeSet<&NodeName> = definition.nodes.iter().collect();
    if distinct.len() != definition.nodes.len() {
        problems.push(format!("package '{name}' lists a node twice"));
    }
}

/// The current owner must stay in the node list.
fn check_owner_is_listed(state: &State, definition: &Package, problems: &mut Vec<String>) {
    let name = &definition.name;
    let Some(ownership) = state.packages.get(name).and_then(|entry| entry.owner.as_ref()) else { return };
    let Some(owner) = state.nodes.get(&ownership.node).map(|node| &node.name) else { return };
    if definition.nodes.contains(owner) {
        return;
    }
    let remedy = match listed_target(state, definition) {
        Some(to) => format!("run `pkgctl move {name} --to {to}` first"),
        None => format!(
            "it cannot move to a node of that list now, so keep {owner} in the list until it has moved, or run \
             `pkgctl halt {name}` first"
        ),
    };
    problems.push(format!("{owner} owns package '{name}' and is not in the new node list; {remedy}"));
}

/// A node of the new definition to which the stored package can move now.
fn listed_target(state: &State, definition: &Package) -> Option<NodeName> {
    let name = &definition.name;
    if state.maintenance.of(name).is_some() || state.rollout_progress(name).is_some() {
        return None;
    }
    let candidates = targets(state, state.packages.get(name)?, &ExcludedNodes::default()).candidates;
    candidates.into_iter().map(|candidate| candidate.name).find(|node| definition.nodes.contains(node))
}

/// There must be at least one resource, and their names must differ.
fn check_resources(definition: &Package, problems: &mut Vec<String>) {
    let name = &definition.name;
    if definition.resources.is_empty() {
        problems.push(format!("package '{name}' has no resources"));
    }
    let mut seen = BTreeSet::new();
    for resource in &definition.resources {
        if !seen.insert(&resource.name) {
            problems.push(format!("package '{name}' has two resources named '{}'", resource.name));
        }
    }
}

/// An address must not be used twice in the package, by a member, or by another package.
fn check_addresses(state: &State, definition: &Package, problems: &mut Vec<String>) {
    // Earlier levels treat equal link-local addresses on different interfaces as the same address.
    let per_link = state.supports(Feature::LinkLocalPerInterface);
    let mut earlier: Vec<&IpResource> = Vec::new();
    for resource in &definition.resources {
        let Some(ip) = resource.hold().address() else { continue };
        let address = ip.address;
        let is_repeated = if per_link {
            earlier.iter().any(|other| other.collides_with(ip))
        } else {
            earlier.iter().any(|other| other.address == address)
        };
        if is_repeated {
            problems.push(format!("package '{}' has the address {address} twice", definition.name));
        }
        if let Some(node) = state.node_at(address) {
            problems.push(format!(
                "{address} of resource '{}' is the address of node {} itself; choose a floating address that \
                 is not assigned to any machine",
                resource.name, node.name
            ));
        }
        earlier.push(ip);
    }
    problems.extend(steering::routes_to_members(state, definition).iter().map(NodeProblem::with_remedy));
    let others = state.packages.values().map(|entry| &entry.definition);
    problems.extend(find_conflicts(definition, others, per_link).iter().map(ToString::to_string));
}
