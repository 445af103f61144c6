//! The agent's implementation of `api::backend`, which the API routes call.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::platform::Platform;
use crate::api::backend::{Backend, BackendError, TokenOffer};
use crate::api::figures::Figures;
use crate::api::local::{Local, LocalFacts};
use crate::api::types::diagnostics::NodeDiagnostics;
use crate::api::types::health::{Finding, FindingKind};
use crate::api::types::journal::{JournalPart, JournalWindow};
use crate::api::types::operations::Namespace;
use crate::api::types::roll::RollOutput;
use crate::api::types::sync::SyncError;
use crate::api::types::two_node::GatewayTest;
use crate::api::types::{Examined, LogPart, LogWindow, MeasuredNode, NotifyOutcome};
use crate::engine::kv::Range;
use crate::engine::membership::fence::FenceAction;
use crate::engine::membership::fence::call::{CommandOutcome, FenceAsk};
use crate::engine::model::command::Entry;
use crate::engine::model::level::ProgramVersion;
use crate::engine::replication::{Adoption, CopyId, Lineage};
use crate::engine::reporting::drift::FileReport;
use crate::engine::reporting::drift::sync::{Changes, Manifest, Selection, SyncOutcome, Transfer};
use crate::engine::reporting::scan::{EventStream, Scan};
use crate::engine::scheduling::planner::{Note, outdated_members};
use crate::engine::{Command, Level, LogIndex, NodeId, Reply, State, WallMillis};
use crate::net::identity::credentials::fingerprint_pem;
use crate::net::token::JoinToken;
use crate::package::{Millis, NodeName, Package, PackageName, ResourceName};
use crate::raft::{ProposeError, RaftStatus, ReadError, Watch};
use crate::resource::replica::{ADOPTION_WITHIN, INSPECTION_WITHIN, SAVE_WITHIN};

/// How long a write waits for a leader before it fails.
const SUBMIT_WITHIN: Duration = Duration::from_secs(10);
/// How long a read waits for a leader confirmed by a quorum. This is well above the duration of an election.
const READ_WITHIN: Duration = Duration::from_secs(3);
/// Timeout for asking the leader why a change is pending. On timeout, the status omits the reason.
const PENDING_REASON_TIMEOUT: Duration = Duration::from_secs(1);
/// How long another node may take to read a log.
const LOG_WITHIN: Duration = Duration::from_secs(5);

impl<P: Platform> Backend for Agent<P> {
    async fn submit(&self, command: Command, by: String) -> Result<(LogIndex, Reply), BackendError> {
        let entry = Entry { wall: self.platform.wall(), by, command };
        let committed = self.consensus.submit(entry, SUBMIT_WITHIN).await.map_err(explain)?;
        // Wait for the local apply, so that a client can read its own write on this node.
        let applied = self.consensus.applied(committed.index, SUBMIT_WITHIN).await;
        applied.map_err(|e| BackendError::Unknown(unreadable_result(committed.index, &e)))?;
        Ok((committed.index, committed.reply))
    }

    async fn fence_ask(&self, member: NodeId, ask: FenceAsk) -> CommandOutcome {
        self.fencer.answer_on(member, ask).await
    }

    async fn take_over(&self, action: Option<FenceAction>, by: String) -> Result<LogIndex, BackendError> {
        self.takeover.request(action, by).await
    }

    async fn examine(&self, package: Package) -> Vec<Examined> {
        self.examined(package).await
    }

    async fn lineage(&self, node: NodeId, package: Package) -> Option<Lineage> {
        if node == self.me {
            return self.platform.lineage(package).await;
        }
        let answer = self.fencer.call_agent(node, &AgentRequest::Lineage(Box::new(package)), INSPECTION_WITHIN).await;
        let Ok(AgentResponse::Lineage(lineage)) = answer else { return None };
        lineage
    }

    async fn save_copy(&self, node: NodeId, package: Package) -> Option<bool> {
        if node == self.me {
            return self.platform.save_copy(package).await;
        }
        let answer = self.fencer.call_agent(node, &AgentRequest::Save(Box::new(package)), SAVE_WITHIN * 2).await;
        let Ok(AgentResponse::Saved(is_saved)) = answer else { return None };
        is_saved
    }

    async fn adopt_copy(&self, node: NodeId, adoption: Adoption) -> Result<CopyId, String> {
        if node == self.me {
            return self.platform.adopt_copy(adoption).await;
        }
        match self.fencer.call_agent(node, &AgentRequest::Adopt(Box::new(adoption)), ADOPTION_WITHIN).await? {
            AgentResponse::Adopted(copy) => Ok(copy),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    async fn reload(
        &self,
        node: NodeId,
        package: PackageName,
        resource: ResourceName,
        signal: Option<i32>,
    ) -> Result<String, String> {
        self.reload_on(node, package, resource, signal).await
    }

    async fn file_manifest(&self, node: NodeId, selection: Selection) -> Result<Manifest, SyncError> {
        self.manifest_on(node, selection).await
    }

    async fn file_changes(&self, node: NodeId, selection: Selection, manifest: Manifest) -> Result<Changes, SyncError> {
        self.changes_on(node, selection, manifest).await
    }

    async fn install_files(&self, node: NodeId, source: NodeId, transfer: Transfer) -> SyncOutcome {
        self.install_on(node, source, transfer).await
    }

    async fn roll_output(&self, node: NodeId, run: LogIndex) -> Result<RollOutput, String> {
        if node == self.me {
            return self.own_roll_output(run).await;
        }
        match self.fencer.call_agent(node, &AgentRequest::RollOutput { run }, LOG_WITHIN).await? {
            AgentResponse::RollOutput(output) => Ok(output),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    async fn namespace(&self, package: &PackageName, resource: &ResourceName) -> Result<Option<Namespace>, String> {
        self.namespace_here(package, resource).await
    }

    async fn linearize(&self) -> Result<LogIndex, BackendError> {
        self.consensus.linearize(READ_WITHIN).await.map_err(|e| BackendError::Unavailable(e.to_string()))
    }

    async fn catch_up(&self) -> Result<LogIndex, BackendError> {
        self.consensus.catch_up(READ_WITHIN).await.map_err(|e| BackendError::Unavailable(e.to_string()))
    }

    fn watch(&self, range: Range, after: LogIndex) -> Watch {
        self.consensus.watch(range, after)
    }

    async fn applied_after(&self, after: LogIndex, within: Duration) -> LogIndex {
        self.consensus.applied_after(after, within).await
    }

    fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        self.consensus.read(look)
    }

    fn raft(&self) -> RaftStatus {
        self.consensus.status()
    }

    fn local(&self) -> Local {
        self.view.get().local
    }

    fn wall(&self) -> WallMillis {
        self.platform.wall()
    }

    fn history(&self, scan: Scan) -> EventStream {
        self.scan_history(scan)
    }

    fn local_facts(&self) -> LocalFacts {
        let view = self.view.get();
        let mut facts = self.platform.local_facts();
        facts.configured_links = self.platform.configured_links();
        if let Some(warning) = view.peer_warning {
            // It also explains a refusal by a peer that was forced standalone.
            facts.refusals.clear();
            facts
                .findings
                .push(Finding::new(if view.is_split { FindingKind::SplitBrain } else { FindingKind::Agent }, warning));
        }
        // A store that has failed is reported with Raft's status, and makes the status stale.
        if let Some(why) = self.consensus.disk_fault()
            && self.consensus.status().fatal.is_none()
        {
            let finding = Finding::new(FindingKind::Agent, format!("on this node, {why}"));
            facts.findings.push(finding.remedy("check the disk (dmesg)"));
            // Their reports cannot be committed, so the replicated state still shows them as running.
            facts.findings.extend(view.live.iter().filter(|live| live.is_down()).map(|live| {
                let cause = format!("package '{}' is {} on this node: {}", live.name, live.state.word(), live.reason);
                Finding::new(FindingKind::Package, cause).critical().packages([&live.name])
            }));
        }
        LocalFacts {
            spares_peer: view.spares_peer,
            registered: view.registered,
            live: view.live,
            is_keeper_lost: view.is_keeper_lost,
            ..facts
        }
    }

    fn figures(&self) -> Figures {
        self.platform.figures()
    }

    fn node_name(&self) -> NodeName {
        self.name.clone()
    }

    fn notes(&self) -> Vec<Note> {
        self.view.get().notes
    }

    async fn change_waits(&self) -> Option<String> {
        let mut known = self.programs.known();
        known.insert(self.me, ProgramVersion::this());
        let is_mixed = known.values().any(|program| program.level != Level::PROGRAM);
        let (level, is_changing) =
            self.consensus.read(|state| (state.level, state.members_change() || state.key_step().is_some()));
        if !is_changing && !is_mixed && level == Level::PROGRAM {
            return None;
        }
        match self.wait_of_the_leader().await {
            // A leader of an older release takes many seconds to notice that this node was upgraded.
            None if is_mixed && level < Level::PROGRAM => self.consensus.read(|state| outdated_members(state, &known)),
            why => why,
        }
    }

    async fn leaders_raft(&self) -> Option<RaftStatus> {
        self.raft_of_the_leader().await
    }

    async fn peer_also_runs_alone(&self) -> bool {
        self.confirms_split().await
    }

    async fn test_gateways(&self) -> Vec<GatewayTest> {
        self.test_gateways_of_pair().await
    }

    async fn step_down(&self, to: Option<NodeId>) -> Result<(), BackendError> {
        self.request_leader_transfer(to).await
    }

    async fn answers(&self, address: SocketAddr) -> bool {
        self.platform.answers(address).await
    }

    async fn stand(&self) -> Result<(), BackendError> {
        self.stand_for_election().await
    }

    fn new_token(&self, valid_s: u64) -> Result<TokenOffer, BackendError> {
        let unknown = || {
            BackendError::Unavailable("this node has not received the cluster state yet; try again in a moment".into())
        };
        let certificate = self.consensus.read(|s| s.cluster.as_ref().map(|c| c.ca_certificate.clone()));
        let authority = fingerprint_pem(&certificate.ok_or_else(unknown)?);
        let authority = authority.map_err(|e| BackendError::Fatal(e.to_string()))?;
        let token = JoinToken::issue(authority, self.address);
        let expires = WallMillis(self.platform.wall().0 + valid_s * 1000);
        Ok(TokenOffer { token: token.to_string(), digest: token.digest(), expires, valid_s })
    }

    async fn test_notices(&self) -> Vec<NotifyOutcome> {
        let cluster = self.consensus.read(|state| state.cluster.as_ref().map(|cluster| cluster.name.clone()));
        self.platform.test_notices(cluster.unwrap_or_default(), self.name.clone()).await
    }

    async fn measure(&self, over: Millis) -> Vec<MeasuredNode> {
        self.measure_all(over).await
    }

    async fn diagnostics(&self, logs: bool) -> Vec<NodeDiagnostics> {
        self.diagnose_all(logs).await
    }

    async fn file_report(&self) -> FileReport {
        self.compare_files().await
    }

    async fn redact(&self, text: String) -> String {
        self.redactor().await.redact(&text)
    }

    async fn log_of(&self, node: NodeId, package: PackageName, window: LogWindow) -> Result<LogPart, BackendError> {
        let name = self.consensus.read(|state| state.name_of(node));
        let why = match self.fencer.call_agent(node, &AgentRequest::Log { package, window }, LOG_WITHIN).await {
            Ok(AgentResponse::Log(part)) => return Ok(part),
            Ok(AgentResponse::No { why }) | Err(why) => why,
            Ok(_) => "unexpected response from the node".to_owned(),
        };
        Err(BackendError::Unavailable(format!("cannot read the log on {name} from this node: {why}")))
    }

    async fn own_log(&self, package: &PackageName, window: LogWindow) -> std::io::Result<LogPart> {
        self.masked_log(package, window).await
    }

    async fn journal(&self, node: NodeId, package: PackageName, window: JournalWindow) -> Result<JournalPart, String> {
        if node == self.me {
            return self.masked_journal(&package, window).await;
        }
        match self.fencer.call_agent(node, &AgentRequest::Journal { package, window }, LOG_WITHIN).await? {
            AgentResponse::Journal(part) => Ok(part),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    fn log_file(&self, package: &PackageName) -> PathBuf {
        PathBuf::from(self.platform.log_file(package))
    }
}

fn explain(error: ProposeError) -> BackendError {
    let text = error.to_string();
    match error {
        ProposeError::NoLeader { .. } | ProposeError::NotLeader { .. } => BackendError::Unavailable(text),
        ProposeError::TooLarge { .. } => BackendError::TooLarge(text),
        ProposeError::LevelTooLow { .. } => BackendError::Refused(text),
        ProposeError::Unknown { .. } => BackendError::Unknown(text),
        ProposeError::Fatal { .. } => BackendError::Fatal(text),
    }
}

/// The error for a committed request whose result this node cannot read, for example because it was removed.
fn unreadable_result(index: LogIndex, why: &ReadError) -> String {
    format!(
        "the request was committed (log entry {index}), but this node cannot read its result: {why}. Retry on \
         another member with the same Idempotency-Key to get the result without applying the request twice. If the \
         request had no key, check `pkgctl status` or `pkgctl kv get` before retrying"
    )
}

impl<P: Platform> Agent<P> {
    /// The leader's reason for a pending cluster change.
    async fn wait_of_the_leader(&self) -> Option<String> {
        let (leader, _) = self.consensus.status().leader?;
        if leader == self.me {
            return self.view.get().waits;
        }
        match self.call_leader(&AgentRequest::Waits, PENDING_REASON_TIMEOUT).await.ok()? {
            AgentResponse::Waits(why) => why,
            AgentResponse::Reached(_)
            | AgentResponse::Raft(_)
            | AgentResponse::Program(_)
            | AgentResponse::HandedOver
            | AgentResponse::Examined(_)
            | AgentResponse::Diagnosed(_)
            | AgentResponse::Files(_)
            | AgentResponse::Fence(_)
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
            | AgentResponse::Measured(_)
            | AgentResponse::No { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_result_explains_how_to_retry() {
        let said = unreadable_result(LogIndex(7300), &ReadError::Fatal { why: "Raft has stopped".to_owned() });
        for words in ["committed (log entry 7300)", "Raft has stopped", "another member", "Idempotency-Key"] {
            assert!(said.contains(words), "{said}");
        }
    }
}
