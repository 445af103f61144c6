//! Keeps the only voter of a pair from running packages once its peer was forced standalone. That voter has quorum on its
//! own, so both clusters would otherwise run every package (docs/guides/standalone.md).

use std::time::Duration;

use super::event_loop::{AgentEvent, EventLoop};
use super::platform::Platform;
use super::spawn;
use crate::engine::{SessionId, VoterTime};
use crate::keeper_protocol::ToKeeper;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The result of probing the peer.
#[derive(Clone, Debug, Default)]
pub(super) enum AbsentPeer {
    /// This node is not the only voter of a pair, or the peer is in contact.
    #[default]
    None,
    /// The first probe has not ended.
    Unknown,
    Probing,
    /// No standalone cluster responded at this time.
    NotFound(VoterTime),
    /// Lasts even if the peer stops responding, because the peer has the newer data.
    Standalone {
        warning: String,
        /// The last session that the keeper was told to give up.
        retired: Option<SessionId>,
    },
}

impl AbsentPeer {
    pub(super) fn warning(&self) -> Option<String> {
        match self {
            Self::Standalone { warning, .. } => Some(warning.clone()),
            Self::None | Self::Unknown | Self::Probing | Self::NotFound(_) => None,
        }
    }
}

impl<P: Platform> EventLoop<P> {
    /// Probes the absent peer, and gives up the lease if it is standalone.
    pub(super) fn watch_absent_peer(&mut self, now: VoterTime) {
        let peer = self.consensus.read(|state| {
            let peer = state.peer_of(self.me).filter(|peer| !state.raft_voters.contains(peer))?;
            Some((peer, state.nodes.get(&peer)?.address))
        });
        let absent = peer.filter(|(peer, _)| !self.consensus.status().has_heard(*peer, self.ttl()));
        let Some((peer, address)) = absent else {
            self.absent_peer = AbsentPeer::None;
            return;
        };
        let session = self.session();
        self.absent_peer = match &mut self.absent_peer {
            AbsentPeer::None => AbsentPeer::Unknown,
            AbsentPeer::NotFound(at) if now.since(*at) >= PROBE_INTERVAL => AbsentPeer::Probing,
            AbsentPeer::Standalone { warning, retired } if session > *retired => {
                *retired = session;
                let why = warning.clone();
                return self.send_to_keeper(ToKeeper::Retire { why });
            }
            AbsentPeer::Unknown | AbsentPeer::Probing | AbsentPeer::NotFound(_) | AbsentPeer::Standalone { .. } => {
                return;
            }
        };
        let (platform, back, own) = (self.platform.clone(), self.to_self.clone(), self.consensus.identity().cluster);
        spawn::<P>(async move {
            let member = platform.member_at(address).await;
            let is_standalone = member.is_some_and(|(cluster, node)| node == peer && cluster.is_split_from(own));
            let _ = back.send(AgentEvent::AbsentPeerProbed { is_standalone }).await;
        });
    }

    pub(super) fn absent_peer_probed(&mut self, is_standalone: bool) {
        if !matches!(self.absent_peer, AbsentPeer::Unknown | AbsentPeer::Probing) {
            return;
        }
        let peer = self.consensus.read(|state| state.peer_of(self.me).map(|peer| state.name_of(peer)));
        self.absent_peer = match peer.filter(|_| is_standalone) {
            None => AbsentPeer::NotFound(self.platform.now()),
            Some(peer) => {
                let warning = format!(
                    "{peer} was forced standalone, so this node runs no packages. Run `pkgctl cluster leave` here and \
                     join {peer}; to keep this cluster instead, run `pkgctl cluster leave` on {peer} and then `pkgctl \
                     cluster remove {peer}` here"
                );
                tracing::error!("{warning}");
                AbsentPeer::Standalone { warning, retired: None }
            }
        };
    }

    /// Whether this node must not register a session.
    pub(super) fn peer_may_be_standalone(&self) -> bool {
        // Until the log is applied, only Raft's membership shows that this node may be the only voter of a pair.
        let is_undecided = !self.current && {
            let raft = self.consensus.status();
            raft.voters.iter().eq([&self.me]) && !raft.learners.is_empty()
        };
        is_undecided || matches!(self.absent_peer, AbsentPeer::Unknown | AbsentPeer::Standalone { .. })
    }
}
