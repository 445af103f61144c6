//! The operating system, and nowhere else.
//!
//! - [`block`], [`mounts`]: block devices and what is mounted of them.
//! - [`clock`]: the one place that reads clocks.
//! - [`sched`]: real-time scheduling, locked memory, protection from the OOM killer, and their reset for programs.
//! - [`process`]: processes held by descriptor, so that a number that was used again is never signalled.
//! - `procfs`: facts about other processes. `containment`: whether the lease would end all processes of a resource.
//! - [`kill_timer`]: a kernel timer that kills its own process at an absolute time.
//! - [`timed`]: a packet socket that a kernel timer takes away from its thread.
//! - [`inherited`]: descriptors that outlast an exec.
//! - [`own_files`]: files and directories made with their mode, and refused where others could change them.
//! - [`packets`]: local sockets that keep message boundaries and carry descriptors and process ids.
//! - [`shared_port`]: what a node says to who holds a port for it and for others.
//! - [`keeper_link`]: the agent's link to its keeper, and starting one.
//! - [`needs`]: whether a package finds here what it takes for granted.
//! - [`users`]: users and groups by name or number.
//! - [`netlink`]: links, addresses, nftables, sockets of an address.
//! - [`pr`]: persistent reservations of block devices.
//! - [`pressure`]: what processes here wait for.
//! - [`systemd`]: what the service manager is told, without ever waiting for it. [`units`]: its services.
//! - [`fence_agent`]: fence agents, bounded in time and output.
//! - [`watchdog`]: the machine's watchdog device.
//! - [`arp`], [`nd`]: probes and announcements of an address, as bytes.
//! - [`tap`]: the packet socket that carries them.

pub mod arp;
pub mod block;
pub mod clock;
pub(crate) mod containment;
pub mod fence_agent;
pub mod inherited;
pub mod keeper_link;
pub mod kill_timer;
pub mod mounts;
pub mod nd;
pub mod needs;
pub mod netlink;
pub mod own_files;
pub mod packets;
pub mod pr;
pub mod pressure;
pub mod process;
pub(crate) mod procfs;
pub mod sched;
pub mod shared_port;
pub mod stalls;
pub mod systemd;
pub mod tap;
pub mod timed;
pub mod units;
pub mod users;
pub mod watchdog;
