//! Requests that only local root may make: forcing standalone and leaving the cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use itertools::Itertools;
use tokio::sync::{Mutex, MutexGuard, mpsc};

use super::super::platform::HostPlatform;
use super::super::removal::{How, Record, archive_path, next_archive_number};
use super::super::timing::Timing;
use super::exchange::{StagedStore, StoreInputs, prepare};
use crate::agent::Agent;
use crate::agent::ask::AgentRequest;
use crate::agent::platform::Platform;
use crate::api::backend::{Backend, BackendError};
use crate::api::routes::LocalBackend;
use crate::api::types::raft::{
    LeavePlan, LeaveRequest, Left, OtherMember, StandaloneBegun, StandalonePlan, StandaloneRequest,
};
use crate::engine::base::codec;
use crate::engine::kv::Range;
use crate::engine::lease::majority;
use crate::engine::membership::standalone::{Alone, NotAlone, go_standalone, may_go_standalone};
use crate::engine::{LogIndex, NodeId, State};
use crate::net::identity::Authority;
use crate::net::peers::TlsPeers;
use crate::net::random;
use crate::raft::store::disk::RealDisk;
use crate::raft::{PeerCall, Peers};

/// Timeout for probing another voter.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

const PAIR_RISK: &str = "in two-node mode, the other node may have quorum on its own, and then starts every package if it \
     boots and cannot reach this node's agent. Boot it only while it is disconnected from all networks and shared \
     storage, and run `pkgctl cluster leave` on it before you reconnect it";
/// The error for a second request.
const ALREADY_LEAVING: &str = "this node is already leaving the cluster; nothing was changed by this command";

/// Why the member must shut down and restart.
pub(crate) enum RestartReason {
    /// The node becomes standalone, with this staged store.
    Alone(StagedStore),
    /// The node has left the cluster or was removed.
    Leave(Record),
    /// The cluster's timing has changed.
    Timing(Timing),
    /// A takeover in two-node mode has stopped Raft.
    Takeover,
    /// The CA rotation has replaced this node's identity files.
    Identity,
}

/// The backend of the routes that exist only on the local socket.
#[derive(Clone)]
pub(crate) struct Local {
    pub(crate) agent: Agent<HostPlatform>,
    pub(crate) peers: TlsPeers,
    pub(crate) state_dir: PathBuf,
    pub(crate) address: std::net::SocketAddr,
    pub(crate) links: Vec<std::net::SocketAddr>,
    /// The first request sent here shuts the member down.
    pub(crate) restart_requests: mpsc::Sender<RestartReason>,
    /// Whether a request was sent. Locked while one is being prepared.
    pub(crate) given: Arc<Mutex<bool>>,
}

impl Local {
    /// The other voters that respond.
    async fn answering(&self, state: &State) -> Vec<NodeId> {
        let others = state.raft_voters.iter().filter(|id| **id != self.agent.me);
        let asked = others.filter_map(|id| Some((*id, state.nodes.get(id)?.address))).map(async |(id, address)| {
            let question = codec::encode(&AgentRequest::Raft);
            let said = self.peers.call(id, address, PeerCall::Ask, question, ANSWER_WITHIN).await;
            said.is_ok().then_some(id)
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the state including uncommitted entries, the other voters that respond, and a refusal message if a
    /// majority is reachable.
    async fn check_quorum(&self) -> Result<(Arc<State>, Vec<NodeId>, Option<String>), BackendError> {
        let linear = self.agent.linearize().await.is_ok();
        let state = self.whole_log()?;
        let responsive = self.answering(&state).await;
        let voters = state.raft_voters.len();
        let me = self.agent.me;
        let is_demoted = state.peer_of(me).is_some() && !state.raft_voters.contains(&me);
        let has_quorum = linear || responsive.len() + usize::from(!is_demoted) >= majority(voters);
        let why = has_quorum.then(|| {
            let names: Vec<String> = responsive.iter().map(|id| state.name_of(*id)).collect();
            format!(
                "a majority of the {voters} voters is reachable ({} responded): the cluster has quorum and is \
                 working or about to elect a leader; nothing was changed. See `pkgctl cluster status`",
                if names.is_empty() { "a leader".to_owned() } else { format!("this node and {}", names.join(", ")) }
            )
        });
        Ok((state, responsive, why))
    }

    fn refused(&self, state: &State, quorum_refusal: Option<String>) -> Option<String> {
        match may_go_standalone(state, self.agent.me) {
            Err(why) => Some(why.to_string()),
            Ok(_) => quorum_refusal,
        }
    }

    /// Serializes requests, because a second one would discard the first one's staged store. Fails once one was sent.
    async fn turn(&self) -> Result<MutexGuard<'_, bool>, BackendError> {
        let given = self.given.lock().await;
        if *given { Err(BackendError::Refused(ALREADY_LEAVING.to_owned())) } else { Ok(given) }
    }

    fn order(&self, mut turn: MutexGuard<'_, bool>, order: RestartReason) -> Result<(), BackendError> {
        *turn = true;
        self.restart_requests.try_send(order).map_err(|_| BackendError::Refused(ALREADY_LEAVING.to_owned()))
    }

    /// Stages the new store. It writes the entire state, so it uses a blocking thread.
    async fn stage_store(&self, request: &StandaloneRequest, by: String) -> Result<StagedStore, BackendError> {
        let failed = |e: anyhow::Error| {
            BackendError::Fatal(format!(
                "cannot create the standalone cluster's store, so this node stays in its original cluster: {e:#}"
            ))
        };
        let identity = self.agent.consensus.identity();
        let cluster = identity.cluster.of_the_family(random::cluster_id());
        let ca = Authority::create(cluster, &request.cluster).map_err(|e| failed(e.into()))?;
        let end = self.agent.consensus.log_end().map_err(|e| failed(e.into()))?;
        let state = self.agent.consensus.whole_log().map_err(|e| failed(e.into()))?;
        let alone = Alone {
            cluster,
            ca_certificate: ca.certificate_pem().to_owned(),
            ca_key: ca.key_pem(),
            datagram_key: random::datagram_key(),
            wall: self.agent.platform.wall(),
            by,
            fence: request.fence,
        };
        let me = self.agent.me;
        let mut next = go_standalone(&state, me, alone).map_err(|e: NotAlone| BackendError::Refused(e.to_string()))?;
        if let Some(node) = next.nodes.get_mut(&me) {
            node.address = self.address;
            // New links stay pending until a node has joined on their networks.
            node.links.retain(|link| self.links.contains(link));
        }
        let state_dir = self.state_dir.clone();
        let name = self.agent.node_name();
        let address = self.address;
        let making = move || {
            let state = Arc::new(next);
            let making = StoreInputs { old: identity, name: &name, address, state, ca: &ca, end };
            prepare(&state_dir, &making, Arc::new(RealDisk))
        };
        tokio::task::spawn_blocking(making).await.map_err(|e| failed(e.into()))?.map_err(failed)
    }
}

/// The operator must have typed the cluster's name.
fn check_cluster_name(state: &State, typed: &str) -> Result<(), BackendError> {
    let name = state.cluster.as_ref().map_or_default(|cluster| cluster.name.as_str());
    if typed == name {
        return Ok(());
    }
    Err(BackendError::Refused(format!("the cluster is called '{name}', not '{typed}'; nothing was changed")))
}

fn consequences(others: &[OtherMember]) -> Vec<String> {
    let names = others.iter().map(|other| other.name.as_str()).join(", ");
    [
        format!("{names} may continue as the old cluster and run every package; the two clusters are never merged"),
        "writes in the old cluster that were not replicated to this node are missing here".to_owned(),
        format!(
            "leases no longer protect against {names}: a package can run on two nodes (split-brain) unless each of \
             those nodes is powered off and stays off, or is no longer in any cluster. A node that was also forced \
             standalone counts as running. Only every-node resources run until each node is fenced or confirmed off \
             with `pkgctl fence confirm`"
        ),
        "the same risk applies to nodes that joined the old cluster without this node's knowledge".to_owned(),
        "certificates of the old cluster are not valid here: create new ones with `pkgctl cluster client NAME --role ROLE \
         --valid-for TIME`"
            .to_owned(),
        "the other nodes can rejoin only as new nodes (run `pkgctl cluster leave` on each, then `pkgctl cluster \
         join`)"
            .to_owned(),
    ]
    .to_vec()
}

fn other(state: &State, id: NodeId, responsive: &[NodeId]) -> Option<OtherMember> {
    let node = state.nodes.get(&id)?;
    let owned = state.packages.iter().filter(|(_, entry)| entry.is_owned_by(id));
    Some(OtherMember {
        id,
        name: node.name.clone(),
        address: node.address,
        voter: state.raft_voters.contains(&id),
        answers: responsive.contains(&id),
        fence_device: state.has_fence_device(id),
        owned: owned.map(|(name, _)| name.clone()).collect(),
    })
}

/// Refuses to leave while other voters exist and a majority could remove this node instead.
fn must_stay(state: &State, me: NodeId, quorum_refusal: Option<String>) -> Option<String> {
    let others_vote = state.raft_voters.iter().any(|id| *id != me);
    if !others_vote {
        return None;
    }
    let how = format!("To remove this node from the cluster, run `pkgctl cluster remove {}`", state.name_of(me));
    quorum_refusal.map(|why| format!("{why}. {how}"))
}

/// The highest revision of any existing key or package definition.
fn newest_write(state: &State) -> LogIndex {
    let keys = state.kv.range(&Range::All).map(|(_, item)| item.revision);
    let packages = state.packages.values().map(|entry| entry.revision);
    keys.chain(packages).max().unwrap_or_default()
}

impl LocalBackend for Local {
    async fn standalone_plan(&self) -> Result<StandalonePlan, BackendError> {
        let (state, responsive, quorum_refusal) = self.check_quorum().await?;
        let refused = self.refused(&state, quorum_refusal);
        let others = state.nodes.keys().filter(|id| **id != self.agent.me);
        let others: Vec<OtherMember> = others.filter_map(|id| other(&state, *id, &responsive)).collect();
        let cluster = state.cluster.as_ref();
        Ok(StandalonePlan {
            cluster: cluster.map_or_default(|cluster| cluster.name.clone()),
            id: self.agent.consensus.identity().cluster,
            node: self.agent.node_name(),
            voters: state.raft_voters.len(),
            last_log: self.agent.raft().last_log,
            gives_up: consequences(&others)
                .into_iter()
                .chain(state.two_node.on.then(|| PAIR_RISK.to_owned()))
                .collect(),
            others,
            refused,
        })
    }

    async fn go_standalone(&self, request: StandaloneRequest, by: String) -> Result<StandaloneBegun, BackendError> {
        let turn = self.turn().await?;
        let (state, _, quorum_refusal) = self.check_quorum().await?;
        if let Some(why) = self.refused(&state, quorum_refusal) {
            return Err(BackendError::Refused(why));
        }
        check_cluster_name(&state, &request.cluster)?;
        let by = format!("{by}@{}", self.agent.node_name());
        tracing::warn!(
            "{by} forced this node standalone: it was one of {} voters in its cluster",
            state.raft_voters.len()
        );
        let staged = self.stage_store(&request, by).await?;
        let from = self.agent.consensus.identity().cluster;
        let begun = StandaloneBegun {
            cluster: staged.cluster(),
            from,
            kept: staged.kept(&self.state_dir).display().to_string(),
        };
        self.order(turn, RestartReason::Alone(staged))?;
        Ok(begun)
    }

    async fn leave_plan(&self) -> Result<LeavePlan, BackendError> {
        let (state, _, quorum_refusal) = self.check_quorum().await?;
        Ok(LeavePlan {
            cluster: state.cluster.as_ref().map_or_default(|cluster| cluster.name.clone()),
            id: self.agent.consensus.identity().cluster,
            node: self.agent.node_name(),
            refused: must_stay(&state, self.agent.me, quorum_refusal),
            upto: state.applied,
            alone_after: state.standalone.as_ref().map(|standalone| standalone.begun),
            packages: state.packages.values().map(|entry| entry.definition.clone()).collect(),
        })
    }

    fn whole_log(&self) -> Result<Arc<State>, BackendError> {
        self.agent.consensus.whole_log().map_err(|e| BackendError::Fatal(e.to_string()))
    }

    async fn leave(&self, request: LeaveRequest, by: String) -> Result<Left, BackendError> {
        let turn = self.turn().await?;
        let (state, _, quorum_refusal) = self.check_quorum().await?;
        check_cluster_name(&state, &request.cluster)?;
        let me = self.agent.me;
        if let Some(why) = must_stay(&state, me, quorum_refusal) {
            return Err(BackendError::Refused(why));
        }
        let fresh = request.exported.is_none_or(|upto| newest_write(&state) <= upto);
        if !fresh {
            let why = "keys or packages were written since the export; nothing was changed: export again";
            return Err(BackendError::Refused(why.to_owned()));
        }
        let identity = self.agent.consensus.identity();
        let place = next_archive_number(&self.state_dir, identity.cluster, me);
        let record = Record {
            cluster: identity.cluster,
            name: request.cluster,
            node: me,
            index: state.applied,
            how: How::Left,
            by: format!("{by}@{}", self.agent.node_name()),
            since: self.agent.platform.wall(),
            turn: place,
        };
        let kept = archive_path(&self.state_dir, identity.cluster, me, place).display().to_string();
        self.order(turn, RestartReason::Leave(record))?;
        Ok(Left { cluster: identity.cluster, node: me, kept })
    }
}
