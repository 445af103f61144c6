//! A replica's connection to the primary: when it may start, and whether it works.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::accounts::{self, REPLICA};
use super::gtid::{Gtids, is_primary_id};
use super::sql::{Link, column, literal};
use super::standby::Verdict;
use super::{Mariadb, events};
use crate::engine::LogIndex;
use crate::engine::replication::{Orders, SyncState};
use crate::host::clock::boot_now;
use crate::replica::driver::{SOON, STEADY};

/// The replica waits for the transactions that it is applying.
pub(super) const STOP_LIMIT: Duration = Duration::from_secs(3600);
/// A primary is unreachable during every failover, which is not the replica's problem.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);
/// A copy joins once it has received a position of the primary that is not older than this.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(1);
/// The size of a statement says nothing about its duration, and a switchover would have to wait for it.
const STUCK_AFTER: Duration = Duration::from_secs(3);
const RETRY_AFTER: Duration = Duration::from_secs(5);
const COPY_EVENTS_EVERY: Duration = Duration::from_secs(1);
/// The primary cannot send its binary log from the requested position.
const BINLOG_UNAVAILABLE: u16 = 1236;
const REFUSALS_MAX: u32 = 3;

/// A primary, and the account on it.
#[derive(Clone, PartialEq)]
pub(super) struct Source {
    claim: LogIndex,
    address: SocketAddr,
    user: String,
    password: String,
}

impl Source {
    /// A new password is needed only for the next connection, and setting it would discard the relay log.
    fn serves_as(&self, wanted: &Self, status: &ReplicaStatus) -> bool {
        self == wanted || (status.is_connected && *wanted == Self { password: wanted.password.clone(), ..self.clone() })
    }
}

/// The result of `SHOW SLAVE STATUS`.
pub(super) struct ReplicaStatus {
    pub user: String,
    pub primary_id: u32,
    pub is_connected: bool,
    /// It may be reconnecting.
    pub is_receiver_running: bool,
    pub is_applier_running: bool,
    pub receiver_error: u16,
    pub receiver_message: String,
    pub applier_error: u16,
    pub received: Gtids,
    /// Files and offsets in the primary's binary log.
    pub read_to: (String, u64),
    pub applied_to: (String, u64),
}

impl ReplicaStatus {
    /// None if replication is not set up.
    pub(super) async fn read(link: &mut Link) -> Result<Option<Self>> {
        let Some(row) = link.all("SHOW SLAVE STATUS").await?.pop() else { return Ok(None) };
        let receiver: String = column(&row, "Slave_IO_Running")?;
        Ok(Some(Self {
            user: column(&row, "Master_User")?,
            primary_id: column(&row, "Master_Server_Id")?,
            is_connected: receiver == "Yes",
            is_receiver_running: receiver != "No",
            is_applier_running: column::<String>(&row, "Slave_SQL_Running")? == "Yes",
            receiver_error: column(&row, "Last_IO_Errno")?,
            receiver_message: column(&row, "Last_IO_Error")?,
            applier_error: column(&row, "Last_SQL_Errno")?,
            received: column::<String>(&row, "Gtid_IO_Pos")?.parse()?,
            read_to: (column(&row, "Master_Log_File")?, column(&row, "Read_Master_Log_Pos")?),
            applied_to: (column(&row, "Relay_Master_Log_File")?, column(&row, "Exec_Master_Log_Pos")?),
        }))
    }
}

impl Mariadb {
    /// The newest claimant, and the account that matches this copy's state.
    fn wanted_source(&self, orders: &Orders) -> Option<Source> {
        let upstream = orders.upstream.as_ref()?;
        let named = self.guidance().and_then(|guidance| guidance.copy);
        let user = match self.directory.id() {
            Some(id) if named == Some(id) && orders.state != Some(SyncState::Stale) => accounts::acknowledger(id),
            Some(_) | None => REPLICA.to_owned(),
        };
        let address = SocketAddr::new(upstream.address, upstream.port?);
        Some(Source { claim: upstream.claim, address, user, password: accounts::password(orders) })
    }

    fn upstream_link(&mut self, source: &Source) -> &mut Link {
        self.standby.upstream.take_if(|(known, _)| known != source);
        let connect = || (source.clone(), Link::remote(source.address, &source.user, &source.password));
        &mut self.standby.upstream.get_or_insert_with(connect).1
    }

    /// Whether the newest claimant has been promoted, and accepts this copy's account.
    pub(super) async fn has_running_primary(&mut self, orders: &Orders) -> Result<bool> {
        let Some(source) = self.wanted_source(orders) else { return Ok(false) };
        let why = match self.upstream_link(&source).one("SELECT @@global.server_id").await {
            Ok(id) if is_primary_id(id) => {
                self.standby.unreachable_since = None;
                return Ok(true);
            }
            Ok(_) => "it is not running as the primary".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        self.note_unreachable(source.address, &why).map(|()| false)
    }

    /// The GTIDs at an offset in the primary's binary log, which the server has to read up to there.
    pub(super) async fn primary_position_at(&mut self, orders: &Orders, file: &str, offset: u64) -> Result<Gtids> {
        let source = self.wanted_source(orders).context("there is no primary")?;
        let query = format!("SELECT BINLOG_GTID_POS({}, {offset}) AS position", literal(file));
        // The session has been idle during the clone.
        self.standby.upstream = None;
        let row = self.upstream_link(&source).rows_within(&query, STOP_LIMIT).await?.pop();
        let position = row.and_then(|row| column::<String>(&row, "position").ok());
        position.with_context(|| format!("the primary has purged {file}"))?.parse()
    }

    fn note_unreachable(&mut self, address: SocketAddr, why: &str) -> Result<()> {
        let since = *self.standby.unreachable_since.get_or_insert(boot_now());
        ensure!(boot_now() < since + UNREACHABLE_AFTER, "cannot replicate from {address}: {why}");
        Ok(())
    }

    pub(super) async fn follow(&mut self, orders: &Orders) -> Result<Duration> {
        let Some(source) = self.wanted_source(orders) else {
            self.shared.observe(|seen| (seen.following, seen.activity) = (None, None));
            return Ok(STEADY);
        };
        self.standby.verdict.take_if(|(claim, _)| *claim != source.claim);
        let pause = match ReplicaStatus::read(self.link()?).await? {
            Some(status) if self.standby.source.as_ref().is_some_and(|it| it.serves_as(&source, &status)) => {
                self.watch(&source, &status).await
            }
            Some(_) | None => self.connect(orders, &source).await,
        };
        let is_following = self.standby.is_caught_up
            && self.note.failure.is_none()
            && self.standby.source.as_ref().is_some_and(|it| it.claim == source.claim);
        let needs_rebuild = self.standby.verdict.is_some() && self.note.failure.is_none();
        self.shared.observe(|seen| {
            (seen.following, seen.needs_rebuild) = (is_following.then_some(source.claim), needs_rebuild);
            seen.activity = None;
        });
        if let Some((error, _)) = self.note.failure {
            bail!(
                "replication has stopped with error {error}, which `pkgctl logs {0}` explains; remove the cause, or replace \
                 the copy with `pkgctl replica rebuild {0} --node {1}`",
                self.package,
                self.node
            );
        }
        pause
    }

    /// Starts replication anew, which discards the relay log. That needs a running primary: otherwise the log may have the only
    /// acknowledged commits.
    async fn connect(&mut self, orders: &Orders, source: &Source) -> Result<Duration> {
        if self.standby.verdict.is_some() {
            return Ok(STEADY);
        }
        if !self.has_running_primary(orders).await? {
            let is_recent = self.standby.unreachable_since.is_some_and(|at| boot_now() < at + Duration::from_secs(2));
            return Ok(if is_recent { SOON } else { STEADY });
        }
        if self.note.is_acknowledging && orders.state != Some(SyncState::Stale) {
            // The new id changes the account.
            return self.forget_relay_log().map(|()| Duration::ZERO);
        }
        let was_caught_up =
            self.standby.is_caught_up && self.standby.source.as_ref().is_some_and(|it| it.claim == source.claim);
        self.stop_replication().await?;
        if self.standby.retry.as_ref().is_some_and(|(at, _)| boot_now() < *at) {
            return Ok(STEADY);
        }
        let position = self.link()?.gtids("gtid_binlog_pos").await?;
        let is_contained = self.upstream_link(source).gtids("gtid_binlog_state").await?.contains(&position);
        if !is_contained || self.standby.refusals >= REFUSALS_MAX {
            self.standby.verdict = Some((source.claim, if is_contained { Verdict::Behind } else { Verdict::Diverged }));
            self.standby.refusals = 0;
            return Ok(STEADY);
        }
        let acknowledges = source.user != REPLICA;
        self.change_note(|note| (note.is_acknowledging, note.was_primary) = (acknowledges, false))?;
        let link = self.link()?;
        link.execute("RESET SLAVE ALL").await?;
        link.execute(&format!("SET GLOBAL gtid_slave_pos = '{position}'")).await?;
        link.execute(&format!("SET GLOBAL rpl_semi_sync_slave_enabled = {acknowledges}")).await?;
        link.execute(&format!(
            "CHANGE MASTER TO MASTER_HOST = '{}', MASTER_PORT = {}, MASTER_USER = {}, MASTER_PASSWORD = {}, \
             MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1, MASTER_HEARTBEAT_PERIOD = 1",
            source.address.ip(),
            source.address.port(),
            literal(&source.user),
            literal(&source.password)
        ))
        .await?;
        link.execute("START SLAVE").await?;
        (self.standby.source, self.standby.is_caught_up) = (Some(source.clone()), was_caught_up);
        Ok(STEADY / 4)
    }

    pub(super) async fn stop_replication(&mut self) -> Result<()> {
        self.link()?.rows_within("STOP SLAVE", STOP_LIMIT).await?;
        self.give_up_source();
        (self.standby.received, self.standby.target) = Default::default();
        Ok(())
    }

    /// Has the next pass start replication anew.
    pub(super) fn give_up_source(&mut self) {
        (self.standby.source, self.standby.is_caught_up) = (None, false);
        self.set_stuck(false);
    }

    async fn watch(&mut self, source: &Source, status: &ReplicaStatus) -> Result<Duration> {
        let applied = self.link()?.gtids("gtid_slave_pos").await?;
        if status.applier_error != 0 && !status.is_applier_running {
            self.change_note(|note| note.failure = Some((status.applier_error, applied.to_string())))?;
            self.standby.retry = Some((boot_now() + RETRY_AFTER, String::new()));
            self.give_up_source();
            return Ok(Duration::ZERO);
        }
        if self.note.failure.as_ref().is_some_and(|(_, position)| *position != applied.to_string()) {
            self.change_note(|note| note.failure = None)?;
        }
        // STOP SLAVE followed by START SLAVE discards the relay log.
        if !status.is_receiver_running || !status.received.has_reached(&self.standby.received) {
            let is_in_maintenance = self.guidance().is_some_and(|guidance| guidance.is_in_maintenance);
            self.standby.is_caught_up = false;
            ensure!(!is_in_maintenance, "replication is stopped, and starts again after the maintenance");
            self.standby.refusals += u32::from(status.receiver_error == BINLOG_UNAVAILABLE);
            self.give_up_source();
            ensure!(
                [0, BINLOG_UNAVAILABLE].contains(&status.receiver_error),
                "cannot replicate from {}: {}",
                source.address,
                status.receiver_message
            );
            return Ok(SOON);
        }
        self.standby.received.clone_from(&status.received);
        self.standby.progress.take_if(|(position, _)| *position != applied || applied.has_reached(&status.received));
        let since = self.standby.progress.get_or_insert((applied, boot_now())).1;
        self.set_stuck(!status.is_applier_running || since + STUCK_AFTER <= boot_now());
        ensure!(status.is_applier_running, "the SQL thread is stopped; run START SLAVE SQL_THREAD on this copy");
        if !status.is_connected {
            // Error 0 means that it is connecting for the first time.
            self.standby.is_caught_up &= status.receiver_error == 0;
            return self.note_unreachable(source.address, &status.receiver_message).map(|()| STEADY);
        }
        self.standby.unreachable_since = None;
        if !self.standby.is_caught_up {
            return self.catch_up(source, status).await;
        }
        self.copy_events(source).await?;
        Ok(STEADY)
    }

    /// Commits will wait until the copy has received them, but not until it has applied them.
    async fn catch_up(&mut self, source: &Source, status: &ReplicaStatus) -> Result<Duration> {
        match &self.standby.target {
            Some((target, at)) if boot_now() < *at + CAUGHT_UP_WITHIN => {
                self.standby.is_caught_up = status.received.has_reached(target);
            }
            Some(_) | None => {
                let target = self.upstream_link(source).gtids("gtid_binlog_pos").await;
                self.standby.target = Some((target.context("cannot read the primary's position")?, boot_now()));
            }
        }
        if self.standby.is_caught_up {
            self.standby.refusals = 0;
        }
        Ok(SOON)
    }

    async fn copy_events(&mut self, source: &Source) -> Result<()> {
        if self.standby.events_copied.is_some_and(|at| boot_now() < at + COPY_EVENTS_EVERY) {
            return Ok(());
        }
        self.standby.events_copied = Some(boot_now());
        let own = events::read(self.link()?).await?;
        if own.is_empty() {
            return Ok(());
        }
        // The receiver reports a primary that does not answer.
        let Ok(wanted) = events::statuses(self.upstream_link(source)).await else { return Ok(()) };
        events::align(self.link()?, &own, &wanted).await.context("cannot copy the status of the scheduled events")
    }
}
