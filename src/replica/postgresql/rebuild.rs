//! Creates, rewinds and clones the data directory. Nothing else overwrites data.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::process::Command;

use super::config::literal;
use super::directory::{Directory, remove_all, replace, sync_parent};
use super::divergence::Verdict;
use super::locations::{self, Layout, Links};
use super::shutdown::RECEIVERS_GRACE;
use super::sql::{QUICK, Slot};
use super::timeline::Obstacle;
use super::upstream::{Probe, RETRY};
use super::wal::{Control, ControlState};
use super::write_monitor::ensure_intact;
use super::{Postgresql, adoption, origin, own_files, relations, space};
use crate::engine::LogIndex;
use crate::engine::base::backoff::Backoff;
use crate::engine::replication::{Content, Orders, Rebuild, Upstream};
use crate::host::clock::{boot_now, wall_now};
use crate::replica::driver::{Fatal, SOON, STEADY, log};
use crate::replica::tool;

/// Every attempt to clone makes the primary write a checkpoint, so the pause after a failure doubles.
const BACKOFF: Backoff = Backoff { first: Duration::from_secs(2), max: Duration::from_secs(300) };
/// A copy that still diverges after this many rewinds is cloned.
const REWINDS_MAX: u32 = 3;
/// Each clone keeps the previous directory, so clones that never catch up would fill the disk.
const CLONES_MAX: u32 = 2;
const TABLESPACES: &str = "SELECT coalesce(jsonb_object_agg('pg_tblspc/' || oid, pg_tablespace_location(oid)), '{}')
    FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'";
/// Crash recovery must keep all WAL, because `pg_rewind` reads it from the last common checkpoint on.
const RECOVERY: [&str; 4] = ["--wal_keep_size=1000TB", "--wal_log_hints=on", "--full_page_writes=on", "template1"];

impl Postgresql {
    /// Runs `initdb`. Local connections use peer authentication, and all others need a password.
    pub(super) async fn initialize(&mut self) -> Result<()> {
        self.set_activity(Some("creating the database".to_owned()));
        let new = self.empty_directory("new").await?;
        let mut initdb = self.site.program("initdb");
        initdb.env_remove("LC_MESSAGES").args(["--auth-local=peer", "--auth-host=scram-sha-256", "--data-checksums"]);
        initdb.args(["--encoding=UTF8", "--locale=C.UTF-8", "-D"]).arg(&new);
        tool::run_reporting(&mut initdb, |_| ()).await?.output()?;
        self.install(&new, LogIndex(0), None).map(drop)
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
        let Some(probe) = self.probe(orders, upstream).await?.filter(Probe::can_rewind) else {
            self.set_activity(Some(format!("waiting for {}", upstream.node)));
            return Ok(RETRY);
        };
        self.shared.observe(|seen| seen.problem = None);
        let result = self.rewind_or_clone(orders, upstream, rebuild, content, &probe).await;
        self.set_activity(None);
        match result {
            Ok(()) => {
                (self.standby.failures, self.standby.failed_start, self.standby.obstacle, self.standby.scanned) =
                    Default::default()
            }
            Err(error) if error.is::<Fatal>() => return Err(error),
            Err(error) => {
                let pause = BACKOFF.nth(self.standby.failures);
                let why = format!("cannot rebuild the copy from {}: {error:#}", upstream.node);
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
        probe: &Probe,
    ) -> Result<()> {
        self.shut_down(RECEIVERS_GRACE).await?;
        let data = self.site.directory.data.clone();
        let is_ours = content.belongs_to(orders);
        // The copy may have been used by hand since the rebuild was permitted.
        let mut verdict = if is_ours { self.judge(&probe.history()).await? } else { Verdict::NoCommits };
        if verdict == Verdict::Outside && !rebuild.replace {
            return self.site.directory.set_outside_writes(true);
        }
        if is_ours && Control::read(&data)?.state.is_primary() {
            match self.save_unarchived(probe.timeline).await {
                Err(error) if rebuild.replace => {
                    log(&format!("unarchived WAL remains in the previous data: {error:#}"))
                }
                saved => saved?,
            }
        }
        ensure_intact(self.link(upstream)).await?;
        let is_rewindable = verdict != Verdict::Unreplicated && self.standby.obstacle == Some(Obstacle::Diverged);
        if is_rewindable
            && !rebuild.replace
            && let Some(path) = self.missing_on_primary(upstream).await?
        {
            log(&format!("the primary has lost {path}, which this copy may still have"));
            verdict = Verdict::Unreplicated;
        }
        if let Some(defect) = &self.defect
            && !rebuild.replace
            && self.standby.clones >= CLONES_MAX
        {
            bail!("{defect}, even after a clone; check the primary's files, then run `pkgctl replica rebuild`");
        }
        match self.standby.obstacle {
            _ if rebuild.replace || !is_ours || self.defect.is_some() => {}
            // An earlier controller found the evidence. This one uses up the permission, and compares the copies again.
            None => return origin::accept_rebuilt(&self.site.directory, rebuild.index),
            Some(Obstacle::Diverged) if verdict == Verdict::Unreplicated => {
                log(
                    "the copy has data that the primary lacks and that no failover explains; cloning instead of rewinding",
                );
            }
            Some(Obstacle::Diverged) if let Some(kept) = locations::kept_inside(&data) => {
                log(&format!("a rewind would delete the previous data in {}; cloning instead", kept.display()));
            }
            Some(Obstacle::Diverged) if self.standby.rewinds < REWINDS_MAX => {
                // A rewind that gets no connection ends in a clone. Waiting for one is cheaper, unless commits wait for this copy.
                if orders.min_copies <= 1 {
                    self.link(upstream).connect(Slot::Client).await?;
                }
                self.set_activity(Some(format!("rewinding to {}", upstream.node)));
                let rewound = match self.finish_recovery(orders).await {
                    Ok(()) => self.rewind(upstream, rebuild.index).await,
                    failed => self.shut_down(RECEIVERS_GRACE).await.and(failed),
                };
                own_files::restore(&self.site.directory).await?;
                match rewound {
                    Ok(()) => return Ok(()),
                    Err(error) => log(&format!("{error:#}; cloning instead")),
                }
            }
            Some(obstacle) if self.standby.clones >= CLONES_MAX => bail!(
                "{obstacle}, even after a clone; raise keep_wal or set restore_command, then run `pkgctl replica rebuild`"
            ),
            Some(_) => {}
        }
        let former = self.clone_primary(upstream, rebuild.index, is_ours || content == Content::Damaged).await?;
        let is_unique = match verdict {
            Verdict::NoCommits => false,
            // A seed abandons confirmed commits too.
            Verdict::Failover => rebuild.replace,
            Verdict::Unreplicated | Verdict::Outside => true,
        };
        if let Some(former) = former
            && is_unique
        {
            Directory::mark_as_kept(&former)?;
        }
        Ok(())
    }

    /// A rewind copies the primary's deletions, even if they are damage that was not noticed before its promotion.
    async fn missing_on_primary(&mut self, upstream: &Upstream) -> Result<Option<String>> {
        let read = format!("SELECT encode(pg_read_binary_file('{}', 0, 200, true), 'escape')", relations::LOST);
        let lost = self.link(upstream).execute(&read, QUICK).await?;
        if let Some(path) = lost.lines().next() {
            return Ok(Some(path.to_owned()));
        }
        for directory in locations::databases_in_tablespaces(&self.site.directory.data, self.site.version) {
            let files = format!("SELECT count(*) FROM pg_ls_dir(E{}, true, false)", literal(&directory));
            if self.link(upstream).execute(&files, QUICK).await? == "0" {
                return Ok(Some(directory));
            }
        }
        Ok(None)
    }

    async fn rewind(&mut self, upstream: &Upstream, rebuilt: LogIndex) -> Result<()> {
        let directory = &self.site.directory;
        let mut rewind = self.site.with_environment(self.site.bin.join("pg_rewind"));
        rewind
            .args(["--progress", "--no-ensure-shutdown", "--source-server", &self.source(upstream), "-D"])
            .arg(&directory.data);
        let fetch = self.site.setting("restore_command").await?;
        if !fetch.is_empty() {
            let file = directory.work.join("rewind.conf");
            replace(&file, format!("restore_command = {}\n", literal(&fetch)))?;
            rewind.args(["--restore-target-wal", "--config-file"]).arg(file).current_dir(&directory.data);
        }
        own_files::stash(directory)?;
        directory.begin_rewind()?;
        relations::forget(directory)?;
        self.upstream = None;
        self.run_with_progress(rewind.env("LC_MESSAGES", "C"), &format!("rewinding to {}", upstream.node)).await?;
        directory.mark_as_standby()?;
        origin::accept_rebuilt(directory, rebuilt)?;
        directory.end_rewind()?;
        self.standby.rewinds += 1;
        log(&format!("rewound the copy to {}", upstream.node));
        Ok(())
    }

    /// Returns the directory with the previous data, if there was any.
    async fn clone_primary(
        &mut self,
        upstream: &Upstream,
        rebuilt: LogIndex,
        is_related: bool,
    ) -> Result<Option<PathBuf>> {
        self.standby.rewinds = 0;
        self.set_activity(Some(format!("cloning {}", upstream.node)));
        let new = self.empty_directory("new").await?;
        let mut links: Links =
            serde_json::from_slice(self.link(upstream).execute(TABLESPACES, QUICK).await?.as_bytes())?;
        links.extend(
            self.guidance().and_then(|it| Some((locations::WAL.to_owned(), it.wal_directory.as_ref()?.into()))),
        );
        let (layout, arguments) = Layout::plan(&self.site.directory, &links, self.site.version)?;
        layout.clear().await?;
        let site = self.site.clone();
        space::check(&site.directory, &layout.links, site.version, self.link(upstream)).await?;
        self.upstream = None;
        let mut backup = self.site.program("pg_basebackup");
        backup
            .args(["--progress", "--checkpoint=fast", "--no-manifest", "-w", "-d", &self.source(upstream), "-D"])
            .arg(&new);
        let cloned = match self.run_with_progress(backup.args(arguments), &format!("cloning {}", upstream.node)).await {
            Ok(()) => ensure_intact(self.link(upstream)).await,
            failed => failed,
        };
        self.upstream = None;
        if let Err(error) = cloned {
            // A partial clone must not keep the disk full.
            self.empty_directory("new").await?;
            layout.clear().await?;
            if format!("{error:#}").contains("No space left") {
                bail!("the disk is full; {}", space::remedy(&self.site.directory));
            }
            return Err(error);
        }
        own_files::copy(&self.site.directory.data, &new, is_related).await?;
        let former = self.install(&new, rebuilt, Some(&layout))?;
        self.standby.clones += 1;
        self.adopted = adoption::Adopted::default();
        log(&format!("cloned {}", upstream.node));
        Ok(former)
    }

    /// `pg_rewind` needs a cleanly stopped server, and its own crash recovery fails on replicas and on Debian's layout.
    async fn finish_recovery(&mut self, orders: &Orders) -> Result<()> {
        let directory = &self.site.directory;
        self.remove_slots().await?;
        match Control::read(&directory.data)?.state {
            ControlState::StoppedPrimary | ControlState::StoppedReplica | ControlState::Backup => Ok(()),
            ControlState::Primary | ControlState::StoppingPrimary => self.run_single_user().await,
            ControlState::Replica => {
                self.start_isolated(orders).await?;
                self.shut_down(RECEIVERS_GRACE).await
            }
        }
    }

    /// Starts and cleanly stops a primary. Single-user mode admits no clients.
    pub(super) async fn run_single_user(&self) -> Result<()> {
        let directory = &self.site.directory;
        directory.mark_as_primary()?;
        remove_all(directory.data.join("postmaster.pid")).await?;
        let ran = tool::run_reporting(self.site.postgres(&["--single"]).args(RECOVERY), |_| ()).await?;
        directory.mark_as_standby()?;
        if Control::read(&directory.data)?.state == ControlState::StoppedPrimary {
            Ok(())
        } else {
            ran.output().map(drop)
        }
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
        let path = self.site.directory.work.join(name);
        let data = &self.site.directory.data;
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        if device(data).is_some_and(|own| Some(own) != device(&self.site.directory.work)) {
            bail!("{} is a mount point, which cannot be replaced; keep the data in a subdirectory", data.display());
        }
        remove_all(path.clone()).await.map(|()| path)
    }

    /// Makes `new` the data directory, and keeps the previous one. An interruption leaves no data directory, and so a new clone.
    fn install(&self, new: &Path, rebuilt: LogIndex, layout: Option<&Layout>) -> Result<Option<PathBuf>> {
        Directory::write_marker(new, rebuilt)?;
        let directory = &self.site.directory;
        let data = &directory.data;
        if directory.is_in_use() {
            bail!("a PostgreSQL server that pkgctl did not start is using {}; stop it", data.display());
        }
        let suffix = format!("old-{}", wall_now().0 / 1000);
        let aside = data.with_added_extension(&suffix);
        if data.exists() && fs::remove_dir(data).is_err() {
            fs::rename(data, &aside)
                .and_then(|()| sync_parent(data))
                .with_context(|| format!("cannot rename {}", data.display()))?;
            log(&format!("the previous data is kept in {}", aside.display()));
        }
        locations::forget_identities(directory)?;
        layout.map_or(Ok(()), |layout| layout.install(new, &aside, &suffix))?;
        fs::rename(new, data).and_then(|()| sync_parent(data))?;
        origin::accept(directory)?;
        adoption::end(directory)?;
        directory.end_rewind()?;
        directory.set_promoted_by_hand(false)?;
        Ok(Some(aside).filter(|aside| aside.exists()))
    }
}
