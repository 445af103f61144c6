//! The programs, environment and configuration files of one node's PostgreSQL.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::unistd::{User, getuid};
use tokio::process::Command;

use super::directory::Directory;
use crate::package::kind::PostgresqlResource;
use crate::replica::tool;

pub(super) const TOOL_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(super) struct Installation {
    pub bin: PathBuf,
    /// The major version of the programs.
    pub version: u32,
    pub directory: Directory,
    user: Option<User>,
}

impl Installation {
    /// Must be called as the database's user.
    pub(super) fn locate(database: &PostgresqlResource) -> Result<Self> {
        let bin = PathBuf::from(database.bin());
        let version = major_version(&bin)?;
        Ok(Self {
            bin,
            version,
            directory: Directory::locate(database)?,
            user: User::from_uid(getuid()).ok().flatten(),
        })
    }

    /// A client program or utility.
    pub(super) fn program(&self, name: &str) -> Command {
        let mut command = Command::new(self.bin.join(name));
        command.env("LC_MESSAGES", "C");
        command
    }

    /// A program with the server's environment, which archive commands depend on.
    pub(super) fn with_environment(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        if let Some(user) = &self.user {
            command.envs(crate::host::users::variables(user));
        }
        command.env("PGDATA", &self.directory.data).envs(self.assignments("environment"));
        command
    }

    /// The server program. `mode` must be its first arguments.
    pub(super) fn postgres(&self, mode: &[&str]) -> Command {
        let mut postgres = self.with_environment(self.bin.join("postgres"));
        postgres.args(mode).arg("-D").arg(&self.directory.config);
        postgres.arg(format!("--data_directory={}", self.directory.data.display()));
        postgres
    }

    /// A setting as the configuration files have it.
    pub(super) async fn setting(&self, name: &str) -> Result<String> {
        tool::run(&mut self.postgres(&["-C", name]), TOOL_LIMIT).await?.output()
    }

    /// The contents of one of Debian's files beside `postgresql.conf`.
    pub(super) fn assignments(&self, file: &str) -> BTreeMap<String, String> {
        let text = std::fs::read(self.directory.config.join(file)).unwrap_or_default();
        String::from_utf8_lossy(&text).lines().filter_map(assignment).collect()
    }
}

/// The major version of the server in `bin`.
pub(super) fn major_version(bin: &Path) -> Result<u32> {
    let output =
        std::process::Command::new(bin.join("postgres")).arg("--version").output().context("cannot run postgres")?;
    parse_version(&String::from_utf8_lossy(&output.stdout)).context("`postgres --version` prints no version")
}

fn parse_version(output: &str) -> Option<u32> {
    output.split(|c: char| !c.is_ascii_digit()).find_map(|number| number.parse().ok())
}

/// Parses a line in the syntax of `postgresql.conf`.
pub(super) fn assignment(line: &str) -> Option<(String, String)> {
    let (name, rest) = line.trim().split_once(['=', ' ', '\t']).filter(|(name, _)| !name.starts_with('#'))?;
    let rest = rest.trim_start_matches(['=', ' ', '\t']);
    let Some(quoted) = rest.strip_prefix('\'') else {
        return Some((name.to_owned(), rest.split('#').next()?.trim().to_owned()));
    };
    let mut value = String::new();
    let mut characters = quoted.chars().peekable();
    loop {
        match characters.next()? {
            '\'' if characters.peek() != Some(&'\'') => return Some((name.to_owned(), value)),
            '\'' | '\\' => value.push(characters.next()?),
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_major_version_is_the_first_number() {
        for (version, major) in [("13.23", 13), ("9.6.24", 9), ("18beta1", 18), ("15.8 (Debian 15.8-0+deb12u1)", 15)] {
            assert_eq!(parse_version(&format!("postgres (PostgreSQL) {version}\n")), Some(major));
        }
    }

    #[test]
    fn quotes_and_comments_are_understood() {
        let value = |line| assignment(line).map(|(_, value)| value);
        assert_eq!(value(r" A = 'it''s # \\' # note").as_deref(), Some(r"it's # \"));
        assert_eq!(value("A=1 # note\r").as_deref(), Some("1"));
        assert_eq!(value("A ''").as_deref(), Some(""));
        assert_eq!(value("# A = 1"), None);
    }
}
