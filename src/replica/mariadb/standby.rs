//! The passes of a replica: identify the copy, start its server, and watch for local writes.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tokio::process::Command;

use super::Mariadb;
use super::accounts::Accounts;
use super::directory::Note;
use super::gtid::Gtids;
use super::options::program;
use super::process::Recovery;
use super::source::Source;
use super::sql::Link;
use crate::engine::replication::{Binding, Content, Orders, Positions, Role, SyncState, outside_writes_advice};
use crate::engine::{BootTime, LogIndex};
use crate::replica::driver::{SOON, STEADY, log};
use crate::replica::tool;

const INSTALL_LIMIT: Duration = Duration::from_secs(600);

/// What a replica remembers while its server runs.
#[derive(Default)]
pub(super) struct Standby {
    /// The copy was prepared as the seed.
    pub is_seed: bool,
    /// What replication has been started with.
    pub source: Option<Source>,
    /// The session with the primary.
    pub upstream: Option<(Source, Link)>,
    pub unreachable_since: Option<BootTime>,
    /// The furthest position that the relay log has had since replication started.
    pub received: Gtids,
    /// The primary's position that the copy must receive before it joins, and when that was read.
    pub target: Option<(Gtids, BootTime)>,
    pub is_caught_up: bool,
    /// The applied position, and since when more has been waiting.
    pub progress: Option<(Gtids, BootTime)>,
    /// How often in a row the primary has refused to send its binary log.
    pub refusals: u32,
    /// Why the copy cannot follow the primary of a claim.
    pub verdict: Option<(LogIndex, Verdict)>,
    /// After a failure: when replication or the rebuild is tried again, and why the rebuild has failed.
    pub retry: Option<(BootTime, String)>,
    pub events_copied: Option<BootTime>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Verdict {
    /// The primary has all of its transactions, but has purged the binary logs that follow them.
    Behind,
    Diverged,
}

impl Mariadb {
    pub(super) async fn replica_pass(&mut self, orders: &Orders) -> Result<Duration> {
        let candidacy = self.shared.inputs.borrow().binding;
        self.standby.is_seed &= orders.is_seed();
        let must_stop = orders.state.is_none() || (orders.is_seed() && !self.standby.is_seed);
        if self.server.as_ref().is_some_and(|server| must_stop || server.is_stopping) {
            self.shut_down().await?;
        }
        if self.server.is_none() {
            self.note = self.directory.note();
            self.report_kept_commits();
            self.forget_relay_log()?;
        }
        let (content, rebuilt) = self.inspect()?;
        if orders.state.is_none() {
            self.shared.observe(|seen| seen.needs_rebuild = content == Content::Empty);
            return Ok(STEADY);
        }
        self.check_other_server()?;
        if let Some(rebuild) = orders.rebuild.filter(|rebuild| rebuild.index > rebuilt) {
            return self.rebuild(orders, rebuild).await;
        }
        if self.server.is_none() {
            return self.start_copy(orders, content, candidacy).await;
        }
        if !self.is_server_ready().await? {
            return Ok(SOON);
        }
        self.record_clone_position().await?;
        self.check_local_writes().await?;
        match candidacy {
            Some(binding) => self.candidate_pass(binding).await,
            None => {
                self.server()?.undo_changes(Role::Replica).await?;
                self.server()?.ensure_accounts(Accounts::of(orders, None)).await?;
                self.follow(orders).await
            }
        }
    }

    /// Inspects the directory and reports the result.
    pub(super) fn inspect(&mut self) -> Result<(Content, LogIndex)> {
        let (content, rebuilt) = self.directory.inspect()?;
        self.shared.observe(|seen| (seen.content, seen.rebuilt) = (content, rebuilt));
        Ok((content, rebuilt))
    }

    /// Gives the copy a new id if it may have acknowledged commits that it will not apply (R26).
    pub(super) fn forget_relay_log(&mut self) -> Result<()> {
        if self.note.is_acknowledging {
            self.directory.renew_id()?;
            self.inspect()?;
            self.change_note(|note| note.is_acknowledging = false)?;
            log("the replica has restarted or lost its relay log, and is not in sync until it is admitted again");
        }
        Ok(())
    }

    fn check_other_server(&self) -> Result<()> {
        let is_in_use = self.server.is_none() && self.directory.is_in_use();
        // Both are cleared in one update, or the agent would mistake the outdated problem for a failed start.
        self.shared.observe(|seen| {
            if seen.is_in_use && !is_in_use {
                seen.problem = None;
            }
            seen.is_in_use = is_in_use;
        });
        ensure!(
            !is_in_use,
            "a MariaDB server that pkgctl did not start is using {} and has to stop first; unless mariadb.service runs \
             it, stop it with `mariadb-admin shutdown`",
            self.directory.data.display()
        );
        Ok(())
    }

    async fn start_copy(&mut self, orders: &Orders, content: Content, candidacy: Option<Binding>) -> Result<Duration> {
        let recovery = match content {
            Content::Empty if orders.initialize => return self.initialize().await.map(|()| Duration::ZERO),
            Content::Unknown | Content::Empty | Content::Damaged => {
                self.shared.observe(|seen| (seen.needs_rebuild, seen.activity) = (true, None));
                return Ok(STEADY);
            }
            Content::Data { dataset, .. } if orders.is_seed() => {
                let note = Note::new()?;
                self.change_note(|old| *old = note)?;
                self.directory.write_marker(dataset, LogIndex(0))?;
                self.standby.is_seed = true;
                Recovery::Commit
            }
            Content::Data { .. } if !content.belongs_to(orders) => return Ok(STEADY),
            Content::Data { .. } if !self.note.was_primary || candidacy.is_some() => Recovery::Commit,
            // A former primary stays stopped until it is known which recovery it needs.
            Content::Data { .. } => {
                if orders.state != Some(SyncState::Stale) || !self.has_running_primary(orders).await? {
                    return Ok(STEADY);
                }
                Recovery::Truncate
            }
        };
        self.shared.observe(|seen| (seen.needs_rebuild, seen.activity) = (false, None));
        self.start_server(recovery)?;
        Ok(SOON)
    }

    async fn initialize(&mut self) -> Result<()> {
        self.set_activity(Some("creating the database".to_owned()));
        // The pass can be cancelled, and must then leave the data directory empty.
        std::fs::create_dir_all(&self.directory.work)?;
        let staging = tempfile::Builder::new().prefix("new-").tempdir_in(&self.directory.work)?;
        let mut command = Command::from(program("mariadb-install-db"));
        command.args(self.options.location(staging.path()));
        command.args(["--skip-test-db", "--skip-name-resolve", "--skip-log-bin"]);
        tool::run(&mut command, INSTALL_LIMIT).await?.output()?;
        self.directory.fill_from(staging.path())
    }

    /// A clone has no binary log, which must nevertheless continue the primary's GTIDs.
    async fn record_clone_position(&mut self) -> Result<()> {
        let Some(position) = self.note.cloned_at.clone() else { return Ok(()) };
        let position: Gtids = position.parse()?;
        self.link()?.execute("RESET MASTER").await?;
        self.link()?.execute(&format!("SET GLOBAL gtid_binlog_state = '{position}'")).await?;
        self.change_note(|note| note.cloned_at = None)
    }

    /// It is also the health check.
    async fn check_local_writes(&mut self) -> Result<()> {
        let state = self.link()?.gtids("gtid_binlog_state").await;
        self.shared.observe(|seen| seen.positions = state.is_ok().then(Positions::default));
        let has_local_writes = state?.has_writes_of(self.note.replica_id);
        self.shared.observe(|seen| seen.role = Role::Replica);
        if !has_local_writes && !self.note.has_local_writes {
            return Ok(());
        }
        self.change_note(|note| note.has_local_writes = true)?;
        self.shared.observe(|seen| (seen.following, seen.activity, seen.needs_rebuild) = (None, None, false));
        if self.standby.source.is_some() {
            self.stop_replication().await?;
        }
        bail!("a client has written to this replica; {}", outside_writes_advice(&self.package, &self.node))
    }
}
