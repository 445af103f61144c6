//! Checks that a node's ports are free, before anything that needs them is created.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

/// A port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {protocol} {address}: {source}. This node needs exclusive use of the port; `{}` shows which \
     process is using it. Nothing was created: stop that process, or give this node another address or port",
    ss_command(.protocol, .address.port())
)]
pub struct Taken {
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    pub address: SocketAddr,
    pub source: io::Error,
}

fn ss_command(protocol: &str, port: u16) -> String {
    let kind = if protocol == "udp" { "u" } else { "t" };
    format!("ss -l{kind}np 'sport = :{port}'")
}

/// Binds and releases each port: TCP and UDP for `cluster`, UDP for `links`, and TCP for `http`.
///
/// # Errors
/// The first port that cannot be bound.
pub fn prove(cluster: SocketAddr, links: &[SocketAddr], http: Option<SocketAddr>) -> Result<(), Taken> {
    let tcp = [Some(cluster), http].into_iter().flatten();
    let tcp = tcp.map(|address| ("tcp", address, TcpListener::bind(address).map(drop)));
    let udp = [cluster].into_iter().chain(links.iter().copied());
    let udp = udp.map(|address| ("udp", address, UdpSocket::bind(address).map(drop)));
    for (protocol, address, bound) in tcp.chain(udp) {
        bound.map_err(|source| Taken { protocol, address, source })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::own_process;

    #[test]
    fn each_port_in_use_is_reported() {
        if own_process::delegate() {
            return;
        }
        let listeners = [(); 3].map(|()| TcpListener::bind(own_process::any_port()).unwrap());
        let [cluster, link, http] = listeners.map(|listener| listener.local_addr().unwrap());
        prove(cluster, &[link], Some(http)).unwrap();
        for (protocol, address) in [("tcp", cluster), ("tcp", http)] {
            let _held = TcpListener::bind(address).unwrap();
            let taken = prove(cluster, &[link], Some(http)).unwrap_err();
            assert_eq!((taken.protocol, taken.address), (protocol, address));
            assert!(taken.to_string().contains(&format!("ss -ltnp 'sport = :{}'", address.port())), "{taken}");
        }
        for address in [cluster, link] {
            let _held = UdpSocket::bind(address).unwrap();
            let taken = prove(cluster, &[link], Some(http)).unwrap_err();
            assert_eq!((taken.protocol, taken.address), ("udp", address));
            assert!(taken.to_string().contains("ss -lunp"), "{taken}");
        }
    }
}
