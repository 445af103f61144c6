//! Lists TCP connections.
//!
//! Also destroys the sockets of an address, so that their peers get a reset instead of waiting for a timeout.
//!
//! Listening sockets are kept: a program must continue to accept connections after its address is restarted in place.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::DefaultMessage;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags};
use netlink_packet_sock_diag::{SOCK_DIAG_BY_FAMILY, SockDiagDestroy, SockDiagMessage};
use nix::errno::Errno;

use super::NetlinkError;
use super::socket::{KernelMessage, Protocol, Socket};

const FAMILIES: [u8; 2] = [2, 10]; // AF_INET, AF_INET6
const TCP: u8 = 6;
const UDP: u8 = 17;

/// What [`destroy_sockets`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Destroyed {
    /// Sockets destroyed.
    pub count: usize,
    /// Sockets the kernel refused to destroy.
    pub refused: usize,
}

/// An address, and the index of the interface to which its sockets are bound, or 0 for any.
pub(crate) type Scoped = (IpAddr, u32);

/// [`destroy_sockets`] for addresses that may be link-local.
pub(crate) fn destroy_scoped_sockets(of: &[Scoped]) -> Result<Destroyed, NetlinkError> {
    let mut socket = Socket::open(Protocol::SockDiag)?;
    let mut done = Destroyed::default();
    let mut found: Vec<(u8, InetResponse)> = Vec::new();
    found.extend(every_tcp(&mut socket)?.into_iter().map(|listed| (TCP, listed)));
    for family in FAMILIES {
        found.extend(every_udp(&mut socket, family)?.into_iter().map(|listed| (UDP, listed)));
    }
    for (protocol, listed) in found {
        let family = listed.header.family;
        let id = listed.header.socket_id;
        let address = id.source_address.to_canonical();
        if !of.contains(&(address, 0)) && !of.contains(&(address, id.interface_id)) {
            continue;
        }
        let message =
            SockDiagDestroy::new(SockDiagMessage::InetRequest(request(family, protocol, StateFlags::all(), id)));
        match socket.request("destroy a socket", message, 0) {
            Ok(()) => done.count += 1,
            // The socket has been closed since the listing.
            Err(e) if e.refusal() == Some(Errno::ENOENT) => {}
            Err(e) if e.refusal() == Some(Errno::EOPNOTSUPP) && done.count == 0 => return Err(e),
            Err(_) => done.refused += 1,
        }
    }
    Ok(done)
}

/// Visits the local and the remote end of every TCP connection whose peer may still wait for data.
pub(crate) fn each_connection(visit: impl FnMut(SocketAddr, SocketAddr)) -> Result<(), NetlinkError> {
    let states = StateFlags::ESTABLISHED | StateFlags::CLOSE_WAIT | StateFlags::FIN_WAIT1 | StateFlags::LAST_ACK;
    let visit = RefCell::new(visit);
    Socket::open(Protocol::SockDiag)?.dump_as("list sockets", &tcp_request(states), |message| {
        if let Some((local, remote)) = endpoints(message.payload) {
            visit.borrow_mut()(local, remote);
        }
        Vec::<()>::new()
    })?;
    Ok(())
}

/// Reads only the addresses of a `struct inet_diag_msg`, because this runs for every socket once a second.
fn endpoints(message: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    let is_ipv4 = *message.first()? == FAMILIES[0];
    let endpoint = |port_at: usize, address_at: usize| {
        let port = u16::from_be_bytes(*message.get(port_at..)?.first_chunk()?);
        let bytes = message.get(address_at..)?;
        let address = if is_ipv4 {
            IpAddr::from(*bytes.first_chunk::<4>()?)
        } else {
            IpAddr::from(*bytes.first_chunk::<16>()?).to_canonical()
        };
        Some(SocketAddr::new(address, port))
    };
    endpoint(4, 8).zip(endpoint(6, 24))
}

/// The socket states that have a connection.
fn connected() -> StateFlags {
    StateFlags::all() - StateFlags::LISTEN - StateFlags::CLOSE - StateFlags::TIME_WAIT
}

/// Lists both address families in one request. Each request walks the kernel's whole hash table, which takes
/// milliseconds even with few sockets.
fn every_tcp(socket: &mut Socket) -> Result<Vec<InetResponse>, NetlinkError> {
    socket.dump_as("list sockets", &tcp_request(connected()), |message| read(message).into_iter().collect())
}

fn every_udp(socket: &mut Socket, family: u8) -> Result<Vec<InetResponse>, NetlinkError> {
    let any = if family == FAMILIES[0] { SocketId::new_v4() } else { SocketId::new_v6() };
    let ask = SockDiagMessage::InetRequest(request(family, UDP, connected(), any));
    socket.dump_as("list sockets", &ask, |message| read(message).into_iter().collect())
}

/// Parses a reply to either request format. The replies differ only in their message type.
fn read(message: &KernelMessage<'_>) -> Option<InetResponse> {
    match (KernelMessage { kind: SOCK_DIAG_BY_FAMILY, ..*message }).value()? {
        SockDiagMessage::InetResponse(response) => Some(*response),
        SockDiagMessage::InetRequest(_) | SockDiagMessage::UnixRequest(_) | SockDiagMessage::UnixResponse(_) => None,
    }
}

/// The legacy request `TCPDIAG_GETSOCK` (`struct inet_diag_req`), which covers all address families.
fn tcp_request(states: StateFlags) -> DefaultMessage {
    const TCPDIAG_GETSOCK: u16 = 18;
    const REQUEST_BYTES: usize = 60;
    const STATES_AT: usize = 52;
    let mut request = vec![0; REQUEST_BYTES];
    request[STATES_AT..STATES_AT + 4].copy_from_slice(&states.bits().to_ne_bytes());
    DefaultMessage::new(TCPDIAG_GETSOCK, request)
}

fn request(family: u8, protocol: u8, states: StateFlags, socket_id: SocketId) -> InetRequest {
    InetRequest { family, protocol, extensions: ExtensionFlags::empty(), states, socket_id }
}
