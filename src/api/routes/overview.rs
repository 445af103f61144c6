//! The overview that the web UI and CLI poll. It is built once for all clients and sent only when it has changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::body::QueryParams;
use super::status::assess;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::health::{AGENT_GONE_AFTER, Inputs, silence};
use crate::api::local::{Local, LocalFacts};
use crate::api::types::Status;
use crate::api::types::overview::{Headline, Overview, PackageSummary};
use crate::engine::reporting::standby::{Standby, standbys};
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::placement::ExcludedNodes;
use crate::engine::scheduling::planner::Note;
use crate::engine::{LogIndex, NodeId, State as ClusterState, WallMillis};
use crate::keeper_protocol::LeaseView;
use crate::package::Millis;
use crate::raft::RaftStatus;

/// Longest a request may wait for a change, in milliseconds.
const WAIT_MAX_MS: u64 = 60_000;
/// Polling interval for changes that do not appear in the log, such as a node becoming unresponsive.
const POLL_INTERVAL_MS: u64 = 1000;
/// Minimum interval between rebuilds, and its increase per package. This limits rebuilding to 1-2 % of a core.
const PAUSE_MS: u64 = 100;
const PAUSE_PER_PACKAGE_US: u64 = 500;
/// Timeout for queries to the leader. Without its response, warnings are less precise.
const LEADER_TIMEOUT: Duration = Duration::from_millis(100);
/// A follower tolerates at least this much silence, which covers an election with a short lease.
const FOLLOWER_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Cache of the latest overview, shared by all clients.
#[derive(Default)]
pub(crate) struct OverviewCache {
    cached: Mutex<Option<CachedOverview>>,
}

#[derive(Clone)]
struct CachedOverview {
    at: WallMillis,
    applied: LogIndex,
    pause: Duration,
    key: CacheKey,
    tag: String,
    body: Bytes,
}

/// The inputs of an overview, which need not be rebuilt while they are unchanged.
#[derive(Clone, PartialEq)]
struct CacheKey {
    applied: LogIndex,
    stale: bool,
    leader: Option<NodeId>,
    term: u64,
    fatal: Option<String>,
    local: Local,
    notes: Vec<Note>,
    waits: Option<String>,
    facts: LocalFacts,
    /// A certificate begins to expire without any other change.
    minute: u64,
    /// Seconds since each agent last responded to the leader, capped at `AGENT_GONE_AFTER`.
    response_ages: Vec<(NodeId, Option<u64>)>,
}

impl CacheKey {
    fn of(applied: LogIndex, known: &Inputs) -> Self {
        let Inputs { local, raft, notes, stale, waits, facts, leader, wall, node: _ } = known;
        // The remaining lease time changes constantly; only whether it is zero matters.
        let left = Millis(u64::from(local.lease.left > Millis(0)));
        let lease = LeaseView { left, ..local.lease.clone() };
        let mut response_ages = Vec::new();
        if let Some(leader) = leader {
            for (id, peer) in &leader.peers {
                response_ages.push((*id, silence(leader, peer).map(|ago| ago.min(AGENT_GONE_AFTER).0 / 1000)));
            }
        }
        Self {
            applied,
            stale: *stale,
            leader: raft.leader.map(|(id, _)| id),
            term: raft.term,
            fatal: raft.fatal.clone(),
            local: Local { lease, ..local.clone() },
            notes: notes.clone(),
            waits: waits.clone(),
            facts: facts.clone(),
            minute: wall.0 / 60_000,
            response_ages,
        }
    }
}

async fn gather<D: Backend>(backend: &D) -> Inputs {
    let local = backend.local();
    let raft = backend.raft();
    let notes = backend.notes();
    let stale = !has_leader_contact(backend, &raft);
    let waits = if stale { None } else { timeout(LEADER_TIMEOUT, backend.change_waits()).await.ok().flatten() };
    let leader = if stale { None } else { timeout(LEADER_TIMEOUT, backend.leaders_raft()).await.ok().flatten() };
    let node = backend.node_name();
    let wall = backend.wall();
    let facts = backend.local_facts();
    Inputs { node, wall, stale, local, facts, raft, leader, notes, waits }
}

impl OverviewCache {
    /// Returns the cached overview, rebuilding it if it is out of date.
    async fn current<D: Backend>(&self, backend: &D) -> CachedOverview {
        let mut cached = self.cached.lock().await;
        if let Some(last) = cached.as_ref() {
            let age = || backend.wall().0.checked_sub(last.at.0).unwrap_or(POLL_INTERVAL_MS);
            if last.applied == backend.read(|state| state.applied) && age() < POLL_INTERVAL_MS {
                return last.clone();
            }
            sleep(last.pause.saturating_sub(Duration::from_millis(age()))).await;
        }
        let known = gather(backend).await;
        let key = CacheKey::of(backend.read(|state| state.applied), &known);
        if let Some(last) = cached.as_mut().filter(|last| last.key == key) {
            last.at = backend.wall();
            return last.clone();
        }
        cached.insert(build(backend, &known)).clone()
    }
}

fn build<D: Backend>(backend: &D, known: &Inputs) -> CachedOverview {
    let (applied, count, body) = backend.read(|state| (state.applied, state.packages.len(), json(state, known)));
    let key = CacheKey::of(applied, known);
    let count = u64::try_from(count).unwrap_or(u64::MAX);
    let pause = Duration::from_millis(PAUSE_MS) + Duration::from_micros(count.saturating_mul(PAUSE_PER_PACKAGE_US));
    let tag = format!("\"{:08x}-{:x}\"", crc32fast::hash(&body), body.len());
    CachedOverview { at: backend.wall(), applied, pause, key, tag, body }
}

/// Builds an uncached overview, and returns it with the log index that it reflects.
pub(super) async fn overview<D: Backend>(backend: &D) -> (LogIndex, Overview) {
    let known = gather(backend).await;
    backend.read(|state| (state.applied, overview_of(state, &known)))
}

fn overview_of(state: &ClusterState, known: &Inputs) -> Overview {
    let Status { cluster, node, stale, packages, findings, .. } = assess(state, known);
    let barred = known.local.barred();
    let occupancy = Occupancy::of(state);
    let packages: Vec<PackageSummary> =
        packages.into_iter().filter_map(|view| summary(state, view, &barred, &occupancy)).collect();
    let headline = Headline::of(cluster.as_ref(), &packages, stale, &findings);
    let maintenance = state.worked_on().into_iter().map(|(scope, _)| scope).collect();
    Overview { node, stale, headline, findings, cluster, packages, maintenance }
}

fn json(state: &ClusterState, known: &Inputs) -> Bytes {
    serde_json::to_vec(&overview_of(state, known)).unwrap_or_default().into()
}

fn summary<'a>(
    state: &'a ClusterState,
    view: PackageView,
    barred: &ExcludedNodes,
    occupancy: &Occupancy<'a>,
) -> Option<PackageSummary> {
    let mut summary = PackageSummary::of(view);
    let entry = state.packages.get(&summary.name)?;
    let mut usable = Vec::new();
    let mut unready = BTreeMap::new();
    for (node, standby) in standbys(state, entry, barred, occupancy) {
        match standby {
            _ if summary.out.contains_key(&node) => {}
            Standby::Usable => usable.push(node),
            Standby::Unready(why) => drop(unready.insert(node, why)),
            Standby::RuledOut(why) => drop(summary.out.insert(node, why)),
        }
    }
    let constraints = &entry.definition.constraints;
    Some(PackageSummary {
        in_maintenance: state.maintenance.of(&summary.name).is_some(),
        standbys: usable,
        unready,
        after: constraints.after.clone(),
        with: constraints.with.clone(),
        apart_from: constraints.apart_from.clone(),
        ..summary
    })
}

/// Whether this node is in contact with a leader. Uses only local knowledge, so a lost leader shows immediately.
fn has_leader_contact<D: Backend>(backend: &D, raft: &RaftStatus) -> bool {
    let within = backend.read(|state| state.cluster.as_ref().map(|cluster| cluster.profile.ttl().duration()));
    match raft.leader {
        Some((leader, _)) if leader == raft.node => within.is_some_and(|within| raft.leads_within(within)),
        // With pre-votes, a follower that cannot win an election keeps naming its lost leader.
        Some(_) => {
            raft.leader_heard.zip(within).is_none_or(|(ago, within)| ago.duration() <= within.max(FOLLOWER_TIMEOUT_MIN))
        }
        None => false,
    }
}

/// `GET /v1/overview?within_ms=MS`.
#[derive(Deserialize)]
pub(crate) struct OverviewQuery {
    /// How long to wait for an overview whose ETag differs from `If-None-Match`.
    #[serde(default)]
    within_ms: u64,
}

/// Returns the overview once it differs from the client's, or 304 on timeout.
pub(crate) async fn overview_route<D: Backend>(
    State(backend): State<D>,
    Extension(cache): Extension<Arc<OverviewCache>>,
    QueryParams(wait): QueryParams<OverviewQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let known = headers.get(IF_NONE_MATCH).and_then(|tag| tag.to_str().ok()).unwrap_or_default().to_owned();
    let mut cached = cache.current(&backend).await;
    let differs = async {
        while cached.tag == known {
            backend.applied_after(cached.applied, Duration::from_millis(POLL_INTERVAL_MS)).await;
            cached = cache.current(&backend).await;
        }
        cached
    };
    Ok(match timeout(Duration::from_millis(wait.within_ms.min(WAIT_MAX_MS)), differs).await.ok() {
        Some(CachedOverview { tag, body, .. }) => {
            let headers =
                [(CONTENT_TYPE, "application/json".to_owned()), (ETAG, tag), (CACHE_CONTROL, "no-cache".into())];
            (headers, body).into_response()
        }
        None => (StatusCode::NOT_MODIFIED, [(ETAG, known)]).into_response(),
    })
}
