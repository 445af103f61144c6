//! Lists the sockets on which this host accepts clients, and finds the ones that belong to given processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use nix::unistd::Pid;

use crate::package::probe::{Listener, Protocol};

/// The states in `/proc/net` of a listening TCP socket and of an unconnected UDP socket.
const LISTEN: &str = "0A";
const UNCONNECTED: &str = "07";
/// The flags of a listening Unix socket.
const ACCEPTS_CONNECTIONS: &str = "00010000";
/// A server opens its ports early, in one of its first processes. The limits bound the cost for a busy one.
const PROCESSES_MAX: usize = 32;
const DESCRIPTORS_MAX: usize = 256;
const EPHEMERAL_MIN: u16 = 32768;

/// The host's listeners.
pub(crate) struct Listeners {
    /// Each listener with the inode of its socket.
    by_port: BTreeMap<u16, Vec<(Listener, u64)>>,
    /// Only those with a fixed port.
    fixed_by_inode: BTreeMap<u64, Listener>,
}

impl Listeners {
    pub(crate) fn read() -> Self {
        let mut all = Vec::new();
        for (table, protocol) in
            [("tcp", Protocol::Tcp), ("tcp6", Protocol::Tcp), ("udp", Protocol::Udp), ("udp6", Protocol::Udp)]
        {
            let Ok(file) = File::open(format!("/proc/net/{table}")) else { continue };
            for line in BufReader::new(file).lines().map_while(Result::ok).skip(1) {
                match parse(&line, protocol) {
                    Some(socket) => all.push(socket),
                    // The kernel lists the listeners first, and there can be many connections.
                    None if protocol == Protocol::Tcp => break,
                    None => {}
                }
            }
        }
        let ephemeral = ephemeral_ports();
        let mut listeners = Self { by_port: BTreeMap::new(), fixed_by_inode: BTreeMap::new() };
        for (listener, inode) in all {
            let port = listener.address.port();
            listeners.by_port.entry(port).or_default().push((listener, inode));
            if !ephemeral.contains(&port) {
                listeners.fixed_by_inode.insert(inode, listener);
            }
        }
        listeners
    }

    pub(crate) fn conflict_with(&self, wanted: Listener) -> bool {
        self.conflicting_inodes(wanted).next().is_some()
    }

    /// Whether a TCP socket listens on this address, or on the wildcard address of its family.
    pub(crate) fn accepts_tcp(&self, address: SocketAddr) -> bool {
        let mut on_port = self.by_port.get(&address.port()).into_iter().flatten();
        on_port.any(|(listener, _)| {
            let bound = listener.address.ip();
            let is_wildcard = bound.is_unspecified() && bound.is_ipv4() == address.is_ipv4();
            listener.protocol == Protocol::Tcp && (is_wildcard || bound == address.ip())
        })
    }

    fn conflicting_inodes(&self, wanted: Listener) -> impl Iterator<Item = u64> {
        let on_port = self.by_port.get(&wanted.address.port()).into_iter().flatten();
        on_port.filter(move |(other, _)| other.conflicts_with(wanted)).map(|(_, inode)| *inode)
    }

    /// The addresses on which a process accepts TCP connections, whatever their ports.
    pub(crate) fn tcp_addresses(&self, pid: Pid) -> Vec<SocketAddr> {
        let inodes: BTreeSet<u64> = sockets(pid).collect();
        let own = self.by_port.values().flatten().filter(|(_, inode)| inodes.contains(inode));
        own.filter(|(listener, _)| listener.protocol == Protocol::Tcp).map(|(listener, _)| listener.address).collect()
    }

    /// The fixed ports of these processes. One that they share with another process evidently causes no conflict.
    pub(crate) fn owned_by(&self, processes: &BTreeSet<Pid>) -> BTreeSet<Listener> {
        let inodes: BTreeSet<u64> = processes.iter().take(PROCESSES_MAX).flat_map(|pid| sockets(*pid)).collect();
        let own = inodes.iter().filter_map(|inode| self.fixed_by_inode.get(inode).copied());
        own.filter(|own| self.conflicting_inodes(*own).all(|inode| inodes.contains(&inode))).collect()
    }
}

/// The paths of the Unix sockets on which a process listens.
pub(crate) fn unix_paths(pid: Pid) -> Vec<String> {
    let inodes: BTreeSet<u64> = sockets(pid).collect();
    let table = fs::read("/proc/net/unix").unwrap_or_default();
    let path_of = |line: &str| {
        // A path can contain spaces, and only an abstract name can contain an earlier slash.
        let (columns, path) = line.split_once(" /")?;
        let [_, _, _, flags, _, _, inode] = columns.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        (flags == ACCEPTS_CONNECTIONS && inodes.contains(&inode.parse().ok()?)).then(|| format!("/{path}"))
    };
    String::from_utf8_lossy(&table).lines().filter_map(path_of).collect()
}

/// The inodes of a process's first sockets.
pub(crate) fn sockets(pid: Pid) -> impl Iterator<Item = u64> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors.take(DESCRIPTORS_MAX).filter_map(|descriptor| {
        let target = fs::read_link(descriptor.path()).ok()?;
        target.to_str()?.strip_circumfix("socket:[", ']')?.parse().ok()
    })
}

/// The ports from which the kernel chooses when a program asks for any.
fn ephemeral_ports() -> RangeInclusive<u16> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut bounds = text.split_whitespace().filter_map(|word| word.parse::<u16>().ok());
    // A range that was widened for outgoing connections covers the ports of most services.
    bounds.next().unwrap_or_default().max(EPHEMERAL_MIN)..=bounds.next().unwrap_or(u16::MAX)
}

fn parse(line: &str, protocol: Protocol) -> Option<(Listener, u64)> {
    let [_, local, _, state, _, _, _, _, _, inode, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let wanted = match protocol {
        Protocol::Tcp => LISTEN,
        Protocol::Udp => UNCONNECTED,
    };
    if state != wanted {
        return None;
    }
    let (address, port) = local.split_once(':')?;
    // The kernel prints each 32-bit word in the host's byte order.
    let words = hex::decode(address).ok()?;
    let bytes: Vec<u8> = words.as_chunks().0.iter().flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes()).collect();
    let address =
        <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from).or(<[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    let address = SocketAddr::new(address.ok()?.to_canonical(), u16::from_str_radix(port, 16).ok()?);
    Some((Listener { protocol, address }, inode.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn only_fixed_ports_are_attributed_to_a_process() {
        let any = TcpListener::bind("127.0.0.1:0").unwrap();
        let fixed = (20_000..30_000).find_map(|port| UdpSocket::bind(("127.0.0.1", port)).ok()).unwrap();
        let any = Listener { protocol: Protocol::Tcp, address: any.local_addr().unwrap() };
        let udp = Listener { protocol: Protocol::Udp, address: fixed.local_addr().unwrap() };
        // The test process may have more descriptors than are searched.
        let mut holder = std::process::Command::new("sleep");
        let mut holder = holder.arg("60").stdin(std::os::fd::OwnedFd::from(fixed)).spawn().unwrap();
        let listeners = Listeners::read();
        let owned = listeners.owned_by(&[Pid::from_raw(holder.id().cast_signed()), Pid::this()].into());
        holder.kill().unwrap();
        holder.wait().unwrap();
        assert!(listeners.conflict_with(any) && !owned.contains(&any) && owned.contains(&udp), "{owned:?}");
    }
}
