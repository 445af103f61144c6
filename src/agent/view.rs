//! A snapshot of this node's unreplicated state, published by the event loop.

use std::sync::{Arc, Mutex, PoisonError};

use crate::api::local::{LivePackage, Local};
use crate::engine::planner::Note;
use crate::engine::{SessionId, VoterTime};

#[derive(Clone, Debug, Default)]
pub(super) struct Published {
    /// For `status`.
    pub(super) local: Local,
    /// Why packages that should run are not running. Set only on the leader.
    pub(super) notes: Vec<Note>,
    /// Why a cluster change is pending. Set only on the leader.
    pub(super) waits: Option<String>,
    /// In two-node mode, since when the peer has been due for fencing, and a warning about it.
    pub(super) peer_overdue: Option<VoterTime>,
    pub(super) peer_warning: Option<String>,
    /// The peer also runs as the only voter.
    pub(super) is_split: bool,
    /// See [`LocalFacts`](crate::api::local::LocalFacts).
    pub(super) registered: Option<SessionId>,
    pub(super) live: Vec<LivePackage>,
}

/// A shared handle to the latest snapshot.
#[derive(Clone, Default)]
pub(super) struct LocalView(Arc<Mutex<Published>>);

impl LocalView {
    pub(super) fn get(&self) -> Published {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, published: Published) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = published;
    }
}
