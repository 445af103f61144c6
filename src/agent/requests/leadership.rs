//! Leadership requests from an operator, accepted on any node: Raft status, step-down and election.

use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::async_runtime::Instant;

use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::platform::Platform;
use crate::api::backend::BackendError;
use crate::engine::NodeId;
use crate::engine::base::codec;
use crate::raft::peers::{PeerCall, PeerError, Peers};
use crate::raft::{MembersError, RaftStatus};

/// Timeout for fetching the leader's Raft status. On timeout, the output omits it.
const LEADER_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a leadership transfer.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(10);
/// How long a candidate waits to win the election.
const ELECTED_WITHIN: Duration = Duration::from_secs(5);
/// With short election timeouts, a busy node must not be taken for unresponsive.
const UNRESPONSIVE_AFTER_MIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl<P: Platform> Agent<P> {
    /// The leader's Raft status, or `None` if no leader responds.
    pub(crate) async fn raft_of_the_leader(&self) -> Option<RaftStatus> {
        let here = self.consensus.status();
        if here.is_leader() {
            return Some(here);
        }
        match self.call_leader(&AgentRequest::Raft, LEADER_STATUS_TIMEOUT).await {
            Ok(AgentResponse::Raft(status)) => Some(*status).filter(RaftStatus::is_leader),
            Ok(_) | Err(_) => None,
        }
    }

    /// Asks the current leader to transfer leadership.
    pub(crate) async fn request_leader_transfer(&self, to: Option<NodeId>) -> Result<(), BackendError> {
        let answer = if self.consensus.status().is_leader() {
            self.hand_over(to).await
        } else {
            self.call_leader(&AgentRequest::HandOver { to }, HAND_OVER_WITHIN).await?
        };
        match answer {
            AgentResponse::HandedOver => Ok(()),
            AgentResponse::No { why } => Err(BackendError::Refused(why)),
            AgentResponse::Reached(_)
            | AgentResponse::Waits(_)
            | AgentResponse::Raft(_)
            | AgentResponse::Program(_)
            | AgentResponse::Fence(_)
            | AgentResponse::Examined(_)
            | AgentResponse::Diagnosed(_)
            | AgentResponse::Files(_)
            | AgentResponse::Log(_)
            | AgentResponse::Journal(_)
            | AgentResponse::Adopted(_)
            | AgentResponse::Lineage(_)
            | AgentResponse::Sync(_)
            | AgentResponse::RollOutput(_)
            | AgentResponse::Saved(_)
            | AgentResponse::GatewaysTested(_)
            | AgentResponse::OutlastsStall(_)
            | AgentResponse::Reloaded(_)
            | AgentResponse::Measured(_) => {
                Err(BackendError::Unknown("unexpected response from the leader; check `pkgctl raft status`".to_owned()))
            }
        }
    }

    /// Tries to make this node the leader: by a transfer if a leader responds, otherwise by an election.
    pub(crate) async fn stand_for_election(&self) -> Result<(), BackendError> {
        let status = self.consensus.status();
        if status.is_leader() {
            return Ok(());
        }
        if status.leader.is_some() {
            match self.request_leader_transfer(Some(self.me)).await {
                // The leader did not respond, so fall back to an election.
                Err(BackendError::Unavailable(_) | BackendError::Unknown(_)) => {}
                done => return done,
            }
        }
        self.consensus.stand().await.map_err(refused)?;
        let deadline = <P::Rt as AsyncRuntime>::Instant::now() + ELECTED_WITHIN;
        while <P::Rt as AsyncRuntime>::Instant::now() < deadline {
            if self.consensus.status().is_leader() {
                return Ok(());
            }
            P::Rt::sleep(POLL_INTERVAL).await;
        }
        Err(BackendError::Refused(format!(
            "this node did not win the election within {ELECTED_WITHIN:?}: a majority of voters either follows \
             another leader or is unreachable; check `pkgctl raft status`"
        )))
    }

    /// Transfers leadership away from this node.
    pub(crate) async fn hand_over(&self, to: Option<NodeId>) -> AgentResponse {
        let name = |node| self.consensus.read(|state| state.name_of(node));
        let done = match to {
            // A failed transfer blocks writes until the next election.
            Some(to) if self.is_unresponsive_follower(to) => {
                let why = format!(
                    "cannot transfer leadership: {} is not responding to the leader; nothing was changed. Run \
                     `pkgctl raft status` to see the last contact with each voter",
                    name(to)
                );
                return AgentResponse::No { why };
            }
            Some(to) => self.consensus.transfer_leader(to).await,
            None => self.consensus.step_down().await,
        };
        let why = match done {
            Ok(()) => return AgentResponse::HandedOver,
            Err(MembersError::NotTaken { to }) => format!(
                "{} did not take over, so the voters held an election. Run `pkgctl raft status` to see the leader",
                name(to)
            ),
            Err(error) => error.to_string(),
        };
        AgentResponse::No { why }
    }

    fn is_unresponsive_follower(&self, node: NodeId) -> bool {
        let status = self.consensus.status();
        let within = (2 * self.consensus.profile().election().1).max(UNRESPONSIVE_AFTER_MIN);
        status.is_leader() && node != self.me && status.voters.contains(&node) && !status.had_contact(node, within)
    }

    pub(crate) async fn call_leader(
        &self,
        request: &AgentRequest,
        timeout: Duration,
    ) -> Result<AgentResponse, BackendError> {
        let Some((leader, address)) = self.consensus.status().leader else {
            return Err(BackendError::Unavailable(
                "no leader is known to this node; nothing was changed. Run `pkgctl raft status` to see which nodes \
                 are unreachable"
                    .to_owned(),
            ));
        };
        let result = self.peers.call(leader, address, PeerCall::Ask, codec::encode(request), timeout).await;
        let response = result.map_err(|error| match error {
            PeerError::Unreachable { .. } => BackendError::Unavailable(format!("{error}; nothing was changed")),
            PeerError::Timeout { .. } | PeerError::Broken { .. } => BackendError::Unknown(error.to_string()),
        })?;
        codec::decode(&response)
            .map_err(|error| BackendError::Unknown(format!("cannot decode the leader's response: {error}")))
    }
}

fn refused(error: MembersError) -> BackendError {
    BackendError::Refused(error.to_string())
}
