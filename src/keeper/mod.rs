//! The keeper: the per-node process that enforces the lease. It renews this node's lease, votes on the leases of other
//! nodes, and runs programs, floating addresses and storage on the agent's behalf. It arms deadlines in the kernel, so that
//! programs are killed and addresses blocked before the lease expires, even if the keeper itself stalls.
//!
//! - [`core`]: all keeper decisions, as a state machine without I/O.
//! - [`daemon`]: the event loop and I/O around the core.
//! - [`leash`]: the process, one per resource that runs code, that kills the resource when the lease expires.
//! - [`fork_server`]: the leash launcher, which starts leashes and holds their shared deadline.
//! - [`guard`]: computes the timeouts of the nftables elements that keep floating addresses reachable, without I/O.
//! - [`ip`]: the worker that adds, guards and removes floating addresses.
//! - [`storage`]: reserves LUNs, activates volume groups and mounts filesystems in helper processes.
//! - [`mod@unit`]: binds systemd services to the lease.
//!
//! The messages exchanged with the agent are defined in `keeper_protocol`.

pub mod core;
pub mod daemon;
pub(crate) mod fork_server;
pub mod guard;
pub mod ip;
pub mod leash;
pub mod storage;
pub mod unit;
