//! Creates, rewinds and clones the data directory. Nothing else overwrites data.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use tokio::process::Command;
use tokio::time::sleep;

use super::Postgresql;
use super::directory::{Directory, sync_parent};
use super::process::Start;
use super::sql::Slot;
use crate::engine::LogIndex;
use crate::engine::replication::{Content, Orders, Rebuild, Upstream};
use crate::host::clock::{boot_now, wall_now};
use crate::replica::controller::{Fatal, SOON, STEADY, log};
use crate::replica::tool;

/// Every attempt to clone makes the primary write a checkpoint, so the pause after a failure doubles.
const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(300);

impl Postgresql {
    /// Runs `initdb`. Local connections use peer authentication, and all others need a password.
    pub(super) async fn initialize(&mut self) -> Result<()> {
        self.set_activity(Some("creating the database".to_owned()));
        let new = self.empty_directory("new").await?;
        let mut initdb = self.program("initdb");
        initdb.env_remove("LC_MESSAGES").args(["--auth-local=peer", "--auth-host=scram-sha-256", "--data-checksums"]);
        initdb.args(["--encoding=UTF8", "--locale=C.UTF-8", "-D"]).arg(&new);
        tool::run_reporting(&mut initdb, |_| ()).await?.output()?;
        self.install(&new, LogIndex(0)).await
    }

    /// Carries out a rebuild that the log permits (R11).
    pub(super) async fn rebuild(&mut self, orders: &Orders, rebuild: Rebuild, content: Content) -> Result<Duration> {
        let Some(upstream) = &orders.upstream else { return Ok(STEADY) };
        if let Some((_, _, why)) =
            self.standby.retry.as_ref().filter(|(of, at, _)| *of == rebuild.index && boot_now() < *at)
        {
            bail!("{why}");
        }
        if !rebuild.replace && matches!(content, Content::Data { dataset, .. } if orders.dataset != Some(dataset)) {
            return Ok(STEADY);
        }
        // A rewind that gets no connection ends in a clone. Waiting for one is cheaper, unless commits wait for this copy.
        let slot = if orders.min_copies > 1 { Slot::WalSender } else { Slot::Client };
        let probe = self.probe(upstream, orders.dataset, slot).await;
        if !probe.as_ref().is_ok_and(|probe| probe.can_rewind()) {
            self.set_activity(Some(format!("waiting for {}", upstream.node)));
            return probe.map(|_| STEADY).with_context(|| format!("cannot reach {}", upstream.node));
        }
        self.shared.observe(|seen| seen.problem = None);
        let result = self.rewind_or_clone(orders, upstream, rebuild, content).await;
        self.set_activity(None);
        match result {
            Ok(()) => (self.standby.failures, self.standby.failed_to_start) = (0, false),
            Err(error) if error.is::<Fatal>() => return Err(error),
            Err(error) => {
                let pause = (RETRY_FIRST * 2_u32.saturating_pow(self.standby.failures.min(16))).min(RETRY_MAX);
                let why = format!("cannot clone {}: {error:#}", upstream.node);
                self.standby.failures += 1;
                self.standby.retry = Some((rebuild.index, boot_now() + pause, why.clone()));
                bail!(why);
            }
        }
        Ok(SOON)
    }

    async fn rewind_or_clone(
        &mut self,
        orders: &Orders,
        upstream: &Upstream,
        rebuild: Rebuild,
        content: Content,
    ) -> Result<()> {
        let source = self.source(upstream);
        let needs_clone = rebuild.replace || self.standby.is_rewound || self.directory.was_promoted_by_hand();
        if matches!(content, Content::Data { .. }) && !needs_clone {
            self.set_activity(Some(format!("rewinding to {}", upstream.node)));
            self.finish_replay(orders).await?;
            self.directory.begin_rewind()?;
            let mut rewind = self.program("pg_rewind");
            rewind
                .args(["--progress", "--no-ensure-shutdown", "--source-server", &source, "-D"])
                .arg(&self.directory.data);
            match self.run_with_progress(&mut rewind, &format!("rewinding to {}", upstream.node)).await {
                Ok(()) => {
                    Directory::write_marker(&self.directory.data, rebuild.index)?;
                    self.standby.is_rewound = true;
                    log(&format!("rewound the copy to {}", upstream.node));
                    return Ok(());
                }
                Err(error) => log(&format!("{error:#}; cloning instead")),
            }
        }
        self.shut_down().await?;
        self.standby.is_rewound = false;
        self.set_activity(Some(format!("cloning {}", upstream.node)));
        let new = self.empty_directory("new").await?;
        let mut backup = self.program("pg_basebackup");
        backup.args(["--progress", "--checkpoint=fast", "--no-manifest", "-w", "-d", &source, "-D"]).arg(&new);
        if let Err(error) = self.run_with_progress(&mut backup, &format!("cloning {}", upstream.node)).await {
            // A partial clone must not keep the disk full.
            self.empty_directory("new").await?;
            return Err(match format!("{error:#}") {
                why if why.contains("No space left") => {
                    anyhow!(
                        "the disk is full; free some space, or delete this copy's old data in {}",
                        self.directory.data.display()
                    )
                }
                why if why.contains("is not empty") => anyhow!("{why}; move that tablespace's files away on this node"),
                _ => error,
            });
        }
        self.install(&new, rebuild.index).await?;
        log(&format!("cloned {}", upstream.node));
        Ok(())
    }

    /// `pg_rewind` needs a cleanly stopped server, and its own crash recovery fails on replicas and on Debian's layout.
    async fn finish_replay(&mut self, orders: &Orders) -> Result<()> {
        if !self.server.as_ref().is_some_and(|server| server.is_ready()) {
            self.shut_down().await?;
            self.start_server(orders, Start::Isolated).await.map_err(|error| Fatal(format!("{error:#}")))?;
            while !(self.is_server_ready()? && self.status().await?.is_idle) {
                sleep(SOON).await;
            }
        }
        self.shut_down().await
    }

    async fn run_with_progress(&self, program: &mut Command, what: &str) -> Result<()> {
        let report = |line: &str| {
            if let Some((percent, _)) = line.split_once(" kB (").and_then(|(_, rest)| rest.split_once("%)")) {
                self.set_activity(Some(format!("{what}: {percent}%")));
            }
        };
        tool::run_reporting(program, report).await?.output().map(drop)
    }

    /// A path in the work directory at which nothing exists.
    async fn empty_directory(&self, name: &str) -> Result<PathBuf> {
        let (path, data) = (self.directory.work.join(name), &self.directory.data);
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        if device(data).is_some_and(|own| Some(own) != device(&self.directory.work)) {
            bail!("{} is a mount point, which cannot be replaced; keep the data in a subdirectory", data.display());
        }
        if path.exists() {
            tokio::fs::remove_dir_all(&path).await.with_context(|| format!("cannot remove {}", path.display()))?;
        }
        Ok(path)
    }

    /// Makes `new` the data directory. The previous one is deleted only if it is empty or a failed rewind has ruined it.
    async fn install(&mut self, new: &Path, rebuilt: LogIndex) -> Result<()> {
        Directory::write_marker(new, rebuilt)?;
        let (old, data) = (self.empty_directory("old").await?, &self.directory.data);
        if self.directory.is_in_use() {
            bail!("a PostgreSQL server that pkgctl did not start is using {}; stop it", data.display());
        }
        let is_useless = self.directory.is_rewinding() || self.directory.inspect()?.0 == Content::Empty;
        let aside = (!is_useless).then(|| data.with_added_extension(format!("old-{}", wall_now().0 / 1000)));
        if data.exists() {
            fs::rename(data, aside.as_ref().unwrap_or(&old))
                .with_context(|| format!("cannot rename {}", data.display()))?;
            aside.inspect(|aside| log(&format!("the previous data is kept in {}", aside.display())));
        }
        fs::rename(new, data).and_then(|()| sync_parent(data))?;
        self.directory.end_rewind()?;
        self.directory.set_promoted_by_hand(false)?;
        self.empty_directory("old").await.map(drop)
    }
}
