//! A snapshot of this node's unreplicated state, published by the event loop.

use std::sync::{Arc, Mutex, PoisonError};

use super::keeper::ObservedLoss;
use crate::api::local::{LivePackage, Local};
use crate::engine::scheduling::planner::Note;
use crate::engine::{SessionId, VoterTime};

#[derive(Clone, Debug, Default)]
pub(crate) struct Published {
    /// For `status`.
    pub(crate) local: Local,
    /// Why packages that should run are not running. Set only on the leader.
    pub(crate) notes: Vec<Note>,
    /// Why a cluster change is pending. Set only on the leader.
    pub(crate) waits: Option<String>,
    /// In two-node mode, since when the peer has been due for fencing, and a warning about it.
    pub(crate) peer_overdue: Option<VoterTime>,
    pub(crate) peer_warning: Option<String>,
    /// Clients may be unable to reach this node, which therefore lets its peer fence first.
    pub(crate) has_network_fault: bool,
    /// This node's state disk is stalled, and it owns packages that are all healthy.
    pub(crate) outlasts_stall: bool,
    /// The peer says the same of itself, and is therefore not fenced.
    pub(crate) spares_peer: bool,
    /// The peer also runs as the only voter.
    pub(crate) is_split: bool,
    /// See [`LocalFacts`](crate::api::local::LocalFacts).
    pub(crate) registered: Option<SessionId>,
    pub(crate) live: Vec<LivePackage>,
    pub(crate) is_keeper_lost: bool,
    /// The last time that this node had no quorum.
    pub(crate) quorum_loss: Option<ObservedLoss>,
}

/// A shared handle to the latest snapshot.
#[derive(Clone, Default)]
pub(crate) struct LocalView(Arc<Mutex<Published>>);

impl LocalView {
    pub(crate) fn get(&self) -> Published {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn quorum_loss(&self) -> Option<ObservedLoss> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).quorum_loss.clone()
    }

    pub(crate) fn set_peer_overdue(&self, since: VoterTime) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).peer_overdue = Some(since);
    }

    pub(crate) fn set(&self, published: Published) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = published;
    }
}
