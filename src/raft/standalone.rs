//! Support for force-standalone (docs/guides/standalone.md): applies this node's entire log, and creates the store of a
//! one-node cluster from the resulting state.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, PoisonError};

use openraft::AsyncRuntime;

use super::applied::AppliedState;
use super::consensus::Consensus;
use super::peers::Peers;
use super::record::{LogMark, Member, Membership, Vote};
use super::store::Chosen;
use super::store::disk::Disk;
use super::store::identity::{Identity, create_with};
use super::store::load::OpenError;
use super::store::snapshot::{Snapshot, SnapshotHead};
use crate::engine::State;

/// The position of a node's log. A later change shows that a leader has been in contact since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogEnd {
    last: Option<LogMark>,
    applied: Option<LogMark>,
    /// The highest term that this node has seen.
    pub(super) term: u64,
}

impl LogEnd {
    /// Whether nothing was written or applied between the two positions. The term is ignored, because this node's own
    /// election attempts raise it.
    pub(crate) fn is_where(&self, other: &LogEnd) -> bool {
        (self.last, self.applied) == (other.last, other.applied)
    }
}

impl<Rt: AsyncRuntime, P: Peers> Consensus<Rt, P> {
    /// The current position of this node's log.
    ///
    /// # Errors
    /// When the store has failed.
    pub(crate) fn log_end(&self) -> io::Result<LogEnd> {
        let log = &self.inner.log;
        let last = log.last();
        let term = log.vote()?.map_or(0, |vote| vote.term);
        Ok(LogEnd { last, applied: self.last_applied(), term: term.max(last.map_or(0, |last| last.term)) })
    }

    /// The state after applying the entire local log, as if this node had been elected. It includes trailing entries
    /// that are not known to be committed.
    ///
    /// # Errors
    /// When the store has failed.
    pub fn whole_log(&self) -> io::Result<Arc<State>> {
        Ok(self.apply_whole_log()?.state)
    }

    /// [`Self::whole_log`] with the newest membership.
    pub(crate) fn apply_whole_log(&self) -> io::Result<AppliedState> {
        let mut all = self.inner.shared.applied.read().unwrap_or_else(PoisonError::into_inner).clone();
        let first = all.head.last.map_or(0, |last| last.index + 1);
        for (index, record) in (first..).zip(self.inner.log.records(first..u64::MAX)?) {
            if record.mark.index != index {
                return Err(io::Error::other("a snapshot is being installed"));
            }
            all.apply(&self.inner.shared.rules, record.mark, &record.payload);
        }
        Ok(all)
    }
}

/// Creates the store of a one-node cluster that starts from `state` in a new term.
///
/// # Errors
/// As for [`super::create_store`].
pub(crate) fn create_standalone(
    dir: &Path,
    identity: Identity,
    state: Arc<State>,
    address: SocketAddr,
    end: LogEnd,
    disk: Arc<dyn Disk>,
) -> Result<(), OpenError> {
    let term = end.term + 1;
    let mark = LogMark { term, index: state.applied.0 };
    let membership =
        Membership { configs: vec![[identity.node].into()], members: [(identity.node, Member { address })].into() };
    let head = SnapshotHead { last: Some(mark), membership_at: Some(mark), membership };
    let vote = Vote { term, node: identity.node, committed: false };
    create_with::<Chosen>(dir, identity, disk, Some((Snapshot { head, state }, vote)))
}
