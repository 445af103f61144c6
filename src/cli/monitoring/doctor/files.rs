//! Findings about the files that differ between the nodes. All are advice, because a deployment causes differences on purpose.

use itertools::Itertools;

use super::list;
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::reporting::drift::{
    DEPTH_MAX, ENTRIES_MAX, FILE_MAX_BYTES, FileDifference, FileGap, FileReport, FileState, FileVersion, GapCause,
};
use crate::engine::reporting::package_log::format_timestamp;

const INSTALL_THE_SAME: &str = "install the same version on all nodes, unless this is intended";
const LIST_LESS: &str = "list smaller directories or single files in `compare_files`";

pub(super) fn check(report: &FileReport) -> Vec<Finding> {
    let mut findings: Vec<Finding> = report.differences.iter().map(difference).collect();
    for (root, count) in &report.omitted {
        let message = format!("more files below {root} differ between nodes: {count} are not listed");
        findings.push(Finding::advice(FindingKind::FileDrift, message, "compare the whole directory on the nodes"));
    }
    findings.extend(report.gaps.iter().map(gap));
    for (node, why) in &report.unreachable {
        let message = format!("the files on {node} were not compared: {why}");
        let remedy = format!("run `pkgctl doctor` again when {node} responds");
        findings.push(Finding::advice(FindingKind::Incomplete, message, remedy));
    }
    findings
}

fn difference(FileDifference { path, versions }: &FileDifference) -> Finding {
    let message =
        format!("{path} differs between nodes: {}", versions.iter().map(|one| describe(one, versions)).join("; "));
    // The text output joins findings with the same remedy, so it names the nodes.
    let remedy = match versions.split_first() {
        Some((first, others)) if has_newest_file(versions) => {
            let others = list(others.iter().flat_map(|version| &version.nodes).sorted());
            format!("if the file on {} is the intended one, install it on {others}", list(&first.nodes))
        }
        Some(_) | None => INSTALL_THE_SAME.to_owned(),
    };
    let mut finding = Finding::advice(FindingKind::FileDrift, message, remedy);
    finding.subject.file = Some(path.clone());
    finding
}

/// Whether the first version is a file, and later than all others.
fn has_newest_file(versions: &[FileVersion]) -> bool {
    matches!(versions, [first, second, ..] if first.modified > second.modified)
}

fn describe(version: &FileVersion, all: &[FileVersion]) -> String {
    let is_only_file = all.iter().filter(|other| other.state == FileState::File).count() == 1;
    let what = match version.state {
        FileState::File if is_only_file => "present",
        FileState::File if version.modified < all[0].modified => "older",
        FileState::File if has_newest_file(all) => "newer",
        FileState::File if *version == all[0] => "one version",
        FileState::File => "another version",
        FileState::Directory => "a directory",
        FileState::Special => "not a regular file",
        FileState::Loop => "a link to a parent directory",
        FileState::BrokenLink => "a broken link",
        FileState::Missing => "missing",
    };
    let time = version.modified.map_or_default(|time| format!(" (modified {})", format_timestamp(time)));
    format!("{what} on {}{time}", list(&version.nodes))
}

fn gap(FileGap { path, more, nodes, cause }: &FileGap) -> Finding {
    let check_mounts = "check the node's load and mounts; or list fewer files in `compare_files`";
    let (why, remedy) = match cause {
        GapCause::TooLarge => (
            format!("only the size and the first {} MiB of a file are compared", FILE_MAX_BYTES >> 20),
            "compare the rest yourself, if it can differ",
        ),
        GapCause::TooMany => (
            format!("the limit on the number of files is reached ({ENTRIES_MAX} for each listed directory)"),
            LIST_LESS,
        ),
        GapCause::TooDeep => (format!("the limit of {DEPTH_MAX} directory levels is reached"), LIST_LESS),
        GapCause::Unfinished => ("reading did not finish within the time limit".to_owned(), check_mounts),
        GapCause::NotReached => ("the time limit was reached first".to_owned(), check_mounts),
        GapCause::Nowhere => ("it does not exist".to_owned(), "correct the path in `compare_files`"),
        GapCause::Error(error) => (error.clone(), "correct the error, then run `pkgctl doctor` again"),
    };
    let others = if *more > 0 { format!(" and {more} more") } else { String::new() };
    let extent = if *cause == GapCause::TooLarge { " completely" } else { "" };
    let message = format!("cannot compare {path}{others}{extent} on {}: {why}", list(nodes));
    Finding::advice(FindingKind::Incomplete, message, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::WallMillis;

    fn message(versions: &[(FileState, Option<u64>)]) -> String {
        let version = |((state, time), number): (&(FileState, Option<u64>), u32)| FileVersion {
            state: *state,
            nodes: vec![format!("n{number}").parse().unwrap()],
            modified: time.map(WallMillis),
        };
        difference(&FileDifference { path: "/a".to_owned(), versions: versions.iter().zip(1..).map(version).collect() })
            .cause
    }

    #[test]
    fn a_file_is_called_newer_only_if_its_time_is_later() {
        let file = |time| (FileState::File, time);
        let later = message(&[file(Some(2000)), file(Some(1000)), (FileState::Missing, None)]);
        assert!(later.contains("newer on n1 (modified 1970-01-01T00:00:02.000Z); older on n2"), "{later}");
        assert!(later.ends_with("; missing on n3"), "{later}");
        assert!(!message(&[file(Some(1000)), file(Some(1000))]).contains("newer"));
        assert_eq!(
            message(&[file(None), file(None)]),
            "/a differs between nodes: one version on n1; another version on n2"
        );
    }
}
