//! The command-line client: parses arguments, calls an agent's API and prints the result.
//!
//! `grammar` lists the subcommands, each subcommand's module defines its arguments, and `dispatch` runs them. [`args`] has the public types.
//! The subcommands are in folders that match the groups of `pkgctl --help`; the files beside them are shared.
//! Output is text by default and JSON with `--json`. Exit codes are in [`exit`].

pub mod alias;
pub mod args;
pub mod exit;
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
mod compat;
mod confirm;
mod dispatch;
mod effects;
mod follow;
mod forced;
mod grammar;
mod guesses;
mod help;
pub(crate) mod new_file;
mod profile;
mod virtual_machine;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use tokio::time::sleep;

use self::administration::cluster;
use self::args::Args;
pub use self::compat::in_cli::*;
use self::dispatch::dispatch;
use self::everyday::status::StatusOptions;
use self::exit::Failed;
use self::grammar::{Command, CommandLine, GlobalOptions};
use self::monitoring::plugin;
use self::print::Out;
use crate::api::route::Route;
use crate::api::types::Status;
pub use crate::table::print_table;

/// Parses and runs a command line, prints any failure, and returns the exit code. For help and for syntax errors
/// without `--json`, clap exits the process.
///
/// `run` receives every command line that [`Args`] can represent, except `import`. It can pass those that call an agent
/// to [`run_verb`].
pub fn run_command_line(words: impl IntoIterator<Item = OsString>, run: impl FnOnce(&Args) -> ExitCode) -> ExitCode {
    match parse_or_report(words) {
        Ok(line) => execute(&line, run),
        Err(code) => code,
    }
}

fn parse_or_report(words: impl IntoIterator<Item = OsString>) -> Result<CommandLine, ExitCode> {
    let words: Vec<OsString> = words.into_iter().collect();
    match CommandLine::parse(&words) {
        Ok(line) => {
            print::set_verbose(line.is_verbose());
            Ok(line)
        }
        // To a monitoring system, the usual exit code would mean an outage.
        Err(error) if has_word(&words, "status") && has_word(&words, "--check") && error.use_stderr() => {
            Err(plugin::report(&Out::new(has_word(&words, "--json")), &Err(usage_error(&error)), None))
        }
        Err(error) if has_word(&words, "--json") && error.use_stderr() => Err(fail(true, &usage_error(&error))),
        Err(error) => error.exit(),
    }
}

fn execute(line: &CommandLine, run: impl FnOnce(&Args) -> ExitCode) -> ExitCode {
    let CommandLine { options, command, .. } = line;
    let out = Out::new(options.json);
    // A plugin has its own exit codes, even for a failure.
    if let Command::Status { args, options: StatusOptions { check: true, .. } } = command {
        return plugin::run(&out, options.api_client(), args.package.as_ref());
    }
    match compat::to_args(line) {
        Ok(Some(args)) if !matches!(command, Command::Import { .. }) => run(&args),
        Ok(Some(_) | None) => block_on(out, boxed_dispatch(options, command)),
        Err(failed) => fail(options.json, &failed),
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

/// Runs a subcommand that calls an agent, prints any failure, and returns the exit code.
pub fn run_verb(args: &Args) -> ExitCode {
    block_on(Out::new(args.json), perform(args))
}

fn block_on(out: Out, command: impl Future<Output = Result<(), Failed>>) -> ExitCode {
    match runtime().and_then(|runtime| runtime.block_on(command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failed) => {
            out.failed(&failed);
            failed.code()
        }
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, Failed> {
    // One thread is enough.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failed::outcome(format!("cannot start: {error}")))
}

/// Runs `import` or `completions`, which need no agent and no runtime.
pub fn run_alone(args: &Args, run: impl FnOnce(&Out) -> Result<(), Failed>) -> ExitCode {
    run(&Out::new(args.json)).map_or_else(|failed| report(args, &failed), |()| ExitCode::SUCCESS)
}

/// Prints a failure and returns its exit code.
pub fn report(args: &Args, failed: &Failed) -> ExitCode {
    fail(args.json, failed)
}

fn fail(json: bool, failed: &Failed) -> ExitCode {
    Out::new(json).failed(failed);
    failed.code()
}

/// Runs a subcommand that calls an agent, and returns any failure without printing it.
pub async fn perform(args: &Args) -> Result<(), Failed> {
    boxed_dispatch(&args.into(), &Command::from(&args.verb)).await
}

/// Erases the future's type. Otherwise every caller of [`perform`] compiles its own copy of all subcommands.
#[inline(never)]
fn boxed_dispatch<'a>(options: &'a GlobalOptions, command: &'a Command) -> LocalBoxFuture<'a, Result<(), Failed>> {
    Box::pin(changed::track(async move { dispatch(options, &Out::new(options.json), command).await }))
}

/// Polling interval while an agent starts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the agent responds to status requests.
pub async fn until_it_answers(args: &Args) -> Result<(), Failed> {
    let client = args.api_client()?;
    while client.get::<Status>(Route::Status).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until the selected node is a voter, and prints each step.
pub async fn until_it_votes(args: &Args) -> Result<(), Failed> {
    cluster::wait_for_vote_of(&args.api_client()?, &Out::new(args.json), None).await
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
        let error = Args::try_parse_from(words("pkgctl --json cluster remove")).unwrap_err();
        let failed = usage_error(&error);
        assert_eq!((failed.number(), failed.word()), (2, "usage"));
        assert!(failed.message.contains("<NODE>") && !failed.message.contains("error:"), "{}", failed.message);
        assert!(!failed.message.contains('\x1b'), "{:?}", failed.message);
    }
}
