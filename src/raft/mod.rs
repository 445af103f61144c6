//! Raft consensus, built on openraft: the durable store, state machine, network adapter and membership.
//!
//! No openraft type leaves this module. The code is generic over `AsyncRuntime` so that the simulator can run it.
//!
//! - [`consensus`]: the entry point, to start Raft, read and follow the state, and shut down.
//! - [`propose`]: commands and linearizable reads. [`members`]: membership. `leadership`: transfers and elections.
//! - [`peers`]: the interface for outgoing RPC. `service`: incoming RPC. `arrival`: receives snapshots.
//! - [`compact`]: snapshots and log compaction. [`status`] and [`fit`]: status and health.
//! - [`standalone`]: builds the store of a one-node cluster from the log of a node that is forced standalone.
//! - `takeover`: makes this node the only voter of a pair.
//! - `bind`: implementations of openraft's traits.
//! - [`applied`] and [`feed`]: the replicated state, and its changes in log order.
//! - `commit_mark`: persists the commit index. `reverted`: followers that have lost acknowledged entries.
//! - [`watched`]: recent key/value changes, for watchers.
//! - [`record`]: Raft records as stored and sent. [`wire`]: RPC messages.
//! - [`store`]: the durable store.

pub mod applied;
mod arrival;
mod bind;
mod commit_mark;
pub mod compact;
pub mod consensus;
pub mod feed;
pub mod fit;
mod leadership;
pub mod members;
pub mod peers;
pub mod propose;
pub mod record;
mod reverted;
mod service;
pub mod standalone;
pub mod status;
pub mod store;
mod takeover;
pub mod watched;

pub use bind::wire;
pub use consensus::{Consensus, DiskTime, Failure, Options, StartError, create_store, create_store_on, identity};
pub use feed::Changes;
pub use fit::Unfit;
pub use members::MembersError;
pub(crate) use members::PROMOTE_LAG;
pub use peers::{PeerCall, PeerError, PeerService, Peers};
pub use propose::{Committed, ProposeError, ReadError};
pub(crate) use standalone::{LogEnd, create_standalone};
pub use status::{LeadershipWatch, PeerProgress, RaftStatus, Role};
pub use store::identity::Identity;
pub use store::load::OpenError;
pub use watched::{KvChange, Watch, WatchEnd};
