//! A packet socket that receives claims for one address on one interface, and sends probes and announcements.
//!
//! During a probe it is bound to ETH_P_ALL, which sees packets before the guard's ingress hook drops them. A BPF filter
//! discards unrelated packets. Announcements use a [`TimedSocket`], so that a keeper that resumes after a freeze cannot
//! announce an address whose lease has expired (rule 23).

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};

use nix::errno::Errno;
use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, SockFilter, Socket, Type};

use super::timed::TimedSocket;
use super::{arp, nd};
use crate::engine::base::time::BootTime;

/// The receive buffer size. Claims are far shorter.
pub(super) const PACKET_BYTES: usize = 256;
/// The protocol number for a socket that receives nothing.
const NO_PROTOCOL: u16 = 0;
/// Ancillary loads of classic BPF: the packet's protocol, and its type (such as outgoing).
const AD_PROTOCOL: u32 = 0xffff_f000;
const AD_PACKET_TYPE: u32 = 0xffff_f004;
const PACKET_OUTGOING: u32 = 4;
/// Instructions of classic BPF.
pub(super) const LOAD_WORD: u16 = 0x20;
pub(super) const JUMP_IF_EQUAL: u16 = 0x15;
pub(super) const RETURN: u16 = 0x06;

/// An Ethernet address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mac(pub [u8; 6]);

pub const BROADCAST: Mac = Mac([0xff; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

/// A packet to send: everything but the Ethernet header, which the kernel writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Ethernet protocol number.
    pub ethertype: u16,
    pub to: Mac,
    /// The packet, starting at the network header.
    pub bytes: Vec<u8>,
}

/// Which claims a tap receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hears {
    /// All claims, including those that the guard drops. The BPF filter then runs on every packet of the interface.
    BeforeTheGuard,
    /// ARP claims that pass the guard, for use while the address is up. Nothing for IPv6, where finding claims would
    /// require examining every packet.
    Later,
}

/// A packet socket for one address on one interface.
#[derive(Debug)]
pub struct Tap {
    socket: Socket,
    index: u32,
    ip: IpAddr,
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Tap {
    /// Listens for claims of `ip` on an Ethernet interface.
    ///
    /// # Errors
    /// When the kernel refuses the socket (it needs CAP_NET_RAW) or the interface is gone.
    pub fn open(index: u32, ip: IpAddr, hears: Hears) -> io::Result<Self> {
        let ethertype = match (hears, ip) {
            (Hears::BeforeTheGuard, _) => u16::try_from(libc::ETH_P_ALL).unwrap_or(0),
            (Hears::Later, IpAddr::V4(_)) => arp::ETHERTYPE,
            (Hears::Later, IpAddr::V6(_)) => NO_PROTOCOL,
        };
        Self::bound(index, ip, ethertype)
    }

    /// A tap that only sends, and so costs nothing for the packets that the interface receives.
    pub(crate) fn sending(index: u32, ip: IpAddr) -> io::Result<Self> {
        Self::bound(index, ip, NO_PROTOCOL)
    }

    fn bound(index: u32, ip: IpAddr, ethertype: u16) -> io::Result<Self> {
        let filter = (ethertype != NO_PROTOCOL).then(|| filter(ip));
        let socket = packet_socket(index, ethertype, filter.as_deref())?;
        Ok(Self { socket, index, ip })
    }

    /// The interface's current hardware address. It is not cached, because bonds, bridges and virtual machines change
    /// theirs, and neighbours trust the latest announcement.
    fn mac(&self) -> io::Result<Mac> {
        let own = self.socket.local_addr()?;
        // SAFETY: a packet socket's address is a sockaddr_ll, for which the storage behind it has room and alignment.
        let link = unsafe { &*own.as_ptr().cast::<libc::sockaddr_ll>() };
        match link.sll_addr.first_chunk() {
            Some(mac) if link.sll_halen == 6 => Ok(Mac(*mac)),
            Some(_) | None => Err(io::ErrorKind::AddrNotAvailable.into()),
        }
    }

    /// The setting from which the kernel derives the Router flag of its own advertisements.
    fn forwards_ipv6(&self) -> bool {
        let Ok(name) = nix::net::if_::if_indextoname(self.index) else { return false };
        let path = format!("/proc/sys/net/ipv6/conf/{}/forwarding", name.to_string_lossy());
        std::fs::read_to_string(path).is_ok_and(|value| value.trim() != "0")
    }

    /// Sends the duplicate address probe.
    pub fn probe(&self) -> io::Result<()> {
        match self.ip {
            IpAddr::V4(ip) => self.send(&arp::probe(self.mac()?, ip)),
            IpAddr::V6(ip) => self.send(&nd::probe(ip)),
        }
    }

    /// Announces the address on the link, unless `until` has passed.
    ///
    /// # Errors
    /// As for [`TimedSocket::send_before`].
    pub fn announce(&self, sender: &mut TimedSocket, until: BootTime) -> io::Result<()> {
        let mac = self.mac()?;
        let frames = match self.ip {
            IpAddr::V4(ip) => arp::announcements(mac, ip).to_vec(),
            IpAddr::V6(ip) if self.forwards_ipv6() => vec![nd::router_announcement(mac, ip)],
            IpAddr::V6(ip) => vec![nd::announcement(mac, ip)],
        };
        sender.send_before(until, |socket| frames.iter().try_for_each(|frame| self.send_by(socket, frame)))
    }

    /// Reads up to `limit` queued packets and returns the first other host that claims the address. `is_ours`
    /// recognises this host's other interfaces, whose packets also arrive here if they are on the same network.
    ///
    /// # Errors
    /// When the interface is gone or down.
    pub fn claimant(&self, limit: usize, mut is_ours: impl FnMut(Mac) -> bool) -> io::Result<Option<Mac>> {
        for _ in 0..limit {
            let mut bytes = [0; PACKET_BYTES];
            let (length, from) = match self.receive(&mut bytes) {
                Ok(read) => read,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
                Err(e) => return Err(e),
            };
            let packet = bytes.get(..length).unwrap_or(&bytes);
            let claimant = match self.ip {
                IpAddr::V4(ip) => arp::claimant(packet, ip),
                IpAddr::V6(ip) => nd::claimant(packet, from, ip),
            };
            let Some(other) = claimant else { continue };
            if !self.is_own(other, from)? && !is_ours(other) {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    /// Whether a claim for `claimant`, in a frame that `from` sent, originates from this interface.
    pub(crate) fn is_own(&self, claimant: Mac, from: Mac) -> io::Result<bool> {
        self.mac().map(|own| claimant == own || from == own)
    }

    /// Sends any packet on the interface.
    pub fn send(&self, frame: &Frame) -> io::Result<()> {
        self.send_by(&self.socket, frame)
    }

    fn send_by(&self, socket: &Socket, frame: &Frame) -> io::Result<()> {
        socket.send_to(&frame.bytes, &address(self.index, frame.ethertype, frame.to)).map(|_| ())
    }

    fn receive(&self, bytes: &mut [u8; PACKET_BYTES]) -> io::Result<(usize, Mac)> {
        use nix::sys::socket::{LinkAddr, recvfrom};
        use std::os::fd::AsRawFd;
        let (length, from) =
            recvfrom::<LinkAddr>(self.socket.as_raw_fd(), bytes).map_err(|e: Errno| io::Error::from(e))?;
        Ok((length, Mac(from.and_then(|link| link.addr()).unwrap_or_default())))
    }
}

/// A non-blocking packet socket that is bound to an interface and a protocol.
pub(super) fn packet_socket(index: u32, ethertype: u16, filter: Option<&[SockFilter]>) -> io::Result<Socket> {
    // With protocol 0, nothing is received until the filter is attached and the socket is bound.
    let socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(Protocol::from(0)))?;
    socket.set_nonblocking(true)?;
    if let Some(filter) = filter {
        socket.attach_filter(filter)?;
    }
    socket.bind(&address(index, ethertype, Mac::default()))?;
    Ok(socket)
}

fn address(index: u32, ethertype: u16, to: Mac) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: a sockaddr_ll is smaller than a sockaddr_storage, and all its bit patterns are valid.
    let link = unsafe { storage.view_as::<libc::sockaddr_ll>() };
    link.sll_family = libc::AF_PACKET.cast_unsigned().try_into().unwrap_or(0);
    link.sll_protocol = ethertype.to_be();
    link.sll_ifindex = index.cast_signed();
    link.sll_halen = 6;
    link.sll_addr[..6].copy_from_slice(&to.0);
    let length = libc::socklen_t::try_from(size_of::<libc::sockaddr_ll>()).unwrap_or(0);
    // SAFETY: the storage holds an address of that family and length.
    unsafe { SockAddr::new(storage, length) }
}

/// A classic BPF filter that accepts only incoming claims for `ip`.
fn filter(ip: IpAddr) -> Vec<SockFilter> {
    let mut tests = vec![Test { width: Width::Half, offset: AD_PACKET_TYPE, value: PACKET_OUTGOING, wanted: false }];
    let mut must = |width, offset, value| tests.push(Test { width, offset, value, wanted: true });
    match ip {
        IpAddr::V4(ip) => {
            must(Width::Half, AD_PROTOCOL, u32::from(arp::ETHERTYPE));
            must(Width::Word, arp::SENDER_IP_OFFSET, ip.to_bits());
        }
        IpAddr::V6(ip) => {
            must(Width::Half, AD_PROTOCOL, u32::from(nd::ETHERTYPE));
            must(Width::Byte, nd::NEXT_HEADER_OFFSET, u32::from(nd::ICMPV6));
            must(Width::Byte, nd::TYPE_OFFSET, u32::from(nd::ADVERTISEMENT));
            for (word, offset) in ip.octets().as_chunks::<4>().0.iter().zip((nd::TARGET_OFFSET..).step_by(4)) {
                must(Width::Word, offset, u32::from_be_bytes(*word));
            }
        }
    }
    program(&tests)
}

/// Widths of classic BPF loads.
#[derive(Clone, Copy)]
enum Width {
    Byte,
    Half,
    Word,
}

struct Test {
    width: Width,
    offset: u32,
    value: u32,
    wanted: bool,
}

fn program(tests: &[Test]) -> Vec<SockFilter> {
    let mut program = Vec::new();
    for (at, test) in tests.iter().enumerate() {
        let load = match test.width {
            Width::Byte => 0x30,
            Width::Half => 0x28,
            Width::Word => LOAD_WORD,
        };
        // Jump over two instructions per remaining test and the accept, to reach the drop.
        let drop = u8::try_from(2 * (tests.len() - at - 1) + 1).unwrap_or(u8::MAX);
        let (if_equal, if_not) = if test.wanted { (0, drop) } else { (drop, 0) };
        program.push(SockFilter::new(load, 0, 0, test.offset));
        program.push(SockFilter::new(JUMP_IF_EQUAL, if_equal, if_not, test.value));
    }
    program.push(SockFilter::new(RETURN, 0, 0, u32::MAX));
    program.push(SockFilter::new(RETURN, 0, 0, 0));
    program
}
