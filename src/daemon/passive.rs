//! Runs a node that is not in a cluster. It waits for `cluster init`, `cluster join` or, if it has the shared secret,
//! an invitation.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Json, response::IntoResponse};
use openraft::impls::TokioRuntime;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::local_api::LocalApi;
use super::member::http_address;
use super::removal::{IDENTITY_DIR, Record};
use super::shared_port;
use super::timing::Timing;
use super::witness;
use super::{Start, erase};
use crate::api::failure::ApiError;
use crate::api::local::Local;
use crate::api::route::Route;
use crate::api::routes::{Body, Serve, describe, erase_route, no_such_method};
use crate::api::types::credentials::Erased;
use crate::api::types::{
    InitRequest, JoinRequest, Joined, MEMBER_UNREACHABLE, NOT_JOINED, Progress, RemovedNode, Status, TOKEN_REFUSED,
};
use crate::engine::model::command::{Entry, NewNode};
use crate::engine::model::state::Cluster;
use crate::engine::{Command, FOUNDER, LogIndex, Rejected};
use crate::host::clock::wall_now;
use crate::net::identity::{Authority, Credentials, IdentityDir};
use crate::net::introduction::{Invitation, Invitee, Newcomer, SharedSecret, Waiting};
use crate::net::join::{JoinError, Joiner};
use crate::net::only_here::{OnlyHere, reachable};
use crate::net::peers::TlsPeers;
use crate::net::token::{BadToken, JoinToken};
use crate::net::{random, vacant};
use crate::raft::{self, Consensus, Identity, Options};

/// How long a new cluster may take to commit its first entry.
const FOUND_WITHIN: Duration = Duration::from_secs(15);

/// The status of a node that has never been in a cluster.
const WAITING: &str = "not in a cluster yet: waiting for `pkgctl cluster init` or `pkgctl cluster join TOKEN` here, or for `pkgctl \
     raft add` on a member";

/// The error code for an address that other machines cannot reach.
const ONLY_HERE: &str = "only_here";

/// How long a `/v1/changes` request is held.
const CHANGES_DELAY: Duration = Duration::from_millis(200);

/// Maximum interval between iterations of the wait loop.
const LOOP_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// State shared by the routes of a node that is not in a cluster.
#[derive(Clone)]
struct PassiveNode {
    start: Start,
    files: Arc<IdentityDir>,
    /// Set if this node was removed from a cluster. Its old store is archived before it joins or creates another.
    removed: Option<Record>,
    /// One `init` or `join` at a time.
    busy: Arc<tokio::sync::Mutex<()>>,
    done: mpsc::Sender<Arc<Credentials>>,
    /// Listens for invitations on the cluster port, which it must release during a join.
    waiting: Waiting,
    /// The ID shared by this node's join attempts, so that a retry gets the same node ID.
    request: Arc<Mutex<Option<crate::engine::Nonce>>>,
}

/// Serves the API until the node is in a cluster, and returns its credentials.
pub(super) async fn wait(
    start: &Start,
    files: &IdentityDir,
    local_api: &LocalApi,
    removed: Option<Record>,
) -> Result<Arc<Credentials>> {
    let was_never_a_member = removed.is_none();
    let said = removed.as_ref().map_or_else(|| WAITING.to_owned(), |record| record.current_message(&start.places));
    let (done, mut ready) = mpsc::channel(1);
    let passive = PassiveNode {
        start: start.clone(),
        files: Arc::new(files.clone()),
        removed,
        busy: Arc::default(),
        done,
        waiting: Waiting::default(),
        request: Arc::default(),
    };
    let waiting = passive.waiting.clone();
    let invitee = passive.clone();
    let busy = passive.busy.clone();
    let router = Router::new()
        .serve(Route::Status, status)
        .serve(Route::Changes, changes)
        .serve(Route::Description, describe)
        .serve(Route::InitCluster, init)
        .serve(Route::JoinCluster, join)
        .fallback(outside_any_cluster)
        .method_not_allowed_fallback(no_such_method)
        .with_state(passive.clone())
        .merge(erase_route(move |by| erase_secrets(passive.clone(), by)));
    local_api.set_router(router);
    tracing::info!("{said}");
    if let Err(refusal) = start.is_reachable() {
        tracing::warn!("{}", refusal.message());
    }
    start.systemd.status(&said);
    start.systemd.ready();
    let turn_within = start.systemd.turn_within().unwrap_or(LOOP_INTERVAL_MAX).min(LOOP_INTERVAL_MAX);
    let turns = async {
        loop {
            match timeout(turn_within, ready.recv()).await {
                Ok(joined) => return joined.context("the API server stopped before this node joined a cluster"),
                Err(_elapsed) => start.systemd.turned(),
            }
            // An identity appears if the state filesystem is mounted after the agent has started.
            if was_never_a_member && busy.try_lock().is_ok() && ready.is_empty() && files.load()?.is_some() {
                tracing::info!("this node's state directory is now available: restarting as a cluster member");
                local_api.announce_restart();
                return Err(super::reexec());
            }
        }
    };
    // Returning drops the listener, which frees the port for the member.
    tokio::select! {
        joined = turns => joined,
        () = waiting.serve(start.listen, invitee) => bail!("this node stopped listening for `pkgctl raft add`; restart the agent"),
    }
}

async fn status(State(passive): State<PassiveNode>) -> Json<Status> {
    let local = Local { agent_version: crate::engine::model::level::program_version().to_owned(), ..Local::default() };
    let node = passive.start.name.clone();
    let removed = passive.removed.as_ref().map(|record| RemovedNode {
        cluster: record.cluster,
        node: record.node,
        index: record.index,
        since: record.since,
        sentence: record.current_message(&passive.start.places),
    });
    Json(Status { removed, ..Status::without_cluster(node, local) })
}

/// The only possible change is a join, so respond after a short delay and let the client check again.
async fn changes() -> Json<Progress> {
    tokio::time::sleep(CHANGES_DELAY).await;
    Json(Progress { applied: LogIndex(0) })
}

async fn erase_secrets(passive: PassiveNode, by: String) -> Result<Json<Erased>, ApiError> {
    let _one = passive.busy.lock().await;
    let places = passive.start.places.clone();
    // Read again, because a join may just have created a new store.
    let removed = Record::read(&places.state_dir()).map_err(|e| internal(&e))?;
    // An empty directory may be the mount point of the real one, and a store without a record may be a member's.
    if removed.is_none() {
        let text = format!(
            "nothing was erased, because {} has no record of a removal. If its filesystem is not \
             mounted, mount it, restart the agent and run the command again. Otherwise stop pkgctl, and delete that \
             directory and {} manually",
            places.state_dir().display(),
            places.secret_file().display()
        );
        return Err(ApiError::conflict(text));
    }
    erase::erase(places, removed, by).await
}

async fn outside_any_cluster(State(passive): State<PassiveNode>) -> impl IntoResponse {
    if let Some(record) = &passive.removed {
        let text = format!("nothing was changed: {}", record.current_message(&passive.start.places));
        return ApiError::new(StatusCode::CONFLICT, "removed", text);
    }
    let text = "this node is not in a cluster yet; nothing was changed: create one with `pkgctl cluster init`, or join one \
         with `pkgctl cluster join TOKEN`";
    ApiError::new(StatusCode::CONFLICT, "no_cluster", text)
}

impl PassiveNode {
    /// Archives the store and identity of a previous membership, if any.
    fn archive_previous_state(&self) -> Result<()> {
        let Some(record) = &self.removed else { return Ok(()) };
        let state_dir = self.start.places.state_dir();
        let aside = record.archive_state(&state_dir)?;
        tracing::info!("the previous state of node {} is kept in {}", record.node, aside.display());
        IdentityDir::open(state_dir.join(IDENTITY_DIR))?;
        Ok(())
    }

    /// Archives the removal record, if any, and passes the credentials to [`wait`].
    async fn become_member(&self, credentials: Credentials) -> Result<()> {
        if let Some(record) = &self.removed {
            record.close(&self.start.places.state_dir())?;
        }
        self.done.send(Arc::new(credentials)).await.context("the agent is stopping")
    }
}

impl Start {
    /// Checks that other nodes could reach the configured addresses.
    fn is_reachable(&self) -> Result<(), ApiError> {
        [self.listen].iter().chain(&self.config.links).try_for_each(|address| {
            reachable(&address.ip().to_string(), vec![*address]).map(drop).map_err(|e| only_here(&e))
        })
    }
}

/// Loopback addresses are allowed only if both nodes use one.
fn is_reachable_by(own: IpAddr, member: IpAddr) -> Result<(), ApiError> {
    match (own.is_loopback(), member.is_loopback()) {
        (true, true) | (false, false) => Ok(()),
        (true, false) => Err(only_here(&OnlyHere::Address { ip: own })),
        (false, true) => Err(ApiError::new(
            StatusCode::CONFLICT,
            ONLY_HERE,
            format!(
                "the member that issued this token listens on the loopback address {member}; nothing was changed. \
                 Its cluster can only have nodes on that machine: create a new cluster on a network address"
            ),
        )),
    }
}

fn only_here(why: &OnlyHere) -> ApiError {
    let text = format!("{why} as `listen` in agent.toml and restart the agent; nothing was changed");
    ApiError::new(StatusCode::CONFLICT, ONLY_HERE, text)
}

fn not_joined(error: &JoinError) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, code_of(error), error.to_string())
}

/// The API error code, from which a client decides whether to retry with the same token.
fn code_of(error: &JoinError) -> &'static str {
    match error {
        JoinError::Refused(why) if Rejected::is_of_token(why) => TOKEN_REFUSED,
        JoinError::Member { .. } => MEMBER_UNREACHABLE,
        JoinError::Refused(_)
        | JoinError::Busy { .. }
        | JoinError::Port { .. }
        | JoinError::BrokeOff { .. }
        | JoinError::Answer(_) => NOT_JOINED,
    }
}

fn internal(error: &anyhow::Error) -> ApiError {
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", format!("{error:#}"))
}

async fn init(State(passive): State<PassiveNode>, Body(request): Body<InitRequest>) -> Result<Json<Joined>, ApiError> {
    let _one = passive.busy.lock().await;
    if passive.removed.is_none() && passive.files.load().ok().flatten().is_some() {
        return Err(ApiError::new(StatusCode::CONFLICT, "in_a_cluster", "this node is already in a cluster"));
    }
    passive.start.is_reachable()?;
    // Check the ports first. Otherwise a store would remain for a node that cannot start, and block the next attempt.
    let _port = passive.waiting.free().await;
    let listen = passive.start.listen;
    let config = &passive.start.config;
    let http = config.http_listen.map(|http| http_address(http, listen));
    vacant::prove(listen, &config.links, http)
        .map_err(|taken| ApiError::new(StatusCode::CONFLICT, "port_taken", taken.to_string()))?;
    passive.archive_previous_state().map_err(|e| internal(&e))?;
    let cluster = found(&passive, &request).await.map_err(|e| internal(&e))?;
    Ok(Json(Joined { cluster, node: FOUNDER }))
}

/// Creates a cluster. The identity is written after the store, because its presence marks the node as a member.
async fn found(passive: &PassiveNode, request: &InitRequest) -> Result<crate::engine::ClusterId> {
    let id = random::cluster_id();
    let authority = Authority::create(id, request.name.as_str())?;
    let start = &passive.start;
    let key = passive.files.key()?;
    let certificate = authority.sign(&key.request(), FOUNDER, &start.name)?;
    let cluster = Cluster {
        id,
        name: request.name.to_string(),
        profile: request.profile,
        ca_certificate: authority.certificate_pem().to_owned(),
        ca_key: authority.key_pem(),
        datagram_keys: [(1, random::datagram_key())].into(),
    };
    let node =
        NewNode { name: start.name.clone(), address: start.listen, links: start.config.links.clone(), witness: false };
    let by = format!("root@{}", start.name);
    let entry = Entry { wall: wall_now(), by, command: Command::CreateCluster { cluster, node } };
    let unsaved = Credentials::parse(&certificate, &key.pem(), authority.certificate_pem())?;
    first_entry(start, Identity { cluster: id, node: FOUNDER, profile: request.profile }, unsaved, entry).await?;
    let credentials = passive.files.store(&certificate, authority.certificate_pem())?;
    passive.become_member(credentials).await?;
    Ok(id)
}

/// Creates the store and commits the cluster's first entry, without contacting other nodes.
async fn first_entry(start: &Start, identity: Identity, credentials: Credentials, entry: Entry) -> Result<()> {
    let dir = start.places.state_dir();
    raft::create_store(&dir, identity)?;
    // There is no peer to call, but another type of transport would compile all of Raft a second time.
    let peers = TlsPeers::new(Arc::new(credentials), identity.profile.into());
    let consensus: Consensus<TokioRuntime, _> = Consensus::start(Options::new(dir), peers).await?;
    let founded = consensus.found(start.listen, entry, FOUND_WITHIN).await;
    consensus.shutdown().await;
    founded?.reply.accepted()?;
    Ok(())
}

async fn join(State(passive): State<PassiveNode>, Body(request): Body<JoinRequest>) -> Result<Json<Joined>, ApiError> {
    let (joined, credentials) = passive.join_by(&request.token, request.witness).await?;
    passive.become_member(credentials).await.map_err(|e| internal(&e))?;
    Ok(Json(joined))
}

impl PassiveNode {
    /// Joins with a token, and returns the new member's credentials.
    async fn join_by(&self, token: &str, is_witness: bool) -> Result<(Joined, Credentials), ApiError> {
        let _one = self.busy.lock().await;
        let token: JoinToken = token.parse().map_err(|e: BadToken| ApiError::bad_request(e.to_string()))?;
        self.start.is_reachable()?;
        is_reachable_by(self.start.listen.ip(), token.address.ip())?;
        self.archive_previous_state().map_err(|e| internal(&e))?;
        let key = self.files.key().map_err(|e| internal(&e.into()))?;
        let attempt = {
            let mut kept = self.request.lock().unwrap_or_else(PoisonError::into_inner);
            *kept.get_or_insert_with(random::nonce)
        };
        let start = &self.start;
        let shared = match shared_port::holder(&start.places) {
            Some(holder) => Some(shared_port::joining(holder).await.map_err(|e| internal(&e))?),
            None => None,
        };
        let joiner = Joiner {
            token,
            name: start.name.clone(),
            address: start.listen,
            links: start.config.links.clone(),
            witness: is_witness,
            csr: key.request(),
            request: attempt,
            shared,
        };
        let _port = self.waiting.free().await;
        let welcome = joiner.join().await.map_err(|e| not_joined(&e))?;
        witness::mark(&start.places, welcome.is_witness()).await.map_err(|e| internal(&e))?;
        let identity = Identity { cluster: welcome.cluster, node: welcome.node, profile: welcome.profile };
        raft::create_store(&start.places.state_dir(), identity).map_err(|e| internal(&e.into()))?;
        let timing = Timing { profile: welcome.profile, witness: welcome.has_witness() };
        if timing.witness {
            timing.write(&start.places.state_dir()).map_err(|e| internal(&e))?;
        }
        let credentials = self.files.store(&welcome.certificate, &welcome.authority);
        let credentials = credentials.map_err(|e| internal(&e.into()))?;
        Ok((Joined { cluster: welcome.cluster, node: welcome.node }, credentials))
    }
}

impl Invitee for PassiveNode {
    type Done = Credentials;

    fn secret(&self) -> Result<Option<SharedSecret>, String> {
        SharedSecret::read(&self.start.places.secret_file()).map_err(|e| e.to_string())
    }

    async fn join(&self, invitation: Invitation) -> Result<(Newcomer, Credentials), String> {
        let name = &self.start.name;
        if *name != invitation.name {
            return Err(format!(
                "the node at that address is named {name}, but {} was invited: check the address",
                invitation.name
            ));
        }
        let (joined, credentials) =
            self.join_by(&invitation.token, false).await.map_err(|refusal| refusal.message().to_owned())?;
        Ok((Newcomer { cluster: joined.cluster, node: joined.node }, credentials))
    }

    async fn joined(&self, credentials: Credentials) {
        if let Err(e) = self.become_member(credentials).await {
            tracing::error!("{e:#}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_token_and_refused_node_have_different_codes() {
        for void in [Rejected::TokenUnknown, Rejected::TokenExpired] {
            assert_eq!(code_of(&JoinError::Refused(void.to_string())), TOKEN_REFUSED);
        }
        assert_eq!(code_of(&JoinError::Refused(Rejected::NoCluster.to_string())), "not_joined");
        let gone = JoinError::Member { address: "10.0.0.1:1".parse().unwrap(), why: String::new() };
        assert_eq!(code_of(&gone), MEMBER_UNREACHABLE);
    }
}
