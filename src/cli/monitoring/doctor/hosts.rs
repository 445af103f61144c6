//! Findings about the machines: disk space, versions, networks and configuration drift.

use std::collections::{BTreeMap, BTreeSet};

use super::list;
use super::survey::Survey;
use crate::api::types::diagnostics::NodeDiagnostics;
use crate::api::types::health::{Finding, FindingKind, has_kind};
use crate::package::NodeName;

/// With less free space, the next snapshot or log rotation can fill the disk.
const DISK_PROBLEM_MIB: u64 = 64;
const DISK_ADVICE_MIB: u64 = 512;

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for NodeDiagnostics { node, host, error, .. } in &survey.nodes {
        if let Some(why) = error
            && !survey.is_down(node)
        {
            let message = format!("cannot check the disks and configuration of {node}: {why}");
            let remedy = format!("run `systemctl status pkgctl-agent` on {node}");
            findings.push(Finding::problem(FindingKind::Incomplete, message, remedy));
        }
        let Some(host) = host else { continue };
        findings.extend(host.free_bytes.iter().filter_map(|(dir, free)| disk(node, dir, free >> 20)));
        findings.extend(host.errors.iter().map(|error| {
            Finding::problem(
                FindingKind::Host,
                format!("{node} {error}"),
                format!("check that file or filesystem on {node}"),
            )
        }));
    }
    findings.extend(versions(&survey.nodes));
    let is_witness = |name: &NodeName| survey.cluster.nodes.iter().any(|node| node.name == *name && node.witness);
    let owners: Vec<&NodeDiagnostics> = survey.nodes.iter().filter(|one| !is_witness(&one.node)).collect();
    let single = list(owners.iter().filter(|one| one.networks < 2).map(|one| &one.node));
    if owners.len() > 1 && !single.is_empty() {
        let effect = if survey.two_node.on { "the nodes lose quorum" } else { "the packages there stop" };
        let message = format!("there is only one cluster network on {single}; if that network fails, {effect}");
        findings.push(Finding::advice(
            FindingKind::SingleNetwork,
            message,
            "use a bond, or add a second network with `links` in agent.toml (docs/guides/add-network.md)",
        ));
    }
    let is_reported = |key: &str| key == "notify" && has_kind(&survey.findings, FindingKind::NoNotifyTarget);
    for (key, values) in drift(&owners).into_iter().filter(|(key, _)| !is_reported(key)) {
        let message = format!("`{key}` in agent.toml differs between nodes: {values}");
        findings.push(Finding::advice(
            FindingKind::SettingDrift,
            message,
            "use the same setting on all nodes; docs/reference/configuration.md says which daemon to restart",
        ));
    }
    findings
}

fn disk(node: &NodeName, dir: &str, free_mib: u64) -> Option<Finding> {
    let message = format!("{node} has only {free_mib} MiB free for {dir}");
    let remedy = format!("free at least {DISK_ADVICE_MIB} MiB on that filesystem");
    match free_mib {
        ..DISK_PROBLEM_MIB => Some(Finding::problem(FindingKind::Disk, message, remedy)),
        DISK_PROBLEM_MIB..DISK_ADVICE_MIB => Some(Finding::advice(FindingKind::Disk, message, remedy)),
        _ => None,
    }
}

fn versions(nodes: &[NodeDiagnostics]) -> Option<Finding> {
    let agents = nodes.iter().filter_map(|one| Some((one.version.as_ref()?, one.node.to_string())));
    let keepers = nodes.iter().filter_map(|one| {
        let keeper = one.host.as_ref()?.keeper_version.as_ref()?;
        if one.version.as_ref() == Some(keeper) {
            return None;
        }
        Some((keeper, format!("the keeper of {}", one.node)))
    });
    let message = format!("the nodes run different versions of pkgctl: {}", differences(agents.chain(keepers))?);
    Some(Finding::advice(FindingKind::Version, message, "finish the upgrade; see docs/guides/upgrade.md"))
}

/// The settings whose values differ among the nodes that report them.
fn drift<'a>(nodes: &[&'a NodeDiagnostics]) -> Vec<(&'a String, String)> {
    let hosts = || nodes.iter().copied().filter_map(|one| Some((&one.node, &one.host.as_ref()?.settings)));
    let keys: BTreeSet<&String> = hosts().flat_map(|(_, values)| values.keys()).collect();
    let compare = |key: &'a String| {
        Some((key, differences(hosts().filter_map(|(node, values)| Some((values.get(key)?, node.to_string()))))?))
    };
    keys.into_iter().filter_map(compare).collect()
}

/// `A on n1, n2; B on n3`, or `None` if all values are equal.
fn differences<'a>(values: impl Iterator<Item = (&'a String, String)>) -> Option<String> {
    let mut groups: BTreeMap<&String, Vec<String>> = BTreeMap::new();
    for (value, place) in values {
        groups.entry(value).or_default().push(place);
    }
    let groups: Vec<String> = groups.iter().map(|(value, places)| format!("{value} on {}", list(places))).collect();
    (groups.len() > 1).then(|| groups.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::diagnostics::HostDiagnostics;

    #[test]
    fn mixed_versions_of_agents_and_keepers_are_named() {
        let node = |name: &str, agent: &str, keeper: &str| NodeDiagnostics {
            node: name.parse().unwrap(),
            networks: 1,
            version: Some(agent.to_owned()),
            host: Some(HostDiagnostics { keeper_version: Some(keeper.to_owned()), ..HostDiagnostics::default() }),
            error: None,
        };
        assert!(versions(&[node("n1", "0.3.0", "0.3.0"), node("n2", "0.3.0", "0.3.0")]).is_none());
        let mixed = versions(&[node("n1", "0.3.0", "0.2.0"), node("n2", "0.2.0", "0.2.0")]).unwrap().cause;
        assert!(mixed.ends_with("0.2.0 on n2, the keeper of n1; 0.3.0 on n1"), "{mixed}");
    }
}
