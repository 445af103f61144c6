//! Checks the documentation against the code, for example that it lists every dependency and package file key.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use pkgctl::config;
use pkgctl::engine::reporting::notice::EVENTS;
use pkgctl::package::check;
use pkgctl::package::kind::ocf::not_here::NOT_HERE;
use pkgctl::package::kind::{KINDS, program};
use pkgctl::package::parse::{self, resource};
use pkgctl::package::{Millis, Package, constraints};

const DEPENDENCIES: &str = include_str!("../../docs/internals/dependencies.md");
const PACKAGE_FILE: &str = include_str!("../../docs/reference/package-file.md");
const RESOURCE_KINDS: &str = include_str!("../../docs/reference/resource-kinds.md");
const CARGO: &str = include_str!("../../Cargo.toml");

/// The cells of every table row, excluding header rows.
fn rows(text: &str) -> Vec<Vec<String>> {
    let lines: Vec<&str> = text.lines().collect();
    let is_rule = |line: &str| line.starts_with("|---");
    let row =
        |at: usize| lines[at].starts_with('|') && !is_rule(lines[at]) && !lines.get(at + 1).is_some_and(|l| is_rule(l));
    let cells = |line: &str| line.trim_matches('|').split('|').map(|c| c.trim().to_owned()).collect();
    (0..lines.len()).filter(|at| row(*at)).map(|at| cells(lines[at])).collect()
}

/// A key's row in the reference of the resource kinds.
fn row_of(key: &str, nth: usize) -> Vec<String> {
    let mut found = rows(RESOURCE_KINDS).into_iter().filter(|row| row[0] == format!("`{key}`"));
    found.nth(nth).unwrap_or_else(|| panic!("docs/reference/resource-kinds.md has no row for '{key}'"))
}

#[test]
fn the_readme_names_the_required_rust_version() {
    let required = concat!("Rust ", env!("CARGO_PKG_RUST_VERSION"), ",");
    assert!(include_str!("../../README.md").contains(required), "README.md lacks '{required}'");
}

#[test]
fn every_dependency_is_listed_once_with_its_purpose() {
    let manifest: toml::Table = CARGO.parse().unwrap();
    let used = ["dependencies", "dev-dependencies"].iter().flat_map(|part| manifest[*part].as_table().unwrap().keys());
    let mut used: Vec<&str> = used.map(String::as_str).collect();
    let rows = rows(DEPENDENCIES);
    let mut listed: Vec<&str> = rows.iter().flat_map(|row| row[0].split(", ")).collect();
    used.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, used, "docs/internals/dependencies.md and Cargo.toml differ");
    for row in &rows {
        assert!(row.len() == 2 && !row[1].is_empty(), "{row:?} has no purpose");
    }
}

#[test]
fn documented_package_keys_match_the_parser() {
    let fields = KINDS.iter().flat_map(|kind| kind.fields).chain(check::FIELDS);
    let keys = parse::KEYS.iter().chain(resource::KEYS).copied().chain(fields.map(|field| field.key));
    let known: BTreeSet<String> = keys.map(|key| format!("`{key}`")).collect();
    let all_rows = [PACKAGE_FILE, RESOURCE_KINDS].into_iter().flat_map(rows);
    // Only the tables of keys have four columns.
    let documented: BTreeSet<String> = all_rows.filter(|row| row.len() == 4).map(|row| row[0].clone()).collect();
    let (unknown, undocumented): (Vec<_>, Vec<_>) =
        (documented.difference(&known).collect(), known.difference(&documented).collect());
    assert!(
        unknown.is_empty() && undocumented.is_empty(),
        "rows of no key: {unknown:?}; keys without a row: {undocumented:?}"
    );
}

/// The rows that several kinds share. The manual lists them only for `program`.
const SERVICE_ROWS: &str = "\
| `restarts` | 0 to 1000 | `3` | local restarts allowed within `restart_window` before failover |
| `restart_window` | duration, 1 s to 7 days | `\"10m\"` | sliding window for counting restarts |
| `unfenced` | true or false | `false` | accept that the service can outlive the lease; its guarantee is `none` |
| `validate` | list of strings | none | a command that [tests the configuration](../guides/readiness.md) on every listed node |
| `update_watch` | duration, 1 s to 1 h | `\"10s\"` | an update is rolled back if the resource fails this soon after its start |
| `compare_files` | list of strings | none | files and directories that `doctor` [compares between the nodes](readiness.md#file-comparison) |
";

#[test]
fn field_tables_match_the_code() {
    let kinds = KINDS.iter().map(|kind| (RESOURCE_KINDS, format!("`kind = \"{}\"`", kind.word), kind.fields));
    let mut sharing = vec![];
    for (page, title, fields) in kinds.chain([(PACKAGE_FILE, "`check`".to_owned(), check::FIELDS)]) {
        let heading = format!("\n## {title}\n");
        let rows = fields.iter().map(|f| format!("| `{}` | {} | {} | {} |\n", f.key, f.takes, f.default, f.meaning));
        let rows: String = rows.collect();
        if rows.contains(SERVICE_ROWS) {
            sharing.push(title.replace("kind = ", "").replace('"', ""));
        }
        let rows = rows.replace(SERVICE_ROWS, "");
        let table = format!("| key | type | default | meaning |\n|---|---|---|---|\n{rows}");
        let chapter = page.split_once(&heading).and_then(|(_, rest)| rest.split("\n## ").next());
        let is_documented = chapter.is_some_and(|chapter| chapter.contains(&table));
        assert!(is_documented, "docs/reference has no chapter with the code's fields, which is{heading}\n{table}");
    }
    let (last, others) = sharing.split_last().unwrap();
    let note = format!(
        "\n{} and {last} also accept `restarts`, `restart_window`, `unfenced`, `validate`, `update_watch` and `compare_files`",
        others.join(", ")
    );
    assert!(RESOURCE_KINDS.contains(&note), "docs/reference/resource-kinds.md lacks:{note}");
}

#[test]
fn every_constraint_has_its_row() {
    let rows =
        constraints::FIELDS.iter().map(|f| format!("| `{}` | {} | {} | {} |\n", f.key, f.takes, f.default, f.meaning));
    let rows: String = rows.collect();
    assert!(
        PACKAGE_FILE.contains(&rows),
        "docs/reference/package-file.md differs from the constraints, which are\n{rows}"
    );
}

#[test]
fn every_kind_has_its_row_with_its_timeouts() {
    let rows = KINDS
        .iter()
        .map(|kind| format!("| [`{0}`](#kind--{0}) | {1} | `\"{2}\"` |\n", kind.word, kind.about, kind.timeout));
    let table = format!("| kind | what it is | timeouts |\n|---|---|---|\n{}", rows.collect::<String>());
    assert!(
        RESOURCE_KINDS.contains(&table),
        "docs/reference/resource-kinds.md differs from the kinds, which are\n{table}"
    );
}

#[test]
fn documented_defaults_match_the_code() {
    let millis = |text: &str| text.trim_matches(['`', '"']).parse::<Millis>().unwrap();
    assert_eq!(millis(&row_of("restart_window", 0)[2]), program::RESTART_WINDOW_DEFAULT);
    assert_eq!(row_of("restarts", 0)[2], format!("`{}`", program::RESTARTS_DEFAULT));
    let signal = parse::signal::word(program::STOP_SIGNAL_DEFAULT);
    assert_eq!(row_of("stop_signal", 0)[2], format!("`\"{signal}\"`"));
}

/// The commands and steps from four other projects' documentation that tests/cluster/raft_stores.md maps to pkgctl.
const SEED_LINES: &[&str] = &[
    "java -jar jsimpledb-cli.jar",
    "raft-status",
    "raft-add nodeA A.A.A.A",
    "raft-add nodeB B.B.B.B",
    "raft-add nodeC C.C.C.C",
    "help raft-step-down",
    "mkdir ~/raftd.1",
    "cd ~/raftd.1",
    "raftd",
    "Enter host:port> localhost:4001",
    "Initialize or join? [ij] i",
    "mkdir ~/raftd.2",
    "cd ~/raftd.2",
    "Enter host:port> localhost:4002",
    "Initialize or join? [ij] j",
    "Server to join: localhost:4001",
    "go build",
    "./raftdb -id node01 ~/.raftdb",
    "$GOPATH/bin/raftdb -id node01 ",
    "$GOPATH/bin/raftdb -id node02 ",
    "$GOPATH/bin/raftdb -id node03 ",
    "curl -X POST raft-cluster-host01:8091/key -d '{\"foo\": \"bar\"}' -L",
    "curl -X GET raft-cluster-host01:8091/key/foo -L",
    "curl -X DELETE raft-cluster-host02:8091/key/foo -L",
    "curl -X GET raft-cluster-host02:8091/key/foo?level=stale",
    "curl -X GET raft-cluster-host02:8091/key/foo?level=default -L",
    "curl -X GET raft-cluster-host02:8091/key/foo?level=consistent -L",
    "configure `conf/cluster_nodes",
    "configure `conf/election_timeout",
    "configure `conf/snapshot_period",
    "verify that the user",
    "copy the lite-raft directory on every node",
    "./lite-raft first-boot",
    "./lite-raft stop",
    "./lite-raft start",
    "./lite-raft-client set key value",
    "./lite-raft-client if key = X set Y",
    "./lite-raft-client get key",
    "./lite-raft-client add-member node2",
    "./lite-raft-client del-member node2",
    "copy the pkg directory",
    "configure pkg/lite-raft-remote",
    "copy pkg/control-scripts/template",
    "./pkg init testpk1",
    "./pkg run testpkg1",
    "./pkg status testpk1",
    "./pkg stop testpkg1",
];

#[test]
fn every_command_of_the_compared_projects_has_its_row() {
    let documented: Vec<String> =
        rows(include_str!("../cluster/raft_stores.md")).into_iter().map(|row| row[0].clone()).collect();
    for line in SEED_LINES {
        let there = documented.iter().any(|cell| cell.trim_start_matches('`').starts_with(line));
        assert!(there, "tests/cluster/raft_stores.md has no row for: {line}");
    }
}

/// The status and remark of each agent in docs/reference/ocf-agents.md, keyed by `PROVIDER:TYPE`.
fn agents() -> BTreeMap<String, (String, String)> {
    let text = include_str!("../../docs/reference/ocf-agents.md");
    let chapters = text.split("\n## `").skip(1).filter_map(|chapter| chapter.split_once(":…`"));
    let plain = |cell: &str| cell.replace('`', "");
    let documented = chapters.flat_map(|(provider, chapter)| {
        rows(chapter).into_iter().flat_map(move |row| {
            let entry = |name| (format!("{provider}:{}", plain(name)), (row[1].clone(), plain(&row[2])));
            row[0].split(", ").map(entry).collect::<Vec<_>>()
        })
    });
    documented.collect()
}

#[test]
fn agents_are_refused_as_their_table_says() {
    let agents = agents();
    let listed = agents.iter().filter(|(_, (here, _))| here == "refused").map(|(name, _)| name.as_str());
    let refused: BTreeSet<&str> = NOT_HERE.iter().map(|(name, _)| *name).collect();
    assert_eq!(listed.collect::<BTreeSet<_>>(), refused, "docs/reference/ocf-agents.md differs from not_here.rs");
    for (name, why) in NOT_HERE {
        let alternative = agents[*name].1.trim_start_matches("use ");
        assert!(
            why.replace('`', "").contains(alternative),
            "the manual recommends {alternative} for {name}, but init prints: {why}"
        );
    }
    for (name, _) in agents.iter().filter(|(_, (here, _))| here == "tested") {
        let lab = include_str!("../cluster/resources/agents.rs");
        assert!(lab.contains(&format!("\"{name}\"")), "no test runs {name}");
    }
}

#[test]
fn every_agent_that_is_installed_here_has_its_row() {
    let agents = agents();
    let known: BTreeSet<&str> = agents.keys().filter_map(|name| name.split(':').next()).collect();
    for provider in known {
        let Ok(installed) = fs::read_dir(format!("/usr/lib/ocf/resource.d/{provider}")) else { continue };
        let names = installed.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        for name in names.filter(|name| !name.starts_with('.') && !name.ends_with(".sh")) {
            assert!(
                agents.contains_key(&format!("{provider}:{name}")),
                "docs/reference/ocf-agents.md has no {provider}:{name}"
            );
        }
    }
}

#[test]
fn the_first_example_is_a_valid_package_file_of_ten_lines() {
    let example = PACKAGE_FILE.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let package: Package = parse::parse("docs/reference/package-file.md", example).unwrap_or_else(|p| panic!("{p}"));
    assert_eq!(package.resources.len(), 2);
    assert!(example.lines().filter(|line| !line.is_empty()).count() <= 10);
}

/// The names and severities come from the source, and the meanings from the page.
#[test]
fn generated_table_of_events_is_current() {
    let rows = rows(include_str!("../../docs/reference/events.md"));
    let mut table = "| Event | Severity | Meaning |\n|---|---|---|\n".to_owned();
    for (name, severity) in EVENTS {
        let row = rows.iter().find(|row| row[0] == format!("`{name}`"));
        let meaning = row.map_or("", |row| &row[2]);
        table += &format!("| `{name}` | {} | {meaning} |\n", severity.word());
    }
    test_support::assert_generated("docs/reference/events.md", &table);
    assert!(!table.contains("|  |"), "an event in docs/reference/events.md has no meaning");
}

#[test]
fn agent_settings_are_documented_and_in_the_sample_file() {
    let known: BTreeSet<String> = config::KEYS.iter().map(|key| (*key).to_owned()).collect();
    let rows = rows(include_str!("../../docs/reference/configuration.md")).into_iter().filter(|row| row.len() == 3);
    let documented: BTreeSet<String> = rows.map(|row| row[0].trim_matches('`').to_owned()).collect();
    assert!(known.is_subset(&documented), "docs/reference/configuration.md lacks {:?}", known.difference(&documented));
    let lines = include_str!("../../conf/agent.toml").lines().map(|line| line.trim_start_matches("#= "));
    let shown = lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(" = "));
    assert_eq!(shown.map(|(key, _)| key.to_owned()).collect::<BTreeSet<_>>(), known, "conf/agent.toml");
}

#[test]
fn exit_codes_and_states_are_those_of_the_program() {
    let page = include_str!("../../docs/reference/commands.md");
    let codes = include_str!("../../src/cli/exit.rs").lines().filter_map(|line| line.strip_prefix("//! |"));
    let codes: String = codes.map(|row| format!("|{row}\n")).collect();
    assert!(
        codes.lines().count() > 10 && page.contains(&codes),
        "docs/reference/commands.md differs from src/cli/exit.rs:\n{codes}"
    );
    let states = include_str!("../../src/engine/reporting/view.rs")
        .lines()
        .filter(|line| line.trim().starts_with("StateWord::"));
    let words = states.filter_map(|line| line.split_once("=> \"")?.1.split_once('"').map(|(word, _)| word));
    let words: Vec<&str> = words.collect();
    assert!(words.len() > 5, "{words:?}");
    for word in words {
        assert!(page.contains(&format!("\n| {word} | ")), "docs/reference/commands.md has no state '{word}'");
    }
}
