//! A port that several nodes of one machine share: what a node says to the process that holds it, and hears from it.
//!
//! Agent and keeper each connect to the holder's socket and say first what is to be handed to them. Connections come as
//! descriptors, and so with their real other end; datagrams come and go with the address of theirs.
//!
//! Connections therefore survive the process that holds the port.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::Path;

use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use super::packets::{OwnsDescriptor, Packet, Packets, Wait};
use crate::engine::{ClusterId, codec};

/// Node to holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToHolder {
    /// Connections are for this node that ask for its cluster by this name.
    Connections {
        /// As it stands in their TLS hello.
        name: String,
    },
    /// Datagrams of this cluster are for this node.
    Datagrams {
        /// Which.
        cluster: ClusterId,
    },
    /// This node joins a cluster: what proves the port is for it. One node at a time does that.
    Joining {},
    /// A datagram of this node.
    Send {
        /// For whom.
        to: SocketAddr,
        /// As it is.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
}

/// Holder to node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToNode {
    /// From now on it is handed what it has asked for.
    Ready {},
    /// A connection; its descriptor comes with this.
    Connection {
        /// Whose.
        from: SocketAddr,
    },
    /// A datagram.
    Datagram {
        /// Whose.
        from: SocketAddr,
        /// As it is.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
}

/// What has come for a node.
#[derive(Debug)]
pub enum Arrived {
    /// From now on it is handed what it has asked for.
    Ready,
    /// A connection, which does not block.
    Connection(TcpStream, SocketAddr),
    /// A datagram.
    Datagram(Vec<u8>, SocketAddr),
}

/// Whether somebody holds a port for a node: there is a way to them, though they may not run now.
pub fn is_held(way: &Path) -> bool {
    way.symlink_metadata().is_ok()
}

/// A node's end. Nothing here waits but connecting, for a moment, where many do so at once.
#[derive(Debug)]
pub struct SharedPort(Packets);

impl SharedPort {
    /// Connects to the holder, and says what is to be handed over.
    ///
    /// # Errors
    /// Nobody holds the port there.
    pub fn open(path: &Path, wanted: &ToHolder) -> io::Result<Self> {
        let port = Self(Packets::connect(path)?);
        port.0.send(&codec::encode(wanted), &[], None, Wait::No)?;
        Ok(port)
    }

    /// Sends a datagram.
    ///
    /// # Errors
    /// As the kernel gives them; the datagram is lost then.
    pub fn send_to(&self, bytes: &[u8], to: SocketAddr) -> Result<(), Errno> {
        let send = ToHolder::Send { to, bytes: bytes.to_vec() };
        self.0.send(&codec::encode(&send), &[], None, Wait::No)
    }

    /// What has come next; none when the holder has ended.
    ///
    /// # Errors
    /// EAGAIN if nothing has come; EPROTO for what makes no sense.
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

/// The holder's end of a node.
#[derive(Debug)]
pub struct NodeEnd(Packets);

impl NodeEnd {
    /// Who has connected.
    pub fn new(packets: Packets) -> Self {
        Self(packets)
    }

    /// What the node says next; none when it has ended.
    ///
    /// # Errors
    /// EAGAIN if it has said nothing; EPROTO for what makes no sense.
    pub fn receive(&self) -> Result<Option<ToHolder>, Errno> {
        let Some(packet) = self.0.receive(Wait::No)? else { return Ok(None) };
        codec::decode(&packet.bytes).map(Some).map_err(|_| Errno::EPROTO)
    }

    /// Tells it something, and hands a connection over with it.
    ///
    /// # Errors
    /// EAGAIN if it does not read what it is told; what was to be handed over is lost then.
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

    use super::super::packets::PacketListener;
    use super::*;

    #[test]
    fn connections_and_datagrams_come_with_their_other_end() {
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
        assert!(node.receive().unwrap().is_none(), "the holder has ended");
    }

    #[test]
    fn what_makes_no_sense_is_told_apart() {
        let (ours, theirs) = Packets::pair().unwrap();
        ours.send(b"\x01nonsense", &[], None, Wait::No).unwrap();
        assert_eq!(NodeEnd::new(theirs).receive(), Err(Errno::EPROTO));
    }
}
