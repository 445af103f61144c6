//! Findings about the cluster's health. The agent derives them (`api::health`), and every view renders them.

use serde::{Deserialize, Serialize};

use super::ClusterStatus;
pub(crate) use super::finding_kind::{FindingKind, Grouping};
use crate::engine::model::state::Desired;
use crate::engine::reporting::notice::Severity;
use crate::engine::reporting::serving::Service;
use crate::engine::reporting::view::{PackageView, StateWord};
use crate::package::{NodeName, PackageName};

/// A condition that an operator should know about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub(crate) kind: FindingKind,
    /// `info` needs no action now, and is no problem for `status --check`.
    pub severity: Severity,
    /// `doctor` fails, because a package is down, or a failover would fail or be unsafe.
    #[serde(default, rename = "problem", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_problem: bool,
    pub(crate) subject: Subject,
    pub cause: String,
    /// Absent if no action helps, or if the cause names it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remedy: Option<String>,
    /// The finding's line in [`ClusterStatus::warnings`], if it has one. It usually begins with the cause.
    #[serde(skip)]
    pub(crate) warning: Option<String>,
}

/// Both lists are empty if a finding concerns the cluster as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subject {
    pub packages: Vec<PackageName>,
    pub nodes: Vec<NodeName>,
    /// Only `doctor` examines files.
    #[serde(skip)]
    pub file: Option<String>,
}

impl Finding {
    pub(crate) fn new(kind: FindingKind, cause: impl Into<String>) -> Self {
        let cause = cause.into();
        let warning = Some(cause.clone());
        let subject = Subject::default();
        Self { kind, severity: kind.severity(), is_problem: kind.is_problem(), subject, cause, remedy: None, warning }
    }

    /// A result of a probe for which `doctor` fails.
    pub(crate) fn problem(kind: FindingKind, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { is_problem: true, ..Self::new(kind, cause).hint(remedy) }
    }

    /// A result of a probe that does not prevent a failover.
    pub(crate) fn advice(kind: FindingKind, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Info, ..Self::new(kind, cause).hint(remedy) }
    }

    pub(crate) fn critical(self) -> Self {
        Self { severity: Severity::Critical, is_problem: true, ..self }
    }

    /// Whether the finding reports that this node or the cluster has no quorum.
    pub(crate) fn is_lost_quorum(&self) -> bool {
        matches!(self.kind, FindingKind::Stale | FindingKind::VotersDown) && self.severity == Severity::Critical
    }

    /// Whether the check of this one package includes the finding.
    pub(crate) fn concerns(&self, package: &PackageName) -> bool {
        self.subject.packages.contains(package) || self.is_lost_quorum() || self.kind == FindingKind::SplitBrain
    }

    /// Sets the remedy, which ends the warning after a semicolon.
    pub(crate) fn remedy(self, remedy: impl Into<String>) -> Self {
        self.remedy_within("; ", remedy, "")
    }

    /// Sets the remedy, which ends the warning in parentheses.
    pub(crate) fn aside(self, remedy: impl Into<String>) -> Self {
        self.remedy_within(" (", remedy, ")")
    }

    /// Sets the remedy, which ends the warning between these texts.
    pub(crate) fn remedy_within(mut self, before: &str, remedy: impl Into<String>, after: &str) -> Self {
        let remedy = remedy.into();
        self.warning = self.warning.map(|warning| format!("{warning}{before}{remedy}{after}"));
        self.hint(remedy)
    }

    /// Finds this finding's line among the `warnings` of the same status. The JSON does not link the two, so a client relies
    /// on how they are written: [`Self::new`] begins the line with the cause, and [`Self::remedy_within`] only appends.
    pub(crate) fn find_warning<'w>(&self, warnings: &'w [String]) -> Option<&'w str> {
        warnings.iter().map(String::as_str).find(|warning| warning.starts_with(&self.cause))
    }

    /// The first sentence of the cause. A cause can quote stored text, which may continue with advice.
    pub(crate) fn summary(&self) -> &str {
        self.cause.split_once(". ").map_or(self.cause.as_str(), |(first, _)| first)
    }

    /// Sets a remedy that the warning omits.
    pub(crate) fn hint(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    /// For a finding that `status` shows in a table or not at all.
    pub(crate) fn without_warning(self) -> Self {
        Self { warning: None, ..self }
    }

    pub(crate) fn packages<'a>(mut self, packages: impl IntoIterator<Item = &'a PackageName>) -> Self {
        self.subject.packages.extend(packages.into_iter().cloned());
        self
    }

    pub(crate) fn nodes<'a>(mut self, nodes: impl IntoIterator<Item = &'a NodeName>) -> Self {
        self.subject.nodes.extend(nodes.into_iter().cloned());
        self
    }

    /// The finding for a package that is expected to run. A resource that is down during maintenance is only a warning.
    pub(crate) fn of_package(view: &PackageView, service: &Service, in_maintenance: bool) -> Option<Self> {
        let is_blocked = view.owner.is_none() || matches!(view.state, StateWord::Held | StateWord::Awaiting);
        let severity = match service {
            Service::Serving if view.state == StateWord::Running => return None,
            Service::Serving if view.still_serving => Severity::Info,
            // The package has yet to stay up for its minimum time.
            Service::Serving | Service::InTransition { .. } => Severity::Warning,
            Service::NotServing { .. } if in_maintenance && !is_blocked => Severity::Warning,
            Service::NotServing { .. } => Severity::Critical,
            Service::NotWanted if is_blocked => Severity::Critical,
            Service::NotWanted => Severity::Warning,
        };
        let cause = view.headline();
        let name = &view.name;
        let remedy = if view.state == StateWord::Halted && view.nodes.iter().all(|node| !node.permitted) {
            format!("start it with `pkgctl run {name}`")
        } else {
            format!("see `pkgctl status {name}` and `pkgctl logs {name}`")
        };
        let finding = Self::new(FindingKind::Package, format!("package '{name}' is {cause}"));
        let is_problem = severity == Severity::Critical || service.is_missed();
        Some(Self {
            severity,
            is_problem,
            ..finding.without_warning().hint(remedy).packages([name]).nodes(&view.owner)
        })
    }

    /// Like [`Self::of_package`], for a client, which has only the view.
    pub(crate) fn of_view(view: &PackageView) -> Option<Self> {
        Self::of_package(view, &Service::of_view(view), false)
    }

    /// The findings that follow from the other fields of a status.
    pub(crate) fn evident(
        node: &NodeName,
        stale: bool,
        cluster: &ClusterStatus,
        views: &[PackageView],
        of_package: impl Fn(&PackageView) -> Option<Self>,
    ) -> Vec<Self> {
        let mut all = Vec::new();
        if stale {
            let remedy = "restore a majority of the voters, or the network between them (TCP port, MTU); if they are permanently \
                          lost, see docs/guides/standalone.md";
            let finding = Self::new(FindingKind::Stale, format!("{node} cannot reach a leader: quorum may be lost"));
            all.push(finding.without_warning().hint(remedy).nodes([node]));
        }
        let expected = views.iter().filter(|view| view.desired == Desired::Running || view.state == StateWord::Held);
        all.extend(expected.filter_map(of_package));
        let down = cluster.nodes.iter().filter(|node| !node.voter && (node.session.is_none() || node.silent));
        all.extend(down.map(|node| {
            let finding = Self::new(FindingKind::NodeDown, format!("{} is down or unreachable", node.name));
            finding.without_warning().hint(restore_or_remove(node.name.as_str())).nodes([&node.name])
        }));
        all
    }
}

pub(crate) fn has_kind(findings: &[Finding], kind: FindingKind) -> bool {
    findings.iter().any(|finding| finding.kind == kind)
}

/// The remedy in a pair that has no quorum.
pub(crate) const RESTORE_PEER: &str = "bring the other node back or, once it is verified to be off, take over with `pkgctl fence \
                                       confirm NODE`; see docs/guides/two-nodes-recovery.md";

/// The remedy for nodes that are down.
pub(crate) fn restore_or_remove(names: &str) -> String {
    format!("start {names}; while there is quorum, `pkgctl cluster remove` removes a node that cannot return")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_finds_the_warning_of_a_decoded_finding() {
        let sent = Finding::new(FindingKind::VotersDown, "voters down: n2").remedy("start n2");
        let warnings = ["n3 was drained by root".to_owned(), sent.warning.clone().unwrap()];
        let received: Finding = serde_json::from_slice(&serde_json::to_vec(&sent).unwrap()).unwrap();
        assert_eq!(received.find_warning(&warnings), Some("voters down: n2; start n2"));
        assert_eq!(received.find_warning(&warnings[..1]), None);
    }

    #[test]
    fn the_summary_is_the_first_sentence_of_the_cause() {
        let advised = Finding::new(FindingKind::Other, "address conflict: 10.0.0.9 is up on n1. Remove it. Then retry");
        assert_eq!(advised.summary(), "address conflict: 10.0.0.9 is up on n1");
        assert_eq!(Finding::new(FindingKind::Other, "voters down: n2").summary(), "voters down: n2");
    }

    #[test]
    fn the_manual_lists_every_kind() {
        let rows = include_str!("../../../docs/reference/findings.md").lines().filter_map(|it| it.strip_prefix("| `"));
        let kind =
            |row: &str| serde_json::from_slice(format!("{:?}", row.split('`').next().unwrap()).as_bytes()).unwrap();
        let mut listed: Vec<u8> = rows.map(kind).map(|kind: FindingKind| kind as u8).collect();
        listed.sort_unstable();
        assert!(listed.into_iter().eq(FindingKind::AddressConflict as u8..FindingKind::Other as u8));
    }

    #[test]
    fn a_kind_of_a_later_release_keeps_its_severity() {
        let json = br#"{"kind":"new","severity":"critical","subject":{"packages":[],"nodes":[]},"cause":"x"}"#;
        let finding: Finding = serde_json::from_slice(json).unwrap();
        assert_eq!((finding.kind, finding.severity), (FindingKind::Other, Severity::Critical));
    }
}
