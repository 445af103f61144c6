//! Queries the cluster for `pkgctl doctor`. A query that fails becomes a finding, and the others continue.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use serde::de::DeserializeOwned;

use super::list;
use crate::api::route::{Route, Target};
use crate::api::types::FenceTest;
use crate::api::types::diagnostics::NodeDiagnostics;
use crate::api::types::health::{Finding, FindingKind};
use crate::api::types::two_node::{GatewayTest, TwoNodeStatus};
use crate::api::types::{CheckRequest, ClusterStatus, Examined, FenceView, PackageDetail, Status};
use crate::cli::client::Client;
use crate::cli::everyday::status::outside;
use crate::cli::exit::Failed;
use crate::engine::model::state::Desired;
use crate::engine::replication::ReplicaView;
use crate::engine::reporting::drift::FileReport;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::forecast::Forecast;
use crate::engine::scheduling::placement::readiness::ReadinessView;
use crate::package::{Constraints, NodeName, PackageName};

/// Packages that are checked at the same time. A check can run scripts on every node.
const CONCURRENT_CHECKS: usize = 4;

pub(super) struct Survey {
    pub status: Status,
    pub findings: Vec<Finding>,
    pub cluster: ClusterStatus,
    pub two_node: TwoNodeStatus,
    /// Empty unless a pair fences automatically.
    pub gateways: Vec<GatewayTest>,
    pub nodes: Vec<NodeDiagnostics>,
    pub files: FileReport,
    /// This and the following results need a leader, and are empty without one.
    pub fences: Vec<FenceView>,
    /// The effect of losing each node that owns a package.
    pub losses: BTreeMap<NodeName, Forecast>,
    /// The live check of each package that should be running.
    pub checks: BTreeMap<PackageName, Vec<Examined>>,
    /// The constraints of each package that should be running.
    pub constraints: BTreeMap<PackageName, Constraints>,
    /// The copies of replicated resources.
    pub replicas: Vec<ReplicaView>,
    /// The verdicts on each package's nodes.
    pub verdicts: BTreeMap<PackageName, Vec<ReadinessView>>,
    /// The results of `pkgctl fence test` for each node with a device.
    pub fence_tests: BTreeMap<NodeName, Vec<FenceTest>>,
    /// Queries that failed.
    pub gaps: Vec<Finding>,
}

impl Survey {
    /// Fails only if there is no cluster to examine.
    pub(super) async fn take(client: &Client, logs: bool) -> Result<Self, Box<Finding>> {
        let status: Status = client.get(Route::Status).await.map_err(|failed| {
            Finding::problem(
                FindingKind::NoAgent,
                failed.message,
                "start the agent, or run `pkgctl doctor` on another node",
            )
        })?;
        let findings = status.findings.clone();
        let cluster = status.cluster.clone();
        let cluster =
            cluster.ok_or_else(|| Finding::problem(FindingKind::NoCluster, "there is no cluster", outside(&status)))?;
        let mut gaps = Gaps::default();
        let (nodes, files) = diagnose(client, logs, &mut gaps).await;
        let mut fences = Vec::new();
        let mut replicas = Vec::new();
        let mut losses = BTreeMap::new();
        let mut checks = BTreeMap::new();
        let mut constraints = BTreeMap::new();
        let mut verdicts = BTreeMap::<_, Vec<_>>::new();
        if !status.stale {
            let all: Vec<ReadinessView> =
                get(client, Route::Readiness.query("moves=true"), "the standbys", &mut gaps).await;
            for one in all {
                verdicts.entry(one.package.clone()).or_default().push(one);
            }
            fences = get(client, Route::Fences, "the fence devices", &mut gaps).await;
            if status.packages.iter().flat_map(|view| &view.resources).any(|one| one.resource.is_replicated()) {
                replicas = get(client, Route::Replicas, "the replicas", &mut gaps).await;
            }
            for owner in status.packages.iter().filter_map(|view| view.owner.as_ref()).collect::<BTreeSet<_>>() {
                let target = Route::Plan.query(&format!("lose={owner}"));
                let what = format!("the loss of {owner}");
                losses.insert(owner.clone(), get(client, target, &what, &mut gaps).await);
            }
            let check = async |view: &PackageView| {
                let stored = client.get::<PackageDetail>(Route::Package.of(&view.name)).await;
                let target = Route::CheckPackage.of(&view.name);
                (view.name.clone(), stored, client.call(target, &CheckRequest::default()).await)
            };
            let mut results = stream::iter(active(&status)).map(check).buffered(CONCURRENT_CHECKS);
            while let Some((name, stored, result)) = results.next().await {
                match stored {
                    Ok(stored) => drop(constraints.insert(name.clone(), stored.definition.constraints)),
                    Err(failed) => gaps.add(&format!("the constraints of package '{name}'"), &failed),
                }
                match result {
                    Ok(nodes) => drop(checks.insert(name, nodes)),
                    Err(failed) => gaps.add(&format!("package '{name}'"), &failed),
                }
            }
        }
        let fence_tests = test_fences(client, &fences, &mut gaps).await;
        let two_node = crate::cli::administration::two_node::mode(client).await;
        let gateways = if two_node.auto_fence { test_gateways(client, &mut gaps).await } else { Vec::new() };
        Ok(Self {
            status,
            cluster,
            two_node,
            gateways,
            nodes,
            files,
            findings,
            fences,
            losses,
            checks,
            constraints,
            replicas,
            verdicts,
            fence_tests,
            gaps: gaps.into_findings(),
        })
    }

    pub(super) fn is_down(&self, name: &NodeName) -> bool {
        self.cluster.nodes.iter().any(|node| node.name == *name && (node.session.is_none() || node.silent))
    }
}

async fn diagnose(client: &Client, logs: bool, gaps: &mut Gaps) -> (Vec<NodeDiagnostics>, FileReport) {
    let target = Route::Diagnostics.query(&format!("logs={logs}&files=false"));
    let (nodes, files) = futures::join!(get(client, target, "the nodes", gaps), client.get(Route::FileReport));
    let files = files.unwrap_or_else(|failed| {
        gaps.add("the nodes' files", &failed);
        FileReport::default()
    });
    (nodes, files)
}

async fn test_fences(client: &Client, fences: &[FenceView], gaps: &mut Gaps) -> BTreeMap<NodeName, Vec<FenceTest>> {
    let mut tests = BTreeMap::new();
    // One at a time, because several nodes can share a device that permits few sessions.
    for node in fences.iter().filter(|fence| fence.device.is_some()).map(|fence| &fence.node) {
        match client.call(Route::TestFence.of(&node), &serde_json::json!({})).await {
            Ok(results) => drop(tests.insert(node.clone(), results)),
            Err(failed) => gaps.add(&format!("the fence device of {node}"), &failed),
        }
    }
    tests
}

/// Empty if the agent is older than 0.7.0.
async fn test_gateways(client: &Client, gaps: &mut Gaps) -> Vec<GatewayTest> {
    match client.get_if_any(Route::PairGateways).await {
        Ok(tests) => tests.unwrap_or_default(),
        Err(failed) => {
            gaps.add("the gateways", &failed);
            Vec::new()
        }
    }
}

/// The packages that should be running.
pub(super) fn active(status: &Status) -> impl Iterator<Item = &PackageView> {
    status.packages.iter().filter(|view| view.desired == Desired::Running)
}

async fn get<T: DeserializeOwned + Default>(
    client: &Client,
    target: impl Into<Target>,
    what: &str,
    gaps: &mut Gaps,
) -> T {
    client.get(target).await.unwrap_or_else(|failed| {
        gaps.add(what, &failed);
        T::default()
    })
}

/// The queries that failed.
#[derive(Default)]
struct Gaps {
    failed: Vec<Finding>,
    /// The subjects of the probes that the caller may not run.
    denied: Vec<String>,
}

impl Gaps {
    fn add(&mut self, what: &str, failed: &Failed) {
        if failed.is_any_of(&["not_permitted"]) {
            return self.denied.push(what.to_owned());
        }
        let cause = format!("cannot check {what}: {}", failed.message);
        let remedy = "check `pkgctl status`, then run `pkgctl doctor` again";
        self.failed.push(Finding::problem(FindingKind::Incomplete, cause, remedy));
    }

    fn into_findings(mut self) -> Vec<Finding> {
        if !self.denied.is_empty() {
            let cause = format!("not checked, because your role does not permit it: {}", list(self.denied));
            self.failed.push(Finding::advice(FindingKind::NotChecked, cause, "run `pkgctl doctor` as an admin"));
        }
        self.failed
    }
}
