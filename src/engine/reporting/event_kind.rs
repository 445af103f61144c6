//! The table of all kinds of event. docs/reference/events.md gives their meanings, and a test keeps it complete.
//!
//! The ledger stores a kind as its word, so a word must never change.

use crate::engine::reporting::notice::Severity;

/// What an alert is about. Events with the same subject belong to the same incident of an alerting service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The availability of the event's package.
    Package,
    /// The availability of the event's node.
    Node,
    /// Only this kind of problem, for the event's package and node.
    Own,
}

/// Declares [`EventKind`] and [`EVENTS`] from the table below.
macro_rules! event_kinds {
    (
        notified { $($name:ident = $word:literal, $severity:ident, $subject:ident $(, ends $problem:ident)?;)* }
        only_recorded { $($other_name:ident = $other_word:literal, $other_subject:ident;)* }
    ) => {
        /// The kind of an event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum EventKind {
            $($name,)*
            $($other_name,)*
            /// A kind that only a later release knows.
            Other,
        }

        /// The kinds of event that can be notified, with their usual severities.
        pub const EVENTS: &[(&str, Severity)] = &[$(($word, Severity::$severity)),*];

        #[cfg(test)]
        const ONLY_RECORDED: &[&str] = &[$($other_word),*];

        impl EventKind {
            pub(crate) fn from_word(word: &str) -> Self {
                match word {
                    $($word => Self::$name,)*
                    $($other_word => Self::$other_name,)*
                    _ => Self::Other,
                }
            }

            /// The word in the ledger, in the journal and in notifications.
            pub(crate) fn word(self) -> &'static str {
                match self {
                    $(Self::$name => $word,)*
                    $(Self::$other_name => $other_word,)*
                    Self::Other => "other",
                }
            }

            /// The usual severity. None if the kind is never notified.
            pub(crate) fn severity(self) -> Option<Severity> {
                match self {
                    $(Self::$name => Some(Severity::$severity),)*
                    $(Self::$other_name |)* Self::Other => None,
                }
            }

            pub(crate) fn subject(self) -> Subject {
                match self {
                    $(Self::$name => Subject::$subject,)*
                    $(Self::$other_name => Subject::$other_subject,)*
                    Self::Other => Subject::Own,
                }
            }

            /// The problem for which this kind is the all-clear.
            pub(crate) fn ends(self) -> Option<Self> {
                match self {
                    $($(Self::$name => Some(Self::$problem),)?)*
                    _ => None,
                }
            }
        }
    };
}

event_kinds! {
    // Name = word, usual severity, subject, and the problem that it ends. Quorum and split-brain events are sent, but never stored.
    notified {
        Unavailable = "unavailable", Critical, Package;
        Available = "available", Info, Package, ends Unavailable;
        QuorumLost = "quorum_lost", Critical, Own;
        QuorumRestored = "quorum_restored", Info, Own, ends QuorumLost;
        SplitBrain = "split_brain", Critical, Own;
        SplitBrainEnded = "split_brain_ended", Info, Own, ends SplitBrain;
        Degraded = "degraded", Warning, Own;
        Repaired = "repaired", Info, Own, ends Degraded;
        Unowned = "unowned", Critical, Package;
        FailedEverywhere = "failed_everywhere", Critical, Package;
        Held = "held", Critical, Package;
        FenceFailed = "fence_failed", Critical, Node;
        Expired = "expired", Warning, Node;
        TakenOver = "taken_over", Warning, Package;
        Failed = "failed", Warning, Package;
        Forced = "forced", Warning, Own;
        UpdateFailed = "update_failed", Warning, Own;
        RestartFailed = "restart_failed", Warning, Own;
        Fenced = "fenced", Warning, Node;
        Watchdog = "watchdog", Warning, Own;
        Interfaces = "interfaces", Warning, Own;
        Contested = "contested", Critical, Own;
        Uncontested = "uncontested", Info, Own, ends Contested;
        Duplicate = "duplicate", Critical, Own;
        DuplicateGone = "duplicate_gone", Info, Own, ends Duplicate;
        StopOwed = "stop_owed", Critical, Own;
        StopConfirmed = "stop_confirmed", Info, Own, ends StopOwed;
        OutsideWrites = "outside_writes", Critical, Own;
        OutsideWritesGone = "outside_writes_gone", Info, Own, ends OutsideWrites;
        HookFailed = "hook_failed", Critical, Own;
        HookRecovered = "hook_recovered", Info, Own, ends HookFailed;
        FenceUnready = "fence_unready", Warning, Own;
        FenceReady = "fence_ready", Info, Own, ends FenceUnready;
        Kept = "kept", Warning, Own;
        WritesLost = "writes_lost", Warning, Own;
        Uncontained = "uncontained", Warning, Own;
        Misconfigured = "misconfigured", Warning, Own;
        Unready = "unready", Warning, Own;
        Ready = "ready", Info, Own, ends Unready;
        LongMaintenance = "long_maintenance", Warning, Own;
        JobFailed = "job_failed", Warning, Own;
        JobSucceeded = "job_succeeded", Info, Own, ends JobFailed;
        RollStopped = "roll_stopped", Warning, Own;
        RollReleased = "roll_released", Info, Own, ends RollStopped;
        Moved = "moved", Info, Own;
        Running = "running", Info, Package;
        Run = "run", Info, Own;
        Stopped = "stopped", Info, Package;
        Defined = "defined", Info, Own;
        Deleted = "deleted", Info, Package;
        Joined = "joined", Info, Own;
        Removed = "removed", Info, Node;
        Operator = "operator", Info, Own;
        Revoked = "revoked", Info, Own;
    }
    // Name = word, subject.
    only_recorded {
        // The cluster and its members
        Created = "created", Own;
        Level = "level", Own;
        Voters = "voters", Own;
        Removing = "removing", Own;
        Session = "session", Node;
        VoterUp = "voter_up", Own;
        LeaseSet = "lease_set", Own;
        ShutdownAnnounced = "ending", Own;
        Profile = "profile", Own;
        Capacities = "capacities", Own;
        Links = "links", Own;
        Drained = "drained", Own;
        Undrained = "undrained", Own;
        MaintenanceStarted = "maintenance", Own;
        MaintenanceEnded = "maintained", Own;
        Roll = "roll", Own;
        TwoNode = "two_node", Own;
        Standalone = "standalone", Own;
        StandaloneEnded = "whole", Own;
        QuorumOutage = "quorum_outage", Own;
        HistoryGap = "history_gap", Own;

        // Fencing
        FenceSet = "fence_set", Own;
        FenceDeleted = "fence_deleted", Own;
        FenceOrdered = "fence_ordered", Own;
        Fencing = "fencing", Own;
        FenceConfirmed = "fence_confirmed", Own;

        // Credentials
        Token = "token", Own;
        TokenCancelled = "token_cancelled", Own;
        Certificate = "certificate", Own;
        Key = "key", Own;
        CaRotation = "ca_rotation", Own;
        CaReplaced = "ca_replaced", Own;

        // Ownership
        Assigned = "assigned", Own;
        Moving = "moving", Own;
        Preempted = "gives_way", Own;
        Released = "released", Own;
        Cleared = "cleared", Own;
        Restart = "restart", Own;
        Restored = "restored", Own;
        Sync = "sync", Own;

        // Reports of the nodes
        Starting = "starting", Own;
        Stopping = "stopping", Own;
        Report = "report", Own;
        EveryNodeStarting = "coming", Own;
        EveryNodeHealthy = "well", Own;
        EveryNodeUnhealthy = "ill", Own;

        // Replication
        Seeded = "seeded", Own;
        Promoting = "promoting", Own;
        Following = "following", Own;
        InSync = "in_sync", Own;
        Stale = "stale", Own;
        Rebuilding = "rebuilding", Own;
        Adopted = "adopted", Own;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_lists_every_kind_once_in_the_order_of_the_table() {
        let page = include_str!("../../../docs/reference/events.md");
        let (lists, _) = page.split_once("## Expected events").unwrap();
        let listed: Vec<&str> = lists.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
        let notified = EVENTS.iter().map(|(word, _)| *word);
        assert_eq!(listed, notified.chain(ONLY_RECORDED.iter().copied()).collect::<Vec<_>>());
    }

    #[test]
    fn an_unknown_word_is_neither_notified_nor_an_all_clear() {
        let kind = EventKind::from_word("of_a_later_release");
        assert_eq!((kind, kind.severity(), kind.ends()), (EventKind::Other, None, None));
    }
}
