//! Starts the rotation of the CA and reports its progress (`engine::access::credentials`).

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;

use super::body::By;
use super::clients::{current_cluster, signing_error};
use super::packages::change;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::Changed;
use crate::api::types::credentials::{CaRotationStatus, Renewals};
use crate::engine::access::credentials::{CredentialChange, NewCa};
use crate::engine::{Command, State as ClusterState};
use crate::net::identity::Authority;
use crate::net::random;
use crate::package::{Package, PackageName};

/// `POST /v1/cluster/rotate-ca`: responds as soon as the rotation has begun.
pub(super) async fn begin<D: Backend>(State(backend): State<D>, by: By) -> Result<Json<Changed>, ApiError> {
    backend.linearize().await?;
    let (cluster, applied) = backend.read(|state| (current_cluster(state), state.applied));
    let cluster = cluster?;
    // A certificate finds its CA by name, so the two must differ.
    let authority = Authority::create(cluster.id, &format!("{} {applied}", cluster.name)).map_err(signing_error)?;
    let new = NewCa { certificate: authority.certificate_pem().to_owned(), key: authority.key_pem() };
    let password = |package: &PackageName| (package.clone(), random::datagram_key().into());
    let passwords = backend.read(|state| state.replication.keys().map(password).collect());
    change(&backend, Command::ChangeCredentials(CredentialChange::RotateCa { new, passwords }), by).await
}

/// `GET /v1/cluster/rotate-ca`.
pub(super) async fn show<D: Backend>(State(backend): State<D>) -> Result<Json<CaRotationStatus>, ApiError> {
    backend.linearize().await?;
    Ok(Json(backend.read(|state| CaRotationStatus {
        progress: state.ca_rotation_progress(),
        replaced: state.credentials.ca_since.is_some(),
        renew: renewals(state),
        retired_secrets: state.credentials.retired_secrets.clone(),
    })))
}

fn renewals(state: &ClusterState) -> Renewals {
    let users =
        state.operators.keys().filter(|name| state.admits_operator(name) && state.has_outdated_certificate(name));
    let has_secret = |node| state.fence_topology(node).iter().any(|one| one.device.harmless() != one.device);
    let fence_devices = state.nodes.iter().filter(|(id, _)| has_secret(**id)).map(|(_, node)| node.name.clone());
    let definitions = state.packages.values().map(|entry| &entry.definition).chain(state.revisions.definitions());
    let is_masked = |definition: &&Package| (*definition).clone().masked() != **definition;
    let packages: BTreeSet<_> = definitions.filter(is_masked).map(|definition| definition.name.clone()).collect();
    Renewals {
        user_commands: users.clone().map(|name| state.renewal_command(name)).collect(),
        users: users.cloned().collect(),
        fence_devices: fence_devices.collect(),
        packages: packages.into_iter().collect(),
    }
}
