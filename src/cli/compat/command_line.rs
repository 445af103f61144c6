//! Converts a parsed command line to the released [`Args`], whose shape cannot change.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::cli::args::{Args, CheckArgs, Init, InitOptions, VerbArgs};
use crate::cli::exit::Failed;
use crate::cli::grammar::{Command, CommandLine, GlobalOptions};
use crate::cli::{check_local_only, execute, fail, parse_or_report, run_verb};

/// Parses the command line. On an error, prints it (as JSON with `--json`) and returns the exit code. For help and for
/// syntax errors without `--json`, clap exits the process.
pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<Args, ExitCode> {
    let line = parse_or_report(words)?;
    if !fits_args(&line.command) {
        return Err(fail(line.options.json, &does_not_fit()));
    }
    to_args_or_report(line)
}

/// Like [`parse`], but runs a command that [`Args`] cannot represent, such as `new`, and returns its exit code.
pub fn parse_or_run(words: impl IntoIterator<Item = OsString>) -> Result<Args, ExitCode> {
    let line = parse_or_report(words)?;
    if !fits_args(&line.command) {
        return Err(execute(line, run_verb));
    }
    to_args_or_report(line)
}

/// Whether [`Args`] can represent the command as it was typed.
fn fits_args(command: &Command) -> bool {
    match command {
        Command::New(_) | Command::Extension(_) => false,
        Command::Init { target, .. } => target.name().is_some(),
        Command::Check { target, offline } => !offline && target.name().is_some(),
        Command::Import { verbose, .. } => !verbose,
        Command::Other(_) => true,
    }
}

fn does_not_fit() -> Failed {
    Failed::usage("this command line requires `cli::parse_or_run`".to_owned())
}

/// Converts the command line. On an error, prints it and returns the exit code.
pub(in crate::cli) fn to_args_or_report(line: CommandLine) -> Result<Args, ExitCode> {
    let json = line.options.json;
    to_args(line).map_err(|failed| fail(json, &failed))
}

/// `init PATH` and `check PATH` become the equivalent `NAME -f PATH`.
fn to_args(line: CommandLine) -> Result<Args, Failed> {
    let verb = match line.command {
        Command::Init { target, update, restart, no_wait, force } => {
            let (package, file) = target.resolve()?;
            let init = Init { package, file, update, restart, no_wait };
            VerbArgs::InitWithOptions(InitOptions { init, force })
        }
        Command::Check { target, offline: false } => {
            let (package, file) = target.resolve()?;
            VerbArgs::Check(CheckArgs { package, file })
        }
        Command::Import { args, verbose: false } => VerbArgs::Import(args),
        // Programs match on the variant that `show` had before it gained `--stale`.
        Command::Other(VerbArgs::ShowWithOptions(options)) if !options.freshness.stale => VerbArgs::Show(options.show),
        Command::Other(verb) => verb,
        Command::New(_)
        | Command::Extension(_)
        | Command::Check { offline: true, .. }
        | Command::Import { verbose: true, .. } => {
            return Err(does_not_fit());
        }
    };
    let GlobalOptions { socket, endpoint, client, root, json } = line.options;
    let args = Args { socket, endpoint, client, root, json, verb };
    check_local_only(&args)?;
    Ok(args)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::grammar::command;

    fn parsed(line: &str) -> Result<CommandLine, clap::Error> {
        CommandLine::parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    fn converted(line: &str) -> Result<Args, Failed> {
        let parsed = parsed(line).unwrap();
        assert!(!fits_args(&parsed.command), "{line} is a released command line");
        to_args(parsed)
    }

    #[test]
    fn released_command_lines_parse_to_the_same_variants() {
        let init = |file: &str, flags: [bool; 4]| {
            let [update, restart, no_wait, force] = flags;
            format!("file: {file}, update: {update}, restart: {restart}, no_wait: {no_wait} }}, force: {force} }})")
        };
        // These look like files or subcommands, but are valid package names.
        for name in ["web", "web.toml", "Cargo.toml", "src", "new", "offline"] {
            let start = format!("InitWithOptions(InitOptions {{ init: Init {{ package: PackageName({name:?}), ");
            let check = format!("Check(CheckArgs {{ package: PackageName({name:?}), file: ");
            for (line, expected) in [
                (format!("init {name}"), start.clone() + &init("None", [false; 4])),
                (format!("--json init -f ./a {name}"), start.clone() + &init("Some(\"./a\")", [false; 4])),
                (format!("init --update --restart --no-wait --force -- {name}"), start + &init("None", [true; 4])),
                (format!("check {name} --root /x"), format!("{check}None }})")),
                (format!("check {name} --file=a"), format!("{check}Some(\"a\") }})")),
            ] {
                let args = parse(format!("pkgctl {line}").split(' ').map(OsString::from)).expect(&line);
                assert_eq!(format!("{:?}", args.verb), expected);
            }
        }
    }

    #[test]
    fn a_path_is_equivalent_to_the_name_in_the_file_with_that_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("other.toml").display().to_string();
        std::fs::write(&path, "name = \"web\"").unwrap();
        let globals = "--json --root /r --socket /s --client /c --endpoint a,b";
        for verb in ["check", "init", "init --update --no-wait", "init --update --restart --force"] {
            let expected = Args::parse_from(format!("pkgctl {globals} {verb} web -f {path}").split(' '));
            for line in [format!("{globals} {verb} {path}"), format!("{verb} -f {path} {globals}")] {
                assert_eq!(format!("{:?}", converted(&format!("pkgctl {line}")).unwrap()), format!("{expected:?}"));
            }
        }
    }

    #[test]
    fn ambiguous_command_lines_are_refused() {
        command().debug_assert();
        for line in ["init", "check", "check --offline", "init ./a ./b", "init ./a --restart", "init a!", "new web"] {
            assert!(parsed(&format!("pkgctl {line}")).is_err(), "{line}");
        }
        for (line, cause) in [("init ./a -f b", "not both"), ("check a b", "--offline")] {
            assert!(converted(&format!("pkgctl {line}")).unwrap_err().message.contains(cause), "{line}");
        }
    }
}
