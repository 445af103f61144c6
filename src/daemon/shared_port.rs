//! The client side of a port that `pkgctl witness` holds for several nodes. The listener and the join both use it.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use async_channel::{Receiver, Sender};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::config::Places;
use crate::host::packets::watched;
use crate::host::shared_port::{Arrived, SharedPort, ToHolder, is_held};
use crate::net::port::Shared;

/// Delay before reconnecting to the process that holds the port.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// Queue capacity. Excess connections and datagrams are dropped, as on any overloaded port.
const WAITING_MAX: usize = 256;

/// The holder's socket, if this node uses a shared port.
pub(super) fn holder(places: &Places) -> Option<PathBuf> {
    Some(places.shared_port()).filter(|path| is_held(path))
}

/// Receives the connections for a cluster, which has two names during a CA rotation.
pub(super) fn connections(holder: &Path, names: impl Iterator<Item = String>) -> Shared {
    let (shared, ours) = queues();
    for name in names {
        tokio::spawn(receive(holder.to_owned(), ToHolder::Connections { name }, ours.clone()));
    }
    shared
}

/// Reconnects whenever the holder restarts.
async fn receive(holder: PathBuf, wanted: ToHolder, ours: Queues) {
    loop {
        match open(&holder, &wanted) {
            Ok(port) => match ours.forward(&port).await {
                Ended::ConsumerDropped => return,
                Ended::HolderExited => tracing::warn!(
                    "the witness process that holds this node's port has exited; waiting for it to restart"
                ),
            },
            Err(error) => tracing::debug!(%error, "no witness process holds this node's port"),
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Acquires the port for the reachability test of a join. Waits while another node on this machine is joining.
pub(super) async fn joining(holder: PathBuf) -> Result<Shared> {
    let port = open(&holder, &ToHolder::Joining {}).with_context(|| {
        format!("cannot connect to {}, which provides this node's port: is `pkgctl witness` running?", holder.display())
    })?;
    let Some(Arrived::Ready) = next(&port).await else {
        bail!("the witness process that holds this node's port has exited: join again")
    };
    let (shared, ours) = queues();
    tokio::spawn(async move { ours.forward(&port).await });
    Ok(shared)
}

fn open(holder: &Path, wanted: &ToHolder) -> io::Result<AsyncFd<SharedPort>> {
    watched(SharedPort::open(holder, wanted)?)
}

/// The other ends of [`Shared`].
#[derive(Clone)]
struct Queues {
    connections: Sender<(TcpStream, SocketAddr)>,
    datagrams: Sender<(Vec<u8>, SocketAddr)>,
    to_send: Receiver<(Vec<u8>, SocketAddr)>,
}

enum Ended {
    /// The local consumer was dropped.
    ConsumerDropped,
    /// The holder has exited.
    HolderExited,
}

fn queues() -> (Shared, Queues) {
    let (connections, accepted) = async_channel::bounded(WAITING_MAX);
    let (datagrams, received) = async_channel::bounded(WAITING_MAX);
    let (sent, to_send) = async_channel::bounded(WAITING_MAX);
    let shared = Shared { connections: accepted, datagrams: received, to_send: sent };
    (shared, Queues { connections, datagrams, to_send })
}

impl Queues {
    async fn forward(&self, port: &AsyncFd<SharedPort>) -> Ended {
        loop {
            tokio::select! {
                arrived = next(port) => match arrived {
                    Some(Arrived::Connection(stream, from)) => {
                        // The connection is dropped if it has been closed or the queue is full.
                        let _ = TcpStream::from_std(stream).map(|stream| self.connections.try_send((stream, from)));
                    }
                    Some(Arrived::Datagram(bytes, from)) => drop(self.datagrams.try_send((bytes, from))),
                    Some(Arrived::Ready) => {}
                    None => return Ended::HolderExited,
                },
                sent = self.to_send.recv() => match sent {
                    // A failed send is ordinary packet loss.
                    Ok((bytes, to)) => drop(port.get_ref().send_to(&bytes, to)),
                    Err(_) => return Ended::ConsumerDropped,
                },
            }
        }
    }
}

/// The next message, or `None` if the holder has exited or uses an incompatible protocol.
async fn next(port: &AsyncFd<SharedPort>) -> Option<Arrived> {
    port.async_io(Interest::READABLE, |port| port.receive().map_err(io::Error::from)).await.ok().flatten()
}
