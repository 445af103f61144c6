//! The command-line client: parses arguments, calls an agent's API and prints the result.
//!
//! `grammar` lists the subcommands, each subcommand's module defines its arguments, and `dispatch` runs them.
//! The subcommands are in folders that match the groups of `pkgctl --help`; the files beside them are shared.
//! Output is text by default and JSON with `--json`. Exit codes are in [`exit`].

pub mod alias;
pub mod exit;
pub(crate) mod grammar;
pub mod print;
pub mod reach;

pub(crate) mod administration;
mod definitions;
mod everyday;
pub(crate) mod installation;
mod last_output;
mod monitoring;
mod testing;

mod changed;
mod client;
mod confirm;
mod dispatch;
mod effects;
mod follow;
mod forced;
mod guesses;
mod help;
pub(crate) mod new_file;
pub(crate) mod profile;
mod virtual_machine;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::sleep;

use self::administration::cluster;
use self::dispatch::dispatch;
use self::exit::Failed;
use self::grammar::{Command, CommandLine, GlobalOptions};
use self::monitoring::plugin;
use self::print::Out;
use crate::api::route::Route;
use crate::api::types::Status;

/// Parses a command line. On an error, prints it and returns the exit code. For help and for syntax errors without `--json`,
/// clap exits the process.
pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<CommandLine, ExitCode> {
    let words: Vec<OsString> = words.into_iter().collect();
    match CommandLine::parse(&words) {
        Ok(line) => match line.check_local_only() {
            Ok(()) => Ok(line),
            Err(failed) => Err(report(&line.options, &failed)),
        },
        // To a monitoring system, the usual exit code would mean an outage.
        Err(error) if has_word(&words, "status") && has_word(&words, "--check") && error.use_stderr() => {
            Err(plugin::report(&Out::new(has_word(&words, "--json")), &Err(usage_error(&error)), None))
        }
        Err(error) if has_word(&words, "--json") && error.use_stderr() => Err(fail(true, &usage_error(&error))),
        Err(error) => error.exit(),
    }
}

/// Whether a word is present, even if the command line is invalid.
fn has_word(words: &[OsString], wanted: &str) -> bool {
    words.iter().take_while(|word| *word != "--").any(|word| word == wanted)
}

/// Converts a clap error to a usage failure with the full text.
fn usage_error(error: &clap::Error) -> Failed {
    let text = error.render().to_string();
    Failed::usage(text.trim_prefix("error: ").trim_end().to_owned())
}

/// Runs a subcommand that neither runs nor installs a node, prints any failure, and returns the exit code.
pub fn run(options: &GlobalOptions, command: &Command) -> ExitCode {
    // A plugin has its own exit codes, even for a failure.
    if let Command::Status(status) = command
        && status.check
    {
        return plugin::run(&options.out(), options.api_client(), status.package.as_ref());
    }
    block_on(options, perform(options, command))
}

/// Runs `work` on a runtime of its own, prints any failure, and returns the exit code.
pub fn block_on(options: &GlobalOptions, work: impl Future<Output = Result<(), Failed>>) -> ExitCode {
    match runtime().and_then(|runtime| runtime.block_on(work)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failed) => report(options, &failed),
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, Failed> {
    // One thread is enough.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failed::outcome(format!("cannot start: {error}")))
}

/// Prints a failure and returns its exit code.
pub fn report(options: &GlobalOptions, failed: &Failed) -> ExitCode {
    fail(options.json, failed)
}

fn fail(json: bool, failed: &Failed) -> ExitCode {
    Out::new(json).failed(failed);
    failed.code()
}

/// Runs a subcommand that calls an agent, and returns any failure without printing it.
pub async fn perform(options: &GlobalOptions, command: &Command) -> Result<(), Failed> {
    // The future holds the state of every subcommand, which is too large for the stack.
    Box::pin(changed::track(dispatch(options, &options.out(), command))).await
}

/// Polling interval while an agent starts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the agent responds to status requests.
pub(crate) async fn until_it_answers(options: &GlobalOptions) -> Result<(), Failed> {
    let client = options.api_client()?;
    while client.get::<Status>(Route::Status).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until the selected node is a voter, and prints each step.
pub(crate) async fn until_it_votes(options: &GlobalOptions) -> Result<(), Failed> {
    cluster::wait_for_vote_of(&options.api_client()?, &options.out(), None).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn usage_errors_honour_the_json_flag() {
        for (line, json) in [("pkgctl --json x", true), ("pkgctl kv set a -- --json", false), ("pkgctl run", false)] {
            assert_eq!(has_word(&words(line), "--json"), json, "{line}");
        }
        let error = CommandLine::try_parse_from(words("pkgctl --json cluster remove")).unwrap_err();
        let failed = usage_error(&error);
        assert_eq!((failed.number(), failed.word()), (2, "usage"));
        assert!(failed.message.contains("<NODE>") && !failed.message.contains("error:"), "{}", failed.message);
        assert!(!failed.message.contains('\x1b'), "{:?}", failed.message);
    }
}
