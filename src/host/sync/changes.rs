//! Compares this node's files with the source's manifest.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::Path;

use super::access::LocalAccess;
use super::manifest::{Listing, link_contents, link_destination};
use super::{Scope, digest};
use crate::engine::reporting::drift::sync::{Changes, Item, Manifest, SYNC_MAX_BYTES, Write};
use crate::host::needs::links::resolve;

/// # Errors
/// Why the files cannot be copied to this node.
pub(crate) fn changes(scope: &Scope, manifest: &Manifest) -> Result<Changes, String> {
    let exclusions = scope.exclusions();
    let mut changes = Changes::default();
    let mut total_bytes = 0;
    for (name, item) in &manifest.items {
        let path = Path::new(name);
        if exclusions.cause(path).is_some() {
            return Err(format!("{name} is on a package's storage or belongs to pkgctl; name the paths to copy"));
        }
        let present = match path.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            result => Some(result.map_err(|error| format!("cannot read {name}: {error}"))?),
        };
        if is_equal(scope, path, item, present.as_ref()).map_err(|error| format!("{name}: {error}"))? {
            continue;
        }
        let new_bytes = if let Item::File { bytes, .. } = item { *bytes } else { 0 };
        total_bytes += new_bytes.max(present.as_ref().map_or(0, Metadata::len));
        changes.writes.insert(name.clone(), if present.is_some() { Write::Replace } else { Write::Create });
    }
    if total_bytes > SYNC_MAX_BYTES {
        return Err(format!("more than {} MiB differ; name fewer paths at a time", SYNC_MAX_BYTES >> 20));
    }
    let own = Listing::of(scope)?.found.into_keys();
    changes.extra = own.filter(|path| !manifest.items.contains_key(path)).collect();
    Ok(changes)
}

/// Fails if the item cannot be written here.
fn is_equal(scope: &Scope, path: &Path, item: &Item, present: Option<&Metadata>) -> io::Result<bool> {
    let refuse = |why: &str| Err(io::Error::other(format!("{why}; correct that by hand")));
    match (item, present) {
        // The manifest has every parent before its children, so this also keeps a write from passing through a link.
        (Item::Directory(_), Some(present)) if present.is_symlink() => {
            refuse(&format!("it is a link to {} here, and a directory on the source", resolve(path).display()))
        }
        (Item::Directory(_), Some(present)) if !present.is_dir() => refuse("it is a directory only on the source"),
        (Item::Directory(_), Some(_)) => Ok(true),
        (Item::Directory(access), None) | (Item::File { access, .. }, None) => {
            LocalAccess::look_up(access).map(|_| false)
        }
        (Item::File { .. } | Item::Link { .. }, Some(present)) if !present.is_file() && !present.is_symlink() => {
            refuse("it is a directory or a special file here, but not on the source")
        }
        (Item::File { digest: wanted, bytes, access }, Some(present)) => {
            let has_access = LocalAccess::look_up(access)? == LocalAccess::of(present);
            Ok(has_access && present.is_file() && present.len() == *bytes && digest(path)? == *wanted)
        }
        (Item::Link { target, contents }, present) => {
            if let Some(wanted) = contents
                && link_contents(scope, path, target)? != *wanted
            {
                return Err(io::Error::other(format!(
                    "it links to {}, which differs and would not be copied; add that to `compare_files` and to any paths that you name",
                    link_destination(path, target).display()
                )));
            }
            Ok(present.is_some_and(Metadata::is_symlink) && fs::read_link(path)? == Path::new(target))
        }
    }
}
