//! Records that are valid for one boot of this node.

use std::fs;
use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::procfs::read_stat;
use crate::atomic_file;

/// Containers share the kernel's `boot_id`, but each of their boots starts another first process.
fn identity() -> Option<String> {
    let kernel = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let started = read_stat(1).ok()?.starttime;
    Some(format!("{} {started}", kernel.trim()))
}

pub(crate) fn write_record(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let boot = identity().ok_or_else(|| io::Error::other("/proc does not identify this boot"))?;
    atomic_file::write(path, &serde_json::to_vec(&(boot, value))?)
}

/// None if the record is missing, or comes from another boot.
pub(crate) fn read_record<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let (boot, value): (String, T) = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    (Some(boot) == identity()).then_some(value)
}
