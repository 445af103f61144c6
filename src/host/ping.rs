//! Sends an ICMP echo request.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use etherparse::checksum::Sum16BitWords;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::timeout;

pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The message types of a request and its reply.
const ECHO_V4: (u8, u8) = (8, 0);
const ECHO_V6: (u8, u8) = (128, 129);

/// Whether the address answers within a second. `tag` distinguishes the reply from those to other requests.
pub(crate) async fn answers(address: IpAddr, tag: u64) -> bool {
    matches!(timeout(ANSWER_WITHIN, echo(address, tag)).await, Ok(Ok(())))
}

async fn echo(address: IpAddr, tag: u64) -> io::Result<()> {
    let (protocol, (request, reply)) =
        if address.is_ipv4() { (Protocol::ICMPV4, ECHO_V4) } else { (Protocol::ICMPV6, ECHO_V6) };
    let target = SocketAddr::new(address, 0);
    let socket = Socket::new(Domain::for_address(target), Type::RAW.nonblocking(), Some(protocol))?;
    socket.connect(&target.into())?;
    let socket = UdpSocket::from_std(socket.into())?;
    // The tag fills the identifier, the sequence number and the payload. For IPv6, the kernel replaces the checksum.
    let mut message = [&[request, 0, 0, 0], &tag.to_be_bytes()[..]].concat();
    let checksum = Sum16BitWords::new().add_slice(&message).ones_complement();
    message[2..4].copy_from_slice(&checksum.to_ne_bytes());
    socket.send(&message).await?;
    let mut buffer = [0; 128];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // IPv4 delivers its header in front of the message.
        let answer = &buffer[length.saturating_sub(message.len())..length];
        if answer.first() == Some(&reply) && answer.get(4..) == message.get(4..) {
            return Ok(());
        }
    }
}
