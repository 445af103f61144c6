//! The node's TCP listener, which limits connections and dispatches each to the requested service.
//!
//! Unauthenticated clients are tightly limited. A handshake must finish within [`HANDSHAKE_TIME_MAX`], and one address
//! may have [`HANDSHAKES_PER_SOURCE`] in progress. Joins are limited in total and per address, and a client that finds
//! no free slot is told to retry.
//!
//! A join or a failed proof of the shared secret holds its slot for at least a second, and clients retry a busy member
//! for about 20 s. The first rejection is logged immediately, and later ones in a summary every ten seconds.
//!
//! Clients select the service with ALPN: `pkgctl-peer/1` (members), `http/1.1` (the API), `pkgctl-join/1` (join tokens)
//! or `pkgctl-introduction/1` (the shared secret).

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::admitted::{not_admitted, still_admitted};
use super::http::{self, Caller, Slot, Slots};
use super::identity::credentials::CertificateFacts;
use super::identity::{Bearer, ClientName, Subject};
use super::introduction::{self, Tokens};
use super::join::{self, JoinService};
use super::peers;
use super::port::{Connections, Shared};
use super::refusals::{Refusals, TELL_EVERY, TELL_REMOVED_EVERY};
use super::removed::Removed;
use super::sockets;
use super::source_limit::{SourceLimit, SourcePermit};
use super::tls::{Accepted, ServerStream, ServerTls, Service};
use crate::raft::peers::PeerService;

/// Concurrent connections across all services.
pub(crate) const CONNECTIONS_MAX: usize = 2048;
/// Concurrent connections to the API. The rest remain for members and handshakes, whatever the API's clients do.
const API_CONNECTIONS_MAX: usize = 1024;
/// Concurrent connections to the API with one user's or node's certificate.
const API_CONNECTIONS_PER_CALLER: usize = 512;
/// From the connection to the end of its TLS handshake.
pub(crate) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// Concurrent handshakes per source address.
pub const HANDSHAKES_PER_SOURCE: usize = 32;
/// Concurrent joins and introductions.
pub const JOINS_MAX: usize = 8;
/// Concurrent joins and introductions per source address. A node briefly needs two when its join follows an
/// introduction.
pub const JOINS_PER_SOURCE: usize = 2;
/// The minimum time for which a join occupies its slot. With [`JOINS_MAX`], it limits the rate of joins.
pub(crate) const JOIN_TIME_MIN: Duration = Duration::from_secs(1);
/// The delay after a failed accept, for example when no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const BACKLOG: u32 = 256;

/// Why the port cannot be listened on.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on tcp {address}: {source}. The agent needs exclusive use of this address and port; `ss -ltnp \
     'sport = :{}'` shows which process is using it",
    .address.port()
)]
pub struct ListenError {
    pub address: SocketAddr,
    pub source: io::Error,
}

/// The membership status of a peer with a valid certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// A current member or a known operator.
    Known,
    Unknown,
    /// A member whose version is too old for the cluster's level, with the message to send it.
    TooOld(String),
    /// A former member, which is notified of its removal.
    Removed(Removed),
}

/// Authorises a peer with a valid certificate. It is called for every connection, request and chunk of a streamed
/// response.
pub type Admits = Arc<dyn Fn(&Subject) -> Standing + Send + Sync>;

/// Whether a remote user's certificate has neither expired nor been replaced. It is called together with [`Admits`].
pub(crate) type UserCheck = Arc<dyn Fn(&ClientName, &CertificateFacts) -> bool + Send + Sync>;

/// The services offered on the cluster port.
pub struct PortServices<P, J> {
    pub admits: Admits,
    /// Serves calls between members.
    pub peers: Arc<P>,
    /// Serves joins.
    pub join: Arc<J>,
    /// Serves the API; a request carries its [`Caller`] as an extension.
    pub router: axum::Router,
}

impl<P, J> Clone for PortServices<P, J> {
    fn clone(&self) -> Self {
        Self {
            admits: self.admits.clone(),
            peers: self.peers.clone(),
            join: self.join.clone(),
            router: self.router.clone(),
        }
    }
}

impl<P, J> fmt::Debug for PortServices<P, J> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PortServices")
    }
}

/// The listener on the cluster port.
#[derive(Debug)]
pub struct Listener {
    connections: Connections,
}

impl Listener {
    /// Binds the port.
    ///
    /// # Errors
    /// [`ListenError`].
    pub fn bind(address: SocketAddr) -> Result<Self, ListenError> {
        let bound = sockets::listen(address, BACKLOG);
        let listener = |tcp| Self { connections: Connections::Own(tcp) };
        bound.map(listener).map_err(|source| ListenError { address, source })
    }

    /// The bound address.
    ///
    /// # Errors
    /// `Unsupported` if the port is shared, or an I/O error.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.connections {
            Connections::Own(tcp) => tcp.local_addr(),
            Connections::Shared(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// A listener that receives its connections from the process that holds a shared port.
    pub fn shared(shared: Shared) -> Self {
        Self { connections: Connections::Shared(shared) }
    }

    /// Serves until the future is dropped, which ends every connection.
    pub async fn serve<P: PeerService, J: JoinService + Tokens>(self, tls: ServerTls, services: PortServices<P, J>) {
        self.serve_checking_users(tls, services, Arc::new(|_, _| true)).await;
    }

    /// Like [`Self::serve`], but a remote user must also pass `user_check`.
    pub(crate) async fn serve_checking_users<P: PeerService, J: JoinService + Tokens>(
        self,
        tls: ServerTls,
        services: PortServices<P, J>,
        user_check: UserCheck,
    ) {
        let handshakes = Slots::new(usize::MAX, HANDSHAKES_PER_SOURCE);
        let refusals = Refusals::default();
        let removed = Refusals::default();
        let api = Slots::new(API_CONNECTIONS_MAX, API_CONNECTIONS_PER_CALLER);
        let port = Port { tls, services, user_check, handshakes, refusals, removed, joins: JoinSlots::default(), api };
        let mut summary = interval(TELL_EVERY);
        summary.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut removed_summary = interval(TELL_REMOVED_EVERY);
        removed_summary.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut open = JoinSet::new();
        loop {
            tokio::select! {
                accepted = self.connections.accept() => match accepted {
                    Ok((stream, there)) => {
                        let Some(handshake_permit) = port.handshakes.take_after_grace(there.ip().to_string()) else {
                            port.refusals.add(there, "connection dropped, too many handshakes in progress");
                            continue;
                        };
                        if open.len() >= CONNECTIONS_MAX {
                            port.refusals.add(there, &format!("connection dropped, {CONNECTIONS_MAX} are already open"));
                            continue;
                        }
                        open.spawn(port.clone().serve_connection(stream, there, handshake_permit).boxed());
                    }
                    Err(e) => {
                        tracing::warn!("cannot accept a connection: {e}; retrying");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
                _ = summary.tick() => port.refusals.tell(TELL_EVERY),
                _ = removed_summary.tick() => port.removed.tell(TELL_REMOVED_EVERY),
                // Reap finished tasks. The panic hook reports a panic, which affects only that connection.
                Some(_) = open.join_next() => {}
            }
        }
    }
}

struct Port<P, J> {
    tls: ServerTls,
    services: PortServices<P, J>,
    user_check: UserCheck,
    /// Handshakes in progress, by address. One that stalls gives way, or it would lock out the other clients at its address.
    handshakes: Slots,
    refusals: Refusals,
    /// Refusals of removed nodes, which keep reconnecting until they act on the notification.
    removed: Refusals,
    joins: JoinSlots,
    /// Members share the accept queue, so a new client displaces another without waiting for its grace to end.
    api: Slots,
}

/// Limits concurrent joins and introductions, in total and per address. Clones share the limits.
#[derive(Clone)]
pub(super) struct JoinSlots {
    per_source: SourceLimit,
    all: Arc<Semaphore>,
}

/// Occupies one slot until it is dropped.
pub(super) struct JoinSlot {
    _permit: SourcePermit,
    _global_permit: OwnedSemaphorePermit,
}

impl Default for JoinSlots {
    fn default() -> Self {
        Self { per_source: SourceLimit::new(JOINS_PER_SOURCE), all: Arc::new(Semaphore::new(JOINS_MAX)) }
    }
}

impl JoinSlots {
    /// Returns `None` if either limit has been reached.
    pub(super) fn take(&self, there: IpAddr) -> Option<JoinSlot> {
        let permit = self.per_source.try_acquire(there)?;
        Some(JoinSlot { _permit: permit, _global_permit: self.all.clone().try_acquire_owned().ok()? })
    }
}

impl<P, J> Clone for Port<P, J> {
    fn clone(&self) -> Self {
        Self {
            tls: self.tls.clone(),
            services: self.services.clone(),
            user_check: self.user_check.clone(),
            handshakes: self.handshakes.clone(),
            refusals: self.refusals.clone(),
            removed: self.removed.clone(),
            joins: self.joins.clone(),
            api: self.api.clone(),
        }
    }
}

impl<P: PeerService, J: JoinService + Tokens> Port<P, J> {
    async fn serve_connection(self, stream: TcpStream, there: SocketAddr, handshake_permit: Slot) {
        let here = match (sockets::tune(&stream), stream.local_addr()) {
            (Ok(()), Ok(here)) => here,
            (Err(e), _) | (_, Err(e)) => return tracing::debug!(%there, "connection closed immediately: {e}"),
        };
        let accepted = tokio::select! {
            biased;
            () = handshake_permit.displaced() => {
                return self.refusals.add(there, "a slow handshake was dropped, too many are in progress");
            }
            accepted = timeout(HANDSHAKE_TIME_MAX, self.tls.accept(stream)) => accepted,
        };
        handshake_permit.keep();
        match accepted {
            Ok(Ok(Accepted { service, bearer, stream })) => {
                self.dispatch(service, bearer, stream, here, (there, handshake_permit)).await
            }
            Ok(Err(e)) => self.refusals.add(there, &format!("a connection was refused: {e}")),
            Err(_) => self.refusals.add(there, &format!("no handshake within {HANDSHAKE_TIME_MAX:?}")),
        }
    }

    /// Narrows [`PortServices::admits`] to the certificate of one connection.
    fn admits_certificate(&self, certificate: Option<CertificateFacts>) -> Admits {
        let admits = self.services.admits.clone();
        let user_check = self.user_check.clone();
        Arc::new(move |subject| match subject {
            Subject::Client(name) if !certificate.as_ref().is_some_and(|it| user_check(name, it)) => Standing::Unknown,
            Subject::Client(_) | Subject::Node(_) => admits(subject),
        })
    }

    async fn dispatch(
        mut self,
        service: Service,
        bearer: Option<Bearer>,
        stream: ServerStream,
        here: SocketAddr,
        (there, handshake_permit): (SocketAddr, Slot),
    ) {
        let subject = bearer.map(|bearer| bearer.subject);
        // An authenticated client releases its handshake permit now. Any other keeps it until it gets a join slot.
        let handshake_permit = subject.is_none().then_some(handshake_permit);
        if service == Service::Http {
            let certificate =
                stream.get_ref().1.peer_certificates().and_then(<[_]>::first).and_then(CertificateFacts::of);
            self.services.admits = self.admits_certificate(certificate.clone());
            if let Some(certificate) = certificate {
                self.services.router = self.services.router.layer(axum::Extension(certificate));
            }
        }
        match (service, subject) {
            (Service::Join, _) => self.join(stream, here, (there, handshake_permit)).await,
            (Service::Introduction, _) => self.introduce(stream, (there, handshake_permit)).await,
            (Service::Peer, Some(subject)) => self.peer(stream, subject, there).await,
            (Service::Http, Some(subject)) if (self.services.admits)(&subject) == Standing::Known => {
                let router = still_admitted(self.services.router, self.services.admits, subject.clone());
                http::serve_in(&self.api, router, stream, Caller::Remote(subject)).await;
            }
            (Service::Http, Some(subject)) => {
                self.refusals.add(
                    there,
                    &format!("{subject} was refused: not known in the cluster, or its certificate is no longer valid"),
                );
                let refusing = axum::Router::new().fallback({
                    let subject = subject.clone();
                    async move || not_admitted(&subject)
                });
                // An authenticated client may learn why it is refused, but must not keep the connection.
                let refused = http::serve_in(&self.api, refusing, stream, Caller::Remote(subject));
                let _ = timeout(HANDSHAKE_TIME_MAX, refused).await;
            }
            // Unreachable: `ServerTls::accept` requires a certificate for these services.
            (Service::Peer | Service::Http, None) => {}
        }
    }

    async fn peer(self, mut stream: ServerStream, subject: Subject, there: SocketAddr) {
        let ended = match (&subject, (self.services.admits)(&subject)) {
            (Subject::Node(from), Standing::Known) => {
                let standing = || (self.services.admits)(&subject);
                peers::serve(&mut stream, *from, &*self.services.peers, standing).await
            }
            (_, Standing::Removed(removed)) => {
                self.removed.add(
                    there,
                    &format!("{subject} was notified of its removal from the cluster (log entry {})", removed.index),
                );
                peers::turn_away(&mut stream, removed).await
            }
            (_, Standing::TooOld(why)) => {
                self.refusals.add(there, &why);
                peers::refuse(&mut stream, &why).await
            }
            (Subject::Node(_) | Subject::Client(_), Standing::Known | Standing::Unknown) => {
                self.refusals.add(there, &format!("{subject} was refused: not a member"));
                peers::refuse(&mut stream, &peers::not_a_member(&subject)).await
            }
        };
        if let Err(e) = ended {
            tracing::debug!(%there, "connection from {subject} closed: {e}");
        }
    }

    async fn join(
        self,
        mut stream: ServerStream,
        here: SocketAddr,
        (there, handshake_permit): (SocketAddr, Option<Slot>),
    ) {
        let Some(slot) = self.joins.take(there.ip()) else {
            self.refusals.add(there, "a join was deferred: too many are in progress");
            let _ = join::put_off(&mut stream).await;
            return;
        };
        drop(handshake_permit);
        // Hold the slot for a minimum time, which limits how fast secrets can be guessed.
        let refusals = self.refusals.clone();
        let work = async move {
            let ended = join::serve(&mut stream, here, there, &*self.services.join).await;
            // Close the connection now, although the slot is still held.
            drop(stream);
            ended
        };
        let (ended, ()) = tokio::join!(work, sleep(JOIN_TIME_MIN));
        if let Err(e) = ended {
            refusals.add(there, &format!("a join was interrupted: {e}"));
        }
        drop(slot);
    }

    /// Serves a request for a join token with the shared secret, under the same limits as a join.
    async fn introduce(self, mut stream: ServerStream, (there, handshake_permit): (SocketAddr, Option<Slot>)) {
        // Without a secret there is nothing to guess. The first message is refused, so no slot is needed.
        let has_secret = matches!(self.services.join.secret(), Ok(Some(_)));
        let slot = if has_secret { self.joins.take(there.ip()) } else { None };
        if has_secret && slot.is_none() {
            self.refusals.add(there, "a shared-secret join was deferred: too many are in progress");
            let _ = introduction::put_off(&mut stream).await;
            return;
        }
        // A slot limits the connection from here on. Without one, the permit is held until the end.
        let _handshake_permit = if slot.is_some() {
            drop(handshake_permit);
            None
        } else {
            handshake_permit
        };
        let min_duration = if has_secret { introduction::TIME_MIN } else { Duration::ZERO };
        let refusals = self.refusals.clone();
        let work = async move {
            let Ok(channel) = introduction::channel(stream.get_ref().1) else { return Ok(None) };
            introduction::serve_asker(&mut stream, channel, there, &*self.services.join).await
        };
        let (ended, ()) = tokio::join!(work, sleep(min_duration));
        match ended {
            Ok(None) => {}
            Ok(Some(why)) => refusals.add(there, &format!("a shared-secret join was refused: {why}")),
            Err(e) => refusals.add(there, &format!("a shared-secret join was interrupted: {e}")),
        }
        drop(slot);
    }
}
