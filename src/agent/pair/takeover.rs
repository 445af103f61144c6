//! Takes over from the peer in two-node mode, without quorum (docs/internals/two-nodes.md, P4 to P7).

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{Either, join, join_all, select};
use openraft::AsyncRuntime;

use crate::agent::Agent;
use crate::agent::fencing::Fencer;
use crate::agent::fencing::timing::PowerCut;
use crate::agent::interlock::RESTARTING;
use crate::agent::platform::Platform;
use crate::agent::tasks::Tasks;
use crate::agent::view::LocalView;
use crate::api::backend::BackendError;
use crate::engine::apply::{PeerOff, take_over};
use crate::engine::membership::fence::FenceAction;
use crate::engine::membership::fence::levels::attempt_limit;
use crate::engine::membership::two_node::Registration;
use crate::engine::{LogIndex, NodeId, SessionId, State, VoterTime};
use crate::package::{IpResource, Millis, Resource};
use crate::raft::applied::AppliedState;

/// One lease covers all of a node's addresses, so a sample shows whether it is serving.
const ADDRESSES_PROBED_MAX: usize = 16;
const CANCEL_WITHIN: Duration = Duration::from_millis(50);

/// How an attempt establishes that the peer is off.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Method {
    /// The peer's fence device cuts its power. That is timed only if the peer is known to be on.
    PowerOff { requested: FenceAction, is_known_on: bool },
    /// An operator has verified it.
    ConfirmedByOperator,
}

/// Runs takeovers. Several attempts can overlap, so that a hung fence device does not block the operator.
#[derive(Clone)]
pub(crate) struct Takeover<P: Platform> {
    pub(crate) fencer: Fencer<P>,
    pub(crate) view: LocalView,
    tasks: Tasks,
    has_stopped_raft: Arc<AtomicBool>,
    /// The node for which a power-off was last sent, and until when its device may execute that.
    power_off: Arc<Mutex<Option<(NodeId, VoterTime)>>>,
    /// Closed when the agent must restart. The `Arc` keeps [`Agent`] `Unpin`, which a receiver is not.
    restart: Arc<(async_channel::Sender<()>, async_channel::Receiver<()>)>,
}

impl<P: Platform> Agent<P> {
    /// Returns once a takeover has stopped Raft, or a pair's full disk has room again. The caller must shut this agent down and start another.
    pub async fn restart_required(&self) {
        let _ = self.takeover.restart.1.recv().await;
    }
}

impl<P: Platform> Takeover<P> {
    pub(crate) fn new(fencer: Fencer<P>, view: LocalView, tasks: Tasks) -> Self {
        Self {
            fencer,
            view,
            tasks,
            has_stopped_raft: Arc::default(),
            power_off: Arc::default(),
            restart: Arc::new(async_channel::bounded(1)),
        }
    }

    pub(crate) fn has_stopped_raft(&self) -> bool {
        self.has_stopped_raft.load(Ordering::SeqCst)
    }

    pub(crate) fn request_restart(&self) {
        self.restart.0.close();
    }

    /// The node that an earlier command may still power off. `reported` is the log's record, which a previous agent may have left.
    pub(crate) fn pending_power_off(&self, reported: Option<NodeId>, now: VoterTime) -> Option<NodeId> {
        let mut sent = self.power_off();
        if let (None, Some(node)) = (*sent, reported) {
            *sent = Some((node, now + self.device_timeout(node)));
        }
        sent.filter(|(_, until)| now < *until).map(|(node, _)| node)
    }

    fn power_off(&self) -> MutexGuard<'_, Option<(NodeId, VoterTime)>> {
        self.power_off.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn device_timeout(&self, node: NodeId) -> Duration {
        let devices = self.fencer.consensus.read(|state| state.fence_topology(node));
        devices.iter().map(|one| one.device.timeout.duration()).max().unwrap_or_default()
    }

    /// Powers the peer off. The fence agent is killed as soon as `is_wanted` no longer holds.
    async fn cut_power(&self, peer: NodeId, is_wanted: impl Fn() -> bool, is_current: impl Fn() -> bool) -> PowerCut {
        let Fencer { platform, consensus, .. } = &self.fencer;
        let limit = consensus.read(|state| attempt_limit(&state.fence_topology(peer)));
        *self.power_off() = Some((peer, platform.now() + limit.duration()));
        let cancelled = async {
            while is_wanted() {
                P::Rt::sleep(CANCEL_WITHIN).await;
            }
        };
        let command = self.fencer.cut_power(peer, FenceAction::Off, || is_wanted() && is_current());
        let result = match select(pin!(command), pin!(cancelled)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => {
                tracing::warn!("cancelled the fencing attempt, because the other node responds again");
                PowerCut::failed("the attempt was cancelled")
            }
        };
        *self.power_off() = Some((peer, platform.now() + self.device_timeout(peer)));
        result
    }

    /// Runs an operator's attempt in a task, so that a client that disconnects cannot leave Raft stopped.
    pub(crate) async fn request(&self, action: Option<FenceAction>, by: String) -> Result<LogIndex, BackendError> {
        let takeover = self.clone();
        let (finished, outcome) = async_channel::bounded(1);
        self.tasks.spawn::<P::Rt>("takeover", async move {
            let method = match action {
                Some(requested) => Method::PowerOff { requested, is_known_on: takeover.is_peer_on().await },
                None => Method::ConfirmedByOperator,
            };
            // An operator's attempt is never cancelled.
            let result = takeover.attempt(method, by, || true).await;
            let _ = finished.try_send(result);
        });
        outcome.recv().await.map_err(|_| BackendError::Unknown("the agent is stopping".to_owned()))?
    }

    async fn is_peer_on(&self) -> bool {
        match self.fencer.consensus.read(|state| state.peer_of(self.fencer.me)) {
            Some(peer) => self.fencer.is_on_in_pair(peer).await,
            None => false,
        }
    }

    /// Takes over from the peer. A power-off is cancelled once `is_wanted` no longer holds. Returns the index of the takeover.
    pub(crate) async fn attempt(
        &self,
        method: Method,
        by: String,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<LogIndex, BackendError> {
        let Fencer { me, platform, interlock, .. } = &self.fencer;
        let _hold = interlock.hold().ok_or_else(|| BackendError::Refused(format!("cannot take over: {RESTARTING}")))?;
        let before = self.whole_log()?;
        let peer = self.check_current(&before)?;
        let name = before.state.name_of(peer);
        let registration = before.state.registration_of(peer);
        let (action, took) = match method {
            Method::PowerOff { requested, is_known_on } => {
                (Some(requested), self.fence(&before.state, peer, is_known_on, is_wanted).await?)
            }
            Method::ConfirmedByOperator => (None, None),
        };
        self.verify_off(&before.state, peer, method).await?;
        // Only the check after the freeze is binding. This one avoids a needless restart.
        self.recheck(&self.whole_log()?, registration)?;
        if self.has_stopped_raft.swap(true, Ordering::SeqCst) {
            return Err(BackendError::Unknown("another takeover is in progress; see `pkgctl status`".to_owned()));
        }
        let result =
            self.commit(PeerOff { me: *me, peer, action, took, wall: platform.wall(), by }, registration).await;
        match &result {
            Ok(_) => tracing::warn!("{name} is off: restarting the agent as the only voter"),
            Err(why) => tracing::warn!("the takeover was abandoned: {why}; restarting the agent"),
        }
        self.request_restart();
        result
    }

    /// The state that results from every stored entry, including those that are not known to be committed.
    fn whole_log(&self) -> Result<AppliedState, BackendError> {
        self.fencer.consensus.apply_whole_log().map_err(|e| store_failed(&e))
    }

    /// Has the peer's device power it off (P5). Returns how long that took, if it can be timed.
    async fn fence(
        &self,
        before: &State,
        peer: NodeId,
        is_known_on: bool,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<Option<Millis>, BackendError> {
        let name = before.name_of(peer);
        let registration = before.registration_of(peer);
        tracing::warn!("fencing node {name}, to continue alone");
        let stopwatch = self.fencer.start_stopwatch(peer);
        let is_current = || self.whole_log().and_then(|whole| self.recheck(&whole, registration)).is_ok();
        let cut = self.cut_power(peer, is_wanted, is_current).await;
        let result = cut.said.expect(FenceAction::Off.word(), 0);
        result.map_err(|why| BackendError::Unknown(format!("cannot fence {name}: {why}")))?;
        if !is_known_on {
            return Ok(None);
        }
        Ok(stopwatch.read(&cut, &self.whole_log()?.state))
    }

    /// Fails if the peer shows any sign of life, whatever the device or the operator has said (P5).
    async fn verify_off(&self, state: &State, peer: NodeId, method: Method) -> Result<(), BackendError> {
        let counts_heartbeats = matches!(method, Method::ConfirmedByOperator);
        let Some(sign) = self.liveness_evidence(state, peer, counts_heartbeats).await else { return Ok(()) };
        let name = state.name_of(peer);
        Err(match method {
            Method::ConfirmedByOperator => BackendError::Refused(format!(
                "{name} is not powered off: {sign}; nothing was changed. Power it off, then run `pkgctl fence \
                 confirm {name}` again"
            )),
            Method::PowerOff { .. } => BackendError::Unknown(format!(
                "the fence device reports that {name} is off, but {sign}; check that it controls the right machine"
            )),
        })
    }

    /// Stops Raft, so that no entry can arrive after the last check (P6). Then stores the result of the whole log as a snapshot in
    /// which this node is the only voter (P7).
    async fn commit(&self, proof: PeerOff, registration: Registration) -> Result<LogIndex, BackendError> {
        let consensus = &self.fencer.consensus;
        let mut whole = consensus.freeze().await.map_err(|e| store_failed(&e))?;
        self.recheck(&whole, registration)?;
        take_over(Arc::make_mut(&mut whole.state), proof);
        let index = whole.state.applied;
        consensus.continue_alone(whole.state, whole.head.membership).await.map_err(|e| store_failed(&e))?;
        Ok(index)
    }

    /// Only a node that has voted throughout, and has registered since its boot, has every committed entry (P4). Returns the peer.
    fn check_current(&self, whole: &AppliedState) -> Result<NodeId, BackendError> {
        // A store that was restored under a running keeper can lack that keeper's session.
        let registered = self.view.get().registered.filter(|session: &SessionId| session.0 <= whole.state.applied.0);
        whole.state.check_current(self.fencer.me, registered, &whole.head.membership.configs).map_err(|why| {
            BackendError::Refused(format!(
                "cannot take over: {why}, so the other node may have newer data; nothing was changed. Bring the other \
                 node back; if it cannot return, see docs/guides/standalone.md"
            ))
        })
    }

    /// Fails if the peer has registered meanwhile, because it may have booted after it was seen to be off (P6).
    fn recheck(&self, whole: &AppliedState, before: Registration) -> Result<(), BackendError> {
        let peer = self.check_current(whole)?;
        if whole.state.registration_of(peer) == before {
            return Ok(());
        }
        let name = whole.state.name_of(peer);
        Err(BackendError::Refused(format!("did not take over: {name} was in contact meanwhile; see `pkgctl status`")))
    }

    /// Evidence that the peer is running. Heartbeats count only for a confirmation, because the keeper may not yet have
    /// missed those of a node that was just fenced.
    async fn liveness_evidence(&self, state: &State, peer: NodeId, counts_heartbeats: bool) -> Option<String> {
        let platform = &self.fencer.platform;
        let node = state.nodes.get(&peer)?;
        let own = [&node.address].into_iter().chain(state.held_links(peer)).map(|address| async move {
            platform.host_answers(*address).await.then(|| format!("it responds at {}", address.ip()))
        });
        let floating = floating_addresses(state, peer).into_iter().map(|(ip, uses_arp)| async move {
            let address = ip.address;
            platform.address_answers(ip, uses_arp).await.then(|| format!("its floating address {address} responds"))
        });
        let own = own.collect::<Vec<_>>();
        let floating = floating.collect::<Vec<_>>();
        let (own, floating) = join(join_all(own), join_all(floating)).await;
        let is_renewing = state.session_of(peer).is_some_and(|session| {
            let is_known = self.fencer.consensus.read(|applied| applied.sessions.contains_key(&session));
            is_known && !self.view.get().local.silent.contains(&session)
        });
        let heartbeats = (counts_heartbeats && is_renewing).then(|| "its heartbeats still arrive".to_owned());
        own.into_iter().chain(floating).flatten().next().or(heartbeats)
    }
}

/// Some addresses of the node's packages, each with whether it is announced by ARP or neighbour discovery.
fn floating_addresses(state: &State, node: NodeId) -> Vec<(IpResource, bool)> {
    let owned = state.packages.values().filter(|entry| entry.is_owned_by(node));
    let address = |resource: &Resource| {
        let uses_arp = resource.options.ip.announce.is_arp();
        Some((resource.hold().address()?.clone(), uses_arp))
    };
    owned.flat_map(|entry| &entry.definition.resources).filter_map(address).take(ADDRESSES_PROBED_MAX).collect()
}

fn store_failed(error: &std::io::Error) -> BackendError {
    BackendError::Fatal(format!("cannot take over, because this node's store has failed: {error}"))
}
