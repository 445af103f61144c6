//! Reads the package files for `pkgctl apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use crate::cli::definitions::init::read;
use crate::cli::exit::Failed;
use crate::config::FILE_LIMIT;
use crate::package::{Package, PackageName, parse};

/// A valid package file.
pub(super) struct PackageFile {
    pub path: PathBuf,
    pub text: String,
    pub definition: Package,
}

#[derive(Default)]
pub(super) struct Files {
    pub valid: BTreeMap<PackageName, PackageFile>,
    /// The presumed names of the packages in invalid files. These packages are not also reported as missing.
    pub invalid: BTreeSet<PackageName>,
    pub problems: Vec<String>,
}

/// Reads one file, or the visible `*.toml` files of a directory.
pub(super) fn load(path: &Path) -> Result<Files, Failed> {
    let shown = path.display();
    let paths = list(path).map_err(|e| Failed::usage(format!("cannot read {shown}: {e}; nothing was changed")))?;
    // With --prune, a wrong or unmounted directory would otherwise delete every package.
    if paths.is_empty() {
        return Err(Failed::usage(format!("{shown} contains no package files (*.toml); nothing was changed")));
    }
    let mut files = Files::default();
    for path in paths {
        files.add(path);
    }
    Ok(files)
}

/// The file itself, or the visible `*.toml` files of a directory.
pub(in crate::cli) fn list(path: &Path) -> io::Result<BTreeSet<PathBuf>> {
    if !path.metadata()?.is_dir() {
        return Ok([path.to_owned()].into());
    }
    let mut paths = BTreeSet::new();
    for entry in path.read_dir()? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if name.ends_with(".toml") && !name.starts_with('.') {
            paths.insert(entry.path());
        }
    }
    Ok(paths)
}

impl Files {
    fn add(&mut self, path: PathBuf) {
        let shown = path.display().to_string();
        let text = match read(&path, FILE_LIMIT) {
            Ok(text) => text,
            Err(error) => return self.reject(&path, "", format!("cannot read {shown}: {error}")),
        };
        let definition = match parse(&shown, &text) {
            Ok(definition) => definition,
            Err(problems) => return self.reject(&path, &text, problems.to_string()),
        };
        match self.valid.get(&definition.name) {
            Some(first) => self.problems.push(format!(
                "{shown}: package '{}' is also defined in {}; rename or remove one of them",
                definition.name,
                first.path.display()
            )),
            None => drop(self.valid.insert(definition.name.clone(), PackageFile { path, text, definition })),
        }
    }

    fn reject(&mut self, path: &Path, text: &str, problem: String) {
        let table: toml::Table = text.parse().unwrap_or_default();
        let name = table.get("name").and_then(toml::Value::as_str).or_else(|| path.file_stem()?.to_str());
        self.invalid.extend(name.and_then(|name| name.parse::<PackageName>().ok()));
        self.problems.push(problem);
    }
}
