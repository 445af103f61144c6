//! `/metrics` for Prometheus. Cluster metrics are the same on every node; lease, disk and Raft metrics are per node.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use serde::Deserialize;

use super::body::QueryParams;
use super::overview::overview;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::figures::Figures;
use crate::api::local::Local;
use crate::api::types::NodeStatus;
use crate::api::types::overview::Overview;
use crate::blocking;
use crate::engine::State as ClusterState;
use crate::engine::replication::{ReplicaStatus, ReplicaView, Role, replicas};
use crate::engine::reporting::check_warning::CheckProblem;
use crate::engine::reporting::view::StateWord;
use crate::engine::scheduling::placement::readiness::{ReadinessView, Verdict, verdicts};
use crate::package::{Millis, NodeName};
use crate::raft::RaftStatus;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const STATES: [StateWord; 8] = [
    StateWord::Running,
    StateWord::Starting,
    StateWord::Stopping,
    StateWord::Halted,
    StateWord::Moving,
    StateWord::FailingOver,
    StateWord::Held,
    StateWord::Awaiting,
];

type Labels = Vec<(&'static str, String)>;
type Gauges = Family<Labels, Gauge>;

/// `GET /metrics?names=ha_cluster_exporter`.
#[derive(Debug, Default, Deserialize)]
pub struct MetricsQuery {
    /// The naming scheme: `pkgctl` (default) or `ha_cluster_exporter`.
    names: Option<String>,
}

/// Renders this node's current metrics.
pub async fn metrics<D: Backend>(
    State(backend): State<D>,
    QueryParams(wanted): QueryParams<MetricsQuery>,
) -> Result<Response, ApiError> {
    let (_, overview) = overview(&backend).await;
    let registry = match wanted.names.as_deref() {
        None | Some("pkgctl") => {
            let ttl =
                backend.read(|state| state.cluster.as_ref().map(|cluster| cluster.profile.ttl())).unwrap_or_default();
            // Measuring the store reads its directory.
            let source = backend.clone();
            let figures = blocking::run("metrics", move || source.figures()).await;
            let figures =
                figures.map_err(|e| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", e.to_string()))?;
            let mut all = native_metrics(&overview, &backend.local(), &backend.raft(), &figures, ttl);
            if !overview.stale {
                register_replicas(&mut all, &backend.read(replicas));
                register_readiness(&mut all, &backend.read(verdicts));
                backend.read(|state| register_planned_work(&mut all, state));
                backend.read(|state| register_checks(&mut all, state));
            }
            all
        }
        Some("ha_cluster_exporter") => exporter(&overview),
        Some(_) => return Err(ApiError::bad_request("'names' must be pkgctl or ha_cluster_exporter")),
    };
    let mut text = String::new();
    encode(&mut text, &registry).map_err(|e| ApiError::bad_request(e.to_string()))?;
    Ok(([(CONTENT_TYPE, OPEN_METRICS)], text).into_response())
}

/// A registry that labels every metric with the cluster name, because one Prometheus may scrape several clusters.
fn registry(prefix: &str, overview: &Overview) -> Registry {
    let name = overview.cluster.as_ref().map_or_default(|cluster| cluster.name.clone());
    Registry::with_prefix_and_labels(prefix, [("cluster".into(), name.into())].into_iter())
}

fn number(registry: &mut Registry, name: &str, help: &str, value: impl TryInto<i64>) {
    registry.register(name, help, ConstGauge::new(value.try_into().unwrap_or(i64::MAX)));
}

fn seconds(registry: &mut Registry, name: &str, help: &str, value: Millis) {
    registry.register_with_unit(name, help, Unit::Seconds, ConstGauge::new(value.duration().as_secs_f64()));
}

/// The node's `role` label. A voter that no package lists counts as a witness, unless there are no packages.
fn role(overview: &Overview, node: &NodeStatus) -> &'static str {
    let owns = overview.packages.iter().any(|package| package.nodes.contains(&node.name));
    match (node.voter, !node.witness && (owns || overview.packages.is_empty())) {
        (true, true) => "voter",
        (true, false) => "witness",
        (false, _) => "learner",
    }
}

fn is_up(node: &NodeStatus) -> bool {
    node.session.is_some() && !node.silent
}

fn native_metrics(overview: &Overview, local: &Local, raft: &RaftStatus, figures: &Figures, ttl: Millis) -> Registry {
    let mut all = registry("pkgctl", overview);
    let build = Gauges::default();
    build.get_or_create(&vec![("version", local.agent_version.clone())]).set(1);
    all.register("build_info", "Version of the agent", build);
    register_cluster(&mut all, overview);
    // Without a leader, the package states may be out of date.
    if !overview.stale {
        register_packages(&mut all, overview);
    }
    number(&mut all, "raft_term", "Current Raft term, which increases with each election", raft.term);
    number(&mut all, "raft_leads", "Whether this node is the Raft leader", i64::from(raft.is_leader()));
    let applied = raft.applied.unwrap_or_default().0;
    number(&mut all, "raft_applied_index", "Index of the last Raft log entry applied on this node", applied);
    let kept = raft.last_log.unwrap_or_default().0.saturating_sub(raft.snapshot.unwrap_or_default().0);
    number(&mut all, "raft_log_entries", "Number of Raft log entries since the latest snapshot", kept);
    all.register_with_unit(
        "store",
        "Size of this node's store of cluster state",
        Unit::Bytes,
        ConstGauge::new(signed(figures.store_bytes)),
    );
    all.register_with_unit("store_sync", "Time taken to sync a write to disk", Unit::Seconds, figures.syncs.clone());
    seconds(&mut all, "lease", "Lease duration of the cluster's profile", ttl);
    seconds(&mut all, "lease_left", "Time remaining on this node's lease; 0 if it has none", local.lease.left);
    let late = ConstCounter::new(local.lease.late);
    all.register(
        "lease_renewals_late",
        "Lease renewals that arrived with less than a third of the lease remaining",
        late,
    );
    let skew = f64::from(local.lease.skew_ppm.unwrap_or_default()) / 1e6;
    all.register(
        "clock_skew_ratio",
        "Relative rate difference between this node's NTP-adjusted and raw clocks",
        ConstGauge::new(skew),
    );
    let help = "Package downtime observed by this node, by kind of incident";
    all.register_with_unit("outage", help, Unit::Seconds, figures.outages.clone());
    all
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn register_cluster(all: &mut Registry, overview: &Overview) {
    let (survives, warnings) =
        overview.cluster.as_ref().map_or((0, 0), |cluster| (cluster.survives, cluster.warnings.len()));
    number(all, "leader_heard", "Whether this node is in contact with a leader", i64::from(!overview.stale));
    number(all, "survives_nodes", "Number of simultaneous voter failures that the cluster can tolerate", survives);
    number(all, "warnings", "Number of warnings shown by `pkgctl status`", warnings);
    let up = Gauges::default();
    for node in overview.cluster.iter().flat_map(|cluster| &cluster.nodes) {
        let labels = vec![("node", node.name.to_string()), ("role", role(overview, node).to_owned())];
        up.get_or_create(&labels).set(i64::from(is_up(node)));
    }
    all.register("node_up", "Whether the node's keeper is up and responsive", up);
}

fn register_packages(all: &mut Registry, overview: &Overview) {
    let [states, missed, running, owner, token] = [(); 5].map(|()| Gauges::default());
    for state in STATES {
        let count = overview.packages.iter().filter(|package| package.state == state).count();
        let word = state.word().replace(' ', "_");
        states.get_or_create(&vec![("state", word)]).set(i64::try_from(count).unwrap_or(i64::MAX));
    }
    for package in &overview.packages {
        let labels = vec![("package", package.name.to_string())];
        missed.get_or_create(&labels).set(i64::from(package.missed));
        running.get_or_create(&labels).set(i64::from(package.is_running()));
        if let (Some(node), Some(at)) = (&package.owner, package.token) {
            token.get_or_create(&labels).set(signed(at.0));
            owner.get_or_create(&vec![("package", package.name.to_string()), ("node", node.to_string())]).set(1);
        }
    }
    all.register("packages", "Number of packages in each state", states);
    all.register("package_missed", "Whether the package should be serving clients but is unavailable", missed);
    all.register("package_running", "Whether the package is running and serves clients", running);
    all.register("package_owner", "1 for the node that owns the package", owner);
    all.register(
        "package_token",
        "Fencing token of the package, which changes each time it is assigned to a node",
        token,
    );
}

fn register_planned_work(all: &mut Registry, state: &ClusterState) {
    let [packages, nodes, drained] = [(); 3].map(|()| Gauges::default());
    for name in state.packages.keys() {
        let in_maintenance = state.maintenance.of(name).is_some();
        packages.get_or_create(&vec![("package", name.to_string())]).set(i64::from(in_maintenance));
    }
    for (id, node) in &state.nodes {
        let labels = vec![("node", node.name.to_string())];
        nodes.get_or_create(&labels).set(i64::from(state.maintenance.nodes.contains_key(id)));
        drained.get_or_create(&labels).set(i64::from(state.drained.contains_key(id)));
    }
    let help = "Whether the package is in maintenance: its own, its node's or the cluster's";
    all.register("package_maintenance", help, packages);
    all.register("node_maintenance", "Whether the node was put in maintenance", nodes);
    all.register("node_drained", "Whether the node is drained", drained);
}

fn register_checks(all: &mut Registry, state: &ClusterState) {
    let [failed, overdue] = [(); 2].map(|()| Gauges::default());
    for (name, entry) in &state.packages {
        let mut most_failures = 0;
        let mut is_overdue = false;
        for (_, warning) in state.current_check_warnings(entry) {
            match warning.problem {
                CheckProblem::Failed { count, .. } | CheckProblem::Intermittent { count, .. } => {
                    most_failures = most_failures.max(count);
                }
                CheckProblem::Overdue => is_overdue = true,
            }
        }
        let labels = vec![("package", name.to_string())];
        failed.get_or_create(&labels).set(i64::from(most_failures));
        overdue.get_or_create(&labels).set(i64::from(is_overdue));
    }
    let help = "Most consecutive failed health checks of a resource that still counts as healthy";
    all.register("package_check_failures", help, failed);
    all.register("package_check_overdue", "Whether a health check has had no result for three intervals", overdue);
}

fn register_readiness(all: &mut Registry, verdicts: &[ReadinessView]) {
    let gauges = Gauges::default();
    for one in verdicts {
        let verdict = match one.verdict {
            Verdict::Verified => "verified",
            Verdict::Failing { .. } => "failing",
            Verdict::Unknown { .. } => "unknown",
        };
        let labels =
            vec![("package", one.package.to_string()), ("node", one.node.to_string()), ("verdict", verdict.to_owned())];
        gauges.get_or_create(&labels).set(1);
    }
    all.register("package_readiness", "The verdict on whether the node could take over the package", gauges);
}

fn register_replicas(all: &mut Registry, copies: &[ReplicaView]) {
    let [primary, in_sync, promotable, lag] = [(); 4].map(|()| Gauges::default());
    for copy in copies {
        let labels = vec![("package", copy.package.to_string()), ("node", copy.node.to_string())];
        primary.get_or_create(&labels).set(i64::from(copy.role == Role::Primary));
        in_sync.get_or_create(&labels).set(i64::from(copy.status == ReplicaStatus::InSync));
        // A working follower must not raise the alert for a missing standby.
        if copy.promotable || !copy.is_ready() {
            promotable.get_or_create(&labels).set(i64::from(copy.promotable));
        }
        if let Some(bytes) = copy.lag_bytes {
            lag.get_or_create(&labels).set(signed(bytes));
        }
    }
    all.register("replica_primary", "Whether the node's copy of the data is the primary", primary);
    all.register("replica_in_sync", "Whether the node's copy of the data has every acknowledged write", in_sync);
    all.register("replica_promotable", "Whether the node's copy of the data is eligible for promotion", promotable);
    all.register_with_unit("replica_lag", "How far replay on the replica is behind the primary", Unit::Bytes, lag);
}

/// The applicable Pacemaker metrics of ClusterLabs' `ha_cluster_exporter`, for use with its dashboards.
fn exporter(overview: &Overview) -> Registry {
    let mut all = registry("ha_cluster", overview);
    let [nodes, resources, votes] = [(); 3].map(|()| Gauges::default());
    let members: &[NodeStatus] = overview.cluster.as_ref().map_or(&[], |cluster| &cluster.nodes);
    for node in members {
        for (status, is_so) in [("online", is_up(node)), ("standby", node.ending), ("pending", node.leaving)] {
            let labels =
                vec![("node", node.name.to_string()), ("type", "member".to_owned()), ("status", status.to_owned())];
            nodes.get_or_create(&labels).set(i64::from(is_so));
        }
    }
    for package in &overview.packages {
        let (status, role) = match package.state {
            StateWord::Running | StateWord::Moving if !package.missed => ("active", "started"),
            StateWord::Halted => ("active", "stopped"),
            _ => ("failed", "started"),
        };
        let node = package.owner.as_ref().map_or("", NodeName::as_str).to_owned();
        let labels = [("resource", package.name.to_string()), ("node", node), ("status", status.to_owned())];
        let fixed = [("agent", "pkgctl"), ("role", role), ("managed", "true"), ("group", ""), ("clone", "")];
        let fixed = fixed.map(|(name, value)| (name, value.to_owned()));
        resources.get_or_create(&labels.into_iter().chain(fixed).collect()).set(1);
    }
    let voters: BTreeSet<_> = members.iter().filter(|node| node.voter).map(|node| &node.name).collect();
    let counted = BTreeMap::from([
        ("expected_votes", voters.len()),
        ("quorum", voters.len() / 2 + 1),
        ("total_votes", members.iter().filter(|node| node.voter && is_up(node)).count()),
    ]);
    for (kind, count) in counted {
        votes.get_or_create(&vec![("type", kind.to_owned())]).set(i64::try_from(count).unwrap_or(i64::MAX));
    }
    all.register("pacemaker_nodes", "Node status; 1 if the node has the given status", nodes);
    all.register("pacemaker_resources", "Package status, reported as Pacemaker resources", resources);
    all.register("corosync_quorum_votes", "Votes", votes);
    number(&mut all, "corosync_quorate", "Whether the cluster has quorum", i64::from(!overview.stale));
    all
}
