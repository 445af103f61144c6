//! Findings about packages, such as an outage, a duplicate address or a missing standby.

use std::collections::BTreeSet;
use std::net::IpAddr;

use itertools::Itertools;

use super::names;
use crate::api::local::Local;
use crate::api::types::health::{Finding, FindingKind, Subject};
use crate::engine::containment::HazardClass;
use crate::engine::interfaces::contested_sentence;
use crate::engine::notice::Severity;
use crate::engine::occupancy::Occupancy;
use crate::engine::outage::{Outage, present_cause};
use crate::engine::placement::{Obstacle, Placement, place_among};
use crate::engine::planner::displacement;
use crate::engine::replication::{Group, ReplicaView, replicas};
use crate::engine::state::{Desired, Ownership, PackageEntry, State};
use crate::engine::tolerance::Tolerance;
use crate::engine::view::unserved;
use crate::engine::{Feature, NodeId};
use crate::package::PackageName;

/// Maximum number of packages that a warning lists by name.
const NAMED_MAX: usize = 3;

/// Adds to the findings, which include those about the packages' states. Missing standbys are omitted if the cluster cannot
/// tolerate a node failure anyway.
pub(super) fn add(state: &State, local: &Local, survives: usize, all: &mut Vec<Finding>) {
    all.extend(failed_hooks(state));
    all.extend(contested(state));
    for (package, nodes) in &state.owed_stops {
        let nodes = nodes.keys().filter(|node| state.unconfirmed_stop(package, **node).is_some());
        all.extend(nodes.zip(state.unconfirmed_stops(package)).map(|(node, why)| {
            let name = state.name_of(*node);
            let remedy = format!(
                "bring {name} back or fence it, or stop the service there and run `pkgctl clear {package} --node {name}`"
            );
            Finding::new(FindingKind::StopOwed, format!("'{package}': {why}"))
                .hint(remedy)
                .packages([package])
                .members(state, [*node])
        }));
    }
    all.extend(hazards(state));
    all.extend(unready(state));
    all.extend(copy_warnings(state));
    all.extend(fence_failures(state));
    all.extend(state.packages.values().filter_map(|entry| manual_failover(state, entry)));
    if let Some((first, warning)) = unreachable_packages(state)
        && let Some(finding) = of_state(all, first)
    {
        finding.warning = Some(warning);
    }
    all.extend(unresponsive_gateways(state));
    all.extend(if survives > 0 { without_standby(state, local) } else { None });
    add_outages(state, local, all);
    add_unfit_copies(state, all);
}

/// A package whose failover would wait for an operator. Every takeover in a pair needs fencing or a confirmation anyway.
fn manual_failover(state: &State, entry: &PackageEntry) -> Option<Finding> {
    let package = &entry.definition;
    let may_fail_over = entry.desired == Desired::Running && package.nodes.len() > 1;
    if !may_fail_over || state.two_node.on || !state.supports(Feature::ConfirmedTakeovers) {
        return None;
    }
    let storage = state.unprotected_storage(entry)?;
    let members = package.nodes.iter().filter_map(|name| state.node_named(name));
    let lacking: Vec<NodeId> = members.filter(|node| !state.fence_devices.contains_key(node)).collect();
    if lacking.is_empty() {
        return None;
    }
    let cause = format!(
        "a failover of '{}' would wait for an operator: lease expiry does not protect {}, and there is no fence device for {}",
        package.name,
        storage.label(),
        lacking.iter().map(|node| state.name_of(*node)).join(", ")
    );
    let remedy = "add fence devices with `pkgctl fence set`; see docs/guides/fencing.md";
    Some(
        Finding::new(FindingKind::ManualFailover, cause)
            .remedy(remedy)
            .packages([&package.name])
            .members(state, lacking),
    )
}

/// A copy that cannot take over is a problem for `doctor` at once. It is a warning only once it counts as degraded.
fn add_unfit_copies(state: &State, all: &mut Vec<Finding>) {
    let is_wanted = |copy: &ReplicaView| state.packages[&copy.package].desired == Desired::Running;
    for copy in replicas(state).into_iter().filter(is_wanted) {
        if copy.is_ready() && copy.problem.is_none() {
            continue;
        }
        let ReplicaView { package, node, .. } = &copy;
        let is_same = |other: &&mut Finding| {
            let Subject { packages, nodes, .. } = &other.subject;
            other.kind == FindingKind::Degraded && packages.contains(package) && nodes.contains(node)
        };
        if let Some(degraded) = all.iter_mut().find(is_same) {
            degraded.is_problem = true;
            continue;
        }
        let cause = format!("the copy of '{package}' on {node} is {}", copy.summary());
        let remedy = format!("see `pkgctl replica status {package}` and `pkgctl logs {package} --node {node}`");
        let finding = Finding::problem(FindingKind::Degraded, cause, remedy).without_warning();
        all.push(Finding { severity: Severity::Info, ..finding.packages([package]).nodes([node]) });
    }
}

/// The finding about a package's state.
fn of_state<'a>(all: &'a mut [Finding], package: &PackageName) -> Option<&'a mut Finding> {
    all.iter_mut().find(|finding| finding.kind == FindingKind::Package && finding.subject.packages.contains(package))
}

/// Makes the findings agree with the open notifications `unavailable` and `degraded`.
fn add_outages(state: &State, local: &Local, all: &mut Vec<Finding>) {
    let present = super::voters::present(state, local);
    let mut degraded = 0;
    for outage @ Outage { package, node } in &state.outages {
        let Some(node) = node else {
            match of_state(all, package) {
                Some(finding) => *finding = finding.clone().critical(),
                None => {
                    let cause = format!("package '{package}' has been unavailable, and its outage has not ended yet");
                    let finding = Finding::new(FindingKind::Unavailable, cause).without_warning().packages([package]);
                    all.push(finding.hint(format!("see `pkgctl history {package}`")));
                }
            }
            continue;
        };
        let is_explained = |other: &Finding| {
            let is_same_node = other.kind == FindingKind::NoStandby || other.subject.nodes.contains(node);
            other.severity > Severity::Info && other.subject.packages.contains(package) && is_same_node
        };
        let is_up = state.node_named(node).is_some_and(|id| present.contains(&id));
        if let Some(why) = present_cause(state, outage)
            && is_up
            && !all.iter().any(is_explained)
        {
            let finding =
                Finding::new(FindingKind::Degraded, format!("'{package}': {why}")).packages([package]).nodes([node]);
            let finding =
                finding.hint(format!("see `pkgctl status {package}` and `pkgctl logs {package} --node {node}`"));
            degraded += 1;
            all.push(if degraded > NAMED_MAX { finding.without_warning() } else { finding });
        }
    }
}

/// Why shutting a node down would cost quorum or block commits. Other drained nodes count as down, because they may be about to
/// reboot.
pub(in crate::api::routes) fn shutdown_risk(state: &State, tolerance: &Tolerance, node: NodeId) -> Option<String> {
    let drained = || state.drained.keys().filter(|other| **other != node);
    let others: String =
        drained().map(|id| format!("; {} is drained and counts as down", state.name_of(*id))).collect();
    if tolerance.is_needed_despite_drains(node) {
        return Some(format!("the cluster needs its vote for quorum{others}"));
    }
    let absent: BTreeSet<NodeId> = drained().copied().chain([node]).collect();
    let is_blocked = |entry| {
        Group::of(state, entry).is_some_and(|it| it.in_sync().any(|id| id == node) && it.lacks_copies_without(&absent))
    };
    let (package, ..) = running(state).find(|(_, entry, _)| is_blocked(entry))?;
    Some(format!("commits of '{package}' would wait, because fewer than `min_copies` copies would be in sync{others}"))
}

fn running(state: &State) -> impl Iterator<Item = (&PackageName, &PackageEntry, &Ownership)> {
    let wanted = state.packages.iter().filter(|(_, entry)| entry.desired == Desired::Running);
    wanted.filter_map(|(name, entry)| Some((name, entry, entry.owner.as_ref()?)))
}

/// A failed promotion is reported as a package that clients cannot reach.
fn failed_hooks(state: &State) -> Vec<Finding> {
    let mut all = Vec::new();
    for (name, entry) in &state.packages {
        for (failure, resource) in state.hook_failures(entry) {
            let id = failure.result.node;
            let is_owner = entry.owner.as_ref().is_some_and(|owner| owner.node == id);
            let is_problem = failure.is_current && !resource.is_harmless();
            if is_owner && is_problem {
                continue;
            }
            let node = state.name_of(id);
            let finding = Finding::new(FindingKind::Hook, format!("'{name}' on {node}: {}", failure.describe()));
            let remedy = format!("check the service there, then run `pkgctl clear {name} --node {node}`");
            let finding = finding.remedy(remedy).packages([name]).members(state, [id]);
            all.push(if failure.is_current {
                Finding { is_problem, ..finding }
            } else {
                // The node has changed its role since, but its next promotion may fail too.
                Finding { severity: Severity::Info, ..finding.without_warning() }
            });
        }
    }
    all
}

fn contested(state: &State) -> Vec<Finding> {
    let remedy = "stop the other service that adds the address, such as keepalived; until then a failover cannot start \
                  the address";
    let mut all = Vec::new();
    for (id, addresses) in &state.contested {
        let Some(node) = state.nodes.get(id) else { continue };
        if state.session_of(*id).is_none() {
            continue;
        }
        let causes = addresses.iter().map(|(address, by)| contested_sentence(*address, by, &node.name));
        all.extend(
            causes.map(|cause| Finding::new(FindingKind::AddressConflict, cause).hint(remedy).nodes([&node.name])),
        );
    }
    all
}

/// Broken links of asynchronous replicas, and the warnings of Redis servers.
fn copy_warnings(state: &State) -> Vec<Finding> {
    let mut all = Vec::new();
    for (name, entry, owner) in running(state) {
        let Some(group) = Group::of(state, entry) else { continue };
        for node in group.listed() {
            // The primary's warnings mean that some clients are refused, so the check of this one package shows them too.
            let kind = if node == owner.node { FindingKind::Unavailable } else { FindingKind::Degraded };
            for warning in group.urgent_warnings(node) {
                let finding = Finding::new(kind, format!("'{name}' on {}: {}", state.name_of(node), warning.what));
                let finding = Finding { severity: Severity::Warning, is_problem: warning.critical, ..finding };
                all.push(finding.hint(warning.remedy).packages([name]).members(state, [node]));
            }
        }
    }
    all.truncate(NAMED_MAX);
    all
}

fn unresponsive_gateways(state: &State) -> Vec<Finding> {
    let targets = running(state).filter_map(|(_, entry, _)| entry.definition.ping()).flat_map(|(_, targets)| targets);
    let finding = |target: &IpAddr| {
        let silent = state
            .interfaces
            .iter()
            .filter(|(id, dead)| dead.is_ping_unanswered(*target) && state.session_of(**id).is_some());
        let nodes: Vec<NodeId> = silent.map(|(id, _)| *id).collect();
        let cause = format!("ping target {target} does not answer pings from {}", names(state, &nodes));
        (!nodes.is_empty()).then(|| Finding::new(FindingKind::Network, cause).members(state, nodes))
    };
    targets.collect::<BTreeSet<_>>().into_iter().filter_map(finding).take(NAMED_MAX).collect()
}

/// Containment hazards: in full for the first few packages, by package name for the rest.
fn hazards(state: &State) -> Vec<Finding> {
    let mut affected = state.containment.keys().filter(|name| state.hazards(name).next().is_some());
    let mut all = Vec::new();
    for name in affected.by_ref().take(NAMED_MAX) {
        all.extend(state.hazards(name).map(|(node, hazard)| {
            let cause = format!("'{name}': {}", state.describe_hazard(node, hazard));
            Finding::new(FindingKind::Containment, cause).packages([name]).members(state, [node])
        }));
    }
    let rest: Vec<&PackageName> = affected.collect();
    if let Some(next) = rest.first() {
        let mut omitted = rest.iter().flat_map(|name| state.hazards(name));
        let what = if omitted.all(|(_, hazard)| hazard.class == HazardClass::Warning) {
            "warnings about their units"
        } else {
            "containment warnings (pkgctl may be unable to kill their services)"
        };
        let cause = format!("more packages have {what}: {}", name_list(rest.iter().copied()));
        all.push(
            Finding::new(FindingKind::Containment, cause).remedy(format!("see `pkgctl status {next}`")).packages(rest),
        );
    }
    all
}

/// Nodes that report an unmet requirement: in full for the first few, by package name for the rest.
fn unready(state: &State) -> Vec<Finding> {
    let reports = state.switchovers.iter().flat_map(|(name, one)| one.unready.iter().map(move |report| (name, report)));
    let mut current = reports.filter(|(_, (node, _))| state.session_of(**node).is_some());
    let in_full = current.by_ref().take(NAMED_MAX).map(|(name, (node, why))| {
        let cause = format!("'{name}' cannot start on {}: {why}", state.name_of(*node));
        Finding::new(FindingKind::Unready, cause).packages([name]).members(state, [*node])
    });
    let mut all: Vec<Finding> = in_full.collect();
    let rest: BTreeSet<&PackageName> = current.map(|(name, _)| name).collect();
    if let Some(&next) = rest.first() {
        let cause = format!("further warnings omitted: some nodes cannot start {}", name_list(rest.iter().copied()));
        all.push(Finding::new(FindingKind::Unready, cause).remedy(format!("see `pkgctl why {next}`")).packages(rest));
    }
    all
}

fn fence_failures(state: &State) -> Vec<Finding> {
    let results = state.evidence.values().flat_map(|evidence| &evidence.probed);
    let failures = results.filter_map(|(node, probed)| Some((*node, probed.fence_failure.as_ref()?)));
    let current: BTreeSet<_> = failures.filter(|(node, _)| state.session_of(*node).is_some()).collect();
    let finding = |(node, why)| {
        Finding::new(FindingKind::FenceUnready, format!("{} {why}", state.name_of(node))).members(state, [node])
    };
    current.into_iter().map(finding).collect()
}

/// The one warning for all packages that run without serving clients, and the first of them. Each has a finding about its state.
fn unreachable_packages(state: &State) -> Option<(&PackageName, String)> {
    let why = |(name, entry, owner): (_, _, &Ownership)| {
        Some((name, state.name_of(owner.node), unserved(state, entry, owner)?))
    };
    let all: Vec<(&PackageName, String, String)> = running(state).filter_map(why).collect();
    match &all[..] {
        [] => None,
        [(name, node, why)] => {
            Some((*name, format!("'{name}' is running on {node} but clients cannot reach it: {why}")))
        }
        [(first, ..), ..] => {
            let names = name_list(all.iter().map(|(name, ..)| *name));
            Some((*first, format!("clients cannot reach {} packages: {names}; see `pkgctl status {first}`", all.len())))
        }
    }
}

fn without_standby(state: &State, local: &Local) -> Option<Finding> {
    let barred = local.barred();
    let occupancy = Occupancy::of(state);
    let alone = |(name, entry, owner): (_, &PackageEntry, &Ownership)| {
        // A package that lists one node has no standby by design. A colocated package shares the standby of its base.
        if entry.definition.nodes.len() < 2 || !entry.definition.wishes.with.is_empty() {
            return None;
        }
        let mut placement = place_among(state, entry, &barred, &occupancy).answered_only();
        let has_standby = placement.candidates.iter().any(|candidate| candidate.node != owner.node)
            || displacement(state, &occupancy, entry, &placement, None).is_some();
        let has_arriving_node = placement.ruled_out.iter().any(|ruled| ruled.obstacle == Obstacle::Arriving);
        let owner = state.nodes.get(&owner.node)?.name.clone();
        placement.ruled_out.retain(|ruled| ruled.name != owner);
        (!has_standby && !has_arriving_node).then_some((name, placement))
    };
    let all: Vec<(&PackageName, Placement)> = running(state).filter_map(alone).collect();
    let packages = || all.iter().map(|(name, _)| *name);
    let finding = match &all[..] {
        [] => return None,
        [(name, placement)] => {
            let finding =
                Finding::new(FindingKind::NoStandby, format!("'{name}' has no standby: {}", placement.reasons()));
            match placement.disabled(None) {
                Some(node) => finding.remedy(format!("`pkgctl run {name} --node {node}` makes {node} a standby")),
                None => finding.hint(format!("see `pkgctl why {name}`")),
            }
        }
        [(first, _), ..] => {
            let cause = format!("{} packages have no standby: {}", all.len(), name_list(packages()));
            Finding::new(FindingKind::NoStandby, cause).remedy(format!("see `pkgctl status {first}`"))
        }
    };
    Some(finding.packages(packages()))
}

/// `a, b, c and 4 more`.
fn name_list<'n>(names: impl Iterator<Item = &'n PackageName>) -> String {
    let mut all: Vec<String> = names.map(ToString::to_string).collect();
    let more = all.len().saturating_sub(NAMED_MAX);
    all.truncate(NAMED_MAX);
    if more > 0 { format!("{} and {more} more", all.join(", ")) } else { all.join(", ") }
}
