//! A node's end of a port that is held for it and for others (`pkgctl witness`), as its listener and its join take it.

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

/// Pause before the holder is looked for again.
const AGAIN_AFTER: Duration = Duration::from_millis(200);
/// What may wait to be taken here; more is lost, as on any full port.
const WAITING_MAX: usize = 256;

/// Where the holder listens, if this node's port is held for it.
pub(super) fn holder(places: &Places) -> Option<PathBuf> {
    Some(places.shared_port()).filter(|way| is_held(way))
}

/// The connections that ask for a cluster by this name, from whoever holds the port by and by.
pub(super) fn connections(holder: PathBuf, name: String) -> Shared {
    let (shared, ours) = queues();
    tokio::spawn(async move {
        let wanted = ToHolder::Connections { name };
        loop {
            match open(&holder, &wanted) {
                Ok(port) => match ours.pass_on(&port).await {
                    Ended::Here => return,
                    Ended::There => tracing::warn!(
                        "the witness process that holds this node's port has exited; waiting for it to restart"
                    ),
                },
                Err(error) => tracing::debug!(%error, "no witness process holds this node's port"),
            }
            sleep(AGAIN_AFTER).await;
        }
    });
    shared
}

/// What proves the port of a node that joins. Waits while another node of this machine does so.
pub(super) async fn joining(holder: PathBuf) -> Result<Shared> {
    let port = open(&holder, &ToHolder::Joining {}).with_context(|| {
        format!("cannot connect to {}, which provides this node's port: is `pkgctl witness` running?", holder.display())
    })?;
    let Some(Arrived::Ready) = next(&port).await else {
        bail!("the witness process that holds this node's port has exited: join again")
    };
    let (shared, ours) = queues();
    tokio::spawn(async move { ours.pass_on(&port).await });
    Ok(shared)
}

fn open(holder: &Path, wanted: &ToHolder) -> io::Result<AsyncFd<SharedPort>> {
    watched(SharedPort::open(holder, wanted)?)
}

/// The other ends of [`Shared`].
struct Queues {
    connections: Sender<(TcpStream, SocketAddr)>,
    datagrams: Sender<(Vec<u8>, SocketAddr)>,
    to_send: Receiver<(Vec<u8>, SocketAddr)>,
}

enum Ended {
    /// Nobody here takes what comes any more.
    Here,
    /// The holder has.
    There,
}

fn queues() -> (Shared, Queues) {
    let (connections, accepted) = async_channel::bounded(WAITING_MAX);
    let (datagrams, received) = async_channel::bounded(WAITING_MAX);
    let (sent, to_send) = async_channel::bounded(WAITING_MAX);
    let shared = Shared { connections: accepted, datagrams: received, to_send: sent };
    (shared, Queues { connections, datagrams, to_send })
}

impl Queues {
    async fn pass_on(&self, port: &AsyncFd<SharedPort>) -> Ended {
        loop {
            tokio::select! {
                arrived = next(port) => match arrived {
                    Some(Arrived::Connection(stream, from)) => {
                        // One that was closed meanwhile, or for which there is no room, is gone.
                        let _ = TcpStream::from_std(stream).map(|stream| self.connections.try_send((stream, from)));
                    }
                    Some(Arrived::Datagram(bytes, from)) => drop(self.datagrams.try_send((bytes, from))),
                    Some(Arrived::Ready) => {}
                    None => return Ended::There,
                },
                sent = self.to_send.recv() => match sent {
                    // Lost here is lost like anywhere on the way.
                    Ok((bytes, to)) => drop(port.get_ref().send_to(&bytes, to)),
                    Err(_) => return Ended::Here,
                },
            }
        }
    }
}

/// What arrives next; none when the holder has ended, or speaks another language.
async fn next(port: &AsyncFd<SharedPort>) -> Option<Arrived> {
    port.async_io(Interest::READABLE, |port| port.receive().map_err(io::Error::from)).await.ok().flatten()
}
