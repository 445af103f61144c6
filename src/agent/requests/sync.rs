//! This node's part of `pkgctl sync`: it lists or sends its files as the source, or compares and replaces them.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::AsyncRuntime;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::platform::{FetchPart, Platform};
use crate::api::types::sync::{INSTALL_WITHIN, LIST_WITHIN, SyncError};
use crate::engine::NodeId;
use crate::engine::reporting::drift::sync::{Changes, Manifest, Selection, SyncOutcome, Transfer};
use crate::engine::reporting::package_log::format_timestamp;
use crate::engine::scheduling::placement::requirements::Held;
use crate::package::{Occasion, Outcome, Package};

const PART_WITHIN: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SyncRequest {
    Manifest(Selection),
    Changes(Selection, Manifest),
    Part { path: String, offset: u64 },
    Install { source: NodeId, transfer: Transfer },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SyncResponse {
    Manifest(Manifest),
    Changes(Changes),
    Part(ByteBuf),
    Installed(SyncOutcome),
    Refused(String),
}

impl SyncResponse {
    fn into_error(self) -> SyncError {
        match self {
            Self::Refused(why) => SyncError::Refused(why),
            Self::Manifest(_) | Self::Changes(_) | Self::Part(_) | Self::Installed(_) => {
                SyncError::Unreachable("unexpected response from the node".to_owned())
            }
        }
    }
}

impl<P: Platform> Agent<P> {
    pub(super) async fn manifest_on(&self, node: NodeId, selection: Selection) -> Result<Manifest, SyncError> {
        match self.ask_for_sync(node, SyncRequest::Manifest(selection), LIST_WITHIN).await? {
            SyncResponse::Manifest(manifest) => Ok(manifest),
            other => Err(other.into_error()),
        }
    }

    pub(super) async fn changes_on(
        &self,
        node: NodeId,
        selection: Selection,
        manifest: Manifest,
    ) -> Result<Changes, SyncError> {
        match self.ask_for_sync(node, SyncRequest::Changes(selection, manifest), LIST_WITHIN).await? {
            SyncResponse::Changes(changes) => Ok(changes),
            other => Err(other.into_error()),
        }
    }

    pub(super) async fn install_on(&self, node: NodeId, source: NodeId, transfer: Transfer) -> SyncOutcome {
        match self.ask_for_sync(node, SyncRequest::Install { source, transfer }, INSTALL_WITHIN).await {
            Ok(SyncResponse::Installed(outcome)) => outcome,
            Ok(other) => SyncOutcome::Failed { why: other.into_error().to_string() },
            Err(error) => SyncOutcome::Unknown { why: error.to_string() },
        }
    }

    async fn ask_for_sync(
        &self,
        node: NodeId,
        request: SyncRequest,
        within: Duration,
    ) -> Result<SyncResponse, SyncError> {
        if node == self.me {
            let response = P::Rt::timeout(within, self.answer_sync(request)).await;
            return response.map_err(|_| SyncError::Unreachable(format!("it has not finished within {within:?}")));
        }
        self.ask_peer_for_sync(node, request, within).await
    }

    async fn ask_peer_for_sync(
        &self,
        node: NodeId,
        request: SyncRequest,
        within: Duration,
    ) -> Result<SyncResponse, SyncError> {
        match self.fencer.call_agent(node, &AgentRequest::Sync(Box::new(request)), within).await {
            Ok(AgentResponse::Sync(response)) => Ok(*response),
            Ok(AgentResponse::No { why }) | Err(why) => Err(SyncError::Unreachable(why)),
            Ok(_) => Err(SyncError::Unreachable("unexpected response from the node".to_owned())),
        }
    }

    pub(in crate::agent) async fn answer_sync(&self, request: SyncRequest) -> SyncResponse {
        let response = match request {
            SyncRequest::Manifest(selection) => {
                self.platform.sync_manifest(selection).await.map(SyncResponse::Manifest)
            }
            SyncRequest::Changes(selection, manifest) => {
                self.platform.sync_changes(selection, manifest).await.map(SyncResponse::Changes)
            }
            SyncRequest::Part { path, offset } => {
                self.platform.sync_part(path, offset).await.map(|part| SyncResponse::Part(part.into()))
            }
            SyncRequest::Install { source, transfer } => {
                // In a task of its own, because the files must be validated even if the caller goes away.
                let agent = self.clone();
                let task = P::Rt::spawn(async move { agent.install_here(source, transfer).await });
                Ok(SyncResponse::Installed(
                    task.await.unwrap_or_else(|error| SyncOutcome::Unknown { why: error.to_string() }),
                ))
            }
        };
        response.unwrap_or_else(SyncResponse::Refused)
    }

    async fn install_here(&self, source: NodeId, transfer: Transfer) -> SyncOutcome {
        let Some(_only_sync) = self.syncing.try_lock() else {
            return SyncOutcome::Failed { why: "another sync is in progress there; try again".to_owned() };
        };
        let transfer = Arc::new(transfer);
        let package = &transfer.selection.package;
        let label = format!("{}/{}", package.name, format_timestamp(self.platform.wall()));
        let installed = self.platform.sync_install(transfer.clone(), label.clone(), self.fetch_from(source)).await;
        let SyncOutcome::Written { kept, .. } = installed else { return installed };
        let why = match self.activate(&transfer).await {
            Ok(unverified) => {
                let place = kept.as_ref().map_or_default(|kept| format!("; the replaced versions are in {kept}"));
                self.platform
                    .log_line(&package.name, &format!("sync: paths written: {}{place}", transfer.writes.len()));
                return SyncOutcome::Written { kept, unverified };
            }
            Err(why) => why,
        };
        let restored = self.platform.sync_restore(transfer.clone(), label).await;
        let reloaded = if transfer.changes_units() { self.platform.reload_units().await } else { Ok(()) };
        match restored.and(reloaded) {
            Ok(()) => SyncOutcome::Failed { why },
            Err(also) => SyncOutcome::Unknown { why: format!("{why}; {also}") },
        }
    }

    fn fetch_from(&self, source: NodeId) -> FetchPart {
        let agent = self.clone();
        Box::new(move |path, offset| {
            let agent = agent.clone();
            let fetch = async move {
                match agent.ask_peer_for_sync(source, SyncRequest::Part { path, offset }, PART_WITHIN).await? {
                    SyncResponse::Part(part) => Ok(part.into_vec()),
                    other => Err(other.into_error()),
                }
            };
            fetch.map(|result| result.map_err(|error: SyncError| error.to_string())).boxed()
        })
    }

    /// Has systemd read the new units, and validates the files. Returns why a validation was inconclusive.
    async fn activate(&self, transfer: &Transfer) -> Result<Vec<String>, String> {
        if transfer.changes_units() {
            self.platform.reload_units().await?;
        }
        self.validate(&transfer.selection.package).await
    }

    async fn validate(&self, package: &Package) -> Result<Vec<String>, String> {
        let (requirements, mounts) = self.consensus.read(|state| {
            let held = Held::by(state, self.me, Occasion::Request);
            (state.requirements(package, self.me, &held), state.mount_points(package))
        });
        let describe = |resource, what: &str| format!("{resource}: {what}");
        let mut unverified = Vec::new();
        for requirement in requirements.iter().filter(|requirement| requirement.is_validation()) {
            for outcome in
                self.keeper_host.check_requirement(&package.name, requirement, &mounts, Occasion::Request).await
            {
                match outcome {
                    Outcome::Blocks(what, _) | Outcome::Unmet(what, _) | Outcome::BadParameter { what, .. } => {
                        return Err(describe(&requirement.resource, &what));
                    }
                    Outcome::Unknown(why) => unverified.push(describe(&requirement.resource, &why)),
                    Outcome::Met | Outcome::Risk(..) | Outcome::Image(_) | Outcome::Recommends(..) => {}
                }
            }
        }
        Ok(unverified)
    }
}
