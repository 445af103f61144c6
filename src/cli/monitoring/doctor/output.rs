//! Converts findings to the output of `pkgctl doctor`, which has a severity and a check instead of a kind.

use serde::Serialize;

use super::list;
use crate::api::types::health::{Finding, FindingKind, Grouping, Subject};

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

impl Line {
    pub(super) fn of(finding: &Finding) -> Self {
        let (check, grouping) = finding.kind.doctor_check(finding.is_problem);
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
