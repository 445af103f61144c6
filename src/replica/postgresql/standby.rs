//! The passes of a replica: start the server, and watch its replay.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde::Deserialize;

use super::config::standby_names;
use super::directory::Directory;
use super::installation::TOOL_LIMIT;
use super::locations::Defect;
use super::process::{Server, Start};
use super::shutdown::{ARCHIVER_GRACE, RECEIVERS_GRACE};
use super::slots::{ReplicationSlot, SLOTS};
use super::timeline::{Obstacle, lsn};
use super::upstream::RETRY;
use super::wal::{Control, ControlState};
use super::{Postgresql, locations, own_files, relocation};
use crate::engine::replication::{Binding, Content, Orders, Positions, Role, SyncState, adoption_advice};
use crate::engine::{BootTime, LogIndex};
use crate::host::clock::boot_now;
use crate::replica::disk::free_bytes;
use crate::replica::driver::{Fatal, SOON, STEADY, log};

/// Replay that makes no progress for this long is reported. By default, PostgreSQL lets a reader block it for 30 s.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(10);
const BLOCKED_AFTER: Duration = Duration::from_secs(60);
/// After this time without replay, the received position is stored.
const NOTE_AFTER: Duration = Duration::from_millis(500);
const PROMOTION_BYTES: u64 = 17 << 20;

const STATUS: &str = "pg_is_in_recovery() AS is_replica, coalesce(pg_last_wal_replay_lsn() - '0/0', 0) AS replayed,
    pg_last_wal_receive_lsn() - '0/0' AS received, pg_is_in_recovery() AND pg_is_wal_replay_paused() AS is_paused,
    wait_event IN ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval') IS TRUE AS is_idle,
    (wait_event = 'RecoveryApplyDelay') IS TRUE AS is_delayed,
    (wait_event LIKE 'RecoveryConflict%' OR wait_event_type IN ('Lock', 'BufferPin')) IS TRUE AS has_conflict,
    CASE status WHEN 'streaming' THEN received_tli END AS timeline, flushed_lsn - '0/0' AS flushed,
    current_setting('synchronous_standby_names') AS names, current_setting('primary_slot_name') <> '' AS syncs_slots
    FROM pg_stat_get_wal_receiver() LEFT JOIN pg_stat_get_activity(NULL) ON backend_type = 'startup'";

#[derive(Deserialize)]
pub(super) struct Status {
    is_replica: bool,
    pub replayed: u64,
    /// Unlike `flushed`, it outlasts the connection.
    pub received: Option<u64>,
    pub is_paused: bool,
    pub is_idle: bool,
    pub is_delayed: bool,
    pub has_conflict: bool,
    pub timeline: Option<u32>,
    pub flushed: Option<u64>,
    names: String,
    pub syncs_slots: bool,
    slots: Vec<ReplicationSlot>,
}

/// What a replica remembers between passes.
#[derive(Default)]
pub(super) struct Standby {
    /// The claim and the timeline that the server streams.
    pub following: Option<(LogIndex, u32)>,
    /// The position of a claim's primary that the copy must replay before it joins.
    pub target: Option<(LogIndex, u64)>,
    /// The position that a candidate must replay before it claims.
    pub required: Option<(Binding, u64)>,
    pub candidate_since: Option<(Binding, BootTime)>,
    /// The replay position, and since when it has not changed.
    pub progress: Option<(u64, BootTime)>,
    /// The end of the WAL at the last scan, and since when the next record appears damaged.
    pub scanned: u64,
    pub suspect: Option<BootTime>,
    /// The claim and the end of the WAL for which the stopped copy was found to have no outside writes.
    pub judged: Option<(LogIndex, u64)>,
    pub unreachable_since: Option<BootTime>,
    pub obstacle: Option<Obstacle>,
    /// Rewinds and clones since the copy last followed.
    pub rewinds: u32,
    pub clones: u32,
    /// How the server of a stale copy has exited during its startup.
    pub failed_start: Option<String>,
    /// Failed rebuilds in a row, and when the next one may begin.
    pub failures: u32,
    pub retry: Option<(LogIndex, BootTime, String)>,
}

impl Standby {
    pub(super) fn has_stalled_for(&mut self, position: u64, limit: Duration) -> bool {
        self.progress.take_if(|(known, _)| *known != position);
        self.progress.get_or_insert((position, boot_now())).1 + limit <= boot_now()
    }
}

impl Postgresql {
    pub(super) async fn replica_pass(&mut self, orders: &Orders) -> Result<Duration> {
        let candidacy = self.shared.inputs.borrow().binding;
        // Foreign data is not even probed.
        if orders.state.is_some() && self.disk.has_hung_for(self.database.disk_timeout().duration()) {
            self.set_stuck(true);
            if candidacy.is_some() {
                self.begin_shutdown();
            }
            bail!(self.hung_disk());
        }
        let must_stop = |server: &Server| {
            server.is_stopping || (orders.is_seed() && !server.is_seed) || self.readiness.defect().is_some()
        };
        if self.server.as_ref().is_some_and(must_stop) {
            let is_awaited = candidacy.is_some() || orders.min_copies > 1;
            self.shut_down(if is_awaited { RECEIVERS_GRACE } else { ARCHIVER_GRACE }).await?;
        }
        self.defect = None;
        if self.server.is_none() && orders.state.is_some() {
            self.defect = self.find_stopped_defect(orders).await?;
            self.detect_manual_promotion(orders).await?;
        }
        let (content, rebuilt) = self.inspect()?;
        if orders.state.is_none() {
            self.shut_down(RECEIVERS_GRACE).await?;
            self.shared.observe(|seen| seen.needs_rebuild = content == Content::Empty);
            return Ok(STEADY);
        }
        self.report_stopped_timeline(orders, content);
        let is_replacing = orders.rebuild.is_some_and(|rebuild| rebuild.replace && rebuild.index > rebuilt);
        let protected = self.protect_outside_writes(orders, is_replacing);
        if orders.state == Some(SyncState::InSync) && orders.upstream.is_some() {
            self.report_wal_end().await;
        }
        if self.server.is_none() && self.site.directory.is_in_use() {
            self.shared.observe(|seen| seen.is_in_use = true);
            bail!(
                "a PostgreSQL server that pkgctl did not start is using {} and has to stop first; stop it with `pg_ctl stop`",
                self.site.directory.data.display()
            );
        }
        // Clear both in one update, or the agent would mistake the outdated problem for a failed start.
        self.shared.observe(|seen| {
            if seen.is_in_use {
                seen.problem = None;
            }
            seen.is_in_use = false;
        });
        protected?;
        if self.server.is_none() {
            self.set_stuck(false);
            self.take_over(orders)?;
            own_files::restore(&self.site.directory).await?;
        }
        let (content, rebuilt) = self.inspect()?;
        if let Some(rebuild) = orders.rebuild.filter(|rebuild| rebuild.index > rebuilt) {
            self.set_following(None);
            self.shared.observe(|seen| seen.needs_rebuild = false);
            return self.rebuild(orders, rebuild, content).await;
        }
        if self.server.is_none() {
            return self.start_copy(orders, content, candidacy).await;
        }
        match self.is_server_ready() {
            Ok(false) if !self.server()?.has_settled() => Ok(SOON),
            Ok(_) => self.follow(orders, candidacy).await,
            // A server that has diverged and has fetched the primary's timeline history refuses to start.
            Err(error)
                if orders.state == Some(SyncState::Stale)
                    && orders.upstream.is_some()
                    && !self.server()?.is_ready() =>
            {
                self.standby.failed_start = Some(format!("{error:#}"));
                self.shut_down(RECEIVERS_GRACE).await.map(|()| SOON)
            }
            Err(error) => Err(error),
        }
    }

    /// Inspects the directory and reports the result.
    pub(super) fn inspect(&mut self) -> Result<(Content, LogIndex)> {
        let (content, rebuilt) = match self.site.directory.inspect()? {
            (Content::Data { .. }, _) if self.site.directory.is_rewinding() => (Content::Damaged, LogIndex(0)),
            // The marker stays, so that the copy counts again if its disk was only not mounted.
            (Content::Data { dataset, .. }, rebuilt) if self.defect.is_some() => {
                (Content::Data { dataset, id: None }, rebuilt)
            }
            found => found,
        };
        self.shared.observe(|seen| (seen.content, seen.rebuilt) = (content, rebuilt));
        Ok((content, rebuilt))
    }

    async fn start_copy(&mut self, orders: &Orders, content: Content, candidacy: Option<Binding>) -> Result<Duration> {
        match content {
            Content::Empty if orders.initialize => self.initialize().await.map(|()| Duration::ZERO),
            Content::Data { dataset, .. } if orders.dataset.is_some_and(|ours| ours != dataset) => Ok(STEADY),
            Content::Data { .. } if let Some(defect) = self.defect.clone() => {
                self.set_obstacle((!orders.is_seed()).then_some(Obstacle::Incomplete));
                // The agent gives up on a candidate only if it has no activity.
                self.set_activity(None);
                let is_replaced = matches!(defect, Defect::ReplacedData(_) | Defect::ReplacedTablespace(_));
                ensure!(
                    !(is_replaced && relocation::is_recorded(&self.site.directory)),
                    "{defect}; check that the right disk is mounted. It is cloned once another copy runs. If it was moved during a halt \
                     and no copy has run since, {}",
                    adoption_advice(&self.package, &self.node)
                );
                ensure!(
                    !matches!(defect, Defect::ReplacedData(_) | Defect::OverwrittenFile(_)),
                    "{defect}; wait for a clone or, if no copy is in sync, keep this data with `pkgctl replica seed --accept-loss`"
                );
                bail!("{defect}; mount the original, or wait for a clone of another in-sync copy")
            }
            Content::Data { id: None, .. } => {
                Directory::write_marker(&self.site.directory.data, LogIndex(0)).map(|()| Duration::ZERO)
            }
            Content::Data { .. } => self.start_existing(orders, candidacy).await,
            Content::Unknown | Content::Empty | Content::Damaged => {
                self.shared.observe(|seen| (seen.needs_rebuild, seen.activity) = (true, None));
                Ok(STEADY)
            }
        }
    }

    /// A primary's data stays stopped until it is claimed or has a successor, because a start as a replica would empty its
    /// unlogged tables and discard its unarchived WAL.
    async fn start_existing(&mut self, orders: &Orders, candidacy: Option<Binding>) -> Result<Duration> {
        let directory = &self.site.directory;
        let state = Control::read(&directory.data)?.state;
        let is_member = orders.state != Some(SyncState::Stale);
        let is_restore =
            is_member && (directory.is_restoring() || (orders.dataset.is_none() && directory.requests_recovery()));
        // A seed that abandons damaged WAL needs a new timeline, and therefore a promotion.
        let abandons_wal = candidacy.is_some()
            && orders.dataset.is_none()
            && state == ControlState::Primary
            && self.scan(0).await?.is_some_and(|(wal, tail)| tail.reach < wal.last_segment);
        let is_direct = (state.is_primary() && !abandons_wal) || is_restore;
        match (candidacy, &orders.upstream) {
            (Some(binding), _) if is_direct => return self.stopped_candidate_pass(orders, binding).await,
            (None, None) if is_direct => {
                self.set_obstacle(None);
                return Ok(STEADY);
            }
            (None, Some(upstream)) if is_direct || self.standby.failed_start.is_some() => {
                let Some(probe) = self.compare(orders, upstream, None).await? else { return Ok(RETRY) };
                match self.standby.failed_start.clone() {
                    // `adopted_pass` reports it, and retries later.
                    Some(_) if self.is_being_adopted() => return Ok(STEADY),
                    Some(_) if self.standby.rewinds > 0 => {
                        self.set_obstacle(Some(Obstacle::Damaged));
                        return Ok(STEADY);
                    }
                    Some(why) => bail!(Fatal(why)),
                    None => self.save_unarchived(probe.timeline).await?,
                }
                self.remove_slots().await?;
            }
            _ => {}
        }
        self.set_obstacle(None);
        // A base backup without a signal file is not meant to roll forward.
        let rolls_forward = state != ControlState::Backup || self.site.directory.data.join("standby.signal").exists();
        let start = if orders.dataset.is_none() && is_member && rolls_forward { Start::Seed } else { Start::Replica };
        self.start_server(orders, start).await.map_err(|error| Fatal(format!("{error:#}")))?;
        Ok(SOON)
    }

    /// None while the server accepts no SQL, which lasts as long as a transaction with many savepoints on the primary.
    pub(super) async fn status(&mut self) -> Result<Option<Status>> {
        if !self.is_server_ready()? {
            return Ok(None);
        }
        let status = self.server()?.query::<Status>(&format!("SELECT {SLOTS}, {STATUS}")).await;
        self.shared.observe(|seen| {
            seen.positions =
                status.as_ref().ok().map(|status| Positions { current: status.replayed, ..Positions::default() });
        });
        status.map(Some)
    }

    pub(super) fn set_following(&mut self, following: Option<(LogIndex, u32)>) {
        self.standby.following = following;
        self.shared.observe(|seen| seen.following = following.map(|(claim, _)| claim));
    }

    async fn follow(&mut self, orders: &Orders, candidacy: Option<Binding>) -> Result<Duration> {
        let status = self.status().await?;
        if status.as_ref().is_some_and(|status| !status.is_replica) {
            self.site.directory.set_promoted_by_hand(true).unwrap_or_else(|error| log(&format!("{error:#}")));
            bail!(Fatal("the server was promoted outside pkgctl, and is stopped; its data is kept".to_owned()));
        }
        self.shared.observe(|seen| seen.role = Role::Replica);
        // PostgreSQL fails to promote a replica whose signal file was removed.
        self.site.directory.write_standby_signal()?;
        // A candidate needs only the standby names, and must not be held up by another setting.
        let has_names = status.as_ref().is_some_and(|status| status.names == standby_names(orders));
        if candidacy.is_none() || !has_names {
            self.configure(orders).await?;
        }
        if status.as_ref().is_some_and(|status| status.is_paused) && self.lacks_limits().await? {
            log("restarting the replica to match the primary's higher limits (such as max_connections)");
            return self.shut_down(RECEIVERS_GRACE).await.map(|()| SOON);
        }
        if let Some(binding) = candidacy {
            return self.candidate_pass(orders, binding, status).await;
        }
        self.report_replica_slots(orders, status.as_ref().map_or(&[], |status| &status.slots));
        let replay = match &status {
            Some(status) => self.check_replay(status).await,
            None => Ok(()),
        };
        self.set_stuck(replay.is_err());
        let pause = match (&orders.upstream, &status) {
            (Some(upstream), Some(status))
                if status.timeline.is_some_and(|it| self.standby.following == Some((upstream.claim, it))) =>
            {
                self.measure_lag(upstream, status).await;
                STEADY
            }
            (Some(upstream), _) => {
                if status.is_some() {
                    self.set_following(None);
                }
                self.catch_up(orders, upstream, status.as_ref()).await?
            }
            (None, _) => {
                self.set_following(None);
                self.set_obstacle(None);
                STEADY
            }
        };
        replay.map(|()| pause)
    }

    /// Fails if received WAL is not being replayed.
    async fn check_replay(&mut self, status: &Status) -> Result<()> {
        let is_follower = self.database.followers.iter().any(|node| node.as_str() == self.node);
        let is_behind = status.received > Some(status.replayed);
        if (status.is_delayed && is_follower)
            || (!is_behind && status.timeline.is_some() && self.standby.following.is_some())
        {
            self.standby.progress = None;
        }
        if let Some((timeline, flushed)) = status.timeline.zip(status.flushed)
            && is_behind
            && (status.is_paused || self.standby.has_stalled_for(status.replayed, NOTE_AFTER))
            && self.disk.check().await.is_ok()
        {
            self.note_confirmed(timeline, flushed)?;
        }
        self.check_space()?;
        ensure!(!status.is_paused, "replay is paused; run pg_wal_replay_resume() on this copy");
        ensure!(
            !status.is_delayed || is_follower,
            "recovery_min_apply_delay holds back replay; remove it, or list the node in 'followers'"
        );
        let limit = if status.has_conflict { BLOCKED_AFTER } else { STUCK_AFTER };
        if is_behind && self.standby.has_stalled_for(status.replayed, limit) {
            ensure!(
                !status.has_conflict,
                "a query on this copy blocks replay; end it, or lower max_standby_streaming_delay"
            );
            // The primary may have stopped within a record.
            let is_complete = status.is_idle
                && self
                    .scan(status.replayed)
                    .await?
                    .is_some_and(|(_, tail)| tail.end == status.replayed && Some(tail.reach) >= status.received);
            ensure!(is_complete, "replay is stuck at {}; see `pkgctl logs`", lsn(status.replayed));
        }
        Ok(())
    }

    /// A replica can stream into recycled segments on a full disk, but its promotion needs a new one.
    pub(super) fn check_space(&self) -> Result<()> {
        let free = free_bytes(&self.site.directory.data.join(locations::WAL))?;
        ensure!(free >= PROMOTION_BYTES, "the disk of pg_wal is too full for a promotion; free some space");
        Ok(())
    }

    /// Replay pauses when the primary has raised one of the limits.
    async fn lacks_limits(&mut self) -> Result<bool> {
        let required = self.required_limits().await?;
        let tests: Vec<String> =
            required.iter().map(|(name, at)| format!("current_setting('{name}')::int < {at}")).collect();
        Ok(self.server()?.execute(&format!("SELECT {}", tests.join(" OR ")), TOOL_LIMIT).await? == "t")
    }
}
