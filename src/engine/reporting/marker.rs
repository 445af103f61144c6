//! Decodes the facts that released formats carry only as text.
//!
//! Members of other releases write and read these texts, and `apply` depends on some of them, so they must never be
//! reworded. A new fact gets its own field instead.

use std::fmt;

use crate::engine::apply::wording;
use crate::package::NodeName;

/// A fact that is identified by the start of a stored text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Marker {
    /// In a resource's detail: the stop was not graceful. The cause follows.
    ForcedStop,
    /// In a resource's detail: the cloud provider is not known to send traffic to the owner.
    ProviderUnconfirmed,
    /// In a resource's detail: the provider confirmed the owner earlier, and has not answered since.
    ProviderUnanswered,
    /// In a node's interface report: the entry is a `ping` target and not an interface.
    PingUnanswered,
    /// In a report's note: the resources are restarting on request or for an update.
    PlannedRestart,
    /// In the reason of a `defined` event: the package existed before.
    Redefined,
    /// In a resource's detail: one of the owner's hooks failed or did not finish in time. The cause follows.
    HookFailed,
    /// In an event's reason: a node's announced shutdown, or its start afterwards, explains the event.
    PlannedDowntime,
    /// In the reason of an `expired` event: the node has not returned from an announced shutdown.
    Overdue,
    /// In the reason of an `unowned` event: the package fails over as soon as its dependencies run.
    AwaitsBase,
    /// In a resource's detail: a package manager has stopped the unit.
    PackageUpgrade,
}

impl Marker {
    const fn text(self) -> &'static str {
        match self {
            Self::ForcedStop => "ended by force: ",
            Self::ProviderUnconfirmed => "the provider has not confirmed that it sends traffic to this node",
            Self::ProviderUnanswered => "cannot query the provider",
            Self::PingUnanswered => "does not answer pings",
            Self::PlannedRestart => "a planned restart is in progress",
            Self::HookFailed => "a hook has not succeeded: ",
            Self::PlannedDowntime => "planned downtime: ",
            Self::Overdue => "planned downtime exceeded: ",
            Self::AwaitsBase => "waiting for a dependency",
            Self::PackageUpgrade => "stopped during a package upgrade",
            Self::Redefined => "the definition replaces revision",
        }
    }

    /// Whether the text carries this marker.
    pub(crate) fn marks(self, text: &str) -> bool {
        match self {
            Self::PingUnanswered | Self::PlannedRestart => text == self.text(),
            Self::ForcedStop
            | Self::ProviderUnconfirmed
            | Self::ProviderUnanswered
            | Self::Redefined
            | Self::PlannedDowntime
            | Self::Overdue
            | Self::AwaitsBase
            | Self::PackageUpgrade
            | Self::HookFailed => text.starts_with(self.text()),
        }
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// A part of pkgctl that writes log entries. The released format tells it from a user only by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Author {
    Agent,
    Planner,
    Notifier,
    Raft,
}

impl Author {
    /// The author of an entry that this part writes on a node.
    pub(crate) fn on(self, node: impl fmt::Display) -> String {
        format!("{self}@{node}")
    }

    /// None for a user or a joining machine.
    pub(crate) fn decode(by: &str) -> Option<Self> {
        let name = by.split_once('@').map_or(by, |(name, _node)| name);
        name.parse().ok()
    }
}

/// The resource and the cause, if an owner's note reports a forced stop.
pub(crate) fn forced_stop(note: &str) -> Option<(&str, &str)> {
    let (resource, detail) = note.split_once(": ")?;
    Some((resource, detail.strip_prefix(Marker::ForcedStop.text())?))
}

/// Whether the reason of an `ill` event reports a planned restart of the every-node resources on that node.
pub(crate) fn is_planned_restart_on(node: &NodeName, why: &str) -> bool {
    why.strip_prefix(&format!("on {node}: ")).is_some_and(|note| Marker::PlannedRestart.marks(note))
}

/// Whether the reason of a `watchdog` or `interfaces` event reports that the node has no such problem.
pub(crate) fn is_recovery(node: &NodeName, why: &str) -> bool {
    let of_watchdog = |level| {
        why == wording::watchdog_removed(level, node)
            || why.starts_with(&format!("{node} {}", wording::watchdog_armed(level, "")))
    };
    let of_network = [wording::interfaces_work(node), wording::pings_answered(node), wording::listen_works(node)];
    of_network.iter().any(|text| text == why) || wording::LEVELS.into_iter().any(of_watchdog)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_texts_are_unchanged() {
        for (marker, text) in [
            (Marker::ForcedStop, "ended by force: "),
            (Marker::ProviderUnconfirmed, "the provider has not confirmed that it sends traffic to this node"),
            (Marker::ProviderUnanswered, "cannot query the provider"),
            (Marker::PingUnanswered, "does not answer pings"),
            (Marker::PlannedRestart, "a planned restart is in progress"),
            (Marker::Redefined, "the definition replaces revision"),
            (Marker::PlannedDowntime, "planned downtime: "),
            (Marker::Overdue, "planned downtime exceeded: "),
            (Marker::AwaitsBase, "waiting for a dependency"),
            (Marker::PackageUpgrade, "stopped during a package upgrade"),
        ] {
            assert_eq!(marker.to_string(), text);
            assert!(marker.marks(text) && !marker.marks(&format!("the program printed {text}")));
        }
        assert_eq!(forced_stop("db: ended by force: timed out"), Some(("db", "timed out")));
    }

    #[test]
    fn released_authors_are_unchanged() {
        for (author, by) in
            [(Author::Agent, "agent@n1"), (Author::Planner, "planner@n1"), (Author::Notifier, "notifier@n1")]
        {
            assert_eq!(author.on("n1"), by);
            assert_eq!(Author::decode(by), Some(author));
        }
        assert_eq!(Author::decode("raft"), Some(Author::Raft));
        assert_eq!(Author::decode("root@n1"), None);
    }
}
