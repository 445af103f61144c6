//! Replaces a copy with a clone of the primary (R11). The old data is set aside only when the clone is complete.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use itertools::Itertools;
use tokio::process::Command;

use super::clone::Download;
use super::directory::{Directory, Note, list};
use super::gtid::Gtids;
use super::options::program;
use super::standby::{Standby, Verdict};
use super::{Mariadb, accounts};
use crate::atomic_file::sync_parent;
use crate::engine::replication::{Orders, Rebuild, Upstream};
use crate::host::clock::{boot_now, wall_now};
use crate::replica::disk::free_bytes;
use crate::replica::driver::{SOON, STEADY, log};
use crate::replica::tool;

/// Each attempt loads the primary.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The file with the clone's position, from MariaDB 11.1 on and before.
const POSITION_FILES: [&str; 2] = ["mariadb_backup_binlog_info", "xtrabackup_binlog_info"];

impl Mariadb {
    pub(super) async fn rebuild(&mut self, orders: &Orders, rebuild: Rebuild) -> Result<Duration> {
        self.shared.observe(|seen| (seen.following, seen.needs_rebuild) = (None, false));
        ensure!(
            rebuild.replace || !self.note.has_local_writes,
            "a client has written to this replica; replace it with `pkgctl replica rebuild {} --node {}`",
            self.package,
            self.node
        );
        if let Some((_, why)) = self.standby.retry.as_ref().filter(|(at, why)| boot_now() < *at && !why.is_empty()) {
            bail!("{why}");
        }
        let Some((upstream, dataset)) = orders.upstream.as_ref().zip(orders.dataset) else { return Ok(STEADY) };
        if !self.has_running_primary(orders).await? {
            return Ok(STEADY);
        }
        self.shut_down().await?;
        let staging = self.directory.work.join("clone");
        let cloned = self.clone_into(&staging, upstream, orders).await;
        self.set_activity(None);
        let position = match cloned {
            Ok(position) => position,
            Err(error) => {
                let _ = tokio::fs::remove_dir_all(&staging).await;
                let why = format!("cannot clone {}: {error:#}", upstream.node);
                self.standby.retry = Some((boot_now() + RETRY_AFTER, why.clone()));
                bail!(why);
            }
        };
        ensure!(!self.directory.is_in_use(), "a server that pkgctl did not start has opened the data");
        let verdict = self.standby.verdict.map(|(_, verdict)| verdict);
        let has_own_commits = verdict == Some(Verdict::Diverged) || self.note.has_local_writes;
        let former = self.set_aside(has_own_commits)?;
        self.directory.fill_from(&staging)?;
        self.note = Note { cloned_at: Some(position.to_string()), ..Note::new()? };
        self.directory.write_note(&self.note)?;
        self.directory.write_marker(dataset, rebuild.index)?;
        self.standby = Standby::default();
        self.report_kept_commits();
        log(&format!("cloned {}", upstream.node));
        match former {
            Some(former) if verdict == Some(Verdict::Behind) && !rebuild.replace => {
                tokio::fs::remove_dir_all(former).await?;
            }
            Some(former) => log(&format!("the previous data is kept in {}", former.display())),
            None => {}
        }
        Ok(SOON)
    }

    /// Returns the position of the clone.
    async fn clone_into(&mut self, staging: &Path, upstream: &Upstream, orders: &Orders) -> Result<Gtids> {
        if staging.exists() {
            tokio::fs::remove_dir_all(staging).await?;
        }
        fs::create_dir_all(staging)?;
        let address = SocketAddr::new(upstream.address, self.database.clone_port);
        let download = Download::begin(address, &accounts::password(orders)).await?;
        let (needed, free) = (download.estimated_bytes.max(1), free_bytes(staging)?);
        ensure!(
            needed < free,
            "it needs {} MB, but only {} MB are free; delete old copies in {}, or enlarge the disk",
            needed >> 20,
            free >> 20,
            self.directory.work.display()
        );
        let mut command = Command::from(program("mbstream"));
        command.args(["-x", "-C"]).arg(staging).stdin(Stdio::piped()).kill_on_drop(true);
        let mut unpacker = command.spawn().context("cannot run mbstream")?;
        let input = unpacker.stdin.take().context("the pipe is missing")?;
        let report = |bytes: u64| {
            let percent = (bytes.saturating_mul(100) / needed).min(99);
            self.set_activity(Some(format!("cloning {}: {percent}%", upstream.node)));
        };
        download.write_to(input, report).await?;
        ensure!(unpacker.wait().await?.success(), "mbstream has failed; see `pkgctl logs`");
        self.set_activity(Some(format!("preparing the clone of {}", upstream.node)));
        let mut command = Command::from(program("mariadb-backup"));
        // That file has the page size and the settings for encryption.
        command.arg(format!("--defaults-file={}", staging.join("backup-my.cnf").display()));
        command.arg("--prepare").arg(format!("--target-dir={}", staging.display()));
        tool::run_reporting(&mut command, |_| ()).await?.output()?;
        let directory = File::open(staging)?;
        tokio::task::spawn_blocking(move || nix::unistd::syncfs(directory)).await??;
        let record = POSITION_FILES.iter().find_map(|name| fs::read_to_string(staging.join(name)).ok());
        let record = record.unwrap_or_default();
        let (file, offset) = record.split_whitespace().next_tuple().context("the clone has no position")?;
        // The GTIDs in that file are `gtid_current_pos`, which can stem from the primary's time as a replica.
        self.primary_position_at(orders, file, offset.parse()?).await
    }

    /// Empties the data directory, and returns where its contents are. It never yields, so no cancellation can split them.
    fn set_aside(&self, has_own_commits: bool) -> Result<Option<PathBuf>> {
        self.directory.remove_marker()?;
        let mut entries = self.directory.entries()?;
        // The server would continue a binary log that belongs to the old data.
        if let Some(base) = self.options.outside_binlog() {
            let files = list(base.parent().context("log_bin has no directory")?)?;
            entries.extend(files.into_iter().filter(|file| file.with_extension("") == base));
        }
        if entries.is_empty() {
            return Ok(None);
        }
        let now = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(wall_now().0));
        let former = self.directory.work.join(format!("old-{}", now.to_string().replace(['-', ':'], "")));
        fs::create_dir(&former)?;
        if has_own_commits {
            Directory::mark_as_kept(&former)?;
        }
        // Unlike a rename, it also moves a binary log from another filesystem.
        let moved = std::process::Command::new("mv").arg("-t").arg(&former).arg("--").args(entries).output()?;
        ensure!(moved.status.success(), "cannot set the data aside: {}", String::from_utf8_lossy(&moved.stderr).trim());
        sync_parent(&former.join("mysql"))?;
        Ok(Some(former))
    }
}
