//! Installs package templates and monitoring files at the same paths as the deb and rpm packages.

use std::fs;
use std::iter::repeat;
use std::path::{Path, PathBuf};

use super::write;
use crate::cli::exit::Failed;

pub(super) const DIR: &str = "/usr/share/pkgctl";

/// Embeds files by their path in the repository, which is also their path below the installation directory.
macro_rules! files {
    ($($name:literal),+ $(,)?) => {
        &[$(($name, include_bytes!(concat!("../../../", $name)))),+]
    };
}
pub(super) use files;

const FILES: &[(&str, &[u8])] = files![
    "conf/alerts.yml",
    "conf/bird.conf",
    "conf/dashboard.json",
    "conf/ganesha.conf",
    "pkg-templates/aws.toml",
    "pkg-templates/bgp.toml",
    "pkg-templates/container.toml",
    "pkg-templates/drbd.toml",
    "pkg-templates/gateway.toml",
    "pkg-templates/haproxy.toml",
    "pkg-templates/health-port.toml",
    "pkg-templates/hetzner.toml",
    "pkg-templates/mariadb.toml",
    "pkg-templates/nfs-client.toml",
    "pkg-templates/nfs-server.toml",
    "pkg-templates/nginx-ocf.toml",
    "pkg-templates/nginx.toml",
    "pkg-templates/postgresql-lvm.toml",
    "pkg-templates/postgresql-replicated.toml",
    "pkg-templates/postgresql.toml",
    "pkg-templates/redis.toml",
    "pkg-templates/script.toml",
    "pkg-templates/storage.toml",
    "pkg-templates/template.toml",
];

/// The commands for `cloud_ip` resources.
const SCRIPTS: &[(&str, &[u8])] = &[
    ("cloud/aws-route", include_bytes!("../../../conf/cloud/aws-route")),
    ("cloud/hetzner-floating-ip", include_bytes!("../../../conf/cloud/hetzner-floating-ip")),
];

/// Writes the missing files and returns their paths.
pub(super) fn install(dir: &Path) -> Result<Vec<PathBuf>, Failed> {
    let mut written = Vec::new();
    for ((name, content), mode) in FILES.iter().zip(repeat(0o644)).chain(SCRIPTS.iter().zip(repeat(0o755))) {
        let path = dir.join(name);
        if !path.exists() {
            write(&path, content, mode)?;
            written.push(path);
        }
    }
    Ok(written)
}

pub(super) fn paths(dir: &Path) -> impl Iterator<Item = PathBuf> {
    FILES.iter().chain(SCRIPTS).map(|(name, _)| dir.join(name))
}

/// Removes the directories that the removal of `files` has left empty, up to `dir` itself.
pub(super) fn remove_empty(dir: &Path, files: impl Iterator<Item = PathBuf>) {
    for file in files {
        for parent in file.ancestors().skip(1).take_while(|parent| parent.starts_with(dir)) {
            // Fails harmlessly if the directory contains other files.
            let _ = fs::remove_dir(parent);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_shared_files_are_installed_and_removed() {
        let made = tempfile::tempdir().unwrap();
        let dir = made.path().join("pkgctl");
        let written: BTreeSet<PathBuf> = install(&dir).unwrap().into_iter().collect();
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let templates = fs::read_dir(source.join("pkg-templates")).unwrap().map(|entry| entry.unwrap().path());
        // `agent.toml` is written with the machine's address.
        let all = templates.chain(
            ["alerts.yml", "bird.conf", "dashboard.json", "ganesha.conf"].map(|name| source.join("conf").join(name)),
        );
        let mut all: BTreeSet<PathBuf> = all.map(|path| dir.join(path.strip_prefix(source).unwrap())).collect();
        let scripts = fs::read_dir(source.join("conf/cloud")).unwrap();
        all.extend(scripts.map(|entry| dir.join("cloud").join(entry.unwrap().file_name())));
        assert_eq!(written, all);
        assert!(install(&dir).unwrap().is_empty(), "what is there stays");
        for path in paths(&dir) {
            fs::remove_file(path).unwrap();
        }
        remove_empty(&dir, paths(&dir));
        assert!(!dir.exists());
    }

    #[test]
    fn deb_and_rpm_install_the_same_paths() {
        assert_packaged(FILES, DIR);
    }

    /// Asserts that the deb and the rpm install each file below `dir`.
    pub(in crate::service::setup) fn assert_packaged(files: &[(&str, &[u8])], dir: &str) {
        let manifest = include_str!("../../../Cargo.toml");
        for assets in ["[package.metadata.deb]", "[package.metadata.generate-rpm]"] {
            let assets = manifest.split(assets).nth(1).unwrap().split("\n[").next().unwrap();
            for (name, _) in files {
                let folder = name.trim_end_matches(|c| c != '/');
                let sources = [format!("\"{name}\""), format!("\"{folder}*.{}\"", name.split_once('.').unwrap().1)];
                let line = assets.lines().find(|line| sources.iter().any(|source| line.contains(source)));
                let destination = format!("{}/{folder}\"", dir.trim_start_matches('/'));
                assert!(line.is_some_and(|line| line.contains(&destination)), "{name}: {line:?}");
            }
        }
    }
}
