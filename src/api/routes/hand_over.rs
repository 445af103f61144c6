//! Prepares a move to a replica that is asynchronous only because another one acknowledges (R25).

use std::time::Duration;

use super::body::By;
use super::packages::change;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::engine::replication::{Change, Group};
use crate::engine::{Command, NodeId, State};
use crate::package::{Millis, NodeName, PackageName};

const IN_SYNC_WITHIN: Millis = Millis::from_secs(8);

/// Returns once the copy on `to` is in sync, or at once if it is no spare.
pub(super) async fn prepare<D: Backend>(
    backend: &D,
    package: &PackageName,
    to: &NodeName,
    by: &By,
) -> Result<(), ApiError> {
    let spare = backend.read(|state| {
        let group = Group::of(state, state.packages.get(package)?)?;
        let node = state.node_named(to)?;
        let may_move = group.could_own(node) && state.maintenance.of(package).is_none();
        (group.is_spare(node) && may_move).then_some((node, group.stored.revision))
    });
    let Some((node, revision)) = spare else { return Ok(()) };
    let hand_over =
        Command::ChangeReplication { package: package.clone(), revision, change: Change::HandOver { node } };
    let mut applied = change(backend, hand_over, by.clone()).await?.index;
    let deadline = backend.wall().0 + IN_SYNC_WITHIN.0;
    while !backend.read(|state| is_in_sync(state, package, node)) {
        let Some(left) = deadline.checked_sub(backend.wall().0).filter(|left| *left > 0) else {
            return Err(ApiError::conflict(format!(
                "'{package}' was not moved, because the copy on {to} is not in sync after {IN_SYNC_WITHIN}; see `pkgctl \
                 replica status {package}`"
            )));
        };
        applied = backend.applied_after(applied, Duration::from_millis(left)).await;
    }
    Ok(())
}

fn is_in_sync(state: &State, package: &PackageName, node: NodeId) -> bool {
    let group = state.packages.get(package).and_then(|entry| Group::of(state, entry));
    group.is_some_and(|group| group.in_sync().any(|other| other == node))
}
