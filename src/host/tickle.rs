//! Sends tickle ACKs; see `engine::network::connections`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use etherparse::TcpHeader;
use socket2::{Domain, Protocol, Socket, Type};

use crate::engine::network::connections::Connection;

/// The packets per call of [`send`]. Packets for a dead neighbour occupy their socket's buffer for seconds, so each
/// batch has its own socket and must fit into its buffer.
pub(crate) const BATCH: usize = 128;
/// Sequence and acknowledgement numbers. Any pair works without a firewall. Linux's connection tracking passes only numbers
/// that are behind the connection's own, which is true of one of these pairs.
pub(crate) const NUMBERS: [[u32; 2]; 4] = [[0, 0], [0, 1 << 31], [1 << 31, 0], [1 << 31, 1 << 31]];
const WINDOW: u16 = 1024;

/// Sends one tickle per connection and pair of numbers, without blocking. Returns the first error after trying them all.
pub(crate) fn send(from: IpAddr, connections: &[Connection], numbers: &[[u32; 2]]) -> io::Result<()> {
    let source = SocketAddr::new(from, 0);
    let socket = Socket::new(Domain::for_address(source), Type::RAW.nonblocking(), Some(Protocol::TCP))?;
    socket.bind(&source.into())?;
    let mut result = Ok(());
    for connection in connections {
        let client = SocketAddr::new(connection.client, 0).into();
        // The local firewall may refuse some of the pairs.
        let sent = numbers.iter().map(|pair| socket.send_to(&segment(from, connection, *pair), &client).map(drop));
        result = result.and(sent.reduce(Result::or).unwrap_or(Ok(())));
    }
    result
}

fn segment(from: IpAddr, connection: &Connection, [sequence, acknowledgement]: [u32; 2]) -> Vec<u8> {
    let mut header = TcpHeader::new(connection.local_port, connection.client_port, sequence, WINDOW);
    header.ack = true;
    header.acknowledgment_number = acknowledgement;
    // Zeros and the order of words do not affect the checksum, so the pseudo-header of IPv6 serves both families.
    let [source, destination] = [from, connection.client].map(|address| match address {
        IpAddr::V4(address) => address.to_ipv6_compatible().octets(),
        IpAddr::V6(address) => address.octets(),
    });
    header.checksum = header.calc_checksum_ipv6_raw(source, destination, &[]).expect("there is no payload");
    header.to_bytes().to_vec()
}
