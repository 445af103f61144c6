//! Findings about packages, such as an outage, a duplicate address or a copy that cannot take over.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use itertools::Itertools;

use super::abridge::{abridge, name_list};
use super::{names, standbys};
use crate::api::local::Local;
use crate::api::types::health::{Finding, FindingKind, Subject};
use crate::engine::membership::tolerance::Tolerance;
use crate::engine::model::state::{Desired, Ownership, PackageEntry, State};
use crate::engine::network::interfaces::contested_sentence;
use crate::engine::replication::{Group, ReplicaView, replicas};
use crate::engine::reporting::notice::Severity;
use crate::engine::reporting::outage::{Outage, present_cause};
use crate::engine::reporting::view::unserved;
use crate::engine::{Feature, NodeId};
use crate::package::{PackageName, addresses};

/// Adds to the findings, which include those about the packages' states. Without failure tolerance, the caller adds the missing
/// standbys.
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
    if survives > 0 {
        all.extend(standbys::missing(state, local));
    }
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
    let lacking: Vec<NodeId> = members.filter(|node| !state.has_fence_device(*node)).collect();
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
    let mut degraded = Vec::new();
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
            let is_same_cause = match other.kind {
                FindingKind::NoStandby => true,
                FindingKind::AddressConflict
                | FindingKind::CheckFailed
                | FindingKind::CheckOverdue
                | FindingKind::FenceUnready
                | FindingKind::Network => false,
                _ => other.subject.nodes.contains(node),
            };
            other.severity > Severity::Info && other.subject.packages.contains(package) && is_same_cause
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
            degraded.push(finding);
        }
    }
    all.extend(abridge(degraded, "copies that are out of service"));
}

/// Why shutting a node down would cost quorum or block commits. Other drained nodes count as down, because they may be about to
/// reboot.
pub(in crate::api) fn shutdown_risk(state: &State, tolerance: &Tolerance, node: NodeId) -> Option<String> {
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
            let is_owner = entry.is_owned_by(id);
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
    for (id, claims) in &state.contested {
        let Some(node) = state.nodes.get(id) else { continue };
        if state.session_of(*id).is_none() {
            continue;
        }
        for (address, by) in claims.iter() {
            let has_address = |entry: &PackageEntry| addresses(&entry.definition).any(|(_, own)| own == *address);
            let packages = state.packages.iter().filter(|(_, entry)| has_address(entry)).map(|(name, _)| name);
            let finding = Finding::new(FindingKind::AddressConflict, contested_sentence(*address, by, &node.name));
            all.push(finding.hint(remedy).packages(packages).nodes([&node.name]));
        }
    }
    all
}

/// Broken links of asynchronous replicas, and the warnings of Redis servers.
fn copy_warnings(state: &State) -> Vec<Finding> {
    let mut all = Vec::new();
    for (name, entry, owner) in running(state) {
        let Some(group) = Group::of(state, entry) else { continue };
        for node in group.listed() {
            // The primary's warnings mean that some clients are refused, which is worse than a lack of redundancy.
            let kind = if node == owner.node { FindingKind::Unavailable } else { FindingKind::Degraded };
            for warning in group.urgent_warnings(node) {
                let finding = Finding::new(kind, format!("'{name}' on {}: {}", state.name_of(node), warning.what));
                let finding = Finding { severity: Severity::Warning, is_problem: warning.critical, ..finding };
                all.push(finding.hint(warning.remedy).packages([name]).members(state, [node]));
            }
        }
    }
    abridge(all, "warnings about their copies")
}

fn unresponsive_gateways(state: &State) -> Vec<Finding> {
    let mut users: BTreeMap<IpAddr, Vec<&PackageName>> = BTreeMap::new();
    for (name, entry, _) in running(state) {
        for target in entry.definition.ping().into_iter().flat_map(|(_, targets)| targets) {
            users.entry(*target).or_default().push(name);
        }
    }
    let finding = |(target, packages): (IpAddr, Vec<&PackageName>)| {
        let silent = state
            .interfaces
            .iter()
            .filter(|(id, dead)| dead.is_ping_unanswered(target) && state.session_of(**id).is_some());
        let nodes: Vec<NodeId> = silent.map(|(id, _)| *id).collect();
        let cause = format!("ping target {target} does not answer pings from {}", names(state, &nodes));
        (!nodes.is_empty()).then(|| Finding::new(FindingKind::Network, cause).packages(packages).members(state, nodes))
    };
    abridge(users.into_iter().filter_map(finding).collect(), "ping targets that do not answer")
}

fn hazards(state: &State) -> Vec<Finding> {
    let mut all = Vec::new();
    for name in state.containment.keys() {
        all.extend(state.hazards(name).map(|(node, hazard)| {
            let cause = format!("'{name}': {}", state.describe_hazard(node, hazard));
            Finding::new(FindingKind::Containment, cause).packages([name]).members(state, [node])
        }));
    }
    abridge(all, "warnings about their units or their containment")
}

/// Nodes that report an unmet requirement.
fn unready(state: &State) -> Vec<Finding> {
    let reports = state.switchovers.iter().flat_map(|(name, one)| one.unready.iter().map(move |report| (name, report)));
    let current = reports.filter(|(_, (node, _))| state.session_of(**node).is_some());
    let all = current.map(|(name, (node, why))| {
        let cause = format!("'{name}' cannot start on {}: {why}", state.name_of(*node));
        Finding::new(FindingKind::Unready, cause).packages([name]).members(state, [*node])
    });
    abridge(all.collect(), "nodes that cannot start them")
}

fn fence_failures(state: &State) -> Vec<Finding> {
    let mut affected: BTreeMap<(NodeId, &String), Vec<&PackageName>> = BTreeMap::new();
    for (package, evidence) in &state.evidence {
        for (node, probed) in evidence.probed.iter().filter(|(node, _)| state.session_of(**node).is_some()) {
            if let Some(why) = &probed.fence_failure {
                affected.entry((*node, why)).or_default().push(package);
            }
        }
    }
    let all = affected.into_iter().map(|((node, why), packages)| {
        let finding = Finding::new(FindingKind::FenceUnready, format!("{} {why}", state.name_of(node)));
        finding.packages(packages).members(state, [node])
    });
    all.collect()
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
            let names = name_list(&all.iter().map(|(name, ..)| (*name).clone()).collect_vec());
            Some((*first, format!("clients cannot reach {} packages: {names}; see `pkgctl status {first}`", all.len())))
        }
    }
}
