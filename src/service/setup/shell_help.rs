//! Installs the man pages and completion scripts at the same paths as the deb and rpm packages.
//!
//! Not in /usr/local/share: Debian's fish does not look there, and the files would hide those of a package that is
//! installed later.

use std::fs;
use std::path::{Path, PathBuf};

use clap_complete::Shell;

use super::write;
use crate::cli::exit::Failed;
use crate::cli::installation::manual::{completion_script, man_pages};

const MAN_PAGES: &str = "usr/share/man/man1";
const BASH: &str = "usr/share/bash-completion/completions/pkgctl";
const FISH: &str = "usr/share/fish/vendor_completions.d/pkgctl.fish";
const ZSH: &str = "usr/share/zsh/site-functions/_pkgctl";
const ZSH_ON_DEBIAN: &str = "usr/share/zsh/vendor-completions/_pkgctl";

/// Writes the files that are missing or belong to another release, and returns their paths.
pub(super) fn install(root: &Path) -> Result<Vec<PathBuf>, Failed> {
    let mut written = Vec::new();
    for (path, content) in files(root) {
        if !fs::read(&path).is_ok_and(|existing| existing == content) {
            write(&path, &content, 0o644)?;
            written.push(path);
        }
    }
    Ok(written)
}

pub(super) fn paths(root: &Path) -> Vec<PathBuf> {
    files(root).into_iter().map(|(path, _)| path).collect()
}

fn files(root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let zsh = if root.join("etc/debian_version").exists() { ZSH_ON_DEBIAN } else { ZSH };
    let mut files = Vec::new();
    for (path, shell) in [(BASH, Shell::Bash), (FISH, Shell::Fish), (zsh, Shell::Zsh)] {
        files.push((root.join(path), completion_script(shell)));
    }
    for (name, page) in man_pages() {
        files.push((root.join(MAN_PAGES).join(name), page));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_and_outdated_files_are_written() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let written = install(root).unwrap();
        assert_eq!(written, paths(root));
        for path in [BASH, FISH, ZSH, "usr/share/man/man1/pkgctl.1", "usr/share/man/man1/pkgctl-node-drain.1"] {
            assert!(written.contains(&root.join(path)), "{path}");
        }
        assert!(install(root).unwrap().is_empty());
        fs::write(root.join(BASH), "an earlier release").unwrap();
        assert_eq!(install(root).unwrap(), [root.join(BASH)]);
    }

    #[test]
    fn debian_has_its_own_directory_for_zsh() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        fs::create_dir(root.join("etc")).unwrap();
        fs::write(root.join("etc/debian_version"), "12").unwrap();
        let paths = paths(root);
        assert!(paths.contains(&root.join(ZSH_ON_DEBIAN)) && !paths.contains(&root.join(ZSH)));
    }
}
