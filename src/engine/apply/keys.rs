//! Applies the commands that rotate the datagram key (`engine::access::keys`).

use std::collections::BTreeMap;

use itertools::Itertools;

use super::step::{NewEvent, Step, clip};
use crate::engine::LogIndex;
use crate::engine::access::keys::KeyStep;
use crate::engine::apply::wording;
use crate::engine::model::state::DatagramKey;
use crate::engine::reporting::event::EventKind;
use crate::engine::{NodeId, Nonce, Rejected, Reply};

/// Requests a rotation. One that is already in progress does not suffice, because its key may be exposed too.
pub(super) fn request_rotation(step: &mut Step, why: &str) {
    step.state.rotation.wanted = Some(clip(why));
}

/// Records an operator's request for a rotation.
pub(super) fn rotate(step: &mut Step) -> Result<Reply, Rejected> {
    let why = wording::requested_by(step.state.level, step.by);
    request_rotation(step, &why);
    step.record(NewEvent::new(EventKind::Key, wording::key_rotation_pending(step.state.level, why)));
    Ok(Reply::Done)
}

/// Adds a key that keepers accept but do not yet send with.
pub(super) fn add(step: &mut Step, id: u32, key: &DatagramKey) -> Result<Reply, Rejected> {
    let why = match step.state.key_step() {
        Some(KeyStep::Add { id: next, why }) if next == id => why,
        due => return Err(not_due(id, due.as_ref())),
    };
    change(step, |keys| {
        keys.insert(id, key.clone());
    });
    step.state.rotation.coming = Some(id);
    step.state.rotation.wanted = None;
    let text = wording::key_added(step.state.level, id, why);
    step.record(NewEvent::new(EventKind::Key, text));
    Ok(Reply::Done)
}

/// Makes keepers send with the new key.
pub(super) fn activate(step: &mut Step, id: u32) -> Result<Reply, Rejected> {
    match step.state.key_step() {
        Some(KeyStep::Use { id: next }) if next == id => {}
        due => return Err(not_due(id, due.as_ref())),
    }
    check_keys_confirmed(step)?;
    change(step, |_| {});
    step.state.rotation.coming = None;
    step.record(NewEvent::new(EventKind::Key, wording::key_activated(step.state.level, id)));
    Ok(Reply::Done)
}

/// Deletes all keys except `keep`.
pub(super) fn drop_others(step: &mut Step, keep: u32) -> Result<Reply, Rejected> {
    match step.state.key_step() {
        Some(KeyStep::Drop { keep: next }) if next == keep => {}
        due => return Err(not_due(keep, due.as_ref())),
    }
    check_keys_confirmed(step)?;
    change(step, |keys| keys.retain(|id, _| *id == keep));
    let text = wording::old_keys_dropped(step.state.level, keep);
    step.record(NewEvent::new(EventKind::Key, text));
    Ok(Reply::Done)
}

/// Records that a keeper uses the keys as of index `at`. This is not an event.
pub(super) fn confirm(step: &mut Step, node: NodeId, life: Nonce, at: LogIndex) -> Result<Reply, Rejected> {
    step.member(node)?;
    let changed = step.state.rotation.changed;
    if at != changed {
        return Err(Rejected::Invalid(format!(
            "ignored a node's outdated confirmation of a key rotation (log index {at}, now {changed})"
        )));
    }
    let before = step.state.rotation.confirmed.insert(node, life);
    Ok(if before == Some(life) { Reply::Already } else { Reply::Done })
}

fn change(step: &mut Step, how: impl FnOnce(&mut BTreeMap<u32, DatagramKey>)) {
    if let Some(cluster) = step.state.cluster.as_mut() {
        how(&mut cluster.datagram_keys);
    }
    step.state.rotation.changed = step.index;
    step.state.rotation.confirmed.clear();
}

fn check_keys_confirmed(step: &Step) -> Result<(), Rejected> {
    let waited = step.state.keys_wait_for();
    if waited.is_empty() {
        return Ok(());
    }
    let names = waited.iter().map(|node| step.state.name_of(*node)).join(", ");
    Err(Rejected::Invalid(format!("the keepers of {names} have not confirmed the current datagram keys yet")))
}

fn not_due(id: u32, due: Option<&KeyStep>) -> Rejected {
    let due = match due {
        None => "no rotation is pending".to_owned(),
        Some(KeyStep::Add { id, .. }) => format!("key {id} is to be added"),
        Some(KeyStep::Use { id }) => format!("key {id} is to be used"),
        Some(KeyStep::Drop { keep }) => format!("all but key {keep} are to be dropped"),
    };
    Rejected::Invalid(format!("rotation step for datagram key {id} is out of order: {due}"))
}
