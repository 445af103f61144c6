//! `pkgctl import FILE…`: converts another failover manager's configuration to package files. The cluster is not
//! changed.

mod report;

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Parser;

use crate::bounded::{self, Limit};
use crate::cli::exit::Failed;
use crate::cli::new_file;
use crate::cli::print::Out;
use crate::import::{Conversion, FenceDraft, ImportOptions, Source, convert};
use crate::package::NodeName;

/// A CIB of some thousand resources has a few megabytes.
const SOURCE_LIMIT: Limit = Limit { of: "the file to import", bytes: 64 << 20 };

/// Examples for `--help`.
pub const EXAMPLES: &str = "\
Examples:
  pkgctl import lb1.conf lb2.conf --nodes lb1,lb2    keepalived, one file each
  cibadmin --query > cib.xml; pkgctl import cib.xml  Pacemaker
  cmgetconf -p pkg1 pkg1.conf; pkgctl import pkg1.conf --device eth0";

/// `pkgctl import`.
#[derive(Clone, Debug, Parser)]
pub struct ImportArgs {
    /// keepalived.conf of each machine, Pacemaker's CIB as XML, or Serviceguard's package files
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// The node names to use in pkgctl; for keepalived, in the same order as the files
    #[arg(long, value_delimiter = ',', value_name = "NODE,…")]
    pub nodes: Vec<NodeName>,
    /// The network interface for addresses that do not specify one
    #[arg(long, value_name = "INTERFACE")]
    pub device: Option<String>,
    /// The directory for the package files
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub to: PathBuf,
    /// Also list the settings without effect
    #[arg(short, long)]
    pub verbose: bool,
}

/// Converts the input files, writes the results, and reports the settings that could not be converted exactly.
pub fn import(out: &Out, verb: &ImportArgs) -> Result<(), Failed> {
    let mut sources = Vec::new();
    for path in &verb.files {
        let name = path.display().to_string();
        let text =
            read_source(path).map_err(|e| Failed::usage(format!("cannot read {name}: {e}; nothing was written")))?;
        sources.push(Source { name, text });
    }
    let options = ImportOptions { nodes: verb.nodes.clone(), device: verb.device.clone() };
    let imported = convert(&sources, &options).map_err(|error| Failed::usage(error.to_string()))?;
    let files = write(&verb.to, &imported)?;
    for line in [report::notes(&imported, verb.verbose), report::next_steps(&imported, &verb.to, &files)].concat() {
        out.say(&line);
    }
    let found = serde_json::json!({
        "changed": !files.is_empty(), "files": files, "packages": imported.packages, "notes": imported.notes,
        "without_effect": imported.without_effect,
    });
    if imported.packages.is_empty() {
        return Err(Failed::outcome(
            "the input contains nothing that can be imported as a package; see above".to_owned(),
        )
        .with_found(&found));
    }
    out.value(&found);
    Ok(())
}

/// Comments in a legacy encoding are common and harmless. The importer refuses replacement characters elsewhere.
fn read_source(path: &Path) -> io::Result<String> {
    bounded::read_open_lossy(&super::init::open_regular(path)?, SOURCE_LIMIT)
}

/// `n1.fence` for a node's first device, then `n1.2.fence` and so on.
fn fence_file(fences: &[FenceDraft], index: usize) -> String {
    let node = &fences[index].node;
    match fences[..index].iter().filter(|earlier| earlier.node == *node).count() {
        0 => format!("{node}.fence"),
        earlier => format!("{node}.{}.fence", earlier + 1),
    }
}

/// Writes all files, or none if any of them already exists.
fn write(to: &Path, imported: &Conversion) -> Result<Vec<PathBuf>, Failed> {
    let packages = imported.packages.iter().map(|package| {
        let mode = if package.has_secret() { new_file::PRIVATE } else { 0o644 };
        (to.join(format!("{}.toml", package.name)), package.text.clone(), mode)
    });
    // Fence options can contain passwords.
    let fences = imported.fences.iter().enumerate().map(|(index, fence)| {
        (to.join(fence_file(&imported.fences, index)), fence.options.join("\n") + "\n", new_file::PRIVATE)
    });
    let files: Vec<(PathBuf, String, u32)> = packages.chain(fences).collect();
    if let Some((there, ..)) = files.iter().find(|(path, ..)| path.symlink_metadata().is_ok()) {
        let what = format!(
            "{} already exists; nothing was written. Move it, or choose another directory with --to",
            there.display()
        );
        return Err(Failed::usage(what));
    }
    let failed = |path: &Path, e: &io::Error| {
        Failed::outcome(format!("cannot write {}: {e}; the files written so far were kept", path.display()))
    };
    if !files.is_empty() {
        fs::create_dir_all(to)
            .map_err(|e| Failed::usage(format!("cannot create {}: {e}; nothing was written", to.display())))?;
    }
    for (path, text, mode) in &files {
        new_file::write(path, text, *mode).map_err(|e| failed(path, &e))?;
    }
    Ok(files.into_iter().map(|(path, ..)| path).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_directory_is_created() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("new/packages");
        let text = "package_name till\nnode_name a\nservice_name till\nservice_cmd /opt/till\n".to_owned();
        let imported = convert(&[Source { name: "till.conf".to_owned(), text }], &ImportOptions::default()).unwrap();
        assert_eq!(write(&to, &imported).unwrap(), [to.join("till.toml")]);
        let again = write(&to, &imported).unwrap_err().message;
        assert!(again.contains("already exists"), "{again}");
    }

    #[test]
    fn a_package_file_with_a_password_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let text =
            "package_name till\nnode_name a\nservice_name till\nservice_cmd \"/opt/till --password=x\"\n".to_owned();
        let imported = convert(&[Source { name: "till.conf".to_owned(), text }], &ImportOptions::default()).unwrap();
        let permissions = fs::metadata(&write(dir.path(), &imported).unwrap()[0]).unwrap().permissions();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&permissions) & 0o777, 0o600);
    }
}
