//! The table of all kinds of findings. docs/reference/findings.md describes each of the agent's kinds.

use serde::{Deserialize, Serialize};

use crate::engine::reporting::notice::Severity;

/// Which advice of one kind `doctor` prints only once.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Grouping {
    /// The kind covers several causes, or there are few findings of it.
    None,
    All,
    SameRemedy,
}

/// Declares [`FindingKind`]. A row has no default, and gives in this order:
///
/// - the severity, unless the finding sets another;
/// - whether every such finding makes `doctor` fail;
/// - the value of `check` in the output of `doctor`, and its [`Grouping`];
/// - after `as_problem`, the value of `check` for a finding that makes `doctor` fail, if that differs.
macro_rules! finding_kinds {
    ($($(#[$meta:meta])* $name:ident: $severity:ident, $is_problem:literal, $check:literal, $grouping:ident
        $(, as_problem $problem_check:literal)?;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub(crate) enum FindingKind {
            $($(#[$meta])* $name,)*
        }

        impl FindingKind {
            pub(super) fn severity(self) -> Severity {
                match self {
                    $(Self::$name => Severity::$severity,)*
                }
            }

            pub(super) fn is_problem(self) -> bool {
                match self {
                    $(Self::$name => $is_problem,)*
                }
            }

            pub(crate) fn doctor_check(self, is_problem: bool) -> (&'static str, Grouping) {
                match self {
                    $(
                        $(Self::$name if is_problem => ($problem_check, Grouping::None),)?
                        Self::$name => ($check, Grouping::$grouping),
                    )*
                }
            }
        }
    };
}

finding_kinds! {
    // The results of `doctor`'s probes, which are not published under these names.
    Disk: Warning, false, "disk", None;
    FenceDelay: Warning, false, "fence", None;
    FenceTest: Warning, false, "fence", None;
    FileDrift: Warning, false, "drift", SameRemedy;
    Gateway: Warning, false, "network", SameRemedy;
    Guarantee: Warning, false, "guarantee", None;
    Host: Warning, false, "host", None;
    Incomplete: Warning, false, "incomplete", None;
    NoAgent: Warning, false, "agent", None;
    NoCluster: Warning, false, "cluster", None;
    NotChecked: Warning, false, "incomplete", None;
    Placement: Warning, false, "placement", None;
    Prerequisite: Warning, false, "readiness", SameRemedy;
    Profile: Warning, false, "profile", None;
    Provider: Warning, false, "package", None;
    ReplicaRisk: Warning, false, "replica", SameRemedy;
    SettingDrift: Warning, false, "drift", None;
    SingleNetwork: Warning, false, "network", None;
    Stranded: Warning, false, "standby", All;
    Unmovable: Warning, false, "unverified", All;
    Unreachable: Warning, false, "readiness", SameRemedy;
    Untried: Warning, false, "unverified", All;
    Unvalidated: Warning, false, "unverified", All;
    Version: Warning, false, "version", None;

    // The agent's findings.
    AddressConflict: Critical, true, "address", None;
    Agent: Warning, false, "status", None;
    Certificate: Warning, false, "status", None;
    CheckFailed: Warning, false, "package", All;
    CheckOverdue: Warning, false, "package", All;
    ClusterChange: Warning, false, "status", None;
    Containment: Warning, false, "status", All;
    Degraded: Warning, false, "status", All, as_problem "replica";
    Disabled: Info, false, "standby", All;
    Drained: Warning, false, "drain", All;
    FailedStandby: Info, false, "standby", All;
    FailoverOff: Warning, true, "status", None, as_problem "maintenance";
    FenceUnready: Warning, false, "status", None;
    Hook: Warning, false, "hook", All;
    InvalidConfiguration: Warning, true, "configuration", None;
    Job: Warning, false, "job", All;
    Keeper: Warning, false, "status", None;
    Link: Warning, false, "network", None;
    Maintenance: Warning, true, "maintenance", None;
    ManualFailover: Warning, true, "guarantee", None;
    // The operator's choice. As a warning, it would hide every other one.
    ManualTakeover: Info, false, "status", None;
    Network: Warning, false, "status", None;
    NoLeader: Warning, false, "status", None;
    NoNotifyTarget: Warning, false, "status", None;
    NoStandby: Warning, false, "status", All;
    NoTolerance: Warning, true, "quorum", None;
    NodeDown: Info, false, "node", All;
    NotificationLost: Warning, false, "status", None;
    Package: Warning, false, "package", All;
    Pair: Warning, true, "quorum", None;
    Restarted: Info, false, "status", All;
    Roll: Info, false, "status", None;
    SplitBrain: Critical, true, "split-brain", None;
    Stale: Critical, true, "quorum", None;
    Standalone: Warning, false, "status", None;
    StopOwed: Warning, true, "stop", None;
    TlsRefused: Warning, false, "node", None;
    Unavailable: Critical, false, "package", All;
    Unready: Warning, false, "status", All;
    VotersDown: Warning, false, "node", None, as_problem "quorum";
    Watchdog: Warning, false, "status", None;
    /// A kind that a later release has added.
    #[serde(other)]
    Other: Warning, false, "status", None;
}
