//! `pkgctl health-port PORT`: answers every HTTP request with status 200. It runs in a leash, so the port closes with the lease.

use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::ExitCode;
use std::time::Duration;

use hyper::Response;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nix::errno::Errno;
use nix::sys::socket::sockopt::{Ipv6V6Only, ReuseAddr};
use nix::sys::socket::{AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, bind, listen, setsockopt, socket};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Idle clients must not use up the file descriptors that the load balancer needs.
const CONNECTIONS_MAX: usize = 512;
const REQUEST_WITHIN: Duration = Duration::from_secs(5);
const ACCEPT_RETRY: Duration = Duration::from_millis(10);

/// The entry point of the subcommand.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let Some(port) = arguments.first().and_then(|port| port.to_str()?.parse().ok()) else {
        eprintln!("pkgctl health-port is an internal command started by the keeper; nothing was done");
        return ExitCode::from(2);
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Err(error) = runtime.and_then(|runtime| runtime.block_on(serve(listen_everywhere(port)?, || true)));
    eprintln!("cannot listen on port {port}: {error}");
    ExitCode::FAILURE
}

/// Binds the port on all addresses. Until it listens, the socket accepts nothing and does not block another one.
pub(super) fn bind_everywhere(port: u16) -> nix::Result<OwnedFd> {
    let open = |family| socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None);
    let (socket, address) = match open(AddressFamily::Inet6) {
        Ok(socket) => {
            setsockopt(&socket, Ipv6V6Only, &false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(Errno::EAFNOSUPPORT) => (open(AddressFamily::Inet)?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
        Err(errno) => return Err(errno),
    };
    setsockopt(&socket, ReuseAddr, &true)?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(socket)
}

pub(crate) fn listen_everywhere(port: u16) -> io::Result<OwnedFd> {
    let socket = bind_everywhere(port)?;
    listen(&socket, Backlog::MAXCONN)?;
    Ok(socket)
}

/// Answers with status 200 while `is_healthy`, and otherwise with 503.
pub(crate) async fn serve(socket: OwnedFd, is_healthy: impl Fn() -> bool) -> io::Result<Infallible> {
    let listener = TcpListener::from_std(socket.into())?;
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            connections.shutdown().await;
        }
        let (status, body) = if is_healthy() { (200, "active\n") } else { (503, "unavailable\n") };
        let answer = service_fn(move |_| async move { Response::builder().status(status).body(body.to_owned()) });
        let mut http = http1::Builder::new();
        let connection = http.keep_alive(false).half_close(true).serve_connection(TokioIo::new(stream), answer);
        connections.spawn(timeout(REQUEST_WITHIN, connection));
    }
}
