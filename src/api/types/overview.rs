//! The cluster overview: a one-sentence headline, and summaries of nodes and packages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ClusterStatus;
use super::health::{Finding, FindingKind, has_kind};
use crate::engine::reporting::notice::Severity;
use crate::engine::reporting::view::{PackageView, StateWord};
use crate::engine::scheduling::maintenance::Scope;
use crate::engine::{Token, WallMillis};
use crate::package::{NodeName, PackageName};

/// `GET /v1/overview`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Overview {
    /// The responding node.
    pub node: NodeName,
    /// No leader is reachable, so this is the node's last known state.
    pub stale: bool,
    pub headline: Headline,
    pub findings: Vec<Finding>,
    /// `None` on a node that has not received the cluster state yet.
    pub cluster: Option<ClusterStatus>,
    /// Every package, by name.
    pub packages: Vec<PackageSummary>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub maintenance: Vec<Scope>,
}

/// A one-sentence summary of the cluster's health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headline {
    pub health: Health,
    pub sentence: String,
}

/// The overall health of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// All packages that should run are available, and no action is needed.
    #[serde(rename = "well")]
    Healthy,
    /// Degraded: the packages are available, but there are warnings or the cluster cannot tolerate a failure.
    Weakened,
    /// A package that should run is unavailable, a finding is critical, or this node has no current cluster state.
    Down,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageSummary {
    pub name: PackageName,
    pub state: StateWord,
    /// Whether the package should be serving clients but is unavailable.
    pub missed: bool,
    pub owner: Option<NodeName>,
    /// Its fencing token, while owned.
    pub token: Option<Token>,
    /// When the package entered this state.
    pub since: Option<WallMillis>,
    /// Why it is in this state.
    pub reason: String,
    /// The package's nodes, in order of preference.
    pub nodes: Vec<NodeName>,
    /// The nodes that cannot run the package now, with the reason.
    pub out: BTreeMap<NodeName, String>,
    /// The nodes that could take over now.
    #[serde(default)]
    pub standbys: Vec<NodeName>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_maintenance: bool,
    /// The eligible standbys that a failover would try last, with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unready: BTreeMap<NodeName, String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<PackageName>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<PackageName>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apart_from: Vec<PackageName>,
}

impl PackageSummary {
    /// Without the fields that follow from other packages and from placement.
    pub fn of(view: PackageView) -> Self {
        let missed = view.is_missed();
        let nodes = view.nodes.iter().map(|node| node.name.clone()).collect();
        let out = view.nodes.into_iter().filter(|node| !node.eligible).map(|node| (node.name, node.why)).collect();
        let PackageView { name, state, owner, token, since, reason, .. } = view;
        Self {
            name,
            state,
            missed,
            owner,
            token,
            since,
            reason,
            nodes,
            out,
            standbys: Vec::new(),
            in_maintenance: false,
            unready: BTreeMap::new(),
            after: Vec::new(),
            with: Vec::new(),
            apart_from: Vec::new(),
        }
    }

    /// Whether the package is running and serves its clients.
    pub(crate) fn is_running(&self) -> bool {
        self.state == StateWord::Running && !self.missed
    }
}

/// Maximum number of packages that the headline lists by name.
const NAMED_MAX: usize = 3;

impl Headline {
    /// Builds the headline. Unavailable packages take precedence over warnings and fault tolerance.
    pub fn of(cluster: Option<&ClusterStatus>, packages: &[PackageSummary], stale: bool, findings: &[Finding]) -> Self {
        let prefix = if has_kind(findings, FindingKind::FailoverOff) { "Failover is off. " } else { "" };
        let say = |health, sentence: String| Self { health, sentence: format!("{prefix}{sentence}") };
        let Some(cluster) = cluster else {
            return say(Health::Down, "This node has not received the cluster state yet".to_owned());
        };
        if stale {
            let text = "No leader is reachable: showing this node's last known state; no changes are possible";
            return say(Health::Down, text.to_owned());
        }
        let missed: Vec<&PackageSummary> = packages.iter().filter(|package| package.missed).collect();
        if let [only] = missed[..] {
            let state = if only.state == StateWord::Running { "not serving clients" } else { only.state.word() };
            return say(Health::Down, format!("Unavailable: {} ({state})", only.name));
        }
        if !missed.is_empty() {
            let mut named: Vec<String> =
                missed.iter().take(NAMED_MAX).map(|package| package.name.to_string()).collect();
            if missed.len() > NAMED_MAX {
                named.push(format!("{} more", missed.len() - NAMED_MAX));
            }
            let text = format!("{} of {} packages are unavailable: {}", missed.len(), packages.len(), named.join(", "));
            return say(Health::Down, text);
        }
        if let Some(critical) = findings.iter().find(|finding| finding.severity == Severity::Critical) {
            // The rest of a cause is advice, which the list of findings shows.
            return say(Health::Down, format!("Critical: {}", critical.summary()));
        }
        let count = |state| packages.iter().filter(|package| package.state == state).count();
        let running = count(StateWord::Running);
        let changing = packages.len() - running - count(StateWord::Halted);
        let served = match (packages.len(), running) {
            (0, _) => "No packages are defined yet".to_owned(),
            (all, _) if changing > 0 => format!("Packages: {running} of {all} running, {changing} in transition"),
            (_, 0) => "No packages are set to run".to_owned(),
            (1, _) => "The only package is running".to_owned(),
            (all, running) if all == running => format!("All {all} packages are running"),
            (all, running) => format!("{running} of {all} packages are running and the rest are halted"),
        };
        let alone = |package: &&PackageSummary| package.state == StateWord::Running && package.nodes.len() == 1;
        let but = match packages.iter().filter(alone).collect::<Vec<_>>()[..] {
            [] => String::new(),
            [only] => format!(" (but {} can run only on {})", only.name, only.nodes[0]),
            [..] => " (but some packages can run on only one node)".to_owned(),
        };
        let warnings = findings.iter().filter(|it| it.severity == Severity::Warning && it.kind != FindingKind::Package);
        match (warnings.count(), cluster.survives) {
            (0, 0) => say(Health::Weakened, format!("{served}; the cluster cannot tolerate a node failure")),
            (0, 1) => say(Health::Healthy, format!("{served}; the cluster tolerates one node failure{but}")),
            (0, nodes) => say(Health::Healthy, format!("{served}; the cluster tolerates {nodes} node failures{but}")),
            (1, _) => say(Health::Weakened, format!("{served}; 1 warning")),
            (things, _) => say(Health::Weakened, format!("{served}; {things} warnings")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;
    use crate::engine::{ClusterId, Level, Profile};

    fn cluster(survives: usize, warnings: &[&str]) -> ClusterStatus {
        ClusterStatus {
            id: ClusterId(1),
            name: "c".to_owned(),
            profile: Profile::Default,
            leader: None,
            term: 1,
            survives,
            lease_sets_changing: false,
            change_waits: None,
            level: Level::SECOND,
            datagram_keys: None,
            warnings: warnings.iter().map(|text| (*text).to_owned()).collect(),
            standalone: None,
            nodes: Vec::new(),
        }
    }

    fn package(name: &str, state: StateWord, missed: bool) -> PackageSummary {
        PackageSummary {
            name: PackageName::new(name).unwrap(),
            state,
            missed,
            owner: None,
            token: None,
            since: None,
            reason: "n1 is silent".to_owned(),
            nodes: Vec::new(),
            out: BTreeMap::new(),
            standbys: Vec::new(),
            in_maintenance: false,
            unready: BTreeMap::new(),
            after: Vec::new(),
            with: Vec::new(),
            apart_from: Vec::new(),
        }
    }

    #[test]
    fn a_starting_package_is_not_called_halted() {
        let packages = [package("a", StateWord::Running, false), package("b", StateWord::Starting, false)];
        let sentence = Headline::of(Some(&cluster(1, &[])), &packages, false, &[]).sentence;
        assert!(sentence.starts_with("Packages: 1 of 2 running, 1 in transition;"), "{sentence}");
    }

    #[test]
    fn disabled_failover_is_reported_first_with_or_without_a_leader() {
        for stale in [false, true] {
            let findings = [Finding::new(FindingKind::FailoverOff, "failover is off: ...")];
            let headline = Headline::of(Some(&cluster(1, &["failover is off: ..."])), &[], stale, &findings);
            assert!(headline.sentence.starts_with("Failover is off. ") && headline.health != Health::Healthy);
        }
    }

    #[test]
    fn headline_reports_the_most_severe_condition() {
        let up = package("a", StateWord::Running, false);
        let down = |name| package(name, StateWord::FailingOver, true);
        let said = |cluster: Option<&ClusterStatus>, packages: &[PackageSummary], stale| {
            let warnings = cluster.iter().flat_map(|cluster| &cluster.warnings);
            let findings: Vec<_> = warnings.map(|warning| Finding::new(FindingKind::Other, warning)).collect();
            let Headline { health, sentence } = Headline::of(cluster, packages, stale, &findings);
            (health, sentence)
        };
        let well = cluster(1, &[]);
        for (answer, health, words) in [
            (said(None, &[], false), Health::Down, "not received the cluster state"),
            (said(Some(&well), from_ref(&up), true), Health::Down, "No leader is reachable"),
            (said(Some(&well), &[up.clone(), down("b")], false), Health::Down, "Unavailable: b (failing over)"),
            (
                said(Some(&well), &["b", "c", "d", "e", "f"].map(down), false),
                Health::Down,
                "5 of 5 packages are unavailable: b, c, d, 2 more",
            ),
            (
                said(Some(&well), from_ref(&up), false),
                Health::Healthy,
                "The only package is running; the cluster tolerates one node failure",
            ),
            (said(Some(&cluster(0, &[])), from_ref(&up), false), Health::Weakened, "cannot tolerate a node failure"),
            (said(Some(&cluster(1, &["x"])), &[up], false), Health::Weakened, "running; 1 warning"),
            (said(Some(&well), &[], false), Health::Healthy, "No packages are defined yet"),
        ] {
            assert!(answer.0 == health && answer.1.contains(words), "{answer:?} for '{words}'");
        }
    }
}
