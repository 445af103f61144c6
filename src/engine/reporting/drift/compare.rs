//! Reduces the nodes' file trees to their differences.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use super::{FileDifference, FileEntry, FileGap, FileReport, FileState, FileTree, FileVersion, GapCause};
use crate::package::{NodeName, PackageName};

/// Differences that are named below one root. The others are counted.
pub(super) const DIFFERENCES_MAX: usize = 50;

/// One root, on the nodes of one package.
type Copies<'a> = BTreeMap<&'a NodeName, &'a FileTree>;

/// Compares each root among the nodes of a package that uses it. Packages on other nodes may have other files at the same path.
pub(crate) fn compare(nodes: &BTreeMap<NodeName, Vec<FileTree>>) -> FileReport {
    let mut roots: BTreeMap<(&str, bool, Option<&PackageName>), Copies<'_>> = BTreeMap::new();
    for (node, trees) in nodes {
        for tree in trees {
            let packages = tree.packages.iter().map(Some).chain(tree.packages.is_empty().then_some(None));
            for package in packages {
                roots.entry((&tree.root, tree.is_listed, package)).or_default().insert(node, tree);
            }
        }
    }
    let mut report = FileReport::default();
    let mut compared = BTreeSet::new();
    for ((root, is_listed, _), copies) in &roots {
        // Many packages can share a root. Comparing the trees by value would read all of their names again for each package.
        let addresses: Vec<*const FileTree> = copies.values().copied().map(ptr::from_ref).collect();
        if !compared.insert(addresses) {
            continue;
        }
        report.gaps.extend(gaps(copies));
        if copies.len() < 2 {
            continue;
        }
        if *is_listed && copies.values().all(|tree| tree.entries.get(*root) == Some(&FileEntry::Missing)) {
            let nodes = copies.keys().copied().cloned().collect();
            report.gaps.insert(FileGap { path: (*root).to_owned(), more: 0, nodes, cause: GapCause::Nowhere });
        }
        let paths: BTreeSet<&String> = copies.values().flat_map(|tree| tree.entries.keys()).collect();
        let mut differences = paths.into_iter().filter_map(|path| difference(copies, path));
        report.differences.extend(differences.by_ref().take(DIFFERENCES_MAX));
        let omitted = differences.count();
        if omitted > 0 {
            report.omitted.insert((*root).to_owned(), omitted);
        }
    }
    report
}

fn difference(copies: &Copies<'_>, path: &str) -> Option<FileDifference> {
    let mut versions: BTreeMap<(FileState, &str), FileVersion> = BTreeMap::new();
    for (node, tree) in copies {
        let (state, digest, modified) = match entry_at(tree, path) {
            FileEntry::File { digest, modified, .. } => (FileState::File, digest.as_str(), *modified),
            FileEntry::Directory => (FileState::Directory, "", None),
            FileEntry::Missing => (FileState::Missing, "", None),
            FileEntry::BrokenLink => (FileState::BrokenLink, "", None),
            FileEntry::Loop => (FileState::Loop, "", None),
            FileEntry::Special => (FileState::Special, "", None),
            FileEntry::AboveStorage | FileEntry::Storage | FileEntry::Unknown(_) => continue,
        };
        let version = versions.entry((state, digest)).or_insert(FileVersion { state, nodes: Vec::new(), modified });
        version.nodes.push((*node).clone());
        version.modified = version.modified.max(modified);
    }
    if versions.len() < 2 {
        return None;
    }
    let mut versions: Vec<FileVersion> = versions.into_values().collect();
    // The order must not depend on the digests.
    versions.sort_by_key(|version| (Reverse(version.modified), version.state, version.nodes.clone()));
    Some(FileDifference { path: path.to_owned(), versions })
}

/// A path without an entry is missing only if the node has looked for it.
fn entry_at<'a>(tree: &'a FileTree, path: &str) -> &'a FileEntry {
    if let Some(entry) = tree.entries.get(path) {
        return entry;
    }
    let Some((parent, _)) = path.rsplit_once('/') else { return &FileEntry::Missing };
    let above = entry_at(tree, parent);
    if matches!(above, FileEntry::Storage | FileEntry::Unknown(_)) { above } else { &FileEntry::Missing }
}

/// One gap for each cause, shared by the nodes on which it is the same.
fn gaps(copies: &Copies<'_>) -> Vec<FileGap> {
    let mut gaps: Vec<FileGap> = Vec::new();
    for (node, tree) in copies {
        let mut paths: BTreeMap<&GapCause, Vec<&String>> = BTreeMap::new();
        for (path, entry) in &tree.entries {
            if let FileEntry::Unknown(cause) = entry {
                paths.entry(cause).or_default().push(path);
            }
            if let FileEntry::File { is_partial: true, .. } = entry {
                paths.entry(&GapCause::TooLarge).or_default().push(path);
            }
        }
        for (cause, paths) in paths {
            let path = paths[0];
            let more = paths.len() - 1;
            match gaps.iter_mut().find(|gap| gap.cause == *cause && gap.path == *path && gap.more == more) {
                Some(gap) => gap.nodes.push((*node).clone()),
                None => {
                    gaps.push(FileGap { path: path.clone(), more, nodes: vec![(*node).clone()], cause: cause.clone() })
                }
            }
        }
    }
    gaps
}
