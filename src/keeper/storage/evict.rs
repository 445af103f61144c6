//! `force_unmount`: terminates the processes that keep a mount busy. The unmount itself is never lazy or forced.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use nix::sys::signal::Signal::{SIGKILL, SIGTERM};

use super::filesystem::is_of;
use super::{Order, TaskReport, holders};
use crate::host::mounts::{self, Mounted};
use crate::host::process::signal_all;
use crate::package::FilesystemResource;

/// The number of unmount attempts after each signal. An attempt on a busy mount takes a second.
const ATTEMPTS: usize = 4;

/// Calls `unmount`, and signals the mount's users for as long as it fails.
pub(super) fn unmount(
    filesystem: &FilesystemResource,
    order: &Order,
    unmount: impl Fn() -> Result<(), String>,
) -> TaskReport {
    let mut outcome = unmount();
    let mut signalled = BTreeMap::new();
    // The second SIGKILL is for processes that were forked during the first.
    for signal in [SIGTERM, SIGKILL, SIGKILL] {
        let mount = outcome.is_err().then(|| removable_mount(filesystem, order)).flatten();
        let users = mount.as_ref().map_or_default(holders::users_of);
        if users.is_empty() {
            break;
        }
        signal_all(&users.keys().copied().collect::<Vec<_>>(), signal);
        signalled.extend(users);
        outcome = (0..ATTEMPTS).fold(outcome, |outcome, _| outcome.or_else(|_| unmount()));
    }
    let names: Vec<String> = signalled.into_values().collect();
    let note = format!("force_unmount signalled the users of {}{}", filesystem.mount, holders::told(&names));
    TaskReport { note: (!names.is_empty()).then_some(note), ..outcome.into() }
}

/// Names the option in the error of an unmount without it, if it would have terminated a process.
pub(super) fn suggest(filesystem: &FilesystemResource, order: &Order, why: String) -> String {
    if removable_mount(filesystem, order).is_none_or(|mount| holders::users_of(&mount).is_empty()) {
        return why;
    }
    // It comes first, because a long list of users is truncated.
    format!("cannot unmount without `force_unmount = true`: {why}")
}

/// The resource's own mount, unless another mount on it would prevent the unmount anyway.
fn removable_mount(filesystem: &FilesystemResource, order: &Order) -> Option<Mounted> {
    let table = mounts::of_process(None).ok()?;
    let covering = |path: &str| mounts::covering(&table, fs::canonicalize(path).ok()?.to_str()?);
    // A keeper that cleans up after a crash has no mark.
    let by_source = || {
        order.others.leave_place(&filesystem.mount).ok()?;
        let point = fs::canonicalize(&filesystem.mount).ok()?;
        let top = covering(&filesystem.mount).filter(|top| Path::new(&top.point) == point)?;
        let is_own = if filesystem.is_bind() {
            covering(&filesystem.device)?.device == top.device
        } else {
            is_of(top, &filesystem.device)
        };
        is_own.then_some(top)
    };
    let own = order.mark.as_ref().map_or_else(by_source, |mark| mark.find(&table))?;
    table.iter().all(|other| other.parent != own.id).then(|| own.clone())
}
