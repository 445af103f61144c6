//! Applies the commands that replace credentials (`engine::access::credentials`). From level 5 on.

use std::collections::{BTreeMap, BTreeSet};

use super::step::{NewEvent, Step, clip};
use super::{cluster, keys, operator};
use crate::engine::access::credentials::{
    CaRotation, CredentialChange, Issuer, NewCa, Stage, TOKEN_ID_CHARS, USER_KEYS_MAX, UserCertificate,
};
use crate::engine::access::operator::{ClientName, Grant, Role};
use crate::engine::replication::Password;
use crate::engine::reporting::event::EventKind;
use crate::engine::{Feature, LogIndex, NodeId, Rejected, Reply, State, WallMillis};
use crate::package::PackageName;

pub(super) fn change(step: &mut Step, change: &CredentialChange) -> Result<Reply, Rejected> {
    match change {
        CredentialChange::IssueToken { digest, expires, issuer } => issue_token(step, digest, *expires, issuer),
        CredentialChange::CancelToken { id } => cancel_token(step, id),
        CredentialChange::IssueCertificate { name, grant, certificate } => {
            issue_certificate(step, name, grant.as_ref(), certificate)
        }
        CredentialChange::RotateCa { new, passwords } => rotate_ca(step, new, passwords),
        CredentialChange::ConfirmStage { node, since, secret } => confirm(step, *node, *since, secret.as_deref()),
        CredentialChange::RetireSecrets { secrets } => {
            step.state.credentials.retired_secrets.extend(secrets.iter().map(|secret| clip(secret)));
            Ok(Reply::Done)
        }
    }
}

/// A node that joined during a rotation might not accept the members' certificates.
pub(super) fn check_no_rotation(state: &State) -> Result<(), Rejected> {
    match state.ca_rotation_progress() {
        Some(progress) => Err(Rejected::CaRotation { progress }),
        None => Ok(()),
    }
}

fn is_valid(state: &State, issuer: &Issuer) -> bool {
    let is_admin = |name| state.admits_operator(name) && state.operators[name].grant.role == Role::Admin;
    state.nodes.contains_key(&issuer.node) && issuer.user.as_ref().is_none_or(is_admin)
}

fn issue_token(step: &mut Step, digest: &str, expires: WallMillis, issuer: &Issuer) -> Result<Reply, Rejected> {
    if !is_valid(step.state, issuer) {
        return Err(Rejected::Invalid("cannot create a join token: its issuer has just lost access".to_owned()));
    }
    let reply = cluster::issue_token(step, digest, expires)?;
    step.state.credentials.token_issuers.insert(digest.to_owned(), Issuer { by: clip(&issuer.by), ..issuer.clone() });
    Ok(reply)
}

fn cancel_token(step: &mut Step, id: &str) -> Result<Reply, Rejected> {
    let why = format!("requested by {}", step.by);
    let is_named = |_: &State, digest: &str| id.len() >= TOKEN_ID_CHARS && digest.starts_with(id);
    if end_tokens(step, &why, is_named) { Ok(Reply::Done) } else { Err(Rejected::NoSuchToken { id: clip(id) }) }
}

/// Deletes the matching join tokens, and returns whether there were any.
fn end_tokens(step: &mut Step, why: &str, matches: impl Fn(&State, &str) -> bool) -> bool {
    let ended = step.state.join_tokens.keys().filter(|digest| matches(step.state, digest));
    let ended: Vec<String> = ended.cloned().collect();
    for digest in &ended {
        if step.state.join_tokens.remove(digest).is_some_and(|expires| expires >= step.wall) {
            let id = digest.get(..TOKEN_ID_CHARS).unwrap_or(digest);
            step.record(NewEvent::new(EventKind::TokenCancelled, format!("join token {id} is cancelled: {why}")));
        }
    }
    !ended.is_empty()
}

/// Ends a remote user's join tokens, and those whose issuer is not known.
pub(super) fn end_tokens_of(step: &mut Step, name: &ClientName, why: &str) {
    if step.state.supports(Feature::CredentialRecords) {
        end_tokens(step, why, |state, digest| {
            state.credentials.token_issuers.get(digest).is_none_or(|issuer| issuer.user.as_ref() == Some(name))
        });
    }
}

fn issue_certificate(
    step: &mut Step,
    name: &ClientName,
    grant: Option<&Grant>,
    certificate: &UserCertificate,
) -> Result<Reply, Rejected> {
    if certificate.ca_since != step.state.credentials.ca_since {
        return Err(Rejected::Invalid("the CA has just been replaced; issue the certificate again".to_owned()));
    }
    // A mistyped name would create an admin, and leave the lost key valid.
    if certificate.replaces && !step.state.operators.contains_key(name) {
        return Err(Rejected::NoSuchOperator { name: name.clone() });
    }
    let records_times = step.state.supports(Feature::CertificateTimes);
    let mut keys = step.state.credentials.users.get(name).cloned().unwrap_or_default();
    if certificate.replaces {
        keys.clear();
    } else if records_times {
        keys.prune(certificate.ca_since, step.wall);
    }
    if keys.is_full() {
        return Err(Rejected::Invalid(format!(
            "remote user {name} has {USER_KEYS_MAX} keys (the limit); use --replace to invalidate them"
        )));
    }
    operator::admit(step, name, grant)?;
    keys.ca_since = certificate.ca_since;
    keys.issued = records_times.then_some(step.wall);
    keys.expires = certificate.expires;
    let key_expires = if records_times { certificate.expires } else { None };
    keys.accept(clip(&certificate.key), key_expires);
    step.state.credentials.users.insert(name.clone(), keys);
    let effect = if certificate.replaces { "; the user's earlier keys are invalid" } else { "" };
    step.record(NewEvent::new(
        EventKind::Certificate,
        format!("a certificate was issued for remote user {name}{effect}"),
    ));
    if certificate.replaces {
        end_tokens_of(step, name, &format!("the keys of {name} were replaced"));
    }
    Ok(Reply::Done)
}

fn rotate_ca(step: &mut Step, new: &NewCa, passwords: &BTreeMap<PackageName, Password>) -> Result<Reply, Rejected> {
    if step.state.credentials.rotation.is_some() {
        return Ok(Reply::Already);
    }
    begin_stage(step, Stage::Trust { new: new.clone() });
    end_tokens(step, "the CA is being replaced", |_, _| true);
    for (package, replication) in &mut step.state.replication {
        if let (Some(password), Some(random)) = (&mut replication.password, passwords.get(package)) {
            *password = Password(clip(&password.renewed(random).0));
        }
    }
    Ok(Reply::Done)
}

fn begin_stage(step: &mut Step, stage: Stage) {
    step.record(NewEvent::new(EventKind::CaRotation, format!("CA rotation, {}", stage.describe())));
    step.state.credentials.rotation = Some(CaRotation { stage, since: step.index, confirmed: BTreeSet::new() });
}

fn confirm(step: &mut Step, node: NodeId, since: LogIndex, secret: Option<&str>) -> Result<Reply, Rejected> {
    step.member(node)?;
    let records = &mut step.state.credentials;
    let Some(rotation) = records.rotation.as_mut().filter(|rotation| rotation.since == since) else {
        return Ok(Reply::Already);
    };
    if !rotation.confirmed.insert(node) {
        return Ok(Reply::Already);
    }
    // Until the old CA is retired, it gives access to any node and therefore to any secret.
    records.retired_secrets.extend(secret.map(clip));
    Ok(Reply::Done)
}

/// Called after every accepted command, because a removal or a change of role can end a token or a stage.
pub(super) fn settle(step: &mut Step) {
    if !step.state.credentials.token_issuers.is_empty() {
        end_tokens(step, "its issuer has lost access", |state, digest| {
            state.credentials.token_issuers.get(digest).is_some_and(|issuer| !is_valid(state, issuer))
        });
        let state = &mut *step.state;
        state.credentials.token_issuers.retain(|digest, _| state.join_tokens.contains_key(digest));
    }
    let has_ended = match step.state.credentials.rotation.as_ref().map(|rotation| &rotation.stage) {
        None => false,
        Some(Stage::DatagramKey) => step.state.key_step().is_none(),
        Some(Stage::Trust { .. } | Stage::Reissue { .. } | Stage::Retire) => step.state.ca_rotation_turn().is_none(),
    };
    if has_ended && let Some(rotation) = step.state.credentials.rotation.take() {
        end_stage(step, rotation.stage);
    }
}

fn end_stage(step: &mut Step, stage: Stage) {
    match stage {
        Stage::Trust { new } => {
            let Some(cluster) = &mut step.state.cluster else { return };
            let old_certificate = std::mem::replace(&mut cluster.ca_certificate, new.certificate);
            cluster.ca_key = new.key;
            step.state.credentials.ca_since = Some(step.index);
            begin_stage(step, Stage::Reissue { old_certificate });
        }
        Stage::Reissue { .. } => begin_stage(step, Stage::Retire),
        Stage::Retire => {
            keys::request_rotation(step, "the CA was replaced");
            begin_stage(step, Stage::DatagramKey);
        }
        Stage::DatagramKey => {
            step.record(NewEvent::new(
                EventKind::CaReplaced,
                "the CA, the node keys and the datagram key are replaced",
            ));
        }
    }
}
