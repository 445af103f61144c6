//! This node's part in a rotation of the CA (`engine::access::credentials`). At its turn, the node stores the identity that the stage
//! requires and restarts its agent, which also closes every connection that the previous identity has authenticated. It confirms
//! the stage once it runs with that identity. After a crash, it therefore continues from whichever identity is on its disk.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::sleep;

use super::platform::HostPlatform;
use super::removal::IDENTITY_DIR;
use super::restart::wait_for_fencing;
use super::warnings::Topic;
use crate::agent::Agent;
use crate::api::backend::Backend;
use crate::blocking;
use crate::config::Places;
use crate::engine::access::credentials::CredentialChange;
use crate::engine::model::state::Cluster;
use crate::engine::reporting::marker::Author;
use crate::engine::{Command, LogIndex, NodeId, State};
use crate::net::identity::credentials::{fingerprint, fingerprint_pem};
use crate::net::identity::files::IdentityFiles;
use crate::net::identity::{Authority, Credentials, IdentityDir, PrivateKey};
use crate::net::introduction::SharedSecret;
use crate::package::NodeName;

/// How often the state is checked. Waking for every log entry would cost more in a busy cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The identity that the current stage requires of this node.
struct Turn {
    since: LogIndex,
    cluster: Cluster,
    other_ca: Option<String>,
    node: NodeId,
    name: NodeName,
}

impl Turn {
    fn of(state: &State, node: NodeId) -> Option<Self> {
        if state.ca_rotation_turn() != Some(node) {
            return None;
        }
        let rotation = state.credentials.rotation.as_ref()?;
        Some(Self {
            since: rotation.since,
            cluster: state.cluster.clone()?,
            other_ca: rotation.stage.other_ca().map(str::to_owned),
            node,
            name: state.nodes.get(&node)?.name.clone(),
        })
    }

    fn is_met_by(&self, credentials: &Credentials) -> bool {
        let required = std::iter::once(&self.cluster.ca_certificate).chain(&self.other_ca);
        required.map(|pem| fingerprint_pem(pem).ok()).eq(credentials.authorities().map(|it| Some(fingerprint(it))))
    }

    fn store(self, places: &Places) -> Result<()> {
        let dir = IdentityDir::open(places.state_dir().join(IDENTITY_DIR))?;
        let mut files = dir.contents()?.context("this node's certificate is missing")?;
        if fingerprint_pem(&files.ca)? != fingerprint_pem(&self.cluster.ca_certificate)? {
            let key = PrivateKey::generate();
            files.certificate = Authority::of(&self.cluster)?.sign(&key.request(), self.node, &self.name)?;
            files.key = key.pem();
            files.ca = self.cluster.ca_certificate;
        }
        Ok(dir.replace(&IdentityFiles { other_ca: self.other_ca, ..files })?)
    }
}

/// Confirms the stages that `credentials` meet. Returns once it has stored another identity, with which the agent must restart.
pub(super) async fn identity_replaced(agent: &Agent<HostPlatform>, credentials: &Credentials, places: &Places) {
    loop {
        let outcome = take_turn(agent, credentials, places).await;
        let warning = outcome.as_ref().err().map(|error| {
            format!(
                "the CA rotation is waiting, because {} cannot replace its identity: {error}; retrying",
                agent.node_name()
            )
        });
        agent.platform.warnings.set(Topic::CaRotation, warning);
        if matches!(outcome, Ok(true)) {
            while !agent.begin_restart() {
                wait_for_fencing(agent, "the CA rotation").await;
            }
            return;
        }
        let (applied, turn) = agent.read(|state| (state.applied, state.ca_rotation_turn()));
        if turn != Some(agent.me) && outcome.is_ok() {
            agent.entry_after(applied).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the identity on disk has changed.
async fn take_turn(agent: &Agent<HostPlatform>, credentials: &Credentials, places: &Places) -> Result<bool> {
    let turn = || agent.read(|state| Turn::of(state, agent.me));
    // After a restart, the log is replayed through stages that have ended. Acting on one would lock this node out.
    if turn().is_none() || agent.linearize().await.is_err() {
        return Ok(false);
    }
    let Some(turn) = turn() else { return Ok(false) };
    let places = places.clone();
    if !turn.is_met_by(credentials) {
        blocking::run("identity", move || turn.store(&places)).await??;
        return Ok(true);
    }
    let secret = blocking::run("identity", move || SharedSecret::read(&places.secret_file())).await??;
    let confirmation =
        CredentialChange::ConfirmStage { node: agent.me, since: turn.since, secret: secret.map(|it| it.mark()) };
    // If the confirmation is lost, it is still this node's turn.
    let _ = agent.submit(Command::ChangeCredentials(confirmation), Author::Agent.on(&turn.name)).await;
    Ok(false)
}
