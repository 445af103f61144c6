//! Listens for an invitation on a node that has the shared secret but is not in a cluster.
//!
//! A join needs the same port for its reachability probes. [`Waiting::free`] closes the listener for that time.

use std::future::{Future, pending};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::listener::{Invited, put_off, serve_inviter, tell};
use super::{Invitation, Newcomer, SharedSecret, TIME_MIN, channel};
use crate::net::crowd::{Crowd, Seat};
use crate::net::listener::{HANDSHAKE_TIME_MAX, HANDSHAKES_PER_SOURCE, Places};
use crate::net::refusals::{Refusals, TELL_EVERY};
use crate::net::sockets;
use crate::net::tls::{self, ServerStream};

/// How often to check for the secret, and to retry a port that is in use.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const CONNECTIONS_MAX: usize = 256;
const BACKLOG: u32 = 16;

/// The operations of a node that can be invited. The agent implements it.
pub trait Invitee: Send + Sync + 'static {
    /// State that `join` passes to `joined`.
    type Done: Send;

    /// This node's shared secret, if one is configured.
    ///
    /// # Errors
    /// Why the secret is unusable, for this node's log.
    fn secret(&self) -> Result<Option<SharedSecret>, String>;

    /// Joins the cluster with the invitation's token.
    ///
    /// # Errors
    /// A message for the inviting operator.
    fn join(&self, invitation: Invitation) -> impl Future<Output = Result<(Newcomer, Self::Done), String>> + Send;

    /// Completes the join after the result has been sent to the inviter.
    fn joined(&self, done: Self::Done) -> impl Future<Output = ()> + Send;
}

/// Shares the port between the invitation listener and joins.
#[derive(Clone, Debug, Default)]
pub struct Waiting {
    port: Arc<Mutex<()>>,
    /// The number of joins that hold or are waiting for the port. The listener runs only while it is zero.
    wanted: Arc<watch::Sender<usize>>,
}

/// Reserves the port for a join until it is dropped.
#[derive(Debug)]
pub struct Free {
    _wanted: Wanted,
    _port: OwnedMutexGuard<()>,
}

#[derive(Debug)]
struct Wanted(Arc<watch::Sender<usize>>);

impl Wanted {
    fn by_one_more(count: &Arc<watch::Sender<usize>>) -> Self {
        count.send_modify(|wanted| *wanted += 1);
        Self(count.clone())
    }
}

impl Drop for Wanted {
    fn drop(&mut self) {
        self.0.send_modify(|wanted| *wanted -= 1);
    }
}

impl Waiting {
    /// Waits for the listener to close, and keeps it closed until the result is dropped.
    pub async fn free(&self) -> Free {
        let wanted = Wanted::by_one_more(&self.wanted);
        Free { _wanted: wanted, _port: self.port.clone().lock_owned().await }
    }

    /// Listens whenever there is a secret, and joins when invited, until the future is dropped.
    pub async fn serve<I: Invitee>(&self, address: SocketAddr, invitee: I) {
        let mut said = String::new();
        loop {
            match self.turn(address, &invitee).await {
                Ok(()) => said.clear(),
                Err(why) => {
                    if why != said {
                        tracing::warn!("cannot accept invitations: {why}");
                    }
                    said = why;
                    sleep(LOOK_EVERY).await;
                }
            }
        }
    }

    async fn turn<I: Invitee>(&self, address: SocketAddr, invitee: &I) -> Result<(), String> {
        if invitee.secret()?.is_none() {
            sleep(LOOK_EVERY).await;
            return Ok(());
        }
        let mut wanted = self.wanted.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = wanted.wait_for(|wanted| *wanted == 0).await;
        let port = self.port.lock().await;
        let listener = sockets::listen(address, BACKLOG).map_err(|e| format!("cannot listen on tcp {address}: {e}"))?;
        let tls = tls::introduction_server().map_err(|e| e.to_string())?;
        tracing::info!("listening on {address} for an invitation (`pkgctl raft add` on a member)");
        let invited = tokio::select! {
            invited = invitation(&listener, tls, invitee) => Some(invited),
            _ = wanted.wait_for(|wanted| *wanted > 0) => None,
            () = until_no_secret(invitee) => None,
        };
        drop(listener);
        drop(port);
        let Some((mut stream, there, invitation)) = invited else { return Ok(()) };
        tracing::info!("invited by {there}");
        let outcome = invitee.join(invitation).await;
        let told = outcome.as_ref().map(|(newcomer, _)| *newcomer).map_err(Clone::clone);
        if let Err(e) = tell(&mut stream, told).await {
            tracing::debug!("cannot report the result to the inviting node at {there}: {e}");
        }
        match outcome {
            Ok((_, done)) => {
                invitee.joined(done).await;
                pending().await
            }
            Err(why) => {
                tracing::warn!("the invitation from {there} failed: {why}");
                Ok(())
            }
        }
    }
}

async fn until_no_secret<I: Invitee>(invitee: &I) {
    let mut looks = interval(LOOK_EVERY);
    while matches!(invitee.secret(), Ok(Some(_))) {
        looks.tick().await;
    }
}

/// Serves connections until a caller has proved the secret and sent an invitation.
async fn invitation<I: Invitee>(
    listener: &TcpListener,
    tls: Arc<ServerConfig>,
    invitee: &I,
) -> (ServerStream, SocketAddr, Invitation) {
    let (entrance, places, refusals) = (Crowd::new(HANDSHAKES_PER_SOURCE), Places::default(), Refusals::default());
    let mut tell = interval(TELL_EVERY);
    let mut open = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((stream, there)) = accepted else { sleep(LOOK_EVERY).await; continue };
                let pass = entrance.enter(there.ip()).filter(|_| open.len() < CONNECTIONS_MAX);
                let Some(pass) = pass else {
                    refusals.add(there, "connection dropped: too many connections are open");
                    continue;
                };
                let (tls, secret, places) = (tls.clone(), invitee.secret(), places.clone());
                open.spawn(async move { (hear((stream, there, pass), tls, secret, &places).await, there) });
            }
            Some(ended) = open.join_next() => match ended {
                Ok((Ok((stream, invitation)), there)) => return (stream, there, invitation),
                Ok((Err(why), there)) => refusals.add(there, &format!("invitation rejected: {why}")),
                // The panic hook has reported the panic, which affects only that connection.
                Err(_) => {}
            },
            _ = tell.tick() => refusals.tell(TELL_EVERY),
        }
    }
}

/// Serves one connection. It counts against the handshake limit until it gets a join slot or is told to retry.
async fn hear(
    (stream, there, pass): (TcpStream, SocketAddr, Seat),
    tls: Arc<ServerConfig>,
    secret: Result<Option<SharedSecret>, String>,
    places: &Places,
) -> Result<(ServerStream, Invitation), String> {
    sockets::tune(&stream).map_err(|e| e.to_string())?;
    let accepted = timeout(HANDSHAKE_TIME_MAX, TlsAcceptor::from(tls).accept(stream)).await;
    let accepted = accepted.map_err(|_| format!("no handshake within {HANDSHAKE_TIME_MAX:?}"))?;
    let mut stream = accepted.map_err(|e| tls::explain(&e))?;
    let Some(_place) = places.take(there.ip()) else {
        let _ = put_off(&mut stream).await;
        return Err("too many invitations are in progress".to_owned());
    };
    drop(pass);
    let channel = channel(stream.get_ref().1).map_err(|e| e.to_string())?;
    let why = match serve_inviter(&mut stream, channel, secret).await {
        Ok(Invited::Here(invitation)) => return Ok((stream, invitation)),
        Ok(Invited::Not(why)) => why,
        Err(e) => e.to_string(),
    };
    // Close the connection but keep the slot, which limits how fast secrets can be guessed.
    drop(stream);
    sleep(TIME_MIN).await;
    Err(why)
}
