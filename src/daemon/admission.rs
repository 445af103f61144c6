//! Admits joining nodes. A node that proves the shared secret is first issued a token. This member then checks the
//! token, `net::join` verifies the ports, the log assigns the node ID, and this member signs the certificate with the
//! CA key from the replicated state.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::api::backend::{Backend, BackendError};
use crate::api::routes::token_command;
use crate::engine::model::command::{INTRODUCED_TOKENS_MAX, NewNode};
use crate::engine::model::state::Cluster;
use crate::engine::{Command, NodeId, Reply, State, WallMillis};
use crate::host::clock::wall_now;
use crate::net::datagram::Keys;
use crate::net::identity::Authority;
use crate::net::introduction::{SharedSecret, Tokens};
use crate::net::join::{JoinRequest, JoinService, KeeperPort, Member, Welcome};

/// Serves join requests on a member.
pub(super) struct Admission<P: Platform> {
    pub(super) agent: Agent<P>,
    /// The address of this node's keeper.
    pub(super) address: SocketAddr,
    /// The file that contains the shared secret.
    pub(super) secret: PathBuf,
}

const NOT_YET: &str =
    "this member has not loaded the cluster state yet; try again in a moment, or through another member";

/// Lifetime in seconds of a token issued for the shared secret. It is used immediately, so this mostly covers clock
/// skew between members.
const INTRODUCED_VALID_S: u64 = 300;

/// Limits the tokens issued for the shared secret, so that operators can still create their own.
fn check_token_capacity(state: &State, now: WallMillis) -> Result<(), String> {
    if state.tokens_unexpired(now) < INTRODUCED_TOKENS_MAX {
        return Ok(());
    }
    Err(format!(
        "cannot join with the shared secret while {INTRODUCED_TOKENS_MAX} join tokens are unused: try again when some \
         have been used or have expired (those issued for shared-secret joins last {} minutes), or create a token with \
         `pkgctl cluster token`",
        INTRODUCED_VALID_S / 60
    ))
}

impl<P: Platform> Admission<P> {
    fn cluster(&self) -> Result<Cluster, String> {
        self.agent.read(|state| state.cluster.clone()).ok_or_else(|| NOT_YET.to_owned())
    }

    /// Repeats an idempotent command if the leader changes meanwhile, as it does after a witness has joined.
    async fn submit(&self, command: Command, by: String) -> Result<Reply, String> {
        let mut result = self.agent.submit(command.clone(), by.clone()).await;
        if matches!(result, Err(BackendError::Unknown(_))) {
            result = self.agent.submit(command, by).await;
        }
        result.map(|(_, reply)| reply).map_err(|e| e.to_string())
    }

    async fn add(&self, digest: String, ask: &JoinRequest) -> Result<NodeId, String> {
        let node =
            NewNode { name: ask.name.clone(), address: ask.address, links: ask.links.clone(), witness: ask.witness };
        let command = Command::AddNode { node, token: digest, request: ask.request };
        match self.submit(command, format!("join of {}", ask.name)).await? {
            Reply::Node(id) => Ok(id),
            Reply::Rejected(rejected) => Err(rejected.to_string()),
            other @ (Reply::Done
            | Reply::Already
            | Reply::Session(_)
            | Reply::Incarnation(_)
            | Reply::Set(_)
            | Reply::Token(_)
            | Reply::Revision(_)
            | Reply::Kv(_)) => Err(format!("unexpected reply {other:?} to a join; this is a bug in pkgctl")),
        }
    }
}

impl<P: Platform> Tokens for Admission<P> {
    fn secret(&self) -> Result<Option<SharedSecret>, String> {
        let secret = tokio::task::block_in_place(|| SharedSecret::read(&self.secret)).map_err(|e| e.to_string())?;
        let is_retired =
            |it: &SharedSecret| self.agent.read(|state| state.credentials.retired_secrets.contains(&it.mark()));
        if secret.as_ref().is_some_and(is_retired) {
            return Err(SharedSecret::RETIRED.to_owned());
        }
        Ok(secret)
    }

    async fn token(&self, there: SocketAddr) -> Result<String, String> {
        self.agent.read(|state| check_token_capacity(state, wall_now()))?;
        let offer = self.agent.new_token(INTRODUCED_VALID_S).map_err(|e| e.to_string())?;
        let by = format!("shared-secret join from {}", there.ip());
        let command = token_command(&self.agent, &offer, None, &by);
        self.submit(command, by).await?.accepted().map(|_| offer.token).map_err(|rejected| rejected.to_string())
    }
}

impl<P: Platform> JoinService for Admission<P> {
    async fn check(&self, token_digest: &str, ask: &JoinRequest) -> Result<(), String> {
        self.agent.linearize().await.map_err(|e| e.to_string())?;
        let level = self.agent.read(|state| state.level);
        if ask.level < level {
            return Err(format!(
                "the pkgctl on the joining node is too old for that cluster: install {} or later on that node, then \
                 join again. Nothing was changed, and the token can be used again",
                level.release()
            ));
        }
        let (usable, repeated) = self.agent.read(|state| {
            let repeated =
                state.nodes.iter().any(|(id, node)| node.request == ask.request && state.may_repeat_join(*id));
            (state.join_tokens.contains_key(token_digest), repeated)
        });
        let unknown = || crate::engine::Rejected::TokenUnknown.to_string();
        if usable || repeated { Ok(()) } else { Err(unknown()) }
    }

    fn keeper(&self) -> Result<KeeperPort, String> {
        let cluster = self.cluster()?;
        if self.agent.local().keeper_version.is_none() {
            return Err("this member's keeper is not up; try again in a moment, or through another member".to_owned());
        }
        let keys = Keys::new(&cluster.datagram_keys).sealing(self.agent.read(State::sealing_key));
        Ok(KeeperPort { keys, cluster: cluster.id, node: self.agent.me, address: self.address })
    }

    async fn admit(&self, token_digest: String, ask: JoinRequest) -> Result<Welcome, String> {
        let node = self.add(token_digest, &ask).await?;
        let cluster = self.cluster()?;
        let authority = Authority::of(&cluster);
        let certificate = authority.and_then(|authority| authority.sign(&ask.csr, node, &ask.name));
        let members = self.agent.read(|state| {
            let member = |(id, n): (&NodeId, &crate::engine::model::state::Node)| Member {
                id: *id,
                name: n.name.clone(),
                address: n.address,
                links: n.links.clone(),
                witness: n.witness,
            };
            state.nodes.iter().map(member).collect()
        });
        Ok(Welcome {
            node,
            cluster: cluster.id,
            profile: cluster.profile,
            certificate: certificate.map_err(|e| e.to_string())?,
            authority: cluster.ca_certificate,
            members,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_secret_joins_leave_token_capacity_for_operators() {
        let mut state = State::default();
        let tokens = |count: usize| (0..count).map(|of| (format!("{of:064x}"), WallMillis(1000))).collect();
        state.join_tokens = tokens(INTRODUCED_TOKENS_MAX - 1);
        assert_eq!(check_token_capacity(&state, WallMillis(1000)), Ok(()));
        state.join_tokens = tokens(INTRODUCED_TOKENS_MAX);
        assert!(check_token_capacity(&state, WallMillis(1000)).unwrap_err().contains("pkgctl cluster token"));
        assert_eq!(check_token_capacity(&state, WallMillis(1001)), Ok(()), "what has expired takes no place");
    }
}
