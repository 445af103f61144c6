//! Lists the selected files. Anything that cannot be listed completely is an error, so that nothing is copied in part.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::access::LocalAccess;
use super::{Exclusions, Scope, digest, real_path};
use crate::engine::reporting::drift::sync::{Item, Manifest, SkipCause};
use crate::engine::reporting::drift::{DEPTH_MAX, ENTRIES_MAX, FILE_MAX_BYTES, FileEntry};
use crate::host::inventory::contents;
use crate::host::inventory::roots::unit_files;
use crate::host::needs::links::resolve;

const NARROW: &str = "name the paths to copy";

pub(crate) fn manifest(scope: &Scope) -> Result<Manifest, String> {
    let Listing { found, skipped, .. } = Listing::of(scope)?;
    let is_skipped = |wanted: &PathBuf| skipped.keys().any(|path| wanted.starts_with(path));
    let is_listed =
        |wanted: &PathBuf| found.keys().chain(skipped.keys()).any(|path| Path::new(path).starts_with(wanted));
    for given in &scope.selection.only {
        if !wanted_paths(given).iter().any(|wanted| is_listed(wanted) || is_skipped(wanted)) {
            return Err(format!(
                "{given} does not exist, or is neither in `compare_files` nor a file of the package's units"
            ));
        }
    }
    let mut items = BTreeMap::new();
    for (path, metadata) in &found {
        let item = describe(scope, Path::new(path), metadata, &found).map_err(|error| format!("{path}: {error}"))?;
        items.insert(path.clone(), item);
    }
    let parents: BTreeSet<&Path> = found.keys().flat_map(|path| Path::new(path).ancestors().skip(1)).collect();
    for parent in parents {
        let access = parent.metadata().and_then(|metadata| LocalAccess::of(&metadata).by_name());
        let access = access.map_err(|error| format!("{}: {error}", parent.display()))?;
        items.insert(text(parent)?, Item::Directory(access));
    }
    let unit_files = scope.unit_files().iter().map(|path| text(path)).collect::<Result<_, _>>()?;
    Ok(Manifest { items, unit_files, skipped })
}

fn describe(scope: &Scope, path: &Path, metadata: &Metadata, found: &BTreeMap<String, Metadata>) -> io::Result<Item> {
    if metadata.is_symlink() {
        let target = text(&fs::read_link(path)?).map_err(io::Error::other)?;
        let is_copied = link_destination(path, &target).to_str().is_some_and(|it| found.contains_key(it));
        let contents = if is_copied { None } else { Some(link_contents(scope, path, &target)?) };
        return Ok(Item::Link { target, contents });
    }
    let access = LocalAccess::of(metadata).by_name()?;
    if metadata.is_dir() {
        return Ok(Item::Directory(access));
    }
    if metadata.len() > FILE_MAX_BYTES {
        return Err(io::Error::other(format!("it is larger than {} MiB; {NARROW}", FILE_MAX_BYTES >> 20)));
    }
    Ok(Item::File { digest: digest(path)?, bytes: metadata.len(), access })
}

/// The path that a link names. The link need not exist.
pub(super) fn link_destination(link: &Path, target: &str) -> PathBuf {
    real_path(&link.with_file_name(target))
}

/// What a link would lead to on this node.
pub(super) fn link_contents(scope: &Scope, link: &Path, target: &str) -> io::Result<BTreeMap<String, FileEntry>> {
    let destination = text(&link_destination(link, target)).map_err(io::Error::other)?;
    contents(&destination, &scope.selection.mounts).ok_or_else(|| {
        io::Error::other(format!("it links to {destination}, which cannot be compared completely; {NARROW}"))
    })
}

/// The real paths that one of the user's arguments can mean.
fn wanted_paths(given: &str) -> Vec<PathBuf> {
    if given.starts_with('/') {
        // A listed path can lead through a link.
        vec![real_path(Path::new(given)), resolve(Path::new(given))]
    } else {
        unit_files(given).iter().map(|path| real_path(path)).collect()
    }
}

fn text(path: &Path) -> Result<String, String> {
    path.to_str().map(str::to_owned).ok_or_else(|| format!("the name {} is not UTF-8; rename it", path.display()))
}

/// The selected paths that exist on this node.
pub(super) struct Listing {
    pub found: BTreeMap<String, Metadata>,
    skipped: BTreeMap<String, SkipCause>,
    wanted: Option<Vec<PathBuf>>,
    exclusions: Exclusions,
}

impl Listing {
    pub(super) fn of(scope: &Scope) -> Result<Self, String> {
        let only = &scope.selection.only;
        let wanted = (!only.is_empty()).then(|| only.iter().flat_map(|given| wanted_paths(given)).collect());
        let mut listing =
            Self { found: BTreeMap::new(), skipped: BTreeMap::new(), wanted, exclusions: scope.exclusions() };
        let listed = scope.selection.package.resources.iter().flat_map(|resource| &resource.options.compare_files);
        for root in listed.map(|path| real_path(Path::new(path))).chain(scope.unit_files()) {
            let limit = listing.found.len() + ENTRIES_MAX;
            listing.visit(&root, 0, limit)?;
        }
        Ok(listing)
    }

    fn visit(&mut self, path: &Path, depth: usize, limit: usize) -> Result<(), String> {
        let is_selected = self.wanted.as_ref().is_none_or(|all| all.iter().any(|wanted| path.starts_with(wanted)));
        if !is_selected && !self.wanted.iter().flatten().any(|wanted| wanted.starts_with(path)) {
            return Ok(());
        }
        let name = text(path)?;
        let failed = |error: io::Error| format!("cannot read {name}: {error}");
        if let Some(cause) = self.exclusions.cause(path) {
            self.skipped.insert(name, cause);
            return Ok(());
        }
        let metadata = match path.symlink_metadata() {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(()),
            result => result.map_err(failed)?,
        };
        if metadata.is_dir() {
            if depth >= DEPTH_MAX {
                return Err(format!("{name} is beyond the limit of {DEPTH_MAX} directory levels; {NARROW}"));
            }
            for entry in path.read_dir().map_err(failed)? {
                if self.found.len() >= limit {
                    return Err(format!(
                        "{name} exceeds the limit of {ENTRIES_MAX} files for a listed directory; {NARROW}"
                    ));
                }
                self.visit(&entry.map_err(failed)?.path(), depth + 1, limit)?;
            }
        } else if !metadata.is_file() && !metadata.is_symlink() {
            self.skipped.insert(name, SkipCause::Special);
            return Ok(());
        }
        if is_selected {
            self.found.insert(name, metadata);
        }
        Ok(())
    }
}
