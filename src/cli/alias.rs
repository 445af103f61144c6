//! Compatibility with the command lines of pkgctl's predecessors: subcommand aliases (`raft-status`, `kvget`), and
//! links to the binary named `lite-raft`, `lite-raft-client`, `pkg`, `raftdb` and `raftd`. tests/cluster/raft_stores.md
//! lists them all.

use std::cell::LazyCell;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Command;

use super::grammar;

/// An alias and its expansion.
type Alias = (&'static str, &'static [&'static str]);

/// JSimpleDB's commands, and those of lite-raft that do not clash with a pkgctl subcommand.
const SUBCOMMAND_ALIASES: &[Alias] = &[
    ("raft-status", &["raft", "status"]),
    ("raft-step-down", &["raft", "step-down"]),
    ("raft-start-election", &["raft", "start-election"]),
    ("raft-add", &["raft", "add"]),
    ("raft-remove", &["raft", "remove"]),
    ("add-member", &["raft", "add"]),
    ("del-member", &["raft", "remove"]),
    ("kvget", &["kv", "get"]),
    ("kvput", &["kv", "set"]),
    ("kvremove", &["kv", "unset"]),
    ("kvsave", &["kv", "save", "-o"]),
    ("kvload", &["kv", "load"]),
];

/// The subcommands of `lite-raft-client`.
const LITE_RAFT_CLIENT: &[Alias] = &[
    ("set", &["kv", "set"]),
    ("get", &["kv", "get"]),
    ("unset", &["kv", "unset"]),
    ("list", &["kv", "list"]),
    ("if", &["kv", "if"]),
    ("noop", &["kv", "noop"]),
    ("add-member", &["raft", "add"]),
    ("del-member", &["raft", "remove"]),
    ("status", &["raft", "status"]),
];

/// The subcommands of `lite-raft`. pkgctl adds `secret`, which replaces lite-raft's SSH keys.
const LITE_RAFT: &[Alias] =
    &[("start", &["node", "start"]), ("stop", &["node", "stop"]), ("secret", &["cluster", "secret"])];

/// raftdb's options, which begin with one hyphen or two.
const RAFTDB: &[(&str, &str)] =
    &[("id", "--id"), ("haddr", "--http-addr"), ("raddr", "--raft-addr"), ("join", "--join")];

/// The option that applies JSimpleDB's `kvget` and `kvremove` to a range of keys.
const RANGE: &str = "-range";

/// Expands the aliases in a command line.
pub(crate) fn spelled_out(argv: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut argv: Vec<OsString> = argv.into_iter().collect();
    let called = argv.first().map_or_default(PathBuf::from);
    let name = called.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let spellings = match name {
        "raftdb" => return raftdb(argv),
        "raftd" => return with_subcommand(argv, &["serve", "--like", "raftd"]),
        "lite-raft-client" => LITE_RAFT_CLIENT,
        "lite-raft" => LITE_RAFT,
        _ => SUBCOMMAND_ALIASES,
    };
    if matches!(name, "lite-raft-client" | "lite-raft" | "pkg") {
        add_root_of_link(&called, &mut argv);
    }
    let Some(mut at) = subcommand_index(&argv) else { return argv };
    // Also expand the alias in `help ALIAS`.
    at += usize::from(argv[at] == "help");
    if let Some(words) = expand_range(&argv, at) {
        argv.splice(at.., words);
        return argv;
    }
    let found = argv.get(at).and_then(|word| spellings.iter().find(|(spelling, _)| word == spelling));
    if let Some((_, words)) = found {
        let asks_for_help = argv.get(at + 1).is_some_and(|word| word == "--help" || word == "-h");
        let words = words.iter().filter(|word| !(asks_for_help && word.starts_with('-')));
        argv.splice(at..=at, words.map(OsString::from));
    }
    argv
}

/// Inserts `words` after the program name.
fn with_subcommand(mut argv: Vec<OsString>, words: &[&str]) -> Vec<OsString> {
    let after = argv.len().min(1);
    argv.splice(after..after, words.iter().map(OsString::from));
    argv
}

fn raftdb(argv: Vec<OsString>) -> Vec<OsString> {
    let ours = |word: OsString| {
        let text = word.to_string_lossy();
        let Some(option) = text.strip_prefix("--").or_else(|| text.strip_prefix('-')) else { return word };
        let (name, value) = option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
        match (RAFTDB.iter().find(|(theirs, _)| *theirs == name), value) {
            (Some((_, ours)), None) => OsString::from(ours),
            (Some((_, ours)), Some(value)) => OsString::from(format!("{ours}={value}")),
            (None, _) => word,
        }
    };
    with_subcommand(argv.into_iter().map(ours).collect(), &["serve", "--like", "raftdb"])
}

/// Translates `kvget -range MIN [MAX [LIMIT]]` and `kvremove -range MIN [MAX]`. The result replaces `argv[at..]`.
fn expand_range(argv: &[OsString], at: usize) -> Option<Vec<OsString>> {
    let (ours, options): (&[&str], &[&str]) = match argv.get(at)?.to_str()? {
        "kvget" => (&["kv", "list", "--values"], &["--from", "--to", "--limit"]),
        "kvremove" => (&["kv", "unset"], &["--from", "--to"]),
        _ => return None,
    };
    let words = &argv[at + 1..];
    let range = words.iter().position(|word| word == RANGE)?;
    let mut left = options.iter();
    let mut out: Vec<OsString> = ours.iter().map(OsString::from).collect();
    for word in words[..range].iter().chain(&words[range + 1..]) {
        let option = if word.to_string_lossy().starts_with('-') { None } else { left.next() };
        out.extend(option.map(OsString::from));
        out.push(word.clone());
    }
    Some(out)
}

/// Adds `--root` if the link is in a node's root directory or one level below it. For `secret`, a directory with
/// `conf/` also counts, so that the secret is copied along with it. If there is no node yet, `first-boot` decides how
/// the node is run.
fn add_root_of_link(called: &Path, argv: &mut Vec<OsString>) {
    let selects_agent = |word: &OsString| {
        let word = word.to_string_lossy();
        ["--root", "--socket", "--endpoint", "--client"].iter().any(|option| word.starts_with(option))
    };
    let Some(dir) = called.parent().filter(|dir| !dir.is_empty()) else { return };
    if argv.iter().any(selects_agent) {
        return;
    }
    let above = dir.join("..");
    let secret = subcommand_index(argv).is_some_and(|at| argv[at] == "secret");
    let is_node_root =
        |dir: &&Path| dir.join("run/pkgctl").is_dir() || (secret && dir.join("conf/cluster_nodes").is_file());
    if let Some(root) = [dir, above.as_path()].into_iter().find(is_node_root) {
        argv.splice(1..1, ["--root".into(), root.as_os_str().to_owned()]);
    }
}

/// The index of the subcommand: the first word that is neither an option nor an option's value.
pub(super) fn subcommand_index(argv: &[OsString]) -> Option<usize> {
    // Build the clap command only if an option precedes the subcommand.
    let command = LazyCell::new(grammar::command);
    let mut at = 1;
    while let Some(word) = argv.get(at) {
        let word = word.to_string_lossy();
        if !word.starts_with('-') {
            return Some(at);
        }
        at += if has_a_value(&command, &word) { 2 } else { 1 };
    }
    None
}

/// Whether this global option takes the next word as its value.
fn has_a_value(command: &Command, option: &str) -> bool {
    let Some(long) = option.strip_prefix("--") else { return false };
    command.get_arguments().any(|known| known.get_long() == Some(long) && known.get_action().takes_values())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::grammar::CommandLine;

    fn spelled(words: &str) -> String {
        let argv = spelled_out(words.split(' ').map(OsString::from));
        argv.iter().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_the_subcommand_is_expanded() {
        for (given, meant) in [
            ("pkgctl raft-status", "pkgctl raft status"),
            ("pkgctl --root /tmp/x raft-status --json", "pkgctl --root /tmp/x raft status --json"),
            ("pkgctl help raft-step-down", "pkgctl help raft step-down"),
            ("pkgctl kvsave all.kv", "pkgctl kv save -o all.kv"),
            ("pkgctl kvsave --help", "pkgctl kv save --help"),
            ("pkgctl kvput kvget raft-status", "pkgctl kv set kvget raft-status"),
            ("pkgctl status testpkg1", "pkgctl status testpkg1"),
            ("./lite-raft-client if key = X set Y", "./lite-raft-client kv if key = X set Y"),
            ("lite-raft-client status", "lite-raft-client raft status"),
            ("./pkg status testpkg1", "./pkg status testpkg1"),
            ("pkgctl", "pkgctl"),
            ("pkgctl --root", "pkgctl --root"),
            ("pkgctl help", "pkgctl help"),
        ] {
            assert_eq!(spelled(given), meant);
        }
    }

    #[test]
    fn legacy_command_lines_expand_to_valid_ones() {
        for (given, meant) in [
            (
                "/go/bin/raftdb -id node02 -haddr h2:8091 -raddr=h2:8089 -join h1:8091 /x/-id",
                "/go/bin/raftdb serve --like raftdb --id node02 --http-addr h2:8091 --raft-addr=h2:8089 --join h1:8091 /x/-id",
            ),
            ("raftd", "raftd serve --like raftd"),
            ("raftd --id n1 /srv", "raftd serve --like raftd --id n1 /srv"),
            ("lite-raft stop", "lite-raft node stop"),
            ("lite-raft first-boot", "lite-raft first-boot"),
            ("lite-raft-client add-member node2", "lite-raft-client raft add node2"),
            ("pkgctl kvget -range a m 10", "pkgctl kv list --values --from a --to m --limit 10"),
            ("pkgctl --json kvget -range a", "pkgctl --json kv list --values --from a"),
            ("pkgctl kvremove a -range m", "pkgctl kv unset --from a --to m"),
            ("pkgctl kvremove a", "pkgctl kv unset a"),
        ] {
            assert_eq!(spelled(given), meant);
            let parsed = CommandLine::try_parse_from(meant.split(' '));
            assert!(parsed.is_ok(), "{meant}: {parsed:?}");
        }
    }

    #[test]
    fn a_link_in_a_node_directory_selects_that_node() {
        let dir = tempfile::tempdir().unwrap();
        let conf = dir.path().join("conf");
        let below = dir.path().join("pkg");
        std::fs::create_dir(&conf).unwrap();
        std::fs::create_dir(&below).unwrap();
        std::fs::write(conf.join("cluster_nodes"), "n1").unwrap();
        let root = dir.path().display();
        let link = dir.path().join("lite-raft-client");
        let boot = dir.path().join("lite-raft").display().to_string();
        assert_eq!(spelled(&format!("{boot} secret")), format!("{boot} --root {root} cluster secret"));
        assert_eq!(spelled(&format!("{boot} first-boot")), format!("{boot} first-boot"), "no node lives there yet");
        std::fs::create_dir_all(dir.path().join("run/pkgctl")).unwrap();
        assert_eq!(spelled(&format!("{} get k", link.display())), format!("{} --root {root} kv get k", link.display()));
        let pkg = below.join("pkg").display().to_string();
        assert_eq!(spelled(&format!("{pkg} status p")), format!("{pkg} --root {root}/pkg/.. status p"));
        let named = format!("{pkg} --root /x status p");
        assert_eq!(spelled(&named), named);
    }

    #[test]
    fn every_alias_expands_to_an_existing_subcommand() {
        for (spelling, words) in SUBCOMMAND_ALIASES.iter().chain(LITE_RAFT_CLIENT).chain(LITE_RAFT) {
            let mut command = grammar::command();
            for word in words.iter().filter(|word| !word.starts_with('-')) {
                let next = command.find_subcommand(word).cloned();
                command = next.unwrap_or_else(|| panic!("{spelling}: there is no verb {word}"));
            }
        }
    }
}
