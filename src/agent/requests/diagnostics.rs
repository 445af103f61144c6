//! Collects each node's versions, disk space, settings and logs for `pkgctl doctor`, and compares the nodes' files.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::platform::Platform;
use crate::api::types::LogWindow;
use crate::api::types::diagnostics::{HostDiagnostics, NodeDiagnostics};
use crate::api::types::roll::RollOutput;
use crate::engine::access::redact::Redactor;
use crate::engine::model::level::ProgramVersion;
use crate::engine::reporting::drift::{self, FileReport, FileTree};
use crate::engine::reporting::event::EventKind;
use crate::engine::reporting::marker::Marker;
use crate::engine::reporting::package_log::format_timestamp;
use crate::engine::{LogIndex, NodeId, State};
use crate::net::random;
use crate::package::{NodeName, Package, PackageName};

/// Longer than a node spends on its report, and shorter than a client waits.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of one package's log is collected.
const LOG_MAX_BYTES: u64 = 16 << 10;
/// How much of all package logs of a node is collected.
const ALL_LOGS_MAX_BYTES: u64 = 192 << 10;

impl<P: Platform> Agent<P> {
    pub(crate) async fn diagnose_all(&self, logs: bool) -> Vec<NodeDiagnostics> {
        let members = self.consensus.read(|state| state.nodes.clone());
        let versions = self.programs.known();
        let queries = members.iter().map(|(id, member)| async {
            let report = self.diagnose(*id, logs).await;
            let version = report.as_ref().map(|host| host.agent_version.clone()).ok();
            NodeDiagnostics {
                node: member.name.clone(),
                networks: 1 + member.links.len(),
                version: version.or_else(|| versions.get(id).map(|program| program.version.clone())),
                error: report.as_ref().err().cloned(),
                host: report.ok(),
            }
        });
        join_all(queries.collect::<Vec<_>>()).await
    }

    async fn diagnose(&self, node: NodeId, logs: bool) -> Result<HostDiagnostics, String> {
        if node == self.me {
            return Ok(self.diagnose_here(logs).await);
        }
        match self.fencer.call_agent(node, &AgentRequest::Diagnose { logs }, RESPONSE_TIMEOUT).await? {
            AgentResponse::Diagnosed(report) => Ok(*report),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    pub(crate) async fn diagnose_here(&self, logs: bool) -> HostDiagnostics {
        let packages: Vec<Package> = self.consensus.read(|state| {
            let all = state.packages.values().map(|entry| &entry.definition);
            all.filter(|package| package.nodes.contains(&self.name)).cloned().collect()
        });
        let mut report = self.platform.diagnose(logs).await;
        report.agent_version = ProgramVersion::this().version;
        report.keeper_version = self.view.get().local.keeper_version;
        if logs {
            let tail = LOG_MAX_BYTES.min(ALL_LOGS_MAX_BYTES / packages.len().max(1) as u64);
            for package in &packages {
                report.logs.insert(format!("package {}", package.name), self.log_tail(&package.name, tail).await);
            }
            // Each node redacts its own logs, because only it knows its local secrets.
            let redactor = self.redactor().await;
            report.logs.values_mut().for_each(|log| *log = redactor.redact(log));
        }
        report
    }

    pub(crate) async fn compare_files(&self) -> FileReport {
        let key = random::bytes();
        let nodes: Vec<(NodeId, NodeName)> = self.consensus.read(|state| {
            let members =
                state.nodes.iter().filter(|(_, member)| shared_packages(state, &member.name).next().is_some());
            members.map(|(id, member)| (*id, member.name.clone())).collect()
        });
        let answers = join_all(nodes.iter().map(|(id, _)| self.list_files(*id, key)).collect::<Vec<_>>()).await;
        let mut trees = BTreeMap::new();
        let mut unreachable = BTreeMap::new();
        for ((_, name), answer) in nodes.into_iter().zip(answers) {
            match answer {
                Ok(listed) => drop(trees.insert(name, listed)),
                Err(why) => drop(unreachable.insert(name, why)),
            }
        }
        FileReport { unreachable, ..drift::compare(&trees) }
    }

    async fn list_files(&self, node: NodeId, key: [u8; 32]) -> Result<Vec<FileTree>, String> {
        if node == self.me {
            return Ok(self.list_files_here(key).await);
        }
        match self.fencer.call_agent(node, &AgentRequest::ListFiles { key }, RESPONSE_TIMEOUT).await? {
            AgentResponse::Files(trees) => Ok(trees),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    pub(crate) async fn list_files_here(&self, key: [u8; 32]) -> Vec<FileTree> {
        let packages = self.consensus.read(|state| {
            shared_packages(state, &self.name).map(|package| (package.clone(), state.mount_points(package))).collect()
        });
        self.platform.list_files(packages, key).await
    }

    pub(crate) async fn own_roll_output(&self, run: LogIndex) -> Result<RollOutput, String> {
        let cluster = self.consensus.read(|state| state.cluster.as_ref().map(|cluster| cluster.id));
        self.platform.roll_output(cluster.ok_or("the node is in no cluster")?, run).await
    }

    pub(crate) async fn redactor(&self) -> Redactor {
        let local = self.platform.sensitive_settings().await;
        let mut redactor = self.consensus.read(|state| Redactor::new(state, &local));
        self.platform.sensitive_files(redactor.files()).await.iter().for_each(|text| redactor.add_secret(text));
        redactor
    }

    async fn log_tail(&self, package: &PackageName, tail: u64) -> String {
        let path = self.platform.log_file(package);
        let log = match self.masked_log(package, LogWindow { offset: None, tail: Some(tail) }).await {
            Ok(part) => String::from_utf8_lossy_owned(part.bytes),
            Err(error) => return format!("cannot read {path}: {error}"),
        };
        match self.consensus.read(|state| redefined_at(state, package)) {
            Some(time) => without_output_before(&log, &time),
            None => log,
        }
    }
}

/// The packages that list the node and at least one other.
fn shared_packages<'a>(state: &'a State, node: &'a NodeName) -> impl Iterator<Item = &'a Package> {
    let all = state.packages.values().map(|entry| &entry.definition);
    all.filter(move |package| package.nodes.len() > 1 && package.nodes.contains(node))
}

/// When the package last replaced an earlier definition, in the format of log timestamps.
fn redefined_at(state: &State, package: &PackageName) -> Option<String> {
    let events = || state.events.iter().filter(|event| event.package.as_ref() == Some(package));
    let defined = events().rev().find(|event| event.stored_kind() == EventKind::Defined)?;
    let is_first =
        events().all(|event| event.index >= defined.index) && !Marker::Redefined.marks(&defined.why.to_string());
    (!is_first).then(|| format_timestamp(defined.wall))
}

/// Drops program output that may predate `time`: it can contain secrets of an earlier definition, which are no longer known.
/// Only pkgctl's own lines have timestamps.
fn without_output_before(log: &str, time: &str) -> String {
    let mut kept = String::from("(program output from before the last update is omitted)\n");
    let mut is_current = false;
    for line in log.split_inclusive('\n') {
        let stamp = line.split_once(" pkgctl: ").map(|(stamp, _)| stamp);
        let stamp = stamp.filter(|stamp| humantime::parse_rfc3339(stamp).is_ok());
        is_current |= stamp.is_some_and(|stamp| stamp >= time);
        if is_current || stamp.is_some() {
            kept.push_str(line);
        }
    }
    kept
}
