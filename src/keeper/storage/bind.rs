//! Creates and removes bind mounts. The underlying filesystem's stop later verifies that the device is free.

use std::fs;

use nix::mount::{MsFlags, mount};

use super::claims::Others;
use super::filesystem::{directory, share, unmount_own};
use super::mounted::Mark;
use crate::host::mounts;
use crate::package::FilesystemResource;

pub(super) fn start(bind: &FilesystemResource, others: &Others) -> Result<Mark, String> {
    let named = |why: String| format!("{} on {}: {why}", bind.device, bind.mount);
    others.admit_place(&bind.mount)?;
    let source = fs::canonicalize(&bind.device).ok().filter(|source| source.is_dir());
    let source =
        source.ok_or_else(|| named("the source directory does not exist; create it on the filesystem".to_owned()))?;
    // The guarantee is that of the package's filesystem.
    let mut own = others.ours.iter().filter_map(|task| fs::canonicalize(task.mount()?).ok());
    if !own.any(|point| source.starts_with(point)) {
        return Err(named(format!("the source resolves to {}, outside the package's filesystems", source.display())));
    }
    let point = directory(&bind.mount).map_err(named)?;
    share(&point)
        .and_then(|()| mount(Some(&source), point.as_str(), None::<&str>, MsFlags::MS_BIND, None::<&str>))
        .map_err(|errno| named(format!("mount: {}", errno.desc())))?;
    let table = mounts::of_process(None).map_err(|e| named(e.to_string()))?;
    Mark::of(&table, &point).ok_or_else(|| named("another process unmounted it immediately".to_owned()))
}

/// Without a mark, as after a crash of the keeper, the mount is recognized by the filesystem of its source.
pub(super) fn stop(bind: &FilesystemResource, others: &Others, mark: Option<&Mark>) -> Result<(), String> {
    let table = mounts::of_process(None).map_err(|e| e.to_string())?;
    let marked = mark.and_then(|mark| mark.find(&table));
    let source = fs::canonicalize(&bind.device).ok();
    let Some(own) = marked.or_else(|| mounts::covering(&table, source.as_ref()?.to_str()?)) else { return Ok(()) };
    let usual = others.leave_place(&bind.mount).is_ok().then_some(&bind.mount);
    let mut points = marked.map(|marked| &marked.point).into_iter().chain(usual);
    points.try_for_each(|point| unmount_own(point, |mounted| mounted.device == own.device))
}
