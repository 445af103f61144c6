//! The grammar of the command line, for parsing, help, man pages and completions.
//!
//! Each subcommand has one struct of arguments, in the module that runs it. A new flag is one field there.

mod examples;
mod groups;
mod subcommands;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{CommandFactory, FromArgMatches, Parser};

pub use self::groups::{ClusterCommand, NodeCommand, RaftCommand, ReplicaCommand};
pub use self::subcommands::Command;
use super::client::Client;
use super::exit::Failed;
use super::help;
use super::print::Out;
use super::reach::endpoint;

/// The help heading of the global options.
pub(super) const GLOBAL: &str = "Global options";

pub(super) const EXAMPLES: &str = "\
Examples:
  pkgctl new testpkg1 --ip 10.0.0.100/24 --unit nginx
  pkgctl init testpkg1            store ./testpkg1.toml; the package is halted
  pkgctl run testpkg1             start it on its first eligible node
  pkgctl status testpkg1          show its resources and eligible nodes
  pkgctl move testpkg1 --to n2    planned switchover
  pkgctl stop testpkg1            stop it on its owner; a standby takes over
  pkgctl halt testpkg1            stop it on all nodes

Exit codes: 0 success, 1 failure, 2 invalid input, 3 unreachable, 4 refused,
5 in progress or incomplete, 6 outcome unknown, 7 manual step required.

Files that messages name as docs/… are in /usr/share/doc/pkgctl.";

/// Failover cluster manager: runs each package (addresses, storage and programs) on one node, and fails it over to a standby.
#[derive(Debug, Parser)]
#[command(name = "pkgctl", version, max_term_width = 110, after_help = EXAMPLES)]
pub struct CommandLine {
    #[command(flatten)]
    pub options: GlobalOptions,
    #[command(subcommand)]
    pub command: Command,
}

/// The options that every subcommand accepts.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct GlobalOptions {
    /// The API socket of this node's pkgctl-agent daemon [default: $PKGCTL_SOCKET, then <root>/run/pkgctl/api.sock]
    #[arg(long, global = true, value_name = "PATH", help_heading = GLOBAL)]
    pub socket: Option<PathBuf>,
    /// Connect to this member instead of the local agent, with the certificate from the client configuration or, if
    /// there is none, this node's certificate. Of a comma-separated list, a member that reaches a leader is preferred
    #[arg(long, global = true, value_name = "HOST[:PORT]", value_parser = endpoint, value_delimiter = ',', help_heading = GLOBAL)]
    pub endpoint: Vec<String>,
    /// Client configuration with endpoints and a certificate [default: $PKGCTL_CLIENT, then
    /// ~/.config/pkgctl/client.toml if the local agent's socket is not usable]
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    pub client: Option<PathBuf>,
    /// Use this directory instead of / as the root of all pkgctl files
    #[arg(long, global = true, value_name = "DIR", help_heading = GLOBAL)]
    pub root: Option<PathBuf>,
    /// Print output as JSON
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub json: bool,
    /// Set from the subcommand, because only some have `--verbose`.
    #[arg(skip)]
    pub verbose: bool,
}

impl GlobalOptions {
    /// A client for the agents that the options select.
    pub(super) fn api_client(&self) -> Result<Client, Failed> {
        Client::select(self)
    }

    pub fn out(&self) -> Out {
        Out::new(self.json).verbose(self.verbose)
    }
}

/// The grammar as clap describes it.
pub(super) fn command() -> clap::Command {
    CommandLine::command()
}

impl CommandLine {
    /// Parses `words`, which start with the program's name. clap also returns help and the version as errors.
    pub(super) fn parse(words: &[OsString]) -> Result<Self, clap::Error> {
        let matches = help::command().try_get_matches_from(words).map_err(|error| help::improve(error, words))?;
        let mut line = Self::from_arg_matches(&matches)?;
        line.options.verbose = line.command.is_verbose();
        Ok(line)
    }

    /// Refuses `--endpoint` and `--client` for subcommands that act only on the local machine.
    pub(super) fn check_local_only(&self) -> Result<(), Failed> {
        let is_remote = !self.options.endpoint.is_empty() || self.options.client.is_some();
        match self.command.local_name() {
            Some(name) if is_remote => Err(Failed::usage(format!(
                "`pkgctl {name}` acts only on the local machine; run it on the target machine, without --endpoint or \
                 --client; nothing was started or changed"
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<CommandLine, clap::Error> {
        CommandLine::parse(&format!("pkgctl {line}").split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    /// The package and the file that `init` or `check` acts on.
    fn target(line: &str) -> Result<(String, Option<PathBuf>), Failed> {
        let (package, file) = match parsed(line).unwrap().command {
            Command::Init(init) => init.resolve().map(|init| (init.package, init.file))?,
            Command::Check(check) => check.resolve().map(|check| (check.package, check.file))?,
            other => panic!("{other:?}"),
        };
        Ok((package.to_string(), file))
    }

    #[test]
    fn a_valid_name_means_a_package_even_if_it_looks_like_a_file_or_subcommand() {
        for name in ["web", "web.toml", "Cargo.toml", "src", "new", "offline"] {
            for (line, file) in [
                (format!("init {name}"), None),
                (format!("--json init -f ./a {name}"), Some("./a")),
                (format!("init --update --restart --no-wait --force -- {name}"), None),
                (format!("check {name} --root /x"), None),
                (format!("check {name} --file=a"), Some("a")),
            ] {
                assert_eq!(target(&line).unwrap(), (name.to_owned(), file.map(PathBuf::from)), "{line}");
            }
        }
    }

    #[test]
    fn a_path_is_equivalent_to_the_name_in_the_file_with_that_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("other.toml");
        std::fs::write(&path, "name = \"web\"").unwrap();
        for verb in ["check", "init", "init --update --no-wait", "init --update --restart --force"] {
            for way in ["", "-f ", "web -f "] {
                let line = format!("{verb} {way}{}", path.display());
                assert_eq!(target(&line).unwrap(), ("web".to_owned(), Some(path.clone())), "{line}");
            }
        }
    }

    #[test]
    fn ambiguous_command_lines_are_refused() {
        command().debug_assert();
        for line in ["init", "check", "check --offline", "init ./a ./b", "init ./a --restart", "init a!", "new web"] {
            assert!(parsed(line).is_err(), "{line}");
        }
        for (line, cause) in [("init ./a -f b", "not both"), ("check a b", "--offline")] {
            assert!(target(line).unwrap_err().message.contains(cause), "{line}");
        }
    }

    #[test]
    fn verbose_reaches_the_output_of_every_subcommand_that_waits() {
        for line in [
            "run a",
            "stop a",
            "halt a",
            "move a",
            "restart a",
            "drill a",
            "cluster join t",
            "cluster remove n1",
            "raft remove n1",
            "node stop",
            "node leave",
            "node drain n1",
        ] {
            assert!(!parsed(line).unwrap().options.out().brief().shows_steps(), "{line}");
            assert!(parsed(&format!("{line} -v")).unwrap().options.out().brief().shows_steps(), "{line}");
        }
    }

    #[test]
    fn local_subcommands_refuse_remote_options() {
        let checked = |line: &str| parsed(line).unwrap().check_local_only();
        for verb in ["serve", "node start", "node stop", "agent", "first-boot", "demo"] {
            assert!(checked(verb).is_ok(), "{verb}");
            for way in ["--endpoint n2", "--client a/client.toml"] {
                let refused = checked(&format!("{way} {verb}")).unwrap_err();
                assert!(refused.number() == 2 && refused.message.contains(verb), "{}", refused.message);
            }
        }
        assert!(checked("--endpoint n2 node leave").is_ok());
    }
}
