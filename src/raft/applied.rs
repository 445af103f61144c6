//! The result of applying the log on this node: the replicated state and the Raft membership.

use std::sync::Arc;

use super::record::{LogMark, Membership, Payload};
use super::store::snapshot::{Snapshot, SnapshotHead};
use crate::engine::apply::apply_under;
use crate::engine::lease::Rules;
use crate::engine::{Applied, LogIndex, State, apply_blank, apply_membership};

/// The state as of the last applied entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The replicated state, shared copy-on-write with snapshots.
    pub state: Arc<State>,
    /// The last applied entry and the membership.
    pub head: SnapshotHead,
}

impl AppliedState {
    /// Applies one entry. Returns the proposer's reply, the facts for keepers and the changed keys for watchers.
    pub fn apply(&mut self, rules: &Rules, mark: LogMark, payload: &Payload) -> Applied {
        self.head.last = Some(mark);
        let state = Arc::make_mut(&mut self.state);
        let index = LogIndex(mark.index);
        match payload {
            Payload::Blank => {
                apply_blank(state, index);
                Applied::done()
            }
            Payload::Command(entry) => apply_under(rules, state, index, entry),
            Payload::Membership(membership) => {
                self.head.membership_at = Some(mark);
                self.head.membership = membership.clone();
                apply_membership(state, index, membership.voters())
            }
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot { head: self.head.clone(), state: self.state.clone() }
    }

    pub fn membership(&self) -> &Membership {
        &self.head.membership
    }
}

impl From<Snapshot> for AppliedState {
    fn from(snapshot: Snapshot) -> Self {
        Self { state: snapshot.state, head: snapshot.head }
    }
}
