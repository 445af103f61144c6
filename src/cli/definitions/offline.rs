//! `pkgctl check --offline`: validates package files without a cluster. Each file is judged separately.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::json;

use super::apply::files::list;
use super::init::{paste_warnings, read};
use crate::cli::exit::Failed;
use crate::cli::print::{Out, count};
use crate::config::{Config, FILE_LIMIT, PORT_DEFAULT};
use crate::package::{PackageName, Problem, parse};

/// The result for one file.
#[derive(Default, Serialize)]
struct Verdict {
    file: String,
    valid: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    package: Option<PackageName>,
    /// Why the file could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    problems: Vec<Problem>,
    warnings: Vec<String>,
}

/// Reports every problem of every file.
pub(in crate::cli) fn check(out: &Out, paths: &[PathBuf]) -> Result<(), Failed> {
    let mut verdicts = Vec::new();
    for path in paths {
        let path = &resolve(path);
        match list(path) {
            Ok(files) if files.is_empty() => verdicts.push(unreadable(out, path, "it contains no *.toml files")),
            Ok(files) => verdicts.extend(files.iter().map(|file| validate(out, file))),
            Err(error) => verdicts.push(unreadable(out, path, &error.to_string())),
        }
    }
    let found = json!({ "files": verdicts });
    let invalid = verdicts.iter().filter(|verdict| !verdict.valid).count();
    if invalid > 0 {
        let message = format!("validation failed for {invalid} of {}", count(verdicts.len(), "file", "files"));
        return Err(Failed::usage(message).with_found(&found));
    }
    out.progress("the nodes were not checked; `pkgctl check FILE` does that");
    out.value(&found);
    Ok(())
}

/// `pkgctl check --config FILE`.
pub(in crate::cli) fn check_configuration(out: &Out, path: &Path) -> Result<(), Failed> {
    let file = path.display().to_string();
    let text = read(path, FILE_LIMIT).map_err(|error| Failed::usage(format!("cannot read {file}: {error}")))?;
    let config = Config::parse(&file, &text).map_err(|problems| {
        let found = json!({"file": file, "valid": false, "problems": problems.problems});
        Failed::usage(problems.to_string()).with_found(&found)
    })?;
    if config.listen.is_none() {
        let found = json!({"file": file, "valid": false, "problems": []});
        let text = format!(
            "{file} has no `listen` address; add `listen = \"ADDRESS:{PORT_DEFAULT}\"` with the node's own address"
        );
        return Err(Failed::usage(text).with_found(&found));
    }
    out.say(&format!("{file}: the configuration is valid"));
    out.value(&json!({"file": file, "valid": true, "problems": []}));
    Ok(())
}

/// A package name stands for its file. An argument with a slash is always a path.
fn resolve(argument: &Path) -> PathBuf {
    let is_name = !argument.as_os_str().as_encoded_bytes().contains(&b'/');
    let file = argument.with_added_extension("toml");
    if is_name && !argument.is_file() && file.is_file() { file } else { argument.to_owned() }
}

fn validate(out: &Out, path: &Path) -> Verdict {
    let file = path.display().to_string();
    let text = match read(path, FILE_LIMIT) {
        Ok(text) => text,
        Err(error) => return unreadable(out, path, &error.to_string()),
    };
    match parse(&file, &text) {
        Ok(definition) => {
            let warnings = paste_warnings(&definition);
            for warning in &warnings {
                out.warn(&format!("{file}: {warning}"));
            }
            out.say(&format!("{file}: package '{}' is valid", definition.name));
            Verdict { file, valid: true, package: Some(definition.name), warnings, ..Verdict::default() }
        }
        Err(problems) => {
            out.say(&problems.to_string());
            Verdict { file, problems: problems.problems, ..Verdict::default() }
        }
    }
}

fn unreadable(out: &Out, path: &Path, cause: &str) -> Verdict {
    let file = path.display().to_string();
    let error = format!("cannot read {file}: {cause}");
    out.say(&error);
    Verdict { file, error: Some(error), ..Verdict::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_not_replaced_by_the_file_of_the_same_name() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("web/");
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(parent.path().join("web.toml"), "").unwrap();
        assert_eq!(resolve(&directory), directory);
    }
}
