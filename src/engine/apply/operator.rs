//! Admits and revokes remote users, who authenticate with client certificates.

use super::step::{NewEvent, Step};
use crate::engine::access::operator::{ClientName, Grant, OPERATORS_MAX, Operator};
use crate::engine::apply::wording;
use crate::engine::model::command::PACKAGES_MAX;
use crate::engine::reporting::event::EventKind;
use crate::engine::{Feature, Rejected, Reply};
use crate::package::PackageName;

/// Admits a remote user before their certificate is signed. A revoked name is never reused: certificates carry only the
/// name, so the old ones would become valid again.
pub(super) fn admit(step: &mut Step, name: &ClientName, grant: Option<&Grant>) -> Result<Reply, Rejected> {
    if grant.is_some_and(|grant| grant.packages.len() > PACKAGES_MAX) {
        return Err(Rejected::Invalid(format!(
            "a remote user can be limited to at most {PACKAGES_MAX} packages; omit the list to allow all packages"
        )));
    }
    match step.state.operators.get(name) {
        Some(Operator { revoked: None, grant: now, .. }) => {
            return Ok(match grant.filter(|grant| *grant != now).cloned() {
                Some(grant) => change(step, name, grant),
                None => Reply::Already,
            });
        }
        Some(Operator { revoked: Some(_), .. }) => return Err(Rejected::OperatorRevoked { name: name.clone() }),
        None => {}
    }
    if step.state.operators.len() >= OPERATORS_MAX {
        let why = format!(
            "cannot add a remote user: the limit of {OPERATORS_MAX} names, including revoked ones, has been reached"
        );
        return Err(Rejected::Invalid(why));
    }
    let grant = grant.cloned().unwrap_or_default();
    let by = &step.by;
    let what = if grant.is_whole() { String::new() } else { format!(" ({grant})") };
    let event = NewEvent::new(EventKind::Operator, wording::operator_added(step.state.level, name, by, what));
    step.state.operators.insert(name.clone(), Operator { since: step.wall, revoked: None, grant });
    step.record(event);
    Ok(Reply::Done)
}

/// Changes a user's permissions. They are checked on every request, so existing certificates are affected too.
fn change(step: &mut Step, name: &ClientName, grant: Grant) -> Reply {
    let event =
        NewEvent::new(EventKind::Operator, wording::role_changed(step.state.level, name, grant.to_string(), step.by));
    if let Some(operator) = step.state.operators.get_mut(name) {
        operator.grant = grant;
    }
    step.record(event);
    Reply::Done
}

/// Ends the grants for a deleted package, which would otherwise cover a later one with the same name.
pub(super) fn end_grants(step: &mut Step, package: &PackageName) {
    if !step.state.supports(Feature::GrantCleanup) {
        return;
    }
    let holders = step.state.operators.iter().filter(|(_, operator)| operator.grant.packages.contains(package));
    let grants: Vec<(ClientName, Grant)> =
        holders.map(|(name, operator)| (name.clone(), operator.grant.clone())).collect();
    for (name, mut grant) in grants {
        grant.packages.remove(package);
        grant.no_packages = grant.packages.is_empty();
        change(step, &name, grant);
    }
}

/// Revokes all certificates of a remote user.
pub(super) fn revoke(step: &mut Step, name: &ClientName) -> Result<Reply, Rejected> {
    let wall = step.wall;
    let operator = step.state.operators.get_mut(name);
    let operator = operator.ok_or_else(|| Rejected::NoSuchOperator { name: name.clone() })?;
    if operator.revoked.is_some() {
        return Ok(Reply::Already);
    }
    operator.revoked = Some(wall);
    step.record(NewEvent::new(EventKind::Revoked, wording::operator_revoked(step.state.level, name, step.by)));
    super::credentials::end_tokens_of(step, name, &format!("remote user {name} was revoked"));
    Ok(Reply::Done)
}
