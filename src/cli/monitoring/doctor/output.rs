//! Converts findings to the released form of `pkgctl doctor`, which has a severity and a check instead of a kind.

use serde::Serialize;

use super::list;
use crate::api::types::health::{Finding, FindingKind, Subject};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Severity {
    /// A failover would fail or be unsafe, or cannot be verified.
    Problem,
    /// A risk that does not prevent a failover.
    Advice,
}

/// A finding as `doctor` prints it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Line {
    pub severity: Severity,
    /// A stable name for programs.
    check: &'static str,
    message: String,
    remedy: String,
    /// The package, node or file.
    #[serde(skip)]
    pub subject: String,
    /// Advice with the same topic differs only in its subject.
    #[serde(skip)]
    pub topic: Option<(FindingKind, String)>,
}

/// Which advice of one kind is printed only once.
enum Grouping {
    /// The kind covers several causes, or there are few findings of it.
    None,
    All,
    SameRemedy,
}

impl Line {
    pub(super) fn of(finding: &Finding) -> Self {
        let (check, grouping) = classify(finding);
        let remedy = finding.remedy.clone().unwrap_or_else(|| "see docs/guides/troubleshooting.md".to_owned());
        let topic = match grouping {
            Grouping::None => None,
            Grouping::All => Some((finding.kind, String::new())),
            Grouping::SameRemedy => Some((finding.kind, remedy.clone())),
        };
        let subject = match &finding.subject {
            Subject { file: Some(file), .. } => file.clone(),
            Subject { packages, nodes, .. } if packages.is_empty() => list(nodes),
            Subject { packages, .. } => list(packages),
        };
        let severity = if finding.is_problem { Severity::Problem } else { Severity::Advice };
        Self { severity, check, message: finding.cause.clone(), remedy, subject, topic }
    }

    pub(super) fn text(&self) -> String {
        let severity = match self.severity {
            Severity::Problem => "problem",
            Severity::Advice => "advice",
        };
        format!("{severity}: {}\n  remedy: {}", self.message, self.remedy)
    }
}

/// The value of `check` for each kind, and its grouping.
fn classify(finding: &Finding) -> (&'static str, Grouping) {
    match finding.kind {
        FindingKind::AddressConflict => ("address", Grouping::None),
        FindingKind::NoAgent => ("agent", Grouping::None),
        FindingKind::NoCluster => ("cluster", Grouping::None),
        FindingKind::InvalidConfiguration => ("configuration", Grouping::None),
        FindingKind::Disk => ("disk", Grouping::None),
        FindingKind::Drained => ("drain", Grouping::All),
        FindingKind::SettingDrift => ("drift", Grouping::None),
        FindingKind::FileDrift => ("drift", Grouping::SameRemedy),
        FindingKind::FenceDelay | FindingKind::FenceTest => ("fence", Grouping::None),
        FindingKind::Gateway => ("network", Grouping::SameRemedy),
        FindingKind::Guarantee => ("guarantee", Grouping::None),
        FindingKind::Hook => ("hook", Grouping::All),
        FindingKind::Host => ("host", Grouping::None),
        FindingKind::Incomplete => ("incomplete", Grouping::None),
        FindingKind::NotChecked => ("incomplete", Grouping::None),
        FindingKind::Maintenance => ("maintenance", Grouping::None),
        FindingKind::FailoverOff if finding.is_problem => ("maintenance", Grouping::None),
        FindingKind::SingleNetwork | FindingKind::Link => ("network", Grouping::None),
        FindingKind::VotersDown if finding.is_problem => ("quorum", Grouping::None),
        FindingKind::VotersDown | FindingKind::TlsRefused => ("node", Grouping::None),
        FindingKind::NodeDown => ("node", Grouping::All),
        FindingKind::Package | FindingKind::Unavailable => ("package", Grouping::All),
        FindingKind::Provider => ("package", Grouping::None),
        FindingKind::Placement => ("placement", Grouping::None),
        FindingKind::Profile => ("profile", Grouping::None),
        FindingKind::Stale | FindingKind::NoTolerance | FindingKind::Pair => ("quorum", Grouping::None),
        FindingKind::Prerequisite | FindingKind::Unreachable => ("readiness", Grouping::SameRemedy),
        FindingKind::Degraded if finding.is_problem => ("replica", Grouping::None),
        FindingKind::ReplicaRisk => ("replica", Grouping::SameRemedy),
        FindingKind::SplitBrain => ("split-brain", Grouping::None),
        FindingKind::Stranded | FindingKind::FailedStandby | FindingKind::Disabled => ("standby", Grouping::All),
        FindingKind::StopOwed => ("stop", Grouping::None),
        FindingKind::Untried | FindingKind::Unmovable | FindingKind::Unvalidated => ("unverified", Grouping::All),
        FindingKind::ManualFailover => ("guarantee", Grouping::None),
        FindingKind::Version => ("version", Grouping::None),
        FindingKind::CheckFailed | FindingKind::CheckOverdue => ("package", Grouping::All),
        FindingKind::Containment
        | FindingKind::Degraded
        | FindingKind::NoStandby
        | FindingKind::Restarted
        | FindingKind::Unready => ("status", Grouping::All),
        FindingKind::Agent
        | FindingKind::Certificate
        | FindingKind::ClusterChange
        | FindingKind::FailoverOff
        | FindingKind::FenceUnready
        | FindingKind::Keeper
        | FindingKind::ManualTakeover
        | FindingKind::Network
        | FindingKind::NoLeader
        | FindingKind::NoNotifyTarget
        | FindingKind::NotificationLost
        | FindingKind::Standalone
        | FindingKind::Watchdog
        | FindingKind::Other => ("status", Grouping::None),
    }
}
