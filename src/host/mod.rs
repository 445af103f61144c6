//! Wrappers around the Linux interfaces that the agent and the keeper use.
//!
//! - [`block`], [`mounts`]: block devices and the mount table.
//! - `allocator`: keeps freed buffers from occupying memory.
//! - [`clock`]: reads the system clocks.
//! - [`sched`]: real-time scheduling, memory locking and OOM protection, and resetting them for child programs.
//! - [`process`]: pidfd handles, which prevent signalling a reused PID.
//! - `procfs`: information about other processes. `listeners`: the ports on which they accept clients.
//! - `write_events`: writes to files from outside the PID namespace.
//! - `containment`: checks that lease expiry would kill all processes of a resource.
//! - `loopback_demo`: recognizes the demo's nodes that run without namespaces.
//! - [`kill_timer`]: a kernel timer that kills its own process at an absolute time.
//! - `timed_log`: appends to a package's log, and records when.
//! - [`timed`]: a packet socket that a kernel timer disables at a deadline.
//! - [`inherited`]: file descriptors preserved across exec.
//! - [`own_files`]: creates files and directories with safe permissions, and rejects those that other users could modify.
//! - [`packets`]: Unix sockets that preserve message boundaries and pass file descriptors and PIDs.
//! - [`shared_port`]: the protocol between a node and a process that listens on one port for several nodes.
//! - [`keeper_link`]: connects the agent to its keeper, starting one if needed.
//! - `replica`: the connection to the controller of a replicated resource.
//! - [`needs`]: checks a package's prerequisites on this node.
//! - `inventory`: lists the files that packages use, for their comparison between nodes. `sync`: copies them.
//! - [`users`]: user and group lookup. `secrets`: reads secrets from files.
//! - [`netlink`]: interfaces, addresses, nftables, and the sockets bound to an address.
//! - `arp_ignore`: whether the node answers ARP for an address on `lo`.
//! - [`pr`]: persistent reservations on block devices.
//! - [`pressure`]: pressure stall information for CPU, I/O and memory.
//! - [`systemd`]: non-blocking service notifications. [`units`]: control of systemd services.
//! - `command`: runs a tool with time and output limits. [`fence_agent`]: runs a fence agent in that way.
//! - `uncontained`: runs hooks and `on_host` checks.
//! - `roll`: runs the command of `node roll`, and reboots.
//! - `running_hooks`: ends the hooks of a node's previous role.
//! - `health_port`, `leased_route`: the processes that advertise an owner to load balancers and routers.
//! - [`watchdog`]: the watchdog device.
//! - [`arp`], [`nd`]: encoding of address probes and announcements. [`tap`]: the packet socket that carries them.
//! - `arp_watch`: the packet socket that detects conflicts for addresses that are up.

pub(crate) mod allocator;
pub mod arp;
pub(crate) mod arp_ignore;
pub(crate) mod arp_watch;
pub mod block;
pub(crate) mod boot;
pub mod clock;
pub(crate) mod command;
pub(crate) mod containment;
pub mod fence_agent;
pub(crate) mod health_port;
pub mod inherited;
pub(crate) mod inventory;
pub(crate) mod keeper_link;
pub(crate) mod kill_timer;
pub(crate) mod killed;
pub(crate) mod leased_route;
pub(crate) mod listeners;
pub(crate) mod loopback_demo;
pub mod mounts;
pub mod nd;
pub mod needs;
pub(crate) mod neighbour;
pub mod netlink;
pub mod own_files;
pub(crate) mod packets;
pub(crate) mod ping;
pub mod pr;
pub(crate) mod pressure;
pub mod process;
pub(crate) mod procfs;
pub(crate) mod replica;
pub(crate) mod roll;
pub(crate) mod running_hooks;
pub mod sched;
pub(crate) mod secrets;
pub(crate) mod shared_port;
pub mod stalls;
pub(crate) mod sync;
pub(crate) mod systemd;
pub mod tap;
pub(crate) mod tickle;
pub mod timed;
pub(crate) mod timed_log;
pub(crate) mod uncontained;
pub mod units;
pub mod users;
pub(crate) mod uuid;
pub mod watchdog;
pub(crate) mod write_events;
