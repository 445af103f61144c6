//! Records the fixtures of `tests/raft/replay`. It builds only against release 0.7.0; see `../record`.

mod coverage;
mod definitions;
mod log;
mod placeholders;
mod script;
mod trials;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::coverage::Coverage;
use crate::script::Interpreter;
use crate::trials::Trials;

fn main() -> Result<()> {
    ensure!(env!("CARGO_PKG_VERSION") == "0.7.0", "only release 0.7.0 may record the expected values");
    let folder = PathBuf::from(std::env::args_os().nth(1).context("usage: record FOLDER")?);
    definitions::record(&folder)?;

    let mut coverage = Coverage::default();
    let mut trials = Trials::default();
    for path in files(&folder.join("scripts"), "script")? {
        let name = stem(&path);
        let log =
            Interpreter::run_file(&folder, &path, trials).with_context(|| format!("cannot run the script {name}"))?;
        log.write(&folder.join("logs"), &name)?;
        coverage.add(&log.coverage);
        trials = log.trials;
    }
    coverage.check()
}

/// The files in a folder that have the extension, sorted by name.
fn files(folder: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|found| found == extension) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

fn stem(path: &Path) -> String {
    path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}
