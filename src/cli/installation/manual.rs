//! Shell completions and man pages, generated from the clap definitions.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use clap_complete::{Generator, Shell, generate};
use clap_mangen::Man;

use super::completion;
pub use super::completion::complete;
use crate::cli::exit::Failed;
use crate::cli::grammar::command;

const NAME: &str = "pkgctl";
const SHELLS: [Shell; 3] = [Shell::Bash, Shell::Zsh, Shell::Fish];

/// `pkgctl completions`.
#[derive(Clone, Debug, Parser)]
pub struct Completions {
    /// The shell to generate completions for
    pub shell: clap_complete::Shell,
}

/// `pkgctl completions SHELL`.
pub(crate) fn completions(verb: &Completions) -> Result<(), Failed> {
    match io::stdout().write_all(&completion_script(verb.shell)) {
        // The reader, such as `head`, has all that it wants.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.map_err(|error| Failed::outcome(format!("cannot print: {error}"))),
    }
}

/// Shells other than bash, zsh and fish get a static script, which knows only subcommands and options.
pub(crate) fn completion_script(shell: Shell) -> Vec<u8> {
    if let Some(script) = completion::script(shell) {
        return script.into();
    }
    let mut script = Vec::new();
    generate(shell, &mut command(), NAME, &mut script);
    script
}

/// The file name and content of each man page.
pub(crate) fn man_pages() -> Vec<(String, Vec<u8>)> {
    let mut command = command().disable_help_subcommand(true);
    command.build();
    let mut pages = Vec::new();
    add_man_pages(&command, &mut pages);
    pages
}

fn add_man_pages(command: &clap::Command, pages: &mut Vec<(String, Vec<u8>)>) {
    let man = Man::new(command.clone());
    let mut page = Vec::new();
    man.render(&mut page).expect("writing to memory cannot fail");
    pages.push((man.get_filename(), page));
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        add_man_pages(subcommand, pages);
    }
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
    for (name, page) in man_pages() {
        std::fs::write(dir.join(name), page)?;
    }
    for shell in SHELLS {
        std::fs::write(dir.join(shell.file_name(NAME)), completion_script(shell))?;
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
            assert!(text(script).contains("PKGCTL_COMPLETE"), "{script}");
        }
    }

    #[test]
    fn other_shells_get_a_static_script() {
        assert!(String::from_utf8(completion_script(Shell::Elvish)).unwrap().contains("first-boot"));
    }
}
