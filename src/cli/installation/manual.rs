//! Shell completions and man pages, generated from the clap definitions.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use clap_complete::{Shell, generate, generate_to};

use crate::cli::exit::Failed;
use crate::cli::grammar::command;

const NAME: &str = "pkgctl";
const SHELLS: [Shell; 3] = [Shell::Bash, Shell::Zsh, Shell::Fish];

/// `pkgctl completions`.
#[derive(Debug, Parser)]
pub struct Completions {
    /// The shell to generate completions for
    pub shell: clap_complete::Shell,
}

/// `pkgctl completions SHELL`.
pub fn completions(verb: &Completions) -> Result<(), Failed> {
    let mut script = Vec::new();
    generate(verb.shell, &mut command(), NAME, &mut script);
    io::stdout().write_all(&script).map_err(|e| Failed::outcome(format!("cannot print: {e}")))
}

/// `pkgctl manual DIR`: writes all man pages and completion scripts to a directory, for distribution packagers.
pub fn run(words: &[OsString]) -> ExitCode {
    let [dir] = words else {
        anstream::eprintln!("pkgctl manual DIR");
        return ExitCode::from(2);
    };
    match write(Path::new(dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            anstream::eprintln!("pkgctl manual: {}: {error}", dir.display());
            ExitCode::FAILURE
        }
    }
}

fn write(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    clap_mangen::generate_to(command(), dir)?;
    for shell in SHELLS {
        generate_to(shell, &mut command(), NAME, dir)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_man_page_and_every_shell_has_completions() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path()).unwrap();
        let text =
            |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap_or_else(|e| panic!("{name}: {e}"));
        for command in
            command().get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
        {
            assert!(
                text(&format!("pkgctl-{}.1", command.get_name())).contains(".SH SYNOPSIS"),
                "{}",
                command.get_name()
            );
        }
        assert!(text("pkgctl.1").contains("Exit codes"));
        for script in ["pkgctl.bash", "_pkgctl", "pkgctl.fish"] {
            assert!(text(script).contains("respawn") || text(script).contains("first-boot"), "{script}");
        }
    }
}
