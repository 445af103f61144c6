//! The arguments of `init` and `check`, which take a package's name or the path of its file.

use std::path::{Path, PathBuf};

use super::check::CheckArgs;
use super::init::{Init, package_in};
use crate::cli::exit::Failed;
use crate::package::{BadName, PackageName};

/// `pkgctl init`.
#[derive(Debug, clap::Args)]
pub struct InitCommand {
    /// The package, or the path of its file
    #[arg(value_name = "PACKAGE|FILE", value_parser = name_or_path, required_unless_present = "file")]
    package: Option<PathBuf>,
    /// The package file [default: ./PACKAGE.toml, then /etc/pkgctl/packages/PACKAGE.toml]
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Replace the stored definition if it differs from the file
    #[arg(long)]
    update: bool,
    /// Allow the update to stop or restart running resources
    #[arg(long, requires = "update")]
    restart: bool,
    /// Do not wait for the update to finish
    #[arg(long, requires = "update")]
    no_wait: bool,
    /// Update a running package even if it or a dependent package is not expected to run afterwards
    #[arg(long, requires = "update")]
    force: bool,
    /// Use this revision from `pkgctl show --revisions` instead of a file
    #[arg(long, value_name = "N", conflicts_with = "file")]
    pub revision: Option<u64>,
}

impl InitCommand {
    pub(in crate::cli) fn target(&self) -> Target<'_> {
        Target { arguments: self.package.as_slice(), file: self.file.as_ref() }
    }

    pub(in crate::cli) fn resolve(&self) -> Result<Init, Failed> {
        if self.revision.is_some() && self.target().name().is_none() {
            return Err(Failed::usage("--revision needs a package's name, not a file".to_owned()));
        }
        let (package, file) = self.target().resolve()?;
        Ok(Init { package, file, update: self.update, restart: self.restart, no_wait: self.no_wait, force: self.force })
    }
}

/// `pkgctl check`.
#[derive(Debug, clap::Args)]
pub struct CheckCommand {
    /// The package, or the path of its file; --offline accepts several
    #[arg(value_name = "PACKAGE|FILE", value_parser = name_or_path, num_args = 1..)]
    #[arg(required_unless_present_any = ["file", "config", "schema"])]
    package: Vec<PathBuf>,
    /// Check this file [default: the stored definition or, if there is none, the file that `init` would read]
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Only validate files, or directories of files; no cluster is needed
    #[arg(long)]
    pub offline: bool,
    /// Validate an agent.toml instead; no cluster is needed
    #[arg(long, value_name = "FILE", conflicts_with_all = ["package", "file", "offline"])]
    pub config: Option<PathBuf>,
    /// Print the JSON Schema of package files instead, for editors
    #[arg(long, conflicts_with_all = ["package", "file", "offline", "config"])]
    pub schema: bool,
}

impl CheckCommand {
    pub(in crate::cli) fn target(&self) -> Target<'_> {
        Target { arguments: &self.package, file: self.file.as_ref() }
    }

    pub(in crate::cli) fn resolve(&self) -> Result<CheckArgs, Failed> {
        let (package, file) = self.target().resolve()?;
        Ok(CheckArgs { package, file })
    }
}

/// Text that looks like neither a path nor a name is reported as an invalid name.
fn name_or_path(given: &str) -> Result<PathBuf, BadName> {
    if !given.contains('/') && !given.ends_with(".toml") && !Path::new(given).exists() {
        PackageName::new(given)?;
    }
    Ok(given.into())
}

/// What `init` or `check` acts on: `PACKAGE|FILE` and `--file`.
pub(in crate::cli) struct Target<'a> {
    arguments: &'a [PathBuf],
    file: Option<&'a PathBuf>,
}

impl<'a> Target<'a> {
    /// The only argument, if it is a valid package name. It then means a package even if such a file exists.
    pub(in crate::cli) fn name(&self) -> Option<PackageName> {
        let [argument] = self.arguments else { return None };
        argument.to_str()?.parse().ok()
    }

    /// The arguments as paths, or else `--file`.
    pub(in crate::cli) fn paths(&self) -> Result<&'a [PathBuf], Failed> {
        match self.file {
            None => Ok(self.arguments),
            Some(file) if self.arguments.is_empty() => Ok(std::slice::from_ref(file)),
            Some(_) => Err(Failed::usage(
                "specify the file either as an argument or with -f, not both; nothing was changed".to_owned(),
            )),
        }
    }

    /// The package, and its file if one was given. Without a name on the command line, reads it from the file.
    fn resolve(&self) -> Result<(PackageName, Option<PathBuf>), Failed> {
        if let Some(name) = self.name() {
            return Ok((name, self.file.cloned()));
        }
        let [path] = self.paths()? else {
            return Err(Failed::usage(
                "`pkgctl check` takes one package; add --offline to validate several files".to_owned(),
            ));
        };
        Ok((package_in(path), Some(path.clone())))
    }
}
