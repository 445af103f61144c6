//! What an event of a package means to its tracker.

use crate::engine::reporting::event::{Detail, Event, EventKind, Writes};
use crate::engine::reporting::reason::Reason;
use crate::package::NodeName;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    /// An operator has asked for the package to run.
    Run,
    /// An operator has halted the package.
    Halt,
    /// An operator has disabled the owner, so another node takes over.
    OwnerDisabled,
    /// A switchover begins.
    Switchover,
    /// The package leaves a node where clients cannot reach it.
    LeavesUnreachableNode,
    /// The owner's session has ended, and the event's node takes over.
    TakenOver,
    /// The owner's session has ended, and no node takes over yet.
    Unowned,
    /// A package without an owner gets one.
    Assigned,
    /// The target of a switchover has become the owner.
    Moved,
    /// The owner has stopped the package.
    Released,
    /// The package has failed on its owner, which has stopped it.
    Failed,
    /// The owner cannot stop the package.
    Held,
    /// The owner reports on its resources.
    Owner(OwnerReport),
    /// A node's every-node resources are starting.
    EveryNodeStarting,
    EveryNodeUnhealthy,
    EveryNodeHealthy,
    /// A copy is promoted.
    Promoted(Writes),
    Defined,
    /// A failed update is rolled back.
    Restored,
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerReport {
    Starting,
    Running,
    Stopping,
    /// Single resources have changed, and the package's phase has not.
    Steps,
}

impl Input {
    /// `None` for the many events that neither begin, advance nor end an incident.
    pub(super) fn of(event: &Event, owner: Option<&NodeName>) -> Option<Self> {
        Some(match event.stored_kind() {
            EventKind::Run => Self::Run,
            EventKind::Stopped if event.node.is_none() => Self::Halt,
            EventKind::Stopped if event.node.as_ref() == owner => Self::OwnerDisabled,
            // It belongs to the restart, which is open already.
            EventKind::Moving if event.is_planned_restart() => return None,
            EventKind::Moving if matches!(event.why, Reason::Unreached { .. }) => Self::LeavesUnreachableNode,
            EventKind::Moving => Self::Switchover,
            EventKind::TakenOver => Self::TakenOver,
            EventKind::Unowned => Self::Unowned,
            EventKind::Assigned => Self::Assigned,
            EventKind::Moved => Self::Moved,
            EventKind::Released => Self::Released,
            EventKind::Failed => Self::Failed,
            EventKind::Held => Self::Held,
            EventKind::Starting => Self::Owner(OwnerReport::Starting),
            EventKind::Running => Self::Owner(OwnerReport::Running),
            EventKind::Stopping => Self::Owner(OwnerReport::Stopping),
            EventKind::Report => Self::Owner(OwnerReport::Steps),
            EventKind::EveryNodeStarting => Self::EveryNodeStarting,
            EventKind::EveryNodeUnhealthy => Self::EveryNodeUnhealthy,
            EventKind::EveryNodeHealthy => Self::EveryNodeHealthy,
            EventKind::Promoting if let Some(Detail::Writes(writes)) = event.detail => Self::Promoted(writes),
            EventKind::Defined => Self::Defined,
            EventKind::Restored => Self::Restored,
            EventKind::Deleted => Self::Deleted,
            _ => return None,
        })
    }
}

/// The owner before an event, if the event names it. The events of its assignment may be older than those that are read.
pub(super) fn previous_owner(event: &Event) -> Option<&NodeName> {
    match (event.stored_kind(), &event.why) {
        (EventKind::Unowned, _) => event.node.as_ref(),
        (
            EventKind::TakenOver | EventKind::Moving,
            Reason::Silent { owner, .. }
            | Reason::Unheard { owner, .. }
            | Reason::Leaves { owner, .. }
            | Reason::Unreached { owner, .. }
            | Reason::Home { owner, .. }
            | Reason::Asked { from: owner, .. },
        ) => Some(owner),
        _ => None,
    }
}
