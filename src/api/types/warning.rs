//! The kinds of cluster warnings.
//!
//! [`ClusterStatus::warnings`] is a released list of strings, and may come from an agent of another release. A kind is
//! therefore identified by a phrase, which the agent writes with `Display` and which must never be reworded.

use std::fmt;

use super::ClusterStatus;

/// A warning that clients treat specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WarningKind {
    FailoverOff,
    VotersDown,
    NoTolerance,
    NoStandby,
    Drained,
    Maintenance,
    NoLeader,
    AddressConflict,
    SplitBrain,
    InvalidConfiguration,
    ManualTakeover,
}

impl WarningKind {
    const ALL: [Self; 11] = [
        Self::FailoverOff,
        Self::VotersDown,
        Self::NoTolerance,
        Self::NoStandby,
        Self::Drained,
        Self::Maintenance,
        Self::NoLeader,
        Self::AddressConflict,
        Self::SplitBrain,
        Self::InvalidConfiguration,
        Self::ManualTakeover,
    ];

    const fn phrase(self) -> &'static str {
        match self {
            Self::FailoverOff => "failover is off",
            Self::VotersDown => "voters down:",
            Self::NoTolerance => "cannot tolerate a failure",
            Self::NoStandby => "no standby",
            Self::Drained => "was drained by",
            Self::Maintenance => "is in maintenance",
            Self::NoLeader => "no leader is",
            Self::AddressConflict => "address conflict",
            Self::SplitBrain => "split-brain:",
            Self::InvalidConfiguration => "is not a valid configuration",
            Self::ManualTakeover => "automatic fencing is off",
        }
    }

    pub(crate) fn of(warning: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| {
            if matches!(kind, Self::FailoverOff | Self::AddressConflict | Self::SplitBrain) {
                warning.starts_with(kind.phrase())
            } else {
                warning.contains(kind.phrase())
            }
        })
    }
}

impl fmt::Display for WarningKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.phrase())
    }
}

impl ClusterStatus {
    /// Whether `--keep-running` prevents any package from failing over.
    pub(crate) fn is_failover_off(&self) -> bool {
        self.warnings.iter().any(|warning| WarningKind::of(warning) == Some(WarningKind::FailoverOff))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warnings_of_0_3_0_are_recognized() {
        let released = [
            "failover is off: packages keep running without quorum",
            "voters down: n2",
            "one voter: the cluster cannot tolerate a failure",
            "'web' has no standby: n2 was drained by root",
            "n2 was drained by root",
            "the cluster is in maintenance, set by root",
            "no leader is known to this node",
            "address conflict: 10.0.0.9 is up on n1",
        ];
        assert_eq!(released.map(WarningKind::of), WarningKind::ALL.map(Some)[..released.len()]);
        assert_eq!(WarningKind::of("a notification could not be delivered: failover is off"), None);
    }
}
