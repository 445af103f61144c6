//! The command lines that name files: `new`, `init PATH`, `check PATH`, `check --offline` and `import --verbose`.
//!
//! The public [`Args`] cannot represent them without changing its shape. They are tried only after its grammar has
//! refused a command line, so every line that it accepts keeps its meaning.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};

use super::args::{Args, CheckArgs, Init, InitOptions, VerbArgs};
use super::definitions::import::{ImportArgs, import_with};
use super::definitions::init::package_in;
use super::definitions::new::{New, new};
use super::definitions::offline;
use super::exit::Failed;
use super::print::Out;
use super::{changed, perform};
use crate::package::{BadName, PackageName};

/// The ID of the positional argument of `init` and `check`.
const PACKAGE: &str = "package";

/// The complete command line, for parsing, help, man pages and completions.
pub(super) fn command() -> Command {
    let name_or_path = |argument: Arg| {
        argument.value_name("PACKAGE|FILE").value_parser(target).required(false).required_unless_present("file")
    };
    let offline = Arg::new("offline")
        .long("offline")
        .action(ArgAction::SetTrue)
        .help("Only validate files, or directories of files; no cluster is needed");
    let verbose = Arg::new("verbose")
        .short('v')
        .long("verbose")
        .action(ArgAction::SetTrue)
        .help("Also list the settings without effect");
    Args::command()
        .mut_subcommand("import", |import| import.arg(verbose))
        .mut_subcommand("init", |init| {
            init.mut_arg(PACKAGE, |argument| name_or_path(argument).help("The package, or the path of its file"))
        })
        .mut_subcommand("check", |check| {
            let help = "The package, or the path of its file; --offline accepts several";
            check.mut_arg(PACKAGE, |argument| name_or_path(argument).num_args(1..).help(help)).arg(offline)
        })
        .subcommand(New::command())
}

/// Text that looks like neither a path nor a name is reported as an invalid name.
fn target(given: &str) -> Result<PathBuf, BadName> {
    if !given.contains('/') && !given.ends_with(".toml") && !Path::new(given).exists() {
        PackageName::new(given)?;
    }
    Ok(given.into())
}

/// A command line that only [`command`] accepts.
#[derive(Debug)]
pub(super) struct FileCommand(ArgMatches);

impl FileCommand {
    pub(super) fn new(matches: ArgMatches) -> Option<Self> {
        matches!(matches.subcommand_name(), Some("new" | "init" | "check" | "import")).then_some(Self(matches))
    }

    /// Runs the command, prints its failure if there is one, and returns the exit code.
    pub(super) fn run(&self) -> ExitCode {
        super::block_on(Out::new(self.0.get_flag("json")), self.perform())
    }

    async fn perform(&self) -> Result<(), Failed> {
        let out = Out::new(self.0.get_flag("json"));
        match self.0.subcommand() {
            Some(("new", matches)) => {
                let verb = New::from_arg_matches(matches).map_err(|error| super::usage_error(&error))?;
                changed::track(new(&self.with(VerbArgs::List), &out, &verb)).await
            }
            Some(("import", matches)) => {
                let verb = ImportArgs::from_arg_matches(matches).map_err(|error| super::usage_error(&error))?;
                import_with(&out, &verb, matches.get_flag("verbose"))
            }
            Some(("check", matches)) if matches.get_flag("offline") => offline::check(&out, &paths(matches)?),
            _ => perform(&self.with_package_name()?).await,
        }
    }

    /// The equivalent `init NAME -f FILE` or `check NAME -f FILE`.
    fn with_package_name(&self) -> Result<Args, Failed> {
        let (subcommand, matches) = self.0.subcommand().expect("clap requires a subcommand");
        let [path] = &paths(matches)?[..] else {
            return Err(Failed::usage(
                "`pkgctl check` takes one package; add --offline to validate several files".to_owned(),
            ));
        };
        let package = package_in(path);
        let file = Some(path.clone());
        if subcommand == "check" {
            return Ok(self.with(VerbArgs::Check(CheckArgs { package, file })));
        }
        let [update, restart, no_wait, force] =
            ["update", "restart", "no_wait", "force"].map(|id| matches.get_flag(id));
        let init = Init { package, file, update, restart, no_wait };
        Ok(self.with(VerbArgs::InitWithOptions(InitOptions { init, force })))
    }

    /// A subcommand with this command line's global options.
    fn with(&self, verb: VerbArgs) -> Args {
        let path = |id| self.0.get_one::<PathBuf>(id).cloned();
        Args {
            socket: path("socket"),
            endpoint: self.0.get_many::<String>("endpoint").into_iter().flatten().cloned().collect(),
            client: path("client"),
            root: path("root"),
            json: self.0.get_flag("json"),
            verb,
        }
    }
}

fn paths(matches: &ArgMatches) -> Result<Vec<PathBuf>, Failed> {
    match (matches.get_many::<PathBuf>(PACKAGE), matches.get_one::<PathBuf>("file")) {
        (Some(_), Some(_)) => Err(Failed::usage(
            "specify the file either as an argument or with -f, not both; nothing was changed".to_owned(),
        )),
        (arguments, file) => Ok(arguments.into_iter().flatten().chain(file).cloned().collect()),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Parser;

    use super::*;
    use crate::cli::{Parsed, read};

    fn parsed(line: &str) -> Result<Parsed, clap::Error> {
        read(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    fn converted(line: &str) -> Result<Args, Failed> {
        let Parsed::Files(command) = parsed(line).unwrap() else { panic!("{line} is a released command line") };
        command.with_package_name()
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
                let Parsed::Verb(args) = parsed(&format!("pkgctl {line}")).unwrap() else { panic!("{line}") };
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
