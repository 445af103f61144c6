//! Networking: certificates, TLS, RPC between nodes, HTTP transport and authenticated datagrams.
//!
//! A node uses one port number: TCP for all TLS services, and UDP for datagrams between keepers.
//!
//! - `identity`: the cluster CA, and node and client certificates.
//! - `tls`: peer authentication and service selection.
//! - `frame`: length-prefixed frames. `peers`: RPC between members.
//! - `sockets`: TCP socket options. `socket_path`: Unix socket paths and detection of stale sockets.
//! - `listener`: the TCP listener. `admitted`: checks that an API caller is still authorized. `http`: client and server.
//! - `token`: join tokens. `join`: the join protocol. `introduction`: obtains a join token with a shared secret.
//! - `datagram`: encodes and authenticates keeper messages, without I/O.
//! - `link_probe`: probes of the networks between members.
//! - `port`: the source of connections and datagrams, which may be a port shared between witnesses.
//! - `vacant`: checks that the node's ports are free. `only_here`: detects addresses that other nodes cannot reach.
//! - `refusals`: rate-limited logging of rejected connections. `source_limit`: connection limits per address.
//! - `health`: TCP and HTTP health checks.
//! - `random`: cryptographically secure random numbers.

mod admitted;
pub mod datagram;
pub mod frame;
pub mod health;
pub mod http;
pub mod identity;
pub mod introduction;
pub mod join;
pub(crate) mod link_probe;
pub mod listener;
pub(crate) mod only_here;
#[cfg(test)]
mod own_process;
pub mod peers;
pub mod port;
pub(crate) mod presence;
pub mod random;
pub mod refusals;
pub mod removed;
pub(crate) mod socket_path;
mod sockets;
mod source_limit;
pub mod tls;
pub mod token;
pub(crate) mod vacant;
