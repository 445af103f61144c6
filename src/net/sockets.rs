//! TCP sockets and their options: small writes are sent immediately, and connections to unresponsive nodes fail within
//! seconds.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// How long sent bytes may stay unacknowledged. Retransmissions back off to many seconds during a partition, so a new
/// connection recovers faster afterwards.
const UNACKED_MAX: Duration = Duration::from_secs(5);
/// The keepalive interval. A connection is closed after [`PROBES`] unanswered probes.
const PROBE_EVERY: Duration = Duration::from_secs(2);
const PROBES: u32 = 3;

fn of_family(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// Listens with SO_REUSEADDR, because a join or a previous agent may have just used the port, and with IP_FREEBIND,
/// because a link or DHCP lease may provide the address later.
pub fn listen(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = of_family(address)?;
    socket.set_reuseaddr(true)?;
    match address {
        SocketAddr::V4(_) => SockRef::from(&socket).set_freebind_v4(true)?,
        SocketAddr::V6(_) => SockRef::from(&socket).set_freebind_v6(true)?,
    }
    socket.bind(address)?;
    socket.listen(backlog)
}

/// Connects, optionally from a given source address.
pub async fn connect(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = of_family(to)?;
    if let Some(from) = from {
        socket.bind(SocketAddr::new(from, 0))?;
    }
    socket.connect(to).await
}

/// Sets TCP_NODELAY, the user timeout and keepalive.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(Some(UNACKED_MAX))?;
    let probes = TcpKeepalive::new().with_time(PROBE_EVERY).with_interval(PROBE_EVERY).with_retries(PROBES);
    socket.set_tcp_keepalive(&probes)
}
