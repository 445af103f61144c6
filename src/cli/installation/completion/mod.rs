//! Tab completion for bash, zsh and fish.
//!
//! On each Tab, the shell's script runs `PKGCTL_COMPLETE=1 pkgctl -- TYPED LINE`, where `TYPED` is the part of `LINE`
//! before the cursor. pkgctl prints one line for each candidate: the word, a tab, and a description. A release without
//! completion rejects those arguments, so a script can never run the command that is being typed.
//!
//! The scripts replace those of clap_complete, which lose zsh's first Tab and split `HOST:PORT` in bash.

mod arguments;
mod names;
mod words;

use std::env;
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use clap_complete::Shell;
use clap_complete::engine::{self, CompletionCandidate};

use self::arguments::with_completers;
use crate::cli::grammar;

const VARIABLE: &str = "PKGCTL_COMPLETE";

/// The script of a shell that asks pkgctl for candidates.
pub(super) fn script(shell: Shell) -> Option<&'static str> {
    match shell {
        Shell::Bash => Some(include_str!("pkgctl.bash")),
        Shell::Zsh => Some(include_str!("pkgctl.zsh")),
        Shell::Fish => Some(include_str!("pkgctl.fish")),
        _ => None,
    }
}

/// Prints the candidates if a completion script started this process. Returns `None` for any other command line.
pub fn complete(arguments: &[OsString]) -> Option<ExitCode> {
    let [separator, typed, line] = arguments else { return None };
    if separator != "--" || env::var_os(VARIABLE).is_none() {
        return None;
    }
    let line = words::split(&line.to_string_lossy());
    let command = with_completers(grammar::command(), move || names::fetch(&line));
    let text: String = candidates(command, &typed.to_string_lossy()).iter().filter_map(format_candidate).collect();
    // The shell stops reading if the user interrupts it.
    let _ = io::stdout().write_all(text.as_bytes());
    Some(ExitCode::SUCCESS)
}

/// The candidates for the last word of `typed`.
fn candidates(mut command: clap::Command, typed: &str) -> Vec<CompletionCandidate> {
    let words: Vec<OsString> = words::split(typed).into_iter().map(OsString::from).collect();
    let last = words.len() - 1;
    let directory = env::current_dir().ok();
    let mut candidates = engine::complete(&mut command, words, last, directory.as_deref()).unwrap_or_default();
    // An empty word matches every option too, which would bury the few names.
    if !candidates.iter().all(is_option) {
        candidates.retain(|candidate| !is_option(candidate));
    }
    candidates
}

fn is_option(candidate: &CompletionCandidate) -> bool {
    candidate.get_value().as_encoded_bytes().starts_with(b"-")
}

/// Returns `None` for a file name that does not fit on a line of text.
fn format_candidate(candidate: &CompletionCandidate) -> Option<String> {
    let value = candidate.get_value().to_str()?;
    if value.contains(char::is_control) {
        return None;
    }
    let help = candidate.get_help().map_or_default(ToString::to_string);
    Some(format!("{value}\t{}\n", help.lines().next().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::names::Names;
    use super::*;

    fn cluster() -> Names {
        Names { packages: vec!["db".into(), "web".into()], nodes: vec!["n1".into(), "n2".into()] }
    }

    fn offered(names: fn() -> Names, typed: &str) -> Vec<String> {
        let candidates = candidates(with_completers(grammar::command(), names), typed);
        candidates.iter().map(|candidate| candidate.get_value().to_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn packages_and_nodes_are_offered_where_they_are_expected() {
        for (typed, expected) in [
            ("pkgctl run ", "db web"),
            ("pkgctl --root /x halt db w", "web"),
            ("pkgctl history w", "web"),
            ("pkgctl init we", "web"),
            ("pkgctl move web --to ", "n1 n2"),
            ("pkgctl move web --to=", "--to=n1 --to=n2"),
            ("pkgctl node drain ", "n1 n2"),
            ("pkgctl new app --nodes n1,n2", "n1,n2"),
            ("pkgctl new w", ""),
        ] {
            assert_eq!(offered(cluster, typed).join(" "), expected, "{typed}");
        }
    }

    #[test]
    fn subcommands_options_and_templates_need_no_agent() {
        for (typed, expected) in [
            ("pkgctl first-", "first-boot"),
            ("pkgctl node und", "undrain"),
            ("pkgctl stop web --every", "--everywhere"),
            ("pkgctl new app --template hap", "haproxy"),
        ] {
            assert_eq!(offered(|| panic!("the agent was asked"), typed), [expected], "{typed}");
        }
        assert!(offered(Names::default, "pkgctl run ").contains(&"--node".to_owned()));
    }

    #[test]
    fn arguments_that_take_a_file_complete_paths() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("my web.toml");
        std::fs::write(&file, "").unwrap();
        for command in ["init", "check", "check --offline a.toml", "apply", "init web -f", "import"] {
            let typed = format!("pkgctl {command} {}/my\\ w", dir.path().display());
            assert_eq!(offered(cluster, &typed), [file.to_str().unwrap()], "{typed}");
        }
    }

    #[test]
    fn a_file_name_with_control_characters_is_not_offered() {
        assert_eq!(format_candidate(&CompletionCandidate::new("a b")).as_deref(), Some("a b\t\n"));
        assert_eq!(format_candidate(&CompletionCandidate::new("a\nb")), None);
    }
}
