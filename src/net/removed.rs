//! The notification that a member sends when a removed node connects to it. Unlike other refusals, it is final.
//!
//! It can be trusted because the removed node chose the sender and verified its certificate. It never becomes stale,
//! because removals are log entries and node IDs are not reused (rule 18). A notification about another ID is ignored.

use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::identity::{Bearer, Subject};
use crate::engine::{ClusterId, LogIndex, NodeId};

/// Notifies a node of its removal from the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Removed {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The entry that removed the node, or a later one if the sender's log no longer has it.
    pub index: LogIndex,
}

impl Removed {
    /// The wire format. It is text, so that an older node displays it as an ordinary refusal.
    pub(crate) fn to_text(self) -> String {
        serde_json::to_string(&self).unwrap_or_default()
    }

    /// Parses a notification. Returns `None` unless it is about `bearer`.
    pub fn about(bearer: &Bearer, text: &[u8]) -> Option<Self> {
        let notification: Self = serde_json::from_slice(text).ok()?;
        let me = bearer.subject == Subject::Node(notification.node) && bearer.cluster == notification.cluster;
        // A node's ID is the index of the entry that added it, so its removal must come later.
        (me && notification.index.0 > notification.node.0).then_some(notification)
    }
}

/// Stores the first removal notification and wakes the tasks that wait for it.
#[derive(Debug, Default)]
pub(crate) struct RemovalNotice {
    notification: Mutex<Option<(Removed, NodeId)>>,
    arrived: Notify,
}

impl RemovalNotice {
    /// Records a notification from member `by`.
    pub fn tell(&self, removed: Removed, by: NodeId) {
        self.notification.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert((removed, by));
        self.arrived.notify_waiters();
    }

    /// Waits for a notification, and returns it with its sender.
    pub async fn heard(&self) -> (Removed, NodeId) {
        loop {
            let mut arrived = std::pin::pin!(self.arrived.notified());
            arrived.as_mut().enable();
            if let Some(received) = *self.notification.lock().unwrap_or_else(PoisonError::into_inner) {
                return received;
            }
            arrived.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bearer(cluster: u64, node: u64) -> Bearer {
        Bearer { cluster: ClusterId(cluster), subject: Subject::Node(NodeId(node)) }
    }

    #[test]
    fn only_a_notification_about_this_node_is_accepted() {
        let notification = Removed { cluster: ClusterId(7), node: NodeId(20), index: LogIndex(90) };
        let text = notification.to_text().into_bytes();
        assert_eq!(Removed::about(&bearer(7, 20), &text), Some(notification));
        assert_eq!(Removed::about(&bearer(7, 95), &text), None, "it has come back under a new id");
        assert_eq!(Removed::about(&bearer(8, 20), &text), None, "another cluster's");
        let early = Removed { index: LogIndex(19), ..notification };
        assert_eq!(Removed::about(&bearer(7, 20), early.to_text().as_bytes()), None);
        for cut in 0..text.len() {
            assert_eq!(Removed::about(&bearer(7, 20), &text[..cut]), None);
        }
    }

    #[tokio::test]
    async fn waiters_receive_the_first_notification() {
        let told = RemovalNotice::default();
        let first = Removed { cluster: ClusterId(7), node: NodeId(20), index: LogIndex(90) };
        let (received, ()) = tokio::join!(told.heard(), async { told.tell(first, NodeId(1)) });
        told.tell(Removed { index: LogIndex(95), ..first }, NodeId(2));
        assert_eq!((received, told.heard().await), ((first, NodeId(1)), (first, NodeId(1))));
    }
}
