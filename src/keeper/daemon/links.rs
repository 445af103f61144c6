//! Exchanges datagrams with other keepers, over one socket per network or through the process that holds a shared port.
//! A datagram that cannot be sent immediately is dropped: the protocol tolerates loss, but the loop must not block.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;

use itertools::Itertools;
use socket2::{Domain, Protocol, Socket, Type};

use crate::engine::lease::Message;
use crate::engine::network::links::source_link;
use crate::engine::{ClusterId, NodeId};
use crate::host::shared_port::{Arrived, SharedPort, ToHolder, is_held};
use crate::keeper_protocol::Configuration;
use crate::net::datagram::{self, Dropped, Drops, JOINER, Keys, MAX_BYTES};

/// The links of this node.
#[derive(Debug, Default)]
pub struct Links {
    known: Option<Known>,
    sockets: Vec<Link>,
    drops: Drops,
    /// The value of `drops` when it was last logged.
    logged_drops: Drops,
    /// The last drop, and where it came from.
    dropped: Option<(Dropped, SocketAddr)>,
    /// Where the last datagram came from, for answers to nodes without an id.
    last: Option<(usize, SocketAddr)>,
    /// The Unix socket of the shared port's holder, if there is one.
    shared_port: PathBuf,
    /// Whether this node has ever had a shared port.
    is_shared: bool,
}

#[derive(Debug)]
struct Known {
    cluster: ClusterId,
    node: NodeId,
    keys: Keys,
    peers: BTreeMap<NodeId, Vec<SocketAddr>>,
}

#[derive(Debug)]
struct Link {
    address: SocketAddr,
    /// None while the address cannot be bound.
    socket: Option<Port>,
}

/// The port of a link.
#[derive(Debug)]
enum Port {
    Own(UdpSocket),
    /// Another process holds the port for several nodes.
    Shared(SharedPort),
}

impl AsFd for Port {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Port::Own(socket) => socket.as_fd(),
            Port::Shared(port) => port.as_fd(),
        }
    }
}

/// The result of reading from a port.
enum Read {
    Nothing,
    /// An ICMP error for an earlier send, or another message that is not a datagram.
    Refusal,
    /// A datagram's length and sender.
    Datagram(usize, SocketAddr),
    /// The shared port's holder has exited.
    Over,
}

impl Port {
    fn send_to(&self, bytes: &[u8], to: SocketAddr) {
        // A send error is equivalent to packet loss.
        match self {
            Port::Own(socket) => drop(socket.send_to(bytes, to)),
            Port::Shared(port) => drop(port.send_to(bytes, to)),
        }
    }

    fn read(&self, buffer: &mut [u8]) -> Read {
        match self {
            Port::Own(socket) => match socket.recv_from(buffer) {
                Ok((length, from)) => Read::Datagram(length, from),
                Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => Read::Refusal,
                Err(_) => Read::Nothing,
            },
            Port::Shared(port) => match port.receive() {
                Ok(Some(Arrived::Datagram(bytes, from))) => {
                    let length = bytes.len().min(buffer.len());
                    buffer[..length].copy_from_slice(&bytes[..length]);
                    Read::Datagram(length, from)
                }
                Ok(Some(Arrived::Ready | Arrived::Connection(..))) => Read::Refusal,
                Ok(None) => Read::Over,
                Err(_) => Read::Nothing,
            },
        }
    }
}

impl Links {
    /// `shared_port` is the socket of the process that holds the `listen` port, if that port is shared.
    pub fn new(shared_port: PathBuf) -> Self {
        Self { shared_port, ..Self::default() }
    }

    /// Applies the node's identity, keys and peers. Returns whether the local addresses changed.
    pub fn configure(&mut self, new: Configuration) -> bool {
        let mine = new.peers.get(&new.node).cloned().unwrap_or_default();
        let Configuration { cluster, node, keys, sealing_key, peers, .. } = new;
        self.known = Some(Known { cluster, node, keys: Keys::new(&keys).sealing(sealing_key), peers });
        if self.sockets.iter().map(|link| link.address).eq(mine.iter().copied()) {
            return false;
        }
        // An address that stays keeps its socket, so that no renewal is lost.
        let mut old = std::mem::take(&mut self.sockets);
        for address in mine {
            let socket = old.iter_mut().find(|link| link.address == address).and_then(|link| link.socket.take());
            self.sockets.push(Link { address, socket });
        }
        self.last = None;
        true
    }

    /// Binds the unbound addresses exclusively (rule 9), and returns the failures.
    pub fn bind(&mut self) -> Vec<(SocketAddr, io::Error)> {
        let mut failed = Vec::new();
        let cluster = self.known.as_ref().map(|known| known.cluster);
        self.is_shared |= is_held(&self.shared_port);
        let shared = if self.is_shared { cluster } else { None };
        for (number, link) in self.sockets.iter_mut().enumerate().filter(|(_, link)| link.socket.is_none()) {
            let port = match shared {
                Some(cluster) if number == 0 => {
                    SharedPort::open(&self.shared_port, &ToHolder::Datagrams { cluster }).map(Port::Shared)
                }
                Some(_) | None => bind(link.address).map(Port::Own),
            };
            match port {
                Ok(port) => link.socket = Some(port),
                Err(why) => failed.push((link.address, why)),
            }
        }
        failed
    }

    /// Whether an address is still to be bound.
    pub(crate) fn wants_to_bind(&self) -> bool {
        self.sockets.iter().any(|link| link.socket.is_none())
    }

    /// Whether the path to the shared port was removed, which leaves this keeper unreachable.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_shared && !is_held(&self.shared_port)
    }

    /// The number of links, including unbound ones.
    pub fn count(&self) -> usize {
        self.sockets.len()
    }

    /// The bound sockets with their link numbers.
    pub fn sockets(&self) -> impl Iterator<Item = (usize, BorrowedFd<'_>)> {
        self.sockets.iter().enumerate().filter_map(|(n, link)| link.socket.as_ref().map(|s| (n, s.as_fd())))
    }

    /// Sends one copy over every link.
    pub fn send(&self, to: NodeId, message: &Message) {
        let Some(known) = &self.known else { return };
        let sealed = datagram::seal(&known.keys, known.cluster, known.node, to, message);
        if sealed.is_empty() {
            return;
        }
        if to == JOINER {
            if let Some((number, address)) = self.last {
                self.send_from(number, address, &sealed);
            }
            return;
        }
        let Some((listen, links)) = known.peers.get(&to).and_then(|all| all.split_first()) else { return };
        self.send_from(0, *listen, &sealed);
        let own = known.peers.get(&known.node).and_then(|all| all.get(1..)).unwrap_or_default();
        for (at, address) in links.iter().enumerate() {
            // Nodes can list different networks, in any order. One without a matching link sends from `listen`.
            let number = source_link(own, links, at).map_or(0, |source| source + 1);
            self.send_from(number, *address, &sealed);
        }
    }

    /// Sends over link `number`, or else over the first link of the destination's address family.
    fn send_from(&self, number: usize, to: SocketAddr, bytes: &[u8]) {
        let own = self.sockets.get(number);
        let able = own.filter(|link| link.address.is_ipv4() == to.is_ipv4());
        let able = able.or_else(|| self.sockets.iter().find(|link| link.address.is_ipv4() == to.is_ipv4()));
        if let Some(port) = able.and_then(|link| link.socket.as_ref()) {
            port.send_to(bytes, to);
        }
    }

    /// Reads at most one datagram, valid or not, so that the caller's limit also bounds a flood of invalid ones.
    pub fn receive(&mut self, number: usize) -> Received {
        let Some(link) = self.sockets.get_mut(number) else { return Received::Nothing };
        let Some(port) = &link.socket else { return Received::Nothing };
        // The extra byte detects oversized datagrams.
        let mut buffer = [0; MAX_BYTES + 1];
        let (bytes, from) = match port.read(&mut buffer) {
            Read::Datagram(bytes, from) => (bytes, from),
            // More datagrams may be queued.
            Read::Refusal => return Received::Dropped,
            Read::Nothing => return Received::Nothing,
            Read::Over => {
                link.socket = None;
                return Received::Nothing;
            }
        };
        let Some(known) = &self.known else { return Received::Nothing };
        match datagram::open(&known.keys, known.cluster, known.node, &buffer[..bytes]) {
            Ok((node, message)) => {
                self.last = Some((number, from));
                Received::Message(node, message)
            }
            Err(why) => {
                self.drops.count(why);
                self.dropped = Some((why, from));
                Received::Dropped
            }
        }
    }

    /// A log line about the datagrams dropped since the last call.
    pub(crate) fn take_drop_report(&mut self) -> Option<String> {
        let new = self.drops.since(&self.logged_drops);
        if new.total() == 0 {
            return None;
        }
        let (why, from) = self.dropped?;
        self.logged_drops = self.drops;
        let each = new.counts().map(|(why, count)| format!("{count} {why}")).join(", ");
        Some(format!(
            "{} datagrams were dropped ({each}), {} since the keeper started; the last was from {from}: {why}",
            new.total(),
            self.drops.total()
        ))
    }
}

/// The result of [`Links::receive`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    Nothing,
    /// An invalid datagram or an error notification.
    Dropped,
    /// An authenticated message and its sender.
    Message(NodeId, Message),
}

/// Binds to `address`, even if its interface is not up yet.
fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM.cloexec(), Some(Protocol::UDP))?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => {
            socket.set_only_v6(true)?;
            socket.set_freebind_v6(true)?;
        }
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::atomic::{AtomicU16, Ordering};

    use super::*;
    use crate::engine::model::state::DatagramKey;
    use crate::engine::{LogIndex, Nonce, Profile};

    /// Unique loopback addresses: the host part contains the PID, and the ports are below the ephemeral range.
    fn addresses() -> Vec<SocketAddr> {
        static NEXT: AtomicU16 = AtomicU16::new(10_000);
        let [_, a, b, c] = std::process::id().to_be_bytes();
        let address = || (Ipv4Addr::new(127, a, b, c), NEXT.fetch_add(1, Ordering::Relaxed)).into();
        std::iter::repeat_with(address).take(4).collect()
    }

    /// Two nodes with two links each, on loopback.
    fn pair() -> (Links, Links) {
        let addresses = addresses();
        let peers = BTreeMap::from([(NodeId(1), addresses[..2].to_vec()), (NodeId(2), addresses[2..].to_vec())]);
        let links = |node: u64| {
            let mut links = Links::default();
            let keys = [(1, DatagramKey([7; 32]))].into();
            let cluster = ClusterId(5);
            let profile = Profile::Default;
            let peers = peers.clone();
            let node = NodeId(node);
            let sealing_key = None;
            let keys_at = LogIndex(0);
            let devices = [].into();
            let told = Configuration { cluster, node, profile, keys, sealing_key, keys_at, peers, devices };
            links.configure(told);
            assert_eq!(links.bind().len(), 0);
            links
        };
        (links(1), links(2))
    }

    fn wait(links: &mut Links, number: usize) -> (NodeId, Message) {
        let mut fds = [nix::poll::PollFd::new(links.sockets().nth(number).unwrap().1, nix::poll::PollFlags::POLLIN)];
        nix::poll::poll(&mut fds, 5000u16).unwrap();
        loop {
            match links.receive(number) {
                Received::Message(from, message) => return (from, message),
                Received::Dropped => {}
                Received::Nothing => panic!("no datagram within five seconds"),
            }
        }
    }

    #[test]
    fn a_message_goes_over_every_link() {
        let (one, mut two) = pair();
        let ping = Message::Ping { nonce: Nonce(3) };
        one.send(NodeId(2), &ping);
        assert_eq!(wait(&mut two, 0), (NodeId(1), ping.clone()));
        assert_eq!(wait(&mut two, 1), (NodeId(1), ping));
    }

    #[test]
    fn a_change_of_links_keeps_the_other_sockets_and_their_datagrams() {
        let (one, mut two) = pair();
        let ping = Message::Ping { nonce: Nonce(3) };
        one.send(NodeId(2), &ping);
        let removed = two.sockets[1].address;
        assert!(two.configure(Configuration {
            cluster: ClusterId(5),
            node: NodeId(2),
            profile: Profile::Default,
            keys: [(1, DatagramKey([7; 32]))].into(),
            sealing_key: None,
            keys_at: LogIndex(0),
            peers: BTreeMap::from([(NodeId(2), vec![two.sockets[0].address])]),
            devices: [].into(),
        }));
        assert!(two.sockets.iter().all(|link| link.address != removed && link.socket.is_some()));
        assert_eq!(wait(&mut two, 0), (NodeId(1), ping));
    }

    #[test]
    fn invalid_datagrams_are_counted_and_skipped() {
        let (one, mut two) = pair();
        let to = two.sockets[0].address;
        let stranger = UdpSocket::bind("127.0.0.1:0").unwrap();
        for garbage in [&b""[..], b"PKGD", &[0x50; 1500], b"PKGD\x01\0\0\0\0\0\0\0\x05"] {
            stranger.send_to(garbage, to).unwrap();
        }
        one.send(NodeId(2), &Message::Ping { nonce: Nonce(3) });
        assert_eq!(wait(&mut two, 0).0, NodeId(1));
        assert_eq!(two.drops.total(), 4);
        let line = two.take_drop_report().unwrap();
        assert!(line.contains("4 datagrams were dropped (1 not a pkgctl datagram, 2 too short"), "{line}");
        assert_eq!(two.take_drop_report(), None, "it is told once");
    }

    #[test]
    fn each_call_consumes_only_one_invalid_datagram() {
        let (_one, mut two) = pair();
        let stranger = UdpSocket::bind("127.0.0.1:0").unwrap();
        for _ in 0..3 {
            stranger.send_to(b"PKGD", two.sockets[0].address).unwrap();
        }
        for taken in 1..=3 {
            assert_eq!(two.receive(0), Received::Dropped);
            assert_eq!(two.drops.total(), taken);
        }
        assert_eq!(two.receive(0), Received::Nothing);
    }

    /// Sends datagrams to node 2 and counts those that it accepts.
    fn taken(two: &mut Links, datagrams: &[Vec<u8>]) -> usize {
        let to = two.sockets[0].address;
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        for bytes in datagrams {
            sender.send_to(bytes, to).unwrap();
        }
        let received = datagrams.iter().map(|_| two.receive(0));
        received.filter(|received| matches!(received, Received::Message(..))).count()
    }

    #[test]
    fn reflected_redirected_and_foreign_datagrams_are_dropped_and_replayed_ones_left_to_the_rules() {
        let (one, mut two) = pair();
        let ping = Message::Ping { nonce: Nonce(3) };
        let keys = |secret| Keys::new(&[(1, DatagramKey([secret; 32]))].into());
        let sealed = |secret, cluster, from, to| datagram::seal(&keys(secret), ClusterId(cluster), from, to, &ping);
        let first = NodeId(1);
        let second = NodeId(2);
        let recorded = sealed(7, 5, first, second);
        let others = [
            sealed(7, 5, second, first),
            sealed(7, 5, first, NodeId(3)),
            sealed(7, 6, first, second),
            sealed(8, 5, first, second),
        ];
        assert_eq!(taken(&mut two, &others), 0, "reflected, for another voter, of another cluster, with another key");
        assert_eq!(
            taken(&mut two, &[recorded.clone(), recorded.clone()]),
            2,
            "told from new ones by the voter (rule 6a)"
        );
        let configured = |keys| Configuration {
            cluster: ClusterId(5),
            node: second,
            profile: Profile::Default,
            keys,
            sealing_key: None,
            keys_at: LogIndex(0),
            peers: BTreeMap::from([(second, vec![two.sockets[0].address])]),
            devices: [].into(),
        };
        let rotated = configured([(2, DatagramKey([9; 32]))].into());
        two.configure(rotated);
        two.bind();
        assert_eq!(taken(&mut two, &[recorded]), 0, "with its key gone, what was recorded under it is worth nothing");
        drop(one);
    }

    #[test]
    fn a_bound_port_cannot_be_bound_again() {
        let (one, _two) = pair();
        let error = bind(one.sockets[0].address).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse, "rule 9");
    }
}
