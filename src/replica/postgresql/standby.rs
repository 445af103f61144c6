//! The passes of a replica: start the server, follow the primary, and notice when that is impossible.

use std::time::Duration;

use anyhow::{Result, bail};
use serde::Deserialize;

use super::Postgresql;
use super::config::{Dynamic, STANDBY_NAMES, TOOL_LIMIT};
use super::directory::Directory;
use super::process::Start;
use super::sql::{FLAGS, Slot, as_json, parse};
use crate::engine::replication::{Content, Orders, Positions, Role, SyncState, Upstream};
use crate::engine::{BootTime, LogIndex};
use crate::host::clock::boot_now;
use crate::replica::controller::{Fatal, SOON, STEADY, log};
use crate::replica::tool;

/// A replica that neither streams nor replays for this long, although the primary is ready, has diverged or lacks WAL.
/// A needless rewind is cheap. A clone is not, so the wait after a rewind is longer.
const STUCK_AFTER: Duration = Duration::from_secs(2);
const STUCK_AFTER_REWIND: Duration = Duration::from_secs(15);
/// A primary that cannot be reached is normal during a failover.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// Commits wait for a copy from the moment that it joins, so it may be no further behind than this.
const JOIN_LAG_MAX_BYTES: u64 = 16 << 20;

const STATUS: &str = "SELECT pg_is_in_recovery() AS is_replica, pg_last_wal_replay_lsn() - '0/0' AS replayed,
    pg_is_in_recovery() AND pg_is_wal_replay_paused() AS is_paused,
    EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup'
        AND wait_event IN ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval')) AS is_idle,
    (SELECT received_tli FROM pg_stat_wal_receiver WHERE status = 'streaming') AS timeline,
    (SELECT flushed_lsn - '0/0' FROM pg_stat_wal_receiver) AS flushed,
    current_setting('primary_conninfo') AS source, current_setting('synchronous_standby_names') AS names";
/// Fails on a server that is not promoted yet.
const PROBE: &str = "SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint AS timeline,
    pg_current_wal_flush_lsn() - '0/0' AS flushed, (pg_control_checkpoint()).timeline_id AS checkpointed,
    (pg_control_system()).system_identifier AS dataset";

#[derive(Deserialize)]
pub(super) struct Status {
    is_replica: bool,
    replayed: Option<u64>,
    is_paused: bool,
    pub is_idle: bool,
    timeline: Option<u32>,
    flushed: Option<u64>,
    source: String,
    names: String,
}

/// The state of the primary.
#[derive(Deserialize)]
pub(super) struct Probe {
    timeline: u32,
    flushed: u64,
    checkpointed: u32,
    dataset: i64,
}

impl Probe {
    /// Before the first checkpoint on its new timeline, `pg_rewind` would find nothing to do.
    pub(super) fn can_rewind(&self) -> bool {
        self.checkpointed == self.timeline
    }
}

/// What a replica remembers between passes.
#[derive(Default)]
pub(super) struct Standby {
    /// The claim and the timeline that the server streams.
    following: Option<(LogIndex, u32)>,
    /// The replay position, and since when it has not changed.
    stuck: Option<(u64, BootTime)>,
    unreachable_since: Option<BootTime>,
    /// This controller has completed a rewind, and the copy has not streamed since.
    pub is_rewound: bool,
    /// The server of a stale copy has exited during its startup.
    pub failed_to_start: bool,
    /// Failed rebuilds in a row, and when the next one may begin.
    pub failures: u32,
    pub retry: Option<(LogIndex, BootTime, String)>,
}

impl Postgresql {
    pub(super) async fn replica_pass(&mut self, orders: &Orders) -> Result<Duration> {
        if self.server.as_ref().is_some_and(|server| server.is_stopping) {
            self.shut_down().await?;
        }
        let (content, _) = self.inspect()?;
        if orders.state.is_none() {
            self.shut_down().await?;
            self.shared.observe(|seen| seen.needs_rebuild = content == Content::Empty);
            return Ok(STEADY);
        }
        if self.server.is_none() && self.directory.is_in_use() {
            self.shared.observe(|seen| seen.is_in_use = true);
            bail!(
                "a PostgreSQL server that pkgctl did not start is using {} and has to stop first",
                self.directory.data.display()
            );
        }
        // Together, or the agent would take the outdated problem for a failed start.
        self.shared.observe(|seen| {
            seen.problem = seen.problem.take().filter(|_| !seen.is_in_use);
            seen.is_in_use = false;
        });
        if self.server.is_none() {
            self.take_over(orders)?;
        }
        let (content, rebuilt) = self.inspect()?;
        if let Some(rebuild) = orders.rebuild.filter(|rebuild| rebuild.index > rebuilt) {
            self.shared.observe(|seen| (seen.needs_rebuild, seen.following) = (false, None));
            return self.rebuild(orders, rebuild, content).await;
        }
        if self.server.is_none() {
            return self.start_copy(orders, content).await;
        }
        match self.is_server_ready() {
            Ok(true) => self.follow(orders).await,
            Ok(false) => Ok(SOON),
            // A server that has diverged and has fetched the primary's timeline history refuses to start.
            Err(_) if self.may_have_diverged(orders) => {
                (self.server, self.standby.failed_to_start) = (None, true);
                Ok(SOON)
            }
            Err(error) => Err(error),
        }
    }

    fn may_have_diverged(&self, orders: &Orders) -> bool {
        let is_stale = orders.state == Some(SyncState::Stale) && orders.upstream.is_some();
        is_stale && !self.standby.is_rewound && self.server.as_ref().is_some_and(|server| !server.is_ready())
    }

    /// Inspects the directory and reports the result.
    pub(super) fn inspect(&mut self) -> Result<(Content, LogIndex)> {
        let (content, rebuilt) = match self.directory.inspect()? {
            (Content::Data { .. }, _) if self.directory.is_rewinding() && !self.standby.is_rewound => {
                (Content::Damaged, LogIndex(0))
            }
            found => found,
        };
        self.shared.observe(|seen| (seen.content, seen.rebuilt) = (content, rebuilt));
        Ok((content, rebuilt))
    }

    async fn start_copy(&mut self, orders: &Orders, content: Content) -> Result<Duration> {
        self.set_activity(None);
        let is_failed = self.standby.failed_to_start && orders.state == Some(SyncState::Stale);
        match content {
            Content::Empty if orders.initialize => self.initialize().await?,
            Content::Data { dataset, .. } if orders.dataset.is_some_and(|ours| ours != dataset) => return Ok(STEADY),
            Content::Data { id, .. } if !is_failed => {
                if id.is_none() {
                    Directory::write_marker(&self.directory.data, LogIndex(0))?;
                }
                self.standby.following = None;
                self.start_server(orders, Start::Replica).await.map_err(|error| Fatal(format!("{error:#}")))?;
            }
            Content::Unknown | Content::Empty | Content::Damaged | Content::Data { .. } => {
                self.shared.observe(|seen| seen.needs_rebuild = true);
                return Ok(STEADY);
            }
        }
        self.shared.observe(|seen| seen.needs_rebuild = false);
        Ok(SOON)
    }

    pub(super) async fn status(&mut self) -> Result<Status> {
        let status = self.server()?.query::<Status>(STATUS).await;
        self.shared.observe(|seen| {
            seen.positions = status.as_ref().ok().map(|status| Positions {
                current: status.replayed.unwrap_or_default(),
                is_replay_idle: status.is_idle,
                ..Positions::default()
            });
        });
        status
    }

    async fn follow(&mut self, orders: &Orders) -> Result<Duration> {
        let status = self.status().await?;
        if !status.is_replica {
            self.directory.set_promoted_by_hand(true).unwrap_or_else(|error| log(&format!("{error:#}")));
            bail!(Fatal(
                "the server was promoted outside pkgctl; its data will be set aside and replaced by a clone".to_owned()
            ));
        }
        self.shared.observe(|seen| seen.role = Role::Replica);
        self.server()?.admit_peers(orders)?;
        let actual: Dynamic =
            [("primary_conninfo", status.source.clone()), (STANDBY_NAMES, status.names.clone())].into();
        let wanted = self.replica_settings(orders);
        if wanted != actual {
            self.server()?.alter(&wanted).await?;
            return Ok(SOON);
        }
        if status.is_paused && self.lacks_limits().await? {
            log("restarting the replica to match the primary's higher limits (such as max_connections)");
            self.shut_down().await?;
            return Ok(SOON);
        }
        let streams = orders.upstream.as_ref().zip(status.timeline).map(|(it, timeline)| (it.claim, timeline));
        let pause = match &orders.upstream {
            Some(upstream) if streams.is_none() || streams != self.standby.following => {
                self.standby.following = None;
                self.shared.observe(|seen| seen.following = None);
                self.catch_up(upstream, &status, orders.dataset).await?
            }
            Some(_) => STEADY,
            None => {
                self.standby.following = None;
                self.shared.observe(|seen| (seen.following, seen.needs_rebuild, seen.activity) = (None, false, None));
                // A candidate's position decides when it may claim.
                if status.is_idle { STEADY } else { SOON }
            }
        };
        Ok(pause)
    }

    /// Replay pauses when the primary has raised one of the limits.
    async fn lacks_limits(&mut self) -> Result<bool> {
        let required = self.required_limits().await?;
        let tests: Vec<String> =
            required.iter().map(|(name, at)| format!("current_setting('{name}')::int < {at}")).collect();
        Ok(self.server()?.execute(&format!("SELECT {}", tests.join(" OR ")), TOOL_LIMIT).await? == "t")
    }

    pub(super) async fn probe(&self, upstream: &Upstream, dataset: Option<u64>, slot: Slot) -> Result<Probe> {
        let mut psql = self.program("psql");
        psql.args([FLAGS, "-c", &as_json(PROBE), "-d", &format!("{} {}", self.source(upstream), slot.keyword())]);
        let probe: Probe = parse(&tool::run(&mut psql, TOOL_LIMIT).await?.output()?)?;
        if dataset != Some(probe.dataset.cast_unsigned()) {
            bail!(
                "the server on {} has a different database system identifier than the package's data, so this node \
                 cannot replicate from it",
                upstream.node
            );
        }
        Ok(probe)
    }

    /// Only streaming on the primary's current timeline proves that the copy has not diverged.
    async fn catch_up(&mut self, upstream: &Upstream, status: &Status, dataset: Option<u64>) -> Result<Duration> {
        let probe = match self.probe(upstream, dataset, Slot::WalSender).await {
            Ok(probe) => probe,
            Err(error) => {
                self.standby.stuck = None;
                self.shared.observe(|seen| (seen.needs_rebuild, seen.activity) = (false, None));
                let since = *self.standby.unreachable_since.get_or_insert(boot_now());
                let is_lasting = boot_now() >= since + UNREACHABLE_AFTER;
                return if is_lasting {
                    Err(error.context(format!("cannot reach {}", upstream.node)))
                } else {
                    Ok(SOON * 5)
                };
            }
        };
        self.standby.unreachable_since = None;
        let (now, replayed) = (boot_now(), status.replayed.unwrap_or_default());
        let is_streaming = status.timeline == Some(probe.timeline) && !self.directory.was_promoted_by_hand();
        let behind = probe.flushed.saturating_sub(status.flushed.unwrap_or_default());
        // A receiver briefly shows as streaming even when the primary no longer has the WAL that it asks for.
        let has_received = status.flushed.is_some_and(|flushed| flushed >= replayed && behind <= JOIN_LAG_MAX_BYTES);
        if is_streaming && has_received {
            self.directory.end_rewind()?;
            self.standby = Standby { following: Some((upstream.claim, probe.timeline)), ..Standby::default() };
            self.shared.observe(|seen| {
                (seen.following, seen.needs_rebuild, seen.activity) = (Some(upstream.claim), false, None)
            });
            return Ok(STEADY);
        }
        let progress = replayed + if is_streaming { status.flushed.unwrap_or_default() } else { 0 };
        self.standby.stuck.take_if(|(at, _)| progress > *at || !probe.can_rewind());
        let (_, since) = *self.standby.stuck.get_or_insert((progress, now));
        let is_stuck = now >= since + if self.standby.is_rewound { STUCK_AFTER_REWIND } else { STUCK_AFTER };
        let activity = is_streaming.then(|| format!("catching up with {}: {} MB behind", upstream.node, behind >> 20));
        self.shared.observe(|seen| (seen.needs_rebuild, seen.activity) = (is_stuck, activity));
        Ok(SOON * 5)
    }
}
