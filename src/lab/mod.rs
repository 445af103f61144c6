//! The lab: clusters of nodes and one client in Linux namespaces on this machine, for `pkgctl demo` and the tests.
//!
//! Built from Rust alone (clone, setns, mount, rtnetlink, nfnetlink): no `ip`, `nft` or shell is needed at run time.
//! As root it creates no user namespace, because the kernel refuses SCHED_FIFO inside one; as another user it creates
//! one, and everything works but real-time scheduling.
//!
//! Where namespaces are denied, the demo builds a loopback lab: each node is the process tree below its init, and network
//! faults are refused.
//!
//! Components:
//! - [`Lab`] is the handle that a test or the demo holds. It changes no namespace of its own process.
//! - `testbed` is a separate process (`pkgctl lab-bed`) that runs in the bridge's namespaces, controlled by [`Lab`].
//!   It exits when the control socket closes for any reason, which stops all nodes.
//! - `init` is pid 1 of every node (`pkgctl lab-init`): it starts the node's command and restarts it, as systemd would.
//! - `line` (`pkgctl lab-line`) simulates a high-latency link.
//! - `enter` (`pkgctl lab-enter`) runs a command inside a node.
//! - `program` (`pkgctl demo-program`) is what a package runs in the lab; it records heartbeats in a shared map.
//! - `probe` (`pkgctl lab-observe`) is the outside client; [`Observer`] drives it.
//! - [`WaitingClients`] hold connections open across a fault, and measure when they end.
//! - `unleased` (`pkgctl lab-unleased`) is a node that does not enforce leases, to test split-brain detection.
//! - [`demo`] (`pkgctl demo`) injects faults into a real cluster and reports the downtime.
//! - [`Crowd`] creates many packages. [`SharedDisk`] is storage that all nodes see.
//! - [`Database`] is a replicated PostgreSQL, and [`Writer`] (`pkgctl lab-writer`) is its outside client.
//! - [`Stalls`] measures how long the machine itself stalled.
//! - [`verdict`] computes outages and split-brain time from probes and heartbeats, without I/O.
//!
//! Design:
//! - A separate, single-threaded process owns the namespaces, because a threaded process cannot create a user namespace
//!   and PDEATHSIG follows the forking thread.
//! - Partitions and packet loss are nftables chains on bridge ports, which need no root and leave the carrier up.
//! - Split-brain is detected from heartbeats that the programs record, because a client may see only one of two nodes
//!   that hold an address.

mod beats;
mod bridge;
mod crowd;
mod cut;
mod database;
pub mod demo;
mod disk;
mod enter;
mod freeze;
mod handle;
mod init;
mod line;
mod link;
mod lock;
mod loopback;
mod moment;
mod netlink;
mod node;
mod observer;
mod order;
mod probe;
mod process;
mod program;
mod spec;
mod stalls;
mod testbed;
mod unleased;
mod userns;
pub mod verdict;
mod waiting;
mod writer;

pub use beats::{Life, read_lives};
pub use crowd::{Crowd, Roll};
pub use database::Database;
pub use disk::SharedDisk;
pub(crate) use enter::main as enter_main;
pub use handle::{Lab, LabError, Output};
pub(crate) use init::main as init_main;
pub(crate) use line::main as line_main;
pub use moment::{Moment, wait_until};
pub use observer::{Observer, Probe, ProbeResult};
pub use order::{Cable, Direction};
pub use probe::PROBE_EVERY;
pub(crate) use probe::main as observe_main;
pub use process::NodeProcess;
pub use program::DemoReply;
pub(crate) use program::main as program_main;
pub use spec::{CLIENT, LabNode, LabSpec, floating_address};
pub use stalls::Stalls;
pub(crate) use testbed::main as testbed_main;
pub(crate) use unleased::main as unleased_main;
pub use waiting::{WaitingClients, WaitingOutcome};
pub(crate) use writer::main as writer_main;
pub use writer::{Acknowledged, Writer};
