//! The protocol between nodes that share a port on one machine and the *holder*, the process that listens on it.
//!
//! Agent and keeper each connect to the holder's socket and subscribe with their first message. Connections are passed
//! as descriptors, so they keep their real peer address. Datagrams are relayed together with the peer's address.
//!
//! Connections therefore survive the process that holds the port.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::Path;

use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use super::packets::{OwnsDescriptor, Packet, Packets, Wait};
use crate::engine::ClusterId;
use crate::engine::base::codec;

/// Node to holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToHolder {
    /// Subscribes to connections for a cluster.
    Connections {
        /// The server name in the TLS ClientHello.
        name: String,
    },
    /// Subscribes to a cluster's datagrams.
    Datagrams { cluster: ClusterId },
    /// Subscribes to the reachability probes of a join. Only one node can join at a time.
    Joining {},
    /// Sends a datagram.
    Send {
        to: SocketAddr,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
}

/// Holder to node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToNode {
    /// The subscription is active.
    Ready {},
    /// A connection, whose descriptor is attached.
    Connection { from: SocketAddr },
    Datagram {
        from: SocketAddr,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
}

/// A message from the holder, combined with its descriptor.
#[derive(Debug)]
pub enum Arrived {
    /// The subscription is active.
    Ready,
    /// A non-blocking connection and its peer.
    Connection(TcpStream, SocketAddr),
    /// A datagram and its sender.
    Datagram(Vec<u8>, SocketAddr),
}

/// Whether the node uses a shared port: the link to the holder's socket exists, even if the holder is not running.
pub fn is_held(way: &Path) -> bool {
    way.symlink_metadata().is_ok()
}

/// A node's connection to the holder. Only connecting can block, briefly, if many nodes connect simultaneously.
#[derive(Debug)]
pub(crate) struct SharedPort(Packets);

impl SharedPort {
    /// Connects to the holder and subscribes.
    ///
    /// # Errors
    /// No holder listens at `path`.
    pub fn open(path: &Path, wanted: &ToHolder) -> io::Result<Self> {
        let port = Self(Packets::connect(path)?);
        port.0.send(&codec::encode(wanted), &[], None, Wait::No)?;
        Ok(port)
    }

    /// Sends a datagram.
    ///
    /// # Errors
    /// The send failed, and the datagram is lost.
    pub fn send_to(&self, bytes: &[u8], to: SocketAddr) -> Result<(), Errno> {
        let send = ToHolder::Send { to, bytes: bytes.to_vec() };
        self.0.send(&codec::encode(&send), &[], None, Wait::No)
    }

    /// The next message, or `None` if the holder has exited.
    ///
    /// # Errors
    /// EAGAIN if no message is queued, or EPROTO if it is malformed.
    pub fn receive(&self) -> Result<Option<Arrived>, Errno> {
        let Some(Packet { bytes, fds, .. }) = self.0.receive(Wait::No)? else { return Ok(None) };
        let said = codec::decode(&bytes).map_err(|_| Errno::EPROTO)?;
        let arrived = match (said, fds.into_iter().next()) {
            (ToNode::Ready {}, _) => Arrived::Ready,
            (ToNode::Datagram { from, bytes }, _) => Arrived::Datagram(bytes, from),
            (ToNode::Connection { from }, Some(fd)) => Arrived::Connection(fd.into(), from),
            (ToNode::Connection { .. }, None) => return Err(Errno::EPROTO),
        };
        Ok(Some(arrived))
    }
}

impl AsFd for SharedPort {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for SharedPort {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

// SAFETY: both are a `Packets` that is never replaced.
unsafe impl OwnsDescriptor for SharedPort {}
unsafe impl OwnsDescriptor for NodeEnd {}

/// The holder's connection to a node.
#[derive(Debug)]
pub(crate) struct NodeEnd(Packets);

impl NodeEnd {
    pub fn new(packets: Packets) -> Self {
        Self(packets)
    }

    /// The next message, or `None` if the node has disconnected.
    ///
    /// # Errors
    /// EAGAIN if no message is queued, or EPROTO if it is malformed.
    pub fn receive(&self) -> Result<Option<ToHolder>, Errno> {
        let Some(packet) = self.0.receive(Wait::No)? else { return Ok(None) };
        codec::decode(&packet.bytes).map(Some).map_err(|_| Errno::EPROTO)
    }

    /// Sends a message to the node, optionally with a connection's descriptor.
    ///
    /// # Errors
    /// EAGAIN if the node's queue is full. The message and the connection are then lost.
    pub fn tell(&self, said: &ToNode, connection: Option<OwnedFd>) -> Result<(), Errno> {
        let fds: Vec<BorrowedFd<'_>> = connection.iter().map(AsFd::as_fd).collect();
        self.0.send(&codec::encode(said), &fds, None, Wait::No)
    }
}

impl AsRawFd for NodeEnd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use nix::poll::{PollFd, PollFlags, poll};

    use super::super::packets::PacketListener;
    use super::*;

    #[test]
    fn connections_and_datagrams_keep_their_peer_address() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sock");
        let holder = PacketListener::bind(&path).unwrap();
        assert_eq!(holder.accept().unwrap_err(), Errno::EAGAIN);
        let wanted = ToHolder::Datagrams { cluster: ClusterId(u64::MAX) };
        let node = SharedPort::open(&path, &wanted).unwrap();
        let end = NodeEnd::new(holder.accept().unwrap());
        assert_eq!(end.receive(), Ok(Some(wanted)));
        assert_eq!(end.receive(), Err(Errno::EAGAIN));

        let there: SocketAddr = "[fd00::1]:7420".parse().unwrap();
        node.send_to(&[0, 255], there).unwrap();
        assert_eq!(end.receive(), Ok(Some(ToHolder::Send { to: there, bytes: vec![0, 255] })));
        end.tell(&ToNode::Datagram { from: there, bytes: vec![7; 1400] }, None).unwrap();
        let Ok(Some(Arrived::Datagram(bytes, from))) = node.receive() else { panic!("no datagram") };
        assert_eq!((bytes.len(), from), (1400, there));

        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(tcp.local_addr().unwrap()).unwrap();
        let (accepted, from) = tcp.accept().unwrap();
        end.tell(&ToNode::Connection { from }, Some(accepted.into())).unwrap();
        let Ok(Some(Arrived::Connection(mut stream, said))) = node.receive() else { panic!("no connection") };
        assert_eq!((said, stream.peer_addr().unwrap()), (from, from));
        client.write_all(b"x").unwrap();
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();

        drop(end);
        // A child that another test has just forked keeps the socket open until it executes.
        poll(&mut [PollFd::new(node.as_fd(), PollFlags::POLLIN)], 60_000_u16).unwrap();
        assert!(node.receive().unwrap().is_none(), "the holder has ended");
    }

    #[test]
    fn a_malformed_message_is_a_protocol_error() {
        let (ours, theirs) = Packets::pair().unwrap();
        ours.send(b"\x01nonsense", &[], None, Wait::No).unwrap();
        assert_eq!(NodeEnd::new(theirs).receive(), Err(Errno::EPROTO));
    }
}
