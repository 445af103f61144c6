//! Services whose primary waits for one acknowledgement from any replica (R25).
//!
//! Only one replica, the *acknowledger*, is a member. The others are *spares*: they are stale, and follow asynchronously.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{CopyId, Group, SyncState};
use crate::engine::NodeId;
use crate::engine::scheduling::placement::{eligible, no_link, no_ping, stays};
use crate::package::Failback;

/// Where the primary can ask another copy for its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OtherCopy {
    pub id: CopyId,
    pub address: SocketAddr,
}

impl Group<'_> {
    /// The replica that is joining or in sync, if the service has only one.
    pub(crate) fn acknowledger(self) -> Option<NodeId> {
        if !self.capabilities.has_one_acknowledger {
            return None;
        }
        let primary = self.stored.claim?.node;
        self.members().find(|node| *node != primary)
    }

    /// Whether the copy is stale only because another replica acknowledges.
    pub(crate) fn is_spare(self, node: NodeId) -> bool {
        self.copy(node).state == SyncState::Stale && self.acknowledger().is_some() && self.could_acknowledge(node)
    }

    fn could_acknowledge(self, node: NodeId) -> bool {
        let follows = self.stored.reports.get(&node).is_some_and(|it| it.is_following && it.problem.is_none());
        follows && self.is_up(node) && self.runs_copy(node) && !self.is_going_down(node)
    }

    /// Whether a stale copy that follows the primary may propose to join.
    pub(super) fn has_vacancy_for(self, node: NodeId) -> bool {
        let is_reserved = self.history().successor.is_some_and(|other| other != node && self.could_acknowledge(other));
        self.acknowledger().is_none() && !is_reserved
    }

    /// A spare that should replace the acknowledger, because the package could not move there, or fails back to the spare.
    pub(super) fn better_acknowledger(self) -> Option<NodeId> {
        let current = self.acknowledger()?;
        let is_candidate = |node: &NodeId| self.is_spare(*node) && self.could_own(*node);
        if !self.could_own(current) {
            return self.listed().find(is_candidate);
        }
        let fails_back = self.entry.definition.constraints.failback != Failback::Manual;
        if !fails_back || self.history().successor == Some(current) {
            return None;
        }
        self.listed().next().filter(is_candidate)
    }

    /// Whether the package could start on this node if its copy were in sync.
    pub(crate) fn could_own(self, node: NodeId) -> bool {
        let Self { state, entry, .. } = self;
        stays(state, node).is_ok()
            && !state.maintenance.nodes.contains_key(&node)
            && state.nodes.get(&node).is_some_and(|it| eligible(entry, &it.name).is_ok())
            && no_link(state, entry, node).or_else(|| no_ping(state, entry, node)).is_none()
    }

    /// Such a primary does not learn how far its replicas are, and has to ask them.
    pub(super) fn copies_to_ask(self, me: NodeId) -> Vec<OtherCopy> {
        if !self.capabilities.has_one_acknowledger {
            return Vec::new();
        }
        let locate = |node: NodeId| {
            let port = self.stored.reports.get(&node)?.port?;
            let address = SocketAddr::new(self.state.nodes.get(&node)?.address.ip(), port);
            Some(OtherCopy { id: self.content(node).id()?, address })
        };
        self.listed().filter(|node| *node != me && self.is_up(*node)).filter_map(locate).collect()
    }
}
