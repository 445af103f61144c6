//! Compares a copy with the primary: whether it may join, may serve reads, or needs a rebuild.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Deserialize;

use super::config::{application_name, literal};
use super::divergence::{LastSeen, Verdict};
use super::process::Start;
use super::shutdown::RECEIVERS_GRACE;
use super::sql::{Link, QUICK};
use super::standby::{STUCK_AFTER, Standby, Status};
use super::timeline::{History, Obstacle};
use super::wal::{Control, Wal, segment_name};
use super::{Postgresql, relations};
use crate::engine::replication::{Orders, Upstream};
use crate::host::clock::boot_now;
use crate::replica::driver::{SOON, STEADY, log};

/// A primary that cannot be reached is normal during a failover.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// Commits wait for a copy from the moment that it joins, so it may be no further behind than this.
const JOIN_LAG_MAX_BYTES: u64 = 16 << 20;
/// In the work directory: the timeline and position for which the archive was last tried.
const ATTEMPT: &str = "archive-attempt";
pub(super) const RETRY: Duration = Duration::from_millis(100);

/// Fails on a server that is not promoted yet. The copy's application name follows.
const PROBE: &str =
    "SELECT ('x' || timeline)::bit(32)::bigint AS timeline, pg_current_wal_flush_lsn() - '0/0' AS flushed,
    encode(pg_read_binary_file('pg_wal/' || timeline || '.history', 0, 1 << 22, true), 'escape') AS history,
    (pg_control_checkpoint()).timeline_id AS checkpointed, (pg_control_system()).system_identifier AS dataset,
    flush_lsn - '0/0' AS own_flushed, replay_lsn - '0/0' AS own_replayed
    FROM left(pg_walfile_name(pg_current_wal_lsn()), 8) timeline
    LEFT JOIN pg_stat_replication ON state = 'streaming' AND application_name = E";

/// The state of the primary.
#[derive(Deserialize)]
pub(super) struct Probe {
    pub timeline: u32,
    flushed: u64,
    history: Option<String>,
    checkpointed: u32,
    dataset: i64,
    /// The positions that this copy has reported to the primary.
    own_flushed: Option<u64>,
    own_replayed: Option<u64>,
}

impl Probe {
    pub(super) fn history(&self) -> History {
        History::parse(self.timeline, self.history.as_deref().unwrap_or_default())
    }

    /// Before the first checkpoint on its new timeline, `pg_rewind` would find nothing to do.
    pub(super) fn can_rewind(&self) -> bool {
        self.checkpointed == self.timeline
    }
}

impl Postgresql {
    pub(super) fn link(&mut self, upstream: &Upstream) -> &mut Link {
        let new = Link::remote(&self.site, self.source(upstream));
        self.upstream.take_if(|(known, _)| known != upstream);
        &mut self.upstream.get_or_insert((upstream.clone(), new)).1
    }

    /// None while the primary has been unreachable only briefly.
    pub(super) async fn probe(&mut self, orders: &Orders, upstream: &Upstream) -> Result<Option<Probe>> {
        let name = self.site.directory.id().map_or_default(|id| application_name(&self.node, id));
        let query = format!("{PROBE}{} ORDER BY backend_start DESC LIMIT 1", literal(&name));
        let probe: Probe = match self.link(upstream).query(&query).await {
            Ok(probe) => probe,
            Err(error) => {
                self.standby.suspect = None;
                self.shared.observe(|seen| (seen.needs_rebuild, seen.activity) = (false, None));
                let is_lasting =
                    *self.standby.unreachable_since.get_or_insert(boot_now()) + UNREACHABLE_AFTER <= boot_now();
                return if is_lasting {
                    Err(error.context(format!("cannot reach {}", upstream.node)))
                } else {
                    Ok(None)
                };
            }
        };
        self.standby.unreachable_since = None;
        ensure!(
            orders.dataset == Some(probe.dataset.cast_unsigned()),
            "the server on {} has a different database system identifier than the package's data, so this node cannot \
             replicate from it",
            upstream.node
        );
        Ok(Some(probe))
    }

    /// Asks for a rebuild, or withdraws the request.
    pub(super) fn set_obstacle(&mut self, obstacle: Option<Obstacle>) {
        let text = obstacle.map(|obstacle| obstacle.to_string());
        if std::mem::replace(&mut self.standby.obstacle, obstacle) != obstacle {
            for text in text.iter() {
                log(text);
            }
        }
        self.shared.observe(|seen| (seen.needs_rebuild, seen.activity) = (obstacle.is_some(), text));
    }

    /// Looks for evidence that the copy cannot follow, and records it. Returns the primary's state if there is none.
    pub(super) async fn compare(
        &mut self,
        orders: &Orders,
        upstream: &Upstream,
        status: Option<&Status>,
    ) -> Result<Option<Probe>> {
        // The scan comes first, so that the primary's position is the later one.
        let scanned = self.scan(self.standby.scanned.max(status.map_or(0, |status| status.replayed))).await?;
        let previous = std::mem::replace(&mut self.standby.scanned, scanned.as_ref().map_or(0, |(_, tail)| tail.end));
        let Some(probe) = self.probe(orders, upstream).await? else { return Ok(None) };
        let redo = Control::read(&self.site.directory.data)?.redo;
        let history = probe.history();
        // A start as a replica would erase some of the evidence.
        let subject = Some((upstream.claim, self.standby.scanned));
        if self.server.is_none() && self.standby.judged != subject {
            if self.judge(&history).await? == Verdict::Outside {
                self.site.directory.set_outside_writes(true)?;
                return Ok(None);
            }
            self.standby.judged = subject;
        }
        let obstacle = match scanned {
            _ if self.site.directory.was_promoted_by_hand() => Some(Obstacle::SameTimeline),
            None => Some(if self.server.is_some() { Obstacle::LacksWal } else { Obstacle::Damaged }),
            Some((_, tail)) if self.server.is_none() && tail.end == redo => Some(Obstacle::Damaged),
            // A delayed or slow copy is left alone until it has replayed its own WAL.
            Some((_, tail)) if status.is_some_and(|status| status.replayed < tail.end) => None,
            Some((wal, tail)) => {
                // PostgreSQL fetches damaged WAL again, so damage counts only if it remains.
                let received = status.and_then(|status| status.flushed).unwrap_or_default().max(wal.last_segment);
                let is_waiting = self.server.is_some() && previous == tail.end;
                let since = self.standby.suspect.unwrap_or(boot_now());
                self.standby.suspect = (is_waiting && tail.reach < received).then_some(since);
                match wal.history.divergence(tail.end, &history, probe.flushed) {
                    None if is_waiting
                        && tail.end < probe.flushed
                        && !self.primary_has(upstream, &wal, tail.end, &probe).await? =>
                    {
                        Some(Obstacle::LacksWal)
                    }
                    None => self
                        .standby
                        .suspect
                        .filter(|since| *since + STUCK_AFTER <= boot_now())
                        .map(|_| Obstacle::Damaged),
                    divergence => divergence,
                }
            }
        };
        if obstacle == Some(Obstacle::LacksWal) && self.awaits_archive(orders, status, probe.timeline).await? {
            return Ok(None);
        }
        self.set_obstacle(obstacle);
        Ok(obstacle.is_none().then_some(probe))
    }

    /// Whether the primary can stream from `position` on. A record there may continue in the next segment.
    async fn primary_has(&mut self, upstream: &Upstream, wal: &Wal, position: u64, probe: &Probe) -> Result<bool> {
        let history = probe.history();
        let next_segment = (position | (wal.segment_size - 1)) + 1;
        for start in [position, next_segment].into_iter().filter(|start| *start < probe.flushed) {
            for timeline in history.streamed_timelines(start, wal.segment_size) {
                let name = segment_name(timeline, start, wal.segment_size);
                let size = format!("SELECT size FROM pg_stat_file('pg_wal/{name}', true)");
                if self.link(upstream).execute(&size, QUICK).await?.is_empty() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Tries `restore_command` before a clone. Returns false once the archive has failed to supply the next segment.
    async fn awaits_archive(&mut self, orders: &Orders, status: Option<&Status>, timeline: u32) -> Result<bool> {
        if self.server()?.start == Start::FromArchive(timeline) {
            let position = status.map_or(self.standby.scanned, |status| status.replayed);
            return Ok(
                !self.standby.has_stalled_for(position, STUCK_AFTER) || status.is_some_and(|status| !status.is_idle)
            );
        }
        // A command that cannot run ends the server, and with it this controller.
        let attempt = (timeline, self.standby.scanned);
        // An adopted copy has no clone to fall back on, and limits its failed starts itself.
        let has_tried = self.site.directory.note(ATTEMPT) == Some(attempt) && !self.is_being_adopted();
        if has_tried || self.site.setting("restore_command").await?.is_empty() {
            return Ok(false);
        }
        self.site.directory.write_note(ATTEMPT, &attempt)?;
        log("restarting the replica to fetch missing WAL from the archive");
        self.shut_down(RECEIVERS_GRACE).await?;
        self.start_server(orders, Start::FromArchive(timeline)).await.map(|()| true)
    }

    /// A copy follows once it has replayed the primary's current timeline up to a recent position.
    pub(super) async fn catch_up(
        &mut self,
        orders: &Orders,
        upstream: &Upstream,
        status: Option<&Status>,
    ) -> Result<Duration> {
        let Some(probe) = self.compare(orders, upstream, status).await? else {
            self.set_following(None);
            return Ok(RETRY);
        };
        if matches!(self.server()?.start, Start::FromArchive(timeline) if timeline != probe.timeline) {
            return self.shut_down(RECEIVERS_GRACE).await.map(|()| SOON);
        }
        let (flushed, replayed) = match status {
            Some(status) => {
                // The receiver's position stays at the start of the segment until it gets WAL that the copy has not replayed.
                let flushed = status.flushed.max(Some(status.replayed));
                let is_on_timeline = status.timeline == Some(probe.timeline);
                (if is_on_timeline { flushed } else { None }, Some(status.replayed))
            }
            None => (probe.own_flushed, probe.own_replayed),
        };
        self.standby.target.take_if(|(claim, _)| *claim != upstream.claim);
        let (_, target) = *self.standby.target.get_or_insert((upstream.claim, probe.flushed));
        let has_replayed = replayed >= Some(target) || status.is_some_and(|status| status.is_delayed);
        let has_received =
            flushed.is_some_and(|flushed| flushed >= target && probe.flushed <= flushed + JOIN_LAG_MAX_BYTES);
        if !has_replayed || !has_received {
            self.set_following(None);
            let behind = probe.flushed.saturating_sub(replayed.unwrap_or(self.standby.scanned)) >> 20;
            self.set_activity(Some(format!("catching up with {}: {behind} MB behind", upstream.node)));
            return Ok(RETRY);
        }
        if matches!(self.server()?.start, Start::FromArchive(_)) {
            // A promotion must not depend on the archive.
            return self.shut_down(RECEIVERS_GRACE).await.map(|()| SOON);
        }
        let is_unchecked = self.standby.following.is_none() && self.is_being_adopted();
        if self.standby.following.is_none()
            && status.is_none()
            && (is_unchecked || self.may_lack_files(upstream).await?)
        {
            self.set_activity(Some("waiting until the replica accepts connections, to check its files".to_owned()));
            return Ok(STEADY);
        }
        // Before the copy joins, a restart delays no commit. After its promotion, it would cause downtime.
        let raised = self.server()?.raised_limits.clone();
        if !raised.is_empty() && self.raised_limits(Start::Replica).await?.len() < raised.len() {
            log("restarting the replica, because the primary has lowered its limits (such as max_connections)");
            return self.shut_down(RECEIVERS_GRACE).await.map(|()| SOON);
        }
        if is_unchecked && !self.is_adopted_copy_complete(upstream, replayed.unwrap_or_default()).await? {
            return Ok(STEADY);
        }
        if self.standby.following.is_none() {
            self.verify_relations().await;
            // The next round of the readiness check stops a copy that has lost files.
            if self.find_current_defect().await?.is_some() {
                return Ok(STEADY);
            }
        }
        if let Some(id) = self.site.directory.id() {
            self.note_last_seen(LastSeen::Replica(id));
        }
        let target = if status.is_none() { self.standby.target } else { None };
        self.standby = Standby { target, scanned: self.standby.scanned, ..Standby::default() };
        self.set_following(Some((upstream.claim, probe.timeline)));
        Ok(STEADY)
    }

    async fn may_lack_files(&mut self, upstream: &Upstream) -> Result<bool> {
        if !self.server()?.may_lack_files {
            let site = self.site.clone();
            self.server()?.may_lack_files = relations::lacks_file_of(&site, self.link(upstream)).await?;
        }
        Ok(self.server()?.may_lack_files)
    }

    /// Updates the answer of `read_port`. Only the primary knows the lag, because a partitioned replica still appears to stream.
    pub(super) async fn measure_lag(&mut self, upstream: &Upstream, status: &Status) {
        if self.database.read_port.is_none() {
            self.upstream = None;
            return;
        }
        let asked = boot_now();
        let flushed = self.link(upstream).execute("SELECT pg_current_wal_flush_lsn() - '0/0'", QUICK).await;
        if let Some(flushed) = flushed.ok().and_then(|text| text.parse::<u64>().ok()) {
            let is_current = flushed <= status.replayed + self.database.max_lag_bytes();
            self.readable_until.set(is_current.then(|| asked + UNREACHABLE_AFTER));
        }
    }
}
