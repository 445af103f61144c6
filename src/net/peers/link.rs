//! The connection pool for one node. Idle connections are reused, and concurrent calls open more, up to a limit.
//!
//! Connecting and waiting for a late reply run in separate tasks. A call with a short timeout, such as a heartbeat,
//! therefore neither aborts a slow handshake nor loses a connection whenever the machine stalls. A failed exchange also
//! closes the idle connections, because they lead to the same unresponsive node.

use std::collections::VecDeque;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustls::ClientConfig;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::dial::Dialer;
use super::{BODY_MAX_BYTES, Patience, REFUSAL_MAX_BYTES, reply};
use crate::engine::NodeId;
use crate::net::frame::{self, FrameError};
use crate::net::identity::Bearer;
use crate::net::removed::{RemovalNotice, Removed};
use crate::net::tls::{self, ClientStream, Service};
use crate::raft::peers::{PeerCall, PeerError};

/// Idle connections kept. With fewer, the concurrent checks of `doctor` and Raft's own calls repeat TLS handshakes.
const IDLE_MAX: usize = 8;
/// Concurrent connection attempts.
const CONNECTING_MAX: usize = 2;
/// Calls that may wait for a connection.
const WAITING_MAX: usize = 1024;

/// A connection that carries one request at a time. Dropping it closes it and frees its slot in the pool.
#[derive(Debug)]
struct Connection {
    stream: ClientStream,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    /// Whether an idle connection is still open. The server sends nothing unprompted, so a readable socket has been
    /// closed. This queries the kernel, because tokio's readiness may be stale.
    fn is_alive(&self) -> bool {
        let mut byte = [MaybeUninit::uninit()];
        let peeked = SockRef::from(self.stream.get_ref().0).peek(&mut byte);
        peeked.is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock)
    }

    async fn exchange(
        &mut self,
        call: PeerCall,
        body: &[u8],
        removal: &RemovalWatch,
        there: NodeId,
    ) -> Result<Vec<u8>, String> {
        frame::write(&mut self.stream, call as u8, body).await.map_err(|e| e.to_string())?;
        match frame::read(&mut self.stream, BODY_MAX_BYTES).await {
            Ok((reply::OK, answer)) => Ok(answer),
            Ok((kind, why)) => Err(format!("the peer refused: {}", removal.refused(there, kind, &why))),
            Err(FrameError::CutOff) => Err("the peer closed the connection without an answer".into()),
            Err(e) => Err(e.to_string()),
        }
    }
}

/// Recognises refusals that announce this node's removal.
#[derive(Debug)]
pub(super) struct RemovalWatch {
    pub(super) me: Bearer,
    /// Receives the removal notification.
    pub(super) removal_signal: Arc<RemovalNotice>,
}

impl RemovalWatch {
    /// Returns the reason in a refusal from the authenticated node `by`, and records it if it announces removal.
    fn refused(&self, by: NodeId, kind: u8, body: &[u8]) -> String {
        match (kind == reply::REMOVED).then(|| Removed::about(&self.me, body)).flatten() {
            Some(removed) => {
                self.removal_signal.tell(removed, by);
                format!("this node was removed from the cluster (log entry {})", removed.index)
            }
            None => String::from_utf8_lossy(body).into_owned(),
        }
    }
}

type Waiting = oneshot::Sender<Result<Connection, String>>;

#[derive(Debug, Default)]
struct State {
    idle: Vec<Connection>,
    waiting: VecDeque<Waiting>,
    connecting: usize,
}

/// The connection pool for one node and class of calls.
#[derive(Debug)]
pub(super) struct Link {
    dialer: Dialer,
    tls: Arc<ClientConfig>,
    timeouts: Patience,
    removal: RemovalWatch,
    slots: Arc<Semaphore>,
    state: Mutex<State>,
}

impl Link {
    pub(super) fn new(
        dialer: Dialer,
        tls: Arc<ClientConfig>,
        timeouts: Patience,
        open_max: usize,
        removal: RemovalWatch,
    ) -> Self {
        let slots = Arc::new(Semaphore::new(open_max));
        Self { dialer, tls, timeouts, removal, slots, state: Mutex::default() }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.dialer.address
    }

    pub(super) async fn call(
        self: Arc<Self>,
        call: PeerCall,
        body: Vec<u8>,
        within: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        let Dialer { node, address, .. } = self.dialer;
        let mut sent = false;
        let work = async {
            let acquired = self.acquire().await;
            let connection = acquired.map_err(|why| PeerError::Unreachable { node, address, why })?;
            sent = true;
            let (answer, answered) = oneshot::channel();
            let give_up = within.saturating_add(self.timeouts.linger);
            tokio::spawn(self.clone().exchange(connection, call, body, give_up, answer));
            let lost = |_| Err("the agent is stopping".to_string());
            answered.await.unwrap_or_else(lost).map_err(|why| PeerError::Broken { node, why })
        };
        match timeout(within, work).await {
            Ok(outcome) => outcome,
            Err(_) if sent => Err(PeerError::Timeout { node, within }),
            Err(_) => Err(PeerError::Unreachable { node, address, why: format!("no connection within {within:?}") }),
        }
    }

    async fn exchange(
        self: Arc<Self>,
        mut connection: Connection,
        call: PeerCall,
        body: Vec<u8>,
        give_up: Duration,
        answer: oneshot::Sender<Result<Vec<u8>, String>>,
    ) {
        let outcome = timeout(give_up, connection.exchange(call, &body, &self.removal, self.dialer.node)).await;
        match outcome {
            Ok(Ok(bytes)) => {
                self.offer(connection);
                // The caller may have timed out.
                let _ = answer.send(Ok(bytes));
            }
            Ok(Err(why)) => {
                drop(connection);
                self.close_idle();
                let _ = answer.send(Err(why));
            }
            Err(_) => {
                drop(connection);
                self.close_idle();
            }
        }
        self.connect_for_waiters();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn acquire(self: &Arc<Self>) -> Result<Connection, String> {
        let turn = {
            let mut state = self.state();
            while let Some(connection) = state.idle.pop() {
                if connection.is_alive() {
                    return Ok(connection);
                }
            }
            state.waiting.retain(|waiting| !waiting.is_closed());
            if state.waiting.len() >= WAITING_MAX {
                return Err(format!("{WAITING_MAX} calls are already waiting for a connection"));
            }
            let (waiting, turn) = oneshot::channel();
            state.waiting.push_back(waiting);
            turn
        };
        self.connect_for_waiters();
        turn.await.unwrap_or_else(|_| Err("the agent is stopping".into()))
    }

    /// Opens connections for waiting calls, within the limits.
    fn connect_for_waiters(self: &Arc<Self>) {
        let mut state = self.state();
        state.waiting.retain(|waiting| !waiting.is_closed());
        while state.connecting < CONNECTING_MAX.min(state.waiting.len()) {
            let Ok(slot) = self.slots.clone().try_acquire_owned() else { break };
            state.connecting += 1;
            tokio::spawn(self.clone().connect(slot));
        }
    }

    async fn connect(self: Arc<Self>, slot: OwnedSemaphorePermit) {
        let dialled = self.dial().await;
        self.state().connecting -= 1;
        match dialled {
            Ok(stream) => self.offer(Connection { stream, _slot: slot }),
            Err(why) => {
                drop(slot);
                let waiting = std::mem::take(&mut self.state().waiting);
                for waiting in waiting {
                    let _ = waiting.send(Err(why.clone()));
                }
            }
        }
        self.connect_for_waiters();
    }

    pub(super) async fn dial(&self) -> Result<ClientStream, String> {
        let Patience { connect, handshake, .. } = self.timeouts;
        let mut refusal = None;
        let attempt = async {
            let stream = self.dialer.connect(connect).await.map_err(|e| e.to_string())?;
            let late = |_| format!("no TLS handshake within {handshake:?}");
            timeout(handshake, self.greet(stream, &mut refusal)).await.map_err(late)?
        };
        let result = attempt.await;
        self.dialer.refusals.set(self.dialer.node, refusal);
        result
    }

    /// Sets `refusal` if the attempt fails because of a certificate.
    async fn greet(&self, stream: TcpStream, refusal: &mut Option<String>) -> Result<ClientStream, String> {
        let started = tls::start(&self.tls, stream).await;
        *refusal = started.as_ref().err().and_then(tls::refused_certificate);
        let mut stream = tls::finish_connect(started, Service::Peer).map_err(|e| e.to_string())?;
        match frame::read(&mut stream, REFUSAL_MAX_BYTES).await {
            Ok((reply::OK, _)) => Ok(stream),
            Ok((kind, why)) => Err(self.removal.refused(self.dialer.node, kind, &why)),
            Err(error) => {
                if let FrameError::Stream(error) = &error {
                    *refusal = tls::refused_certificate(error);
                }
                Err(error.to_string())
            }
        }
    }

    /// Gives a free connection to the oldest waiting call, or keeps it idle.
    fn offer(&self, mut connection: Connection) {
        let mut state = self.state();
        while let Some(waiting) = state.waiting.pop_front() {
            match waiting.send(Ok(connection)) {
                Ok(()) => return,
                Err(Ok(back)) => connection = back,
                // Unreachable: `send` returns the `Ok` that it was given.
                Err(Err(_)) => return,
            }
        }
        if state.idle.len() < IDLE_MAX {
            state.idle.push(connection);
        }
    }

    fn close_idle(&self) {
        self.state().idle.clear();
    }
}
