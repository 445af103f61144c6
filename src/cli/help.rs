//! The layout of the help: the subcommands in groups at the top level, and the global options on one line in a subcommand's `-h`.
//!
//! clap has only one heading for subcommands, so the list is written into the help template. The subcommands themselves
//! are unchanged, and man pages and completions still see all of them.

use std::ffi::OsString;

use clap::Command;
use clap::error::ErrorKind;
use itertools::Itertools;

use super::alias::subcommand_index;
use super::{grammar, guesses};

/// Headings and their subcommands, everyday ones first.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Everyday operation",
        &["status", "run", "move", "restart", "reload", "exec", "stop", "halt", "clear", "logs", "maintenance"],
    ),
    ("Monitoring and diagnosis", &["top", "ui", "history", "why", "plan", "doctor"]),
    ("Package definitions", &["new", "list", "show", "init", "edit", "apply", "sync", "check", "delete", "import"]),
    ("Cluster administration", &["cluster", "node", "replica", "fence", "raft", "kv"]),
    ("Testing and tuning", &["demo", "drill", "tune", "notify"]),
    ("Installation and daemons", &["setup", "serve", "witness", "first-boot", "agent", "completions"]),
];

/// The command line with grouped help.
pub(super) fn command() -> Command {
    let command = grammar::command();
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let width = command.get_subcommands().map(|subcommand| subcommand.get_name().len()).max().unwrap_or(0);
    let mut lines = vec!["{about-with-newline}\n{usage-heading} {usage}".to_owned()];
    for (heading, names) in GROUPS {
        lines.push(format!("\n{header}{heading}:{header:#}"));
        for name in *names {
            let about = command.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
            lines.push(format!("  {literal}{name:width$}{literal:#}  {about}"));
        }
    }
    lines.push("\nRun `pkgctl help COMMAND` for a subcommand's options.".to_owned());
    lines.push(format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}"));
    command.help_template(lines.join("\n"))
}

/// Improves the help or the error that clap has produced for `words`.
pub(super) fn improve(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let Some(start) = subcommand_index(words) else { return error };
    let first_help = words.iter().position(|word| word == "-h" || word == "--help");
    if error.kind() == ErrorKind::DisplayHelp && first_help.is_some_and(|at| at > start && words[at] == "-h") {
        return with_short_global_options().try_get_matches_from(words).err().unwrap_or(error);
    }
    let typed: Vec<String> = words[start..].iter().map(|word| word.to_string_lossy().into_owned()).collect();
    guesses::add_tips(&mut error, &typed);
    error
}

/// A separate command, because hiding an option from `-h` would also change the layout of `--help` and the top-level help.
fn with_short_global_options() -> Command {
    let command = grammar::command();
    let header = command.get_styles().get_header();
    let globals = command.get_arguments().filter(|argument| argument.is_global_set());
    let names = globals.filter_map(clap::Arg::get_long).map(|name| format!("--{name}")).join(", ");
    let line = format!("{header}{}:{header:#} {names} (see --help)", grammar::GLOBAL);
    let command =
        command.mut_args(|argument| if argument.is_global_set() { argument.hide_short_help(true) } else { argument });
    add_before_examples(command, &line)
}

fn add_before_examples(command: Command, line: &str) -> Command {
    let text = match command.get_after_help() {
        Some(examples) => format!("{line}\n\n{examples}"),
        None => line.to_owned(),
    };
    command.after_help(text).mut_subcommands(|subcommand| add_before_examples(subcommand, line))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn every_visible_subcommand_is_in_exactly_one_group() {
        let all = grammar::command();
        let mut visible: Vec<&str> =
            all.get_subcommands().filter(|s| !s.is_hide_set()).map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn help_describes_each_subcommand_on_one_short_line() {
        for flag in ["-h", "--help", "help"] {
            let help = command().try_get_matches_from(["pkgctl", flag]).unwrap_err().to_string();
            assert!(["Everyday operation:", "--json", "Exit codes"].iter().all(|part| help.contains(part)), "{help}");
            for subcommand in grammar::command().get_subcommands().filter(|s| !s.is_hide_set()) {
                let about = subcommand.get_about().unwrap().to_string();
                let lines: Vec<&str> = help.lines().filter(|line| line.ends_with(&about)).collect();
                assert_matches!(lines[..], [line] if line.len() <= 80, "{about}: {lines:?}");
            }
        }
    }

    fn help(line: &str) -> String {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        grammar::CommandLine::parse(&words).unwrap_err().to_string()
    }

    #[test]
    fn global_options_take_one_line_in_the_short_help_of_a_subcommand() {
        for line in ["pkgctl run -h", "pkgctl --json node drain -h", "pkgctl kv -h"] {
            let help = help(line);
            let found: Vec<&str> = help.lines().filter(|line| line.contains("--socket")).collect();
            assert_eq!(
                found,
                ["Global options: --socket, --endpoint, --client, --root, --json (see --help)"],
                "{help}"
            );
        }
        for line in ["pkgctl -h", "pkgctl run --help", "pkgctl help node drain"] {
            assert!(help(line).contains("--socket <PATH>"), "{line}");
        }
    }

    /// The commands in the examples of a command's help, without `pkgctl`.
    fn examples(command: &Command) -> Vec<String> {
        let text = command.get_after_help().map_or_default(ToString::to_string);
        for line in text.lines() {
            assert!(line.chars().count() <= 80, "too wide for a narrow terminal: {line}");
        }
        let text = text.replace(" \\\n      ", " ");
        // Two spaces separate the command from its description.
        let commands = text.lines().filter_map(|line| line.strip_prefix("  pkgctl ")?.split("  ").next());
        commands.map(str::to_owned).collect()
    }

    #[test]
    fn every_example_parses() {
        let all = grammar::command();
        let mut pending = vec![&all];
        while let Some(next) = pending.pop() {
            pending.extend(next.get_subcommands());
            for example in examples(next) {
                let parsed = command().try_get_matches_from(format!("pkgctl {example}").split_whitespace());
                assert!(parsed.is_ok(), "{example}: {parsed:?}");
            }
        }
    }

    #[test]
    fn the_common_subcommands_have_an_example() {
        let all = grammar::command();
        let common = GROUPS[..3].iter().flat_map(|(_, names)| names.iter().copied());
        for name in common.chain(["node drain", "cluster client"]) {
            let subcommand = name.split(' ').fold(&all, |parent, word| parent.find_subcommand(word).unwrap());
            assert!(examples(subcommand).iter().any(|example| example.starts_with(name)), "{name}");
        }
    }

    /// Adds a table row for the command and for each of its subcommands, with the first sentence of its help.
    fn add_rows(table: &mut String, parents: &str, command: &Command) {
        let name = format!("{parents}{}", command.get_name());
        let about = command.get_about().unwrap().to_string();
        if !command.is_subcommand_required_set() {
            table.push_str(&format!("| `{name}` | {} |\n", about.split(". ").next().unwrap()));
        }
        for subcommand in command.get_subcommands().filter(|s| !s.is_hide_set()) {
            add_rows(table, &format!("{name} "), subcommand);
        }
    }

    #[test]
    fn generated_list_of_commands_is_current() {
        let all = grammar::command();
        let mut list = String::new();
        for (heading, names) in GROUPS {
            list.push_str(&format!("## {heading}\n\n| Command | Purpose |\n|---|---|\n"));
            for name in *names {
                add_rows(&mut list, "", all.find_subcommand(name).unwrap());
            }
            list.push('\n');
        }
        test_support::assert_generated("docs/reference/commands.md", &list);
    }

    #[test]
    fn subcommands_keep_their_own_help() {
        let help = command().try_get_matches_from(["pkgctl", "fence", "-h"]).unwrap_err().to_string();
        assert!(help.contains("Commands:") && !help.contains("Everyday operation:"), "{help}");
    }
}
