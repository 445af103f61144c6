//! Lists the files that this node's packages use, for the comparison in `engine::reporting::drift`.
//!
//! - `roots`: which files and directories those are. `walk`: reads one of them.

pub(crate) mod roots;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use tokio::time::{sleep, timeout};

use self::roots::{Root, Source};
use self::walk::{Limits, Walk};
use super::systemd;
use super::units::programs::{self, Programs};
use crate::blocking;
use crate::engine::reporting::drift::{FileEntry, FileTree, GapCause};
use crate::package::{Package, PackageName};

/// The time for asking systemd about all units. With the next, it is less than the requesting agent waits.
const UNITS_TIMEOUT: Duration = Duration::from_millis(1500);
/// The time for reading all files. Any of them can be on a filesystem that does not respond.
const FILES_TIMEOUT: Duration = Duration::from_secs(3);
/// Units that are queried, or roots that are read, at the same time.
const CONCURRENCY: usize = 8;

/// Each package comes with the mount points of its storage. `key` keys the digests.
pub(crate) async fn list(packages: &[(Package, Vec<String>)], key: [u8; 32]) -> Vec<FileTree> {
    let mut units = unit_programs(packages).await;
    let mut roots: BTreeMap<Root, BTreeSet<PackageName>> = BTreeMap::new();
    let mut trees = Vec::new();
    for (package, mounts) in packages {
        let mut sources = roots::named_by(package);
        sources.extend(roots::listed_by(package));
        for unit in roots::units_of(package) {
            match units.remove(&unit).unwrap_or(Err(GapCause::NotReached)) {
                Ok(programs) => sources.extend(roots::run_by(&programs)),
                Err(cause) => trees.push(without_programs(&unit, &package.name, cause)),
            }
        }
        for source in sources {
            roots.entry(Root { source, mounts: mounts.clone() }).or_default().insert(package.name.clone());
        }
    }
    trees.extend(read_all(roots, key, FILES_TIMEOUT).await);
    trees
}

/// What a path leads to, by relative path and without times. None if any of it cannot be compared. It can hang.
pub(super) fn contents(path: &str, mounts: &[String]) -> Option<BTreeMap<String, FileEntry>> {
    let walk =
        Walk::new(Root { source: Source::Listed(path.to_owned()), mounts: mounts.to_vec() }, [0; 32], Arc::default());
    walk.run();
    let root = walk.name();
    let mut contents = BTreeMap::new();
    for (name, entry) in walk.entries() {
        let entry = match entry {
            FileEntry::Unknown(_) | FileEntry::File { is_partial: true, .. } => return None,
            FileEntry::File { digest, is_partial, .. } => FileEntry::File { digest, modified: None, is_partial },
            other => other,
        };
        contents.insert(name.trim_prefix(root.as_str()).to_owned(), entry);
    }
    Some(contents)
}

/// A package's units, and the jobs of its timers.
pub(super) async fn units_with_jobs(package: &Package) -> Result<BTreeSet<String>, String> {
    let mut programs = unit_programs(&[(package.clone(), Vec::new())]).await;
    let mut units = BTreeSet::new();
    for unit in roots::units_of(package) {
        match programs.remove(&unit) {
            Some(Ok(programs)) => units.extend([unit, programs.service]),
            Some(Err(_)) | None => return Err(format!("systemd has not described {unit}; try again")),
        }
    }
    Ok(units)
}

/// The units that systemd does not describe in time are left out.
async fn unit_programs(packages: &[(Package, Vec<String>)]) -> BTreeMap<String, Result<Programs, GapCause>> {
    let mut queries = Vec::new();
    for unit in packages.iter().flat_map(|(package, _)| roots::units_of(package)) {
        let query = async move {
            // Without systemd, the unit is reported as an unmet requirement.
            let none = Programs { service: unit.clone(), commands: Vec::new() };
            let programs = if systemd::is_booted() { programs::read(&unit).await } else { Ok(none) };
            (unit, programs.map_err(GapCause::Error))
        };
        queries.push(query.boxed());
    }
    let mut answers = BTreeMap::new();
    let mut results = stream::iter(queries).buffer_unordered(CONCURRENCY).take_until(sleep(UNITS_TIMEOUT).boxed());
    while let Some((unit, programs)) = results.next().await {
        answers.insert(unit, programs);
    }
    answers
}

fn without_programs(unit: &str, package: &PackageName, cause: GapCause) -> FileTree {
    let root = format!("the programs of {unit}");
    let entries = BTreeMap::from([(root.clone(), FileEntry::Unknown(cause))]);
    FileTree { root, is_listed: false, packages: BTreeSet::from([package.clone()]), entries }
}

/// Returns what has been read when the time is up. Each root has its own thread, so that a hung one does not hide the others.
async fn read_all(roots: BTreeMap<Root, BTreeSet<PackageName>>, key: [u8; 32], time: Duration) -> Vec<FileTree> {
    let limits = Arc::new(Limits::default());
    let mut walks = Vec::new();
    let mut reads = Vec::new();
    for (root, packages) in roots {
        let subject = format!("inventory {root:?}");
        let walk = Arc::new(Walk::new(root, key, limits.clone()));
        walks.push((walk.clone(), packages));
        reads.push(blocking::run(subject, move || walk.run()).boxed());
    }
    // A walk that has not finished, for whatever reason, has marked what it left out.
    let _ = timeout(time, stream::iter(reads).buffer_unordered(CONCURRENCY).count()).await;
    let tree = |(walk, packages): (Arc<Walk>, BTreeSet<PackageName>)| FileTree {
        root: walk.name(),
        is_listed: matches!(walk.root.source, Source::Listed(_)),
        packages,
        entries: walk.entries(),
    };
    let trees = walks.into_iter().map(tree).collect();
    limits.stop();
    trees
}
