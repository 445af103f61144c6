//! Installs the manual at the same paths as the deb and rpm packages.

use std::fs;
use std::path::{Path, PathBuf};

use super::shared::files;
use super::write;
use crate::cli::exit::Failed;

pub(super) const DIR: &str = "/usr/share/doc/pkgctl";

/// Writes the files that are missing or belong to another release, and returns their paths.
pub(super) fn install(dir: &Path) -> Result<Vec<PathBuf>, Failed> {
    let mut written = Vec::new();
    for (name, content) in FILES {
        let path = dir.join(name);
        if !fs::read(&path).is_ok_and(|existing| existing == *content) {
            write(&path, content, 0o644)?;
            written.push(path);
        }
    }
    Ok(written)
}

pub(super) fn paths(dir: &Path) -> impl Iterator<Item = PathBuf> {
    FILES.iter().map(|(name, _)| dir.join(name))
}

/// Everything in `docs`, and the pages elsewhere that it links to.
const FILES: &[(&str, &[u8])] = files![
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "README.md",
    "SECURITY.md",
    "docs/README.md",
    "docs/concepts.md",
    "docs/faq.md",
    "docs/guides/add-network.md",
    "docs/guides/add-node.md",
    "docs/guides/addresses.md",
    "docs/guides/backup.md",
    "docs/guides/change-addresses.md",
    "docs/guides/deploy.md",
    "docs/guides/drbd.md",
    "docs/guides/every-node.md",
    "docs/guides/fencing.md",
    "docs/guides/from-patroni.md",
    "docs/guides/import.md",
    "docs/guides/install.md",
    "docs/guides/maintenance.md",
    "docs/guides/mariadb.md",
    "docs/guides/monitoring.md",
    "docs/guides/nfs.md",
    "docs/guides/nodes.md",
    "docs/guides/notifications.md",
    "docs/guides/one-package-or-several.md",
    "docs/guides/patching.md",
    "docs/guides/placement.md",
    "docs/guides/postgresql-add-replica.md",
    "docs/guides/postgresql-backup.md",
    "docs/guides/postgresql-manual-work.md",
    "docs/guides/postgresql-move-disk.md",
    "docs/guides/postgresql-recover-rows.md",
    "docs/guides/postgresql-restore.md",
    "docs/guides/postgresql-upgrade.md",
    "docs/guides/postgresql.md",
    "docs/guides/production.md",
    "docs/guides/raft-stores.md",
    "docs/guides/readiness.md",
    "docs/guides/redis-backup.md",
    "docs/guides/redis.md",
    "docs/guides/remote-access.md",
    "docs/guides/replace-node.md",
    "docs/guides/rotate-ca.md",
    "docs/guides/routed-networks.md",
    "docs/guides/scheduled-jobs.md",
    "docs/guides/shared-storage.md",
    "docs/guides/standalone.md",
    "docs/guides/switchover.md",
    "docs/guides/systemd.md",
    "docs/guides/troubleshooting.md",
    "docs/guides/tuning.md",
    "docs/guides/two-nodes-recovery.md",
    "docs/guides/two-nodes.md",
    "docs/guides/uninstall.md",
    "docs/guides/update-package.md",
    "docs/guides/upgrade.md",
    "docs/guides/web-ui.md",
    "docs/guides/witness.md",
    "docs/images/downtime.svg",
    "docs/images/web-ui.png",
    "docs/internals/dependencies.md",
    "docs/internals/leases.md",
    "docs/internals/measurements.md",
    "docs/internals/networking.md",
    "docs/internals/replication.md",
    "docs/internals/storage.md",
    "docs/internals/testing.md",
    "docs/internals/two-nodes.md",
    "docs/reference/benchmarks.md",
    "docs/reference/commands.md",
    "docs/reference/compatibility.md",
    "docs/reference/configuration.md",
    "docs/reference/containment.md",
    "docs/reference/events.md",
    "docs/reference/fencing.md",
    "docs/reference/findings.md",
    "docs/reference/guarantees.md",
    "docs/reference/http.md",
    "docs/reference/import.md",
    "docs/reference/kv.md",
    "docs/reference/mariadb.md",
    "docs/reference/monitoring.md",
    "docs/reference/networking.md",
    "docs/reference/nodes.md",
    "docs/reference/ocf-agents.md",
    "docs/reference/package-file.md",
    "docs/reference/placement.md",
    "docs/reference/postgresql.md",
    "docs/reference/readiness.md",
    "docs/reference/recovery.md",
    "docs/reference/redis.md",
    "docs/reference/replication.md",
    "docs/reference/resource-kinds.md",
    "docs/reference/security.md",
    "docs/reference/storage.md",
    "docs/reference/sync.md",
    "docs/reference/systemd.md",
    "docs/reference/two-nodes.md",
    "docs/reference/updates.md",
    "docs/requirements.md",
    "docs/tutorial.md",
    "packaging/ansible/README.md",
    "tests/cluster/raft_stores.md",
];

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::super::shared::remove_empty;
    use super::super::shared::tests::assert_packaged;
    use super::*;

    #[test]
    fn the_whole_manual_is_installed_renewed_and_removed() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("pkgctl");
        install(&dir).unwrap();
        let outdated = dir.join("docs/tutorial.md");
        fs::write(&outdated, "an earlier release").unwrap();
        assert_eq!(install(&dir).unwrap(), [outdated]);

        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/docs");
        let diff = Command::new("diff").args(["-rq", source]).arg(dir.join("docs")).output().unwrap();
        assert!(diff.status.success(), "FILES differs from docs: {}", String::from_utf8_lossy(&diff.stdout));

        for path in paths(&dir) {
            fs::remove_file(path).unwrap();
        }
        remove_empty(&dir, paths(&dir));
        assert!(!dir.exists() && parent.path().exists());
    }

    #[test]
    fn deb_and_rpm_install_the_same_paths() {
        assert_packaged(FILES, DIR);
    }
}
