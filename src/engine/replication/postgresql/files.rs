//! Compares a copy's configuration files with the primary's, where they lie outside the data directory and are not cloned.

use std::collections::BTreeMap;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::engine::NodeId;
use crate::engine::replication::Group;
use crate::package::problem::shell_quoted;

/// What a controller reports about its configuration files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ConfigurationFiles {
    /// By absolute path. That of an included directory ends with a slash.
    Checksums(BTreeMap<String, u32>),
    Unreadable(String),
}

impl ConfigurationFiles {
    /// The checksum of a directory, or of a file with only comments.
    pub(crate) const EMPTY: u32 = 0;
}

/// How a replica's configuration files compare with the primary's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "status", rename_all = "snake_case")]
pub(crate) enum FileComparison {
    /// One of the servers has not been examined yet.
    Pending,
    Unknown {
        reason: String,
    },
    Equal,
    Different(FileDifferences),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileDifferences {
    pub changed: Vec<String>,
    /// Only the primary has these.
    pub missing: Vec<String>,
    /// Only the replica has these.
    pub extra: Vec<String>,
    /// A shell command for the replica's node that makes the files equal, and keeps the old ones.
    pub command: String,
}

impl<'s> Group<'s> {
    /// None for the primary, and if the configuration is in the data directory.
    pub(in crate::engine::replication) fn compare_files(self, node: NodeId) -> Option<FileComparison> {
        self.database()?.config()?;
        let primary = self.primary()?.node;
        if node == primary {
            return None;
        }
        let mut differences = match (self.file_checksums(node), self.file_checksums(primary)) {
            (Ok(ours), Ok(theirs)) => differences(ours, theirs),
            (Err(outcome), _) | (_, Err(outcome)) => return Some(outcome),
        };
        if differences == FileDifferences::default() {
            return Some(FileComparison::Equal);
        }
        let source = self.state.name_of(primary).to_string();
        differences.command = copy_command(&differences, &source, self.entry.name().as_str());
        Some(FileComparison::Different(differences))
    }

    /// Fails with the outcome of a comparison that lacks them.
    fn file_checksums(self, node: NodeId) -> Result<&'s BTreeMap<String, u32>, FileComparison> {
        let unknown = |reason: String| Err(FileComparison::Unknown { reason });
        let name = self.state.name_of(node);
        if !self.runs_copy(node) {
            return Err(FileComparison::Pending);
        }
        let details = self.details(node).ok_or(FileComparison::Pending)?;
        match &details.files {
            Some(ConfigurationFiles::Checksums(checksums)) => Ok(checksums),
            Some(ConfigurationFiles::Unreadable(why)) => unknown(format!("on {name}, {why}")),
            None if details.fingerprints.is_empty() => Err(FileComparison::Pending),
            // A controller of this release reports both at once.
            None => unknown(format!("the copy on {name} was started by an earlier release of pkgctl")),
        }
    }
}

fn differences(ours: &BTreeMap<String, u32>, theirs: &BTreeMap<String, u32>) -> FileDifferences {
    let mut found = FileDifferences::default();
    for (path, checksum) in theirs {
        match ours.get(path) {
            None => found.missing.push(path.clone()),
            Some(own) if own != checksum => found.changed.push(path.clone()),
            Some(_) => {}
        }
    }
    for (path, checksum) in ours {
        if !theirs.contains_key(path) && *checksum != ConfigurationFiles::EMPTY {
            found.extra.push(path.clone());
        }
    }
    // An empty file or directory matters only because a file that is copied may include it.
    if found.changed.is_empty() && found.missing.iter().all(|path| theirs[path] == ConfigurationFiles::EMPTY) {
        found.missing.clear();
    }
    found
}

/// Unlike `scp`, `tar` creates directories and keeps owners. The server ignores the names that the old files get.
fn copy_command(differences: &FileDifferences, primary: &str, package: &str) -> String {
    let mut steps = Vec::new();
    let paths = differences.changed.iter().chain(&differences.missing).map(|path| shell_quoted(path)).join(" ");
    if !paths.is_empty() {
        let pack = shell_quoted(&format!("tar -chPf - --no-recursion {paths}"));
        steps.push(format!("ssh {primary} {pack} | tar -xpPf - --backup=numbered"));
    }
    for path in &differences.extra {
        steps.push(format!("mv --backup=numbered {} {}", shell_quoted(path), shell_quoted(&format!("{path}.unused"))));
    }
    steps.push(format!("pkgctl reload {package}"));
    steps.join(" && ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(ours: &[(&str, u32)], theirs: &[(&str, u32)]) -> FileDifferences {
        let map = |files: &[(&str, u32)]| files.iter().map(|(path, sum)| ((*path).to_owned(), *sum)).collect();
        differences(&map(ours), &map(theirs))
    }

    #[test]
    fn the_command_copies_changed_and_missing_files_and_sets_extra_ones_aside() {
        let found = compare(&[("/a", 1), ("/b", 1), ("/x", 1)], &[("/a", 2), ("/b", 1), ("/c d", 1), ("/e/", 0)]);
        assert_eq!(
            copy_command(&found, "n1", "db"),
            "ssh n1 'tar -chPf - --no-recursion /a '\\''/c d'\\'' /e/' | tar -xpPf - --backup=numbered \
             && mv --backup=numbered /x /x.unused && pkgctl reload db"
        );
    }

    #[test]
    fn empty_files_alone_are_no_difference() {
        assert_eq!(compare(&[("/a", 1), ("/b", 0)], &[("/a", 1), ("/c", 0)]), FileDifferences::default());
    }
}
