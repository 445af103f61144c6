//! Every test program is in exactly one stage of the gate.

use std::collections::BTreeMap;
use std::path::Path;

/// Names of the test programs below `tests/`: files, and folders with a `main.rs`.
fn programs(folder: &Path) -> Vec<String> {
    let mut found = vec![];
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|ending| ending == "rs") || path.join("main.rs").exists() {
            found.push(path.file_stem().unwrap().to_string_lossy().into_owned());
        }
    }
    found
}

/// How often the stages' lists name each program.
fn named(source: &str) -> BTreeMap<String, usize> {
    let lists = source.split("const ").skip(1).filter_map(|list| list.split_once("= &[")?.1.split_once("];"));
    let mut count = BTreeMap::new();
    for name in lists.flat_map(|(list, _)| list.split('"').skip(1).step_by(2)) {
        *count.entry(name.to_owned()).or_default() += 1;
    }
    count
}

#[test]
fn every_test_program_is_in_exactly_one_stage() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let source = std::fs::read_to_string(root.join("tests/support/quick/src/main.rs")).unwrap();
    let expected: BTreeMap<String, usize> =
        programs(&root.join("tests")).into_iter().map(|program| (program, 1)).collect();
    assert!(expected.len() > 5);
    assert_eq!(named(&source), expected, "name each test program once in tests/support/quick/src/main.rs");
}

#[test]
fn cargo_extended_and_the_gate_run_every_suite_that_has_extended_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let config = std::fs::read_to_string(root.join(".cargo/config.toml")).unwrap();
    let config: toml::Table = config.parse().unwrap();
    let alias: Vec<&str> = config["alias"]["extended"].as_str().unwrap().split(' ').collect();
    let gate = std::fs::read_to_string(root.join(".ci/run")).unwrap();
    for program in programs(&root.join("tests")) {
        let folder = root.join("tests").join(&program);
        let sources = if folder.is_dir() { folder } else { folder.with_extension("rs") };
        let mut search = std::process::Command::new("grep");
        let is_marked = search.arg("-rq").arg("lab_tes[t]").arg(sources).status().unwrap().success();
        assert_eq!(alias.contains(&program.as_str()), is_marked, "{program} in the alias of .cargo/config.toml");
        assert!(!is_marked || gate.contains(&format!("--test {program}")), "{program} is missing in .ci/run");
    }
}
