//! Tests of the comparison.

use super::compare::DIFFERENCES_MAX;
use super::*;

fn file(digest: &str, modified: u64) -> FileEntry {
    FileEntry::File { digest: digest.to_owned(), modified: Some(WallMillis(modified)), is_partial: false }
}

/// The directory `/d` of a package.
fn tree(package: &str, entries: &[(&str, FileEntry)]) -> FileTree {
    let below = entries.iter().map(|(name, entry)| (format!("/d{name}"), entry.clone()));
    let entries = [("/d".to_owned(), FileEntry::Directory)].into_iter().chain(below).collect();
    FileTree { root: "/d".to_owned(), is_listed: true, packages: [package.parse().unwrap()].into(), entries }
}

/// Compares the trees of n1, n2 and so on.
fn report(trees: &[FileTree]) -> FileReport {
    let nodes = trees.iter().zip(1..).map(|(tree, number)| (format!("n{number}").parse().unwrap(), vec![tree.clone()]));
    compare(&nodes.collect())
}

fn paths(report: &FileReport) -> Vec<&str> {
    report.differences.iter().map(|difference| difference.path.as_str()).collect()
}

#[test]
fn equal_contents_are_no_difference_whatever_their_age() {
    let at = |time| tree("p", &[("/a", file("x", time)), ("/b", FileEntry::BrokenLink), ("/c", FileEntry::Special)]);
    assert_eq!(report(&[at(1), at(2)]), FileReport::default());
}

#[test]
fn the_newest_version_comes_first_and_no_digest_is_reported() {
    let with = |digest, time| tree("p", &[("/a", file(digest, time))]);
    let found = report(&[with("Zq9old", 1), tree("p", &[]), with("Zq9new", 5), with("Zq9old", 2)]);
    let expected = serde_json::json!([{"path": "/d/a", "versions": [
        {"state": "file", "nodes": ["n3"], "modified": 5},
        {"state": "file", "nodes": ["n1", "n4"], "modified": 2},
        {"state": "missing", "nodes": ["n2"], "modified": null},
    ]}]);
    assert_eq!(serde_json::to_value(&found.differences).unwrap(), expected);
    assert_eq!(found.labels(&"n4".parse().unwrap())["/d/a"], "version 2");
}

#[test]
fn a_file_is_not_missing_where_the_node_has_not_looked() {
    let full = tree("p", &[("/s", FileEntry::Directory), ("/s/a", file("x", 1))]);
    assert_eq!(paths(&report(&[full.clone(), tree("p", &[])])), ["/d/s", "/d/s/a"]);
    assert_eq!(report(&[full.clone(), tree("p", &[("/s", FileEntry::Storage)])]), FileReport::default());
    let found = report(&[full, tree("p", &[("/s", FileEntry::Unknown(GapCause::TooMany))])]);
    assert!(found.differences.is_empty());
    let gap =
        FileGap { path: "/d/s".to_owned(), more: 0, nodes: vec!["n2".parse().unwrap()], cause: GapCause::TooMany };
    assert_eq!(found.gaps, [gap].into());
}

#[test]
fn only_the_nodes_of_one_package_are_compared() {
    let of = |package, digest| tree(package, &[("/a", file(digest, 1))]);
    assert_eq!(report(&[of("p", "x"), of("p", "x"), of("q", "y"), of("q", "y")]), FileReport::default());
}

#[test]
fn further_differences_are_counted() {
    let mut full = tree("p", &[]);
    full.entries.extend((0..DIFFERENCES_MAX + 7).map(|number| (format!("/d/{number}"), file("x", 1))));
    let found = report(&[full, tree("p", &[])]);
    assert_eq!((found.differences.len(), found.omitted["/d"]), (DIFFERENCES_MAX, 7));
}

#[test]
fn a_listed_path_that_no_node_has_is_a_gap() {
    let absent = tree("p", &[("", FileEntry::Missing)]);
    assert_eq!(report(&[absent.clone(), absent]).gaps.first().unwrap().cause, GapCause::Nowhere);
}
