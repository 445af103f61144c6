//! The agent's channels to its keeper. The transport is `host::keeper_link` or the simulator.

use super::{FromKeeper, ToKeeper, Welcome};

/// An event on the link to the keeper.
#[derive(Clone, Debug)]
pub enum KeeperEvent {
    /// A connection was established. Carries the keeper's state.
    Attached(Box<Welcome>),
    /// The connection was lost and is being re-established. Pending operations have unknown outcomes.
    Detached,
    /// The keeper is not ready yet. Carries its startup status, if it has published one.
    Waits(Option<String>),
    /// A frame from the keeper.
    Said(Box<FromKeeper>),
}

/// The two ends of the link to this node's keeper.
#[derive(Clone, Debug)]
pub struct KeeperLink {
    /// Frames to the keeper. They are dropped while detached, because attaching resynchronizes all state.
    pub to: async_channel::Sender<ToKeeper>,
    /// Events from the keeper.
    pub from: async_channel::Receiver<KeeperEvent>,
}

impl KeeperLink {
    /// Closes the link permanently, for all clones.
    pub fn close(&self) {
        self.from.close();
        self.to.close();
    }
}
