//! Removes what the state holds about a deleted node or package.
//!
//! Both functions destructure [`State`] without `..`, so that a new field does not compile until it is placed in a group.
//! Old logs must replay equally: to clean up a field that a released level keeps, add a [`Feature`].

use crate::engine::model::references;
use crate::engine::model::state::PackageEntry;
use crate::engine::{Feature, NodeId, State};
use crate::package::{NodeName, PackageName};

/// Removes a node that has no session, vote or package left.
pub(super) fn remove_node(state: &mut State, node: NodeId, name: &NodeName) {
    let State {
        // Keyed by node.
        nodes,
        leaving,
        voter_lives,
        down,
        well_since,
        reboots,
        watchdogs,
        http,
        notifiers,
        interfaces,
        contested,
        peer_reports,
        link_reports,
        drained,
        capacities,
        fence_devices,
        added_fence_devices,
        distrusted_fence_levels,
        power_off_times,
        fencing,
        fenced,
        // These have entries for nodes within them.
        maintenance,
        rotation,
        packages,
        unconfirmed_halts,
        containment,
        switchovers,
        owed_stops,
        evidence,
        check_warnings,
        copy_details,
        replication,
        // The caller has checked that the node has no vote, and that no package awaits its fencing.
        raft_voters: _,
        lease_sets: _,
        awaiting: _,
        // Cleaned up when the node's session ended.
        sessions: _,
        ending: _,
        retimed: _,
        coverage: _,
        // Updated later in this entry, by the caller or by a `settle`.
        removed: _,
        two_node: _,
        rollouts: _,
        credentials: _,
        // The leader's next reports update these.
        outages: _,
        service_problems: _,
        roll: _,
        // History, which may name former members.
        events: _,
        revisions: _,
        recoveries: _,
        jobs: _,
        copy_history: _,
        standalone: _,
        // Not about individual nodes.
        applied: _,
        level: _,
        cluster: _,
        join_tokens: _,
        was_unenforced: _,
        ownerships: _,
        displaced: _,
        token_offset: _,
        operators: _,
        told: _,
        kv: _,
    } = state;
    nodes.remove(&node);
    leaving.remove(&node);
    voter_lives.remove(&node);
    down.remove(&node);
    well_since.remove(&node);
    reboots.remove(&node);
    watchdogs.remove(&node);
    http.remove(&node);
    notifiers.remove(&node);
    interfaces.remove(&node);
    contested.remove(&node);
    peer_reports.remove(&node);
    link_reports.remove(&node);
    drained.remove(&node);
    capacities.remove(&node);
    fence_devices.remove(&node);
    added_fence_devices.remove(&node);
    distrusted_fence_levels.remove(&node);
    power_off_times.remove(&node);
    fencing.remove(&node);
    fenced.remove(&node);
    maintenance.nodes.remove(&node);
    rotation.confirmed.remove(&node);
    unconfirmed_halts.retain(|(_, awaited)| *awaited != node);
    for entry in packages.values_mut() {
        remove_node_from_package(entry, node, name);
    }
    for entry in containment.values_mut() {
        entry.reports.remove(&node);
    }
    for entry in switchovers.values_mut() {
        entry.unready.remove(&node);
    }
    for stops in owed_stops.values_mut() {
        stops.remove(&node);
    }
    for evidence in evidence.values_mut() {
        evidence.forget(node);
    }
    for warnings in check_warnings.values_mut() {
        warnings.remove(&node);
    }
    for details in copy_details.values_mut() {
        details.remove(&node);
    }
    for entry in replication.values_mut() {
        entry.reports.remove(&node);
    }
}

/// Only an `all_nodes` definition follows the membership. A node list that the operator wrote stays as it is.
fn remove_node_from_package(entry: &mut PackageEntry, node: NodeId, name: &NodeName) {
    entry.every_node.remove(&node);
    if entry.definition.constraints.all_nodes {
        entry.definition.nodes.retain(|listed| listed != name);
        entry.eligibility.remove(name);
        entry.failures.remove(name);
    }
}

/// Removes a package that is halted and has stopped everywhere.
pub(super) fn remove_package(state: &mut State, package: &PackageName) {
    let cleans_node_maintenance = state.supports(Feature::MaintenanceCleanup);
    let State {
        // Keyed by package.
        packages,
        was_unenforced,
        containment,
        switchovers,
        ownerships,
        rollouts,
        replication,
        copy_details,
        copy_history,
        owed_stops,
        evidence,
        recoveries,
        jobs,
        check_warnings,
        displaced,
        // These have entries for packages within them.
        unconfirmed_halts,
        maintenance,
        // The caller has checked that the package awaits no fencing.
        awaiting: _,
        // The leader's next reports update these.
        outages: _,
        service_problems: _,
        // History, which outlasts the package.
        events: _,
        revisions: _,
        // The caller ends the grants, because that is an event.
        operators: _,
        // Users' data, which only they change.
        kv: _,
        // About nodes and their sessions.
        nodes: _,
        leaving: _,
        voter_lives: _,
        down: _,
        well_since: _,
        reboots: _,
        watchdogs: _,
        http: _,
        notifiers: _,
        interfaces: _,
        contested: _,
        peer_reports: _,
        link_reports: _,
        drained: _,
        capacities: _,
        fence_devices: _,
        added_fence_devices: _,
        distrusted_fence_levels: _,
        power_off_times: _,
        fencing: _,
        fenced: _,
        removed: _,
        raft_voters: _,
        lease_sets: _,
        sessions: _,
        ending: _,
        retimed: _,
        coverage: _,
        // About the whole cluster.
        applied: _,
        level: _,
        cluster: _,
        join_tokens: _,
        two_node: _,
        standalone: _,
        token_offset: _,
        credentials: _,
        told: _,
        rotation: _,
        roll: _,
    } = state;
    references::remove(packages, package);
    was_unenforced.remove(package);
    containment.remove(package);
    switchovers.remove(package);
    ownerships.remove(package);
    rollouts.remove(package);
    replication.remove(package);
    copy_details.remove(package);
    copy_history.remove(package);
    owed_stops.remove(package);
    evidence.remove(package);
    recoveries.remove(package);
    check_warnings.remove(package);
    jobs.remove(package);
    displaced.remove(package);
    unconfirmed_halts.retain(|(halted, _)| halted != package);
    maintenance.packages.remove(package);
    if cleans_node_maintenance {
        for node in maintenance.nodes.values_mut() {
            node.packages.remove(package);
        }
    }
}
