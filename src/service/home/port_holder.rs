//! Shares one TCP and UDP port among several local nodes, each in a different cluster.
//!
//! Datagrams are routed by their cluster ID, and connections by the name in the TLS ClientHello. Join probes go to the
//! one node that is currently joining. A connection is only peeked at, so its node receives it with no bytes consumed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use crate::cli::exit::Failed;
use crate::engine::ClusterId;
use crate::host::own_files;
use crate::host::packets::{PacketListener, Packets, watched};
use crate::host::shared_port::{NodeEnd, ToHolder, ToNode};
use crate::net::datagram::{self, JOINER};
use crate::net::join::is_probe;
use crate::net::port;
use crate::net::refusals::{Refusals, TELL_REMOVED_EVERY as TELL_EVERY};
use crate::net::tls::Hello;

/// How long a new connection may take to send its ClientHello.
const HELLO_TIME_MAX: Duration = Duration::from_secs(5);
/// Polling interval for the rare ClientHello that arrives in several segments.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest ClientHello that is parsed. pkgctl's have about 300 bytes.
const HELLO_MAX_BYTES: usize = 4 << 10;
/// The maximum number of connections that have not yet sent a ClientHello.
const PENDING_CONNECTIONS_MAX: usize = 256;
const BACKLOG: u32 = 256;
/// Delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type End = Arc<AsyncFd<NodeEnd>>;

/// The shared port, and the control socket to which the nodes connect.
pub(super) struct PortHolder {
    tcp: TcpListener,
    udp: Arc<UdpSocket>,
    control: AsyncFd<PacketListener>,
    path: PathBuf,
    nodes: Arc<Nodes>,
    refusals: Refusals,
}

/// The routing table, and the lock that serializes joins.
#[derive(Default)]
struct Nodes {
    routes: Mutex<Routes>,
    joining: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct Routes {
    /// Agents by the TLS server name of their cluster.
    agents: BTreeMap<String, End>,
    keepers: BTreeMap<ClusterId, End>,
    joiner: Option<End>,
}

impl PortHolder {
    /// Binds the port and the control socket. Must be called within a tokio runtime.
    pub(super) fn bind(address: SocketAddr, path: PathBuf) -> Result<Self, Failed> {
        let (tcp, udp) = port::both(address, BACKLOG).map_err(|(protocol, why)| {
            Failed::rejected(format!(
                "cannot listen on {protocol} {address}: {why}. Cluster members reach this witness on that port; `ss \
                 -lntup 'sport = :{}'` shows which process is using it; nothing was started",
                address.port()
            ))
        })?;
        let control =
            bind_control(&path).map_err(|e| Failed::usage(format!("cannot listen on {}: {e}", path.display())))?;
        Ok(Self { tcp, udp: Arc::new(udp), control, path, nodes: Arc::default(), refusals: Refusals::default() })
    }

    /// Forwards traffic until the future is dropped.
    pub(super) async fn run(&self) {
        // The loops are independent, so datagrams keep flowing while `accept` fails.
        tokio::join!(self.connections(), self.datagrams(), self.nodes());
    }

    async fn connections(&self) {
        let mut open = JoinSet::new();
        let mut tell = interval(TELL_EVERY);
        loop {
            tokio::select! {
                            accepted = self.tcp.accept() => match accepted {
                                Ok((stream, from)) if open.len() < PENDING_CONNECTIONS_MAX => {
            let nodes = self.nodes.clone();
            let refusals = self.refusals.clone();
                                    open.spawn(async move {
                                        if let Err(why) = nodes.route_connection(stream, from).await {
                                            refusals.add(from, &format!("a connection was dropped: {why}"));
                                        }
                                    }.boxed());
                                }
                                Ok((_, from)) => self.refusals.add(from, "a connection was dropped: too many idle connections"),
                                Err(e) => {
                                    tracing::warn!("cannot accept a connection: {e}; retrying");
                                    sleep(ACCEPT_PAUSE).await;
                                }
                            },
                            _ = tell.tick() => self.refusals.tell(TELL_EVERY),
                            Some(_) = open.join_next() => {}
                        }
        }
    }

    async fn datagrams(&self) {
        let mut buffer = [0; datagram::MAX_BYTES + 1];
        loop {
            // An error only reports that an earlier datagram was undeliverable.
            if let Ok((length, from)) = self.udp.recv_from(&mut buffer).await {
                self.nodes.route_datagram(&buffer[..length], from);
            }
        }
    }

    async fn nodes(&self) {
        loop {
            let connected = next_node(&self.control).await;
            tokio::spawn(self.nodes.clone().serve_node(connected, self.udp.clone()));
        }
    }
}

impl Drop for PortHolder {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Binds the socket in a private directory. An existing socket is stale, because this process holds the directory lock.
fn bind_control(path: &Path) -> io::Result<AsyncFd<PacketListener>> {
    own_files::dir(path.parent().unwrap_or(path), 0o700)?;
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        Ok(()) | Err(_) => {}
    }
    watched(PacketListener::bind(path)?)
}

async fn next_node(control: &AsyncFd<PacketListener>) -> Packets {
    loop {
        match control.async_io(Interest::READABLE, |control| control.accept().map_err(io::Error::from)).await {
            Ok(packets) => return packets,
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// A node's next message, or `None` if it has exited or uses an incompatible protocol.
async fn next(end: &AsyncFd<NodeEnd>) -> Option<ToHolder> {
    end.async_io(Interest::READABLE, |end| end.receive().map_err(io::Error::from)).await.ok().flatten()
}

impl Nodes {
    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes a connection to its destination node.
    async fn route_connection(&self, stream: TcpStream, from: SocketAddr) -> Result<(), String> {
        let asked = timeout(HELLO_TIME_MAX, peek_hello(&stream)).await;
        let asked = asked.map_err(|_| format!("the peer sent nothing within {HELLO_TIME_MAX:?}"))?;
        let end = self.routes().destination(&asked.map_err(|e| e.to_string())?)?;
        let stream = stream.into_std().map_err(|e| e.to_string())?;
        let handed = end.get_ref().tell(&ToNode::Connection { from }, Some(stream.into()));
        handed.map_err(|errno| format!("cannot pass it to that cluster's witness node: {}", errno.desc()))
    }

    /// Forwards a datagram to its destination node, if there is one.
    fn route_datagram(&self, bytes: &[u8], from: SocketAddr) {
        let routes = self.routes();
        let end = match datagram::addressee(bytes) {
            Some((_, JOINER)) => routes.joiner.as_ref(),
            Some((cluster, _)) => routes.keepers.get(&cluster),
            None if is_probe(bytes) => routes.joiner.as_ref(),
            None => None,
        };
        if let Some(end) = end {
            // A failed send is ordinary packet loss.
            let _ = end.get_ref().tell(&ToNode::Datagram { from, bytes: bytes.to_vec() }, None);
        }
    }

    /// Serves a node's control connection until it closes.
    async fn serve_node(self: Arc<Self>, packets: Packets, udp: Arc<UdpSocket>) {
        let Ok(end) = watched(NodeEnd::new(packets)).map(Arc::new) else { return };
        let mut turn = None;
        match next(&end).await {
            Some(ToHolder::Connections { name }) => drop(self.routes().agents.insert(name, end.clone())),
            Some(ToHolder::Datagrams { cluster }) => drop(self.routes().keepers.insert(cluster, end.clone())),
            Some(ToHolder::Joining {}) => {
                turn = Some(self.joining.clone().lock_owned().await);
                self.routes().joiner = Some(end.clone());
            }
            Some(ToHolder::Send { .. }) | None => return,
        }
        let _ = end.get_ref().tell(&ToNode::Ready {}, None);
        while let Some(ToHolder::Send { to, bytes }) = next(&end).await {
            let _ = udp.try_send_to(&bytes, to);
        }
        self.routes().remove(&end);
        drop(turn);
    }
}

impl Routes {
    fn destination(&self, asked: &Hello) -> Result<End, String> {
        let end = match asked {
            Hello::Wants(Some(name)) => self.agents.get(name),
            // A client that names no cluster is unambiguous only if there is exactly one.
            Hello::Wants(None) if self.agents.len() == 1 => self.agents.values().next(),
            Hello::Other => self.joiner.as_ref(),
            Hello::Wants(None) | Hello::Begun => None,
        };
        end.cloned().ok_or_else(|| match asked {
            Hello::Wants(Some(name)) => format!("this machine is not a witness for the requested cluster, {name}"),
            Hello::Wants(None) => "the peer did not name a cluster that this witness serves".to_owned(),
            Hello::Other | Hello::Begun => "the peer does not speak TLS".to_owned(),
        })
    }

    /// Removes the routes to a closed connection, but not those that a successor has replaced.
    fn remove(&mut self, gone: &End) {
        let other = |end: &End| !Arc::ptr_eq(end, gone);
        self.agents.retain(|_, end| other(end));
        self.keepers.retain(|_, end| other(end));
        self.joiner = self.joiner.take().filter(other);
    }
}

/// Peeks at the start of a connection without consuming it.
async fn peek_hello(stream: &TcpStream) -> io::Result<Hello> {
    let mut buffer = [0; HELLO_MAX_BYTES];
    loop {
        let length = stream.peek(&mut buffer).await?;
        let begin = &buffer[..length];
        match if is_probe(begin) { Hello::Other } else { Hello::read(begin) } {
            _ if begin.is_empty() => return Err(io::ErrorKind::UnexpectedEof.into()),
            Hello::Begun if length < buffer.len() => sleep(POLL_INTERVAL).await,
            told => return Ok(told),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::oneshot;

    use super::*;
    use crate::engine::lease::Message;
    use crate::engine::model::state::DatagramKey;
    use crate::engine::{NodeId, Nonce};
    use crate::host::packets::watched;
    use crate::host::shared_port::{Arrived, SharedPort};
    use crate::net::tls::{Service, cluster_name, connect, join_client};

    const ONE: [u8; 32] = [1; 32];

    async fn is_ready(port: &AsyncFd<SharedPort>) {
        assert_matches!(arrives(port).await, Arrived::Ready);
    }

    async fn arrives(port: &AsyncFd<SharedPort>) -> Arrived {
        port.async_io(Interest::READABLE, |port| port.receive().map_err(io::Error::from)).await.unwrap().unwrap()
    }

    fn datagram_of(cluster: u64, to: NodeId) -> Vec<u8> {
        let keys = datagram::Keys::new(&[(1, DatagramKey([7; 32]))].into());
        datagram::seal(&keys, ClusterId(cluster), NodeId(9), to, &Message::Ping { nonce: Nonce(1) })
    }

    /// Starts a holder. Returns its address and a function that connects a node to it.
    async fn start_holder() -> (SocketAddr, impl Fn(&ToHolder) -> AsyncFd<SharedPort>, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let (tell, told) = oneshot::channel();
        let path = dir.path().join("port/sock");
        let way = path.clone();
        tokio::spawn(async move {
            let holder = loop {
                let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
                if let Ok(holder) = PortHolder::bind(free, path.clone()) {
                    break holder;
                }
            };
            tell.send(holder.tcp.local_addr().unwrap()).unwrap();
            holder.run().await;
        });
        let address = told.await.unwrap();
        (address, move |wanted: &ToHolder| watched(SharedPort::open(&way, wanted).unwrap()).unwrap(), dir)
    }

    #[tokio::test]
    async fn datagrams_are_routed_by_cluster_and_probes_go_to_the_joiner() {
        let (address, open, _dir) = start_holder().await;
        let [one, two] = [1, 2].map(|cluster| open(&ToHolder::Datagrams { cluster: ClusterId(cluster) }));
        let joiner = open(&ToHolder::Joining {});
        for port in [&one, &two, &joiner] {
            is_ready(port).await;
        }
        let next = open(&ToHolder::Joining {});
        let peer = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let probe = b"PKGJ0123456789012345".to_vec();
        let sent = [datagram_of(3, NodeId(1)), datagram_of(2, NodeId(1)), datagram_of(1, NodeId(1)), probe.clone()];
        for bytes in &sent {
            peer.send_to(bytes, address).await.unwrap();
        }
        peer.send_to(&datagram_of(4, JOINER), address).await.unwrap();
        for (port, expected) in
            [(&two, &sent[1]), (&one, &sent[2]), (&joiner, &probe), (&joiner, &datagram_of(4, JOINER))]
        {
            let Arrived::Datagram(bytes, from) = arrives(port).await else { panic!("no datagram") };
            assert_eq!((&bytes, from), (expected, peer.local_addr().unwrap()));
        }

        // A node's datagrams are sent from the shared port.
        two.get_ref().send_to(b"answer", peer.local_addr().unwrap()).unwrap();
        let mut buffer = [0; 9];
        assert_eq!(peer.recv_from(&mut buffer).await.unwrap(), (6, address));

        // Joins are serialized.
        drop(joiner);
        is_ready(&next).await;
    }

    #[tokio::test]
    async fn connection_is_routed_by_cluster_name_with_no_bytes_consumed() {
        let (address, open, _dir) = start_holder().await;
        let agent = open(&ToHolder::Connections { name: cluster_name(&ONE) });
        let joiner = open(&ToHolder::Joining {});
        is_ready(&agent).await;
        is_ready(&joiner).await;

        let hello = TcpStream::connect(address).await.unwrap();
        let here = hello.local_addr().unwrap();
        let handshake = tokio::spawn(async move { connect(&join_client(ONE).unwrap(), Service::Join, hello).await });
        let Arrived::Connection(stream, from) = arrives(&agent).await else { panic!("no connection") };
        assert_eq!(from, here);
        let mut first = [0];
        TcpStream::from_std(stream).unwrap().read_exact(&mut first).await.unwrap();
        assert_eq!(first, [22], "a handshake's first byte");
        assert!(handshake.await.unwrap().is_err(), "nobody answered");

        // Only the first segment of a probe has arrived.
        let mut probe = TcpStream::connect(address).await.unwrap();
        probe.write_all(b"PKGJ").await.unwrap();
        assert_matches!(arrives(&joiner).await, Arrived::Connection(..));

        let other = TcpStream::connect(address).await.unwrap();
        let refused = connect(&join_client([2; 32]).unwrap(), Service::Join, other).await;
        assert!(refused.is_err(), "nobody here is of that cluster");
    }
}
