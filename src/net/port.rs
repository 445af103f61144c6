//! The source of a node's connections and datagrams: its own sockets, or the process that holds a shared port.

use std::io;
use std::net::SocketAddr;

use async_channel::{Receiver, Sender};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::sockets;

/// Channels to and from a shared port. Forwarding stops when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Shared {
    /// Accepted connections and their peer addresses.
    pub connections: Receiver<(TcpStream, SocketAddr)>,
    /// Datagrams, each with its sender.
    pub datagrams: Receiver<(Vec<u8>, SocketAddr)>,
    /// Outgoing datagrams and their destinations.
    pub to_send: Sender<(Vec<u8>, SocketAddr)>,
}

/// Binds a TCP listener and a UDP socket to the same address.
///
/// # Errors
/// The protocol that could not be bound, and the cause.
pub fn both(address: SocketAddr, backlog: u32) -> Result<(TcpListener, UdpSocket), (&'static str, io::Error)> {
    let tcp = sockets::listen(address, backlog).map_err(|e| ("tcp", e))?;
    let udp = std::net::UdpSocket::bind(address).and_then(|socket| {
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    });
    Ok((tcp, udp.map_err(|e| ("udp", e))?))
}

/// Where connections come from.
#[derive(Debug)]
pub(super) enum Connections {
    Own(TcpListener),
    Shared(Shared),
}

/// Where datagrams come from and go out.
#[derive(Debug)]
pub(super) enum Datagrams {
    Own(UdpSocket),
    Shared(Shared),
}

impl Connections {
    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Connections::Own(listener) => listener.accept().await,
            Connections::Shared(shared) => shared.connections.recv().await.map_err(|_| holder_exited()),
        }
    }
}

impl Datagrams {
    /// Receives a datagram, truncated to the buffer's size.
    pub(super) async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        match self {
            Datagrams::Own(socket) => socket.recv_from(buffer).await,
            Datagrams::Shared(shared) => {
                let (bytes, from) = shared.datagrams.recv().await.map_err(|_| holder_exited())?;
                let length = bytes.len().min(buffer.len());
                buffer[..length].copy_from_slice(&bytes[..length]);
                Ok((length, from))
            }
        }
    }

    pub(super) async fn send_to(&self, bytes: &[u8], to: SocketAddr) -> io::Result<()> {
        match self {
            Datagrams::Own(socket) => socket.send_to(bytes, to).await.map(drop),
            Datagrams::Shared(shared) => shared.to_send.send((bytes.to_vec(), to)).await.map_err(|_| holder_exited()),
        }
    }
}

fn holder_exited() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the witness process that holds this node's port has exited")
}
