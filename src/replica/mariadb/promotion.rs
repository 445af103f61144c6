//! The changes of role: a candidate applies its relay log and is promoted, and a primary is demoted.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use nix::sys::signal::Signal;
use tokio::time::{sleep, timeout};

use super::Mariadb;
use super::gtid::{Gtids, new_primary_id};
use super::primary::Leadership;
use super::source::{ReplicaStatus, STOP_LIMIT};
use super::sql::{Link, Session, error_code};
use crate::engine::replication::{Binding, Positions, Role};
use crate::replica::driver::{STEADY, log};

/// After this time, a primary whose clients' transactions have not ended is killed.
const DEMOTION_LIMIT: Duration = Duration::from_secs(10);
const LOCK_WAIT_TIMEOUT: u16 = 1205;
const POLL: Duration = Duration::from_millis(2);

impl Mariadb {
    /// Reports the binding once the copy has applied everything that it has acknowledged, and can acknowledge no more (R12).
    pub(super) async fn candidate_pass(&mut self, binding: Binding) -> Result<Duration> {
        self.give_up_source();
        // A backup or a reader may hold locks that the SQL thread needs.
        self.link()?.kill(Session::is_client).await?;
        if self.note.is_acknowledging && !self.apply_relay_log().await? {
            self.set_activity(Some("applying the relay log".to_owned()));
            return Ok(Duration::ZERO);
        }
        stop_receiver(self.link()?).await?;
        self.link()?.rows_within("STOP SLAVE SQL_THREAD", STOP_LIMIT).await?;
        self.change_note(|note| note.is_acknowledging = false)?;
        if self.shared.inputs.borrow().binding == Some(binding) {
            self.shared.observe(|seen| (seen.binding, seen.activity) = (Some(binding), None));
        }
        Ok(STEADY)
    }

    /// Returns whether the relay log has been applied.
    async fn apply_relay_log(&mut self) -> Result<bool> {
        let link = self.link()?;
        // Once both threads are stopped, starting either discards the relay log.
        if ReplicaStatus::read(link).await?.is_some_and(|it| it.is_receiver_running && !it.is_applier_running) {
            link.execute("START SLAVE SQL_THREAD").await?;
        }
        stop_receiver(link).await?;
        let status = ReplicaStatus::read(link).await?;
        let received = status.as_ref().map_or_else(Gtids::default, |status| status.received.clone());
        link.execute(&format!("DO MASTER_GTID_WAIT('{received}', 0.2)")).await?;
        let applied = link.gtids("gtid_slave_pos").await?;
        let is_intact = status.is_some() && received.has_reached(&self.standby.received);
        if is_intact && applied.has_reached(&received) {
            return Ok(true);
        }
        if is_intact && status.is_some_and(|status| status.is_applier_running) {
            return Ok(false);
        }
        // The new id makes the agent give up on this copy.
        self.forget_relay_log()?;
        self.set_activity(None);
        bail!("the replica cannot apply all commits that it has acknowledged; see `pkgctl logs`")
    }

    pub(super) async fn become_primary(&mut self) -> Result<()> {
        ensure!(!self.note.is_acknowledging, "the relay log has not been applied");
        self.change_note(|note| (note.was_primary, note.failure) = (true, None))?;
        let runs_events = self.options.is_on("event_scheduler");
        let link = self.link()?;
        let id = take_primary_id(link).await?;
        let leadership = Leadership::begin(link, id).await?;
        link.execute("SET GLOBAL read_only = OFF").await?;
        if runs_events {
            link.execute("SET GLOBAL event_scheduler = ON").await?;
        }
        self.leadership = Some(leadership);
        self.standby = Default::default();
        Ok(())
    }

    pub(super) async fn become_replica(&mut self) -> Result<()> {
        self.leadership = None;
        self.shared.details.borrow_mut().warnings.clear();
        self.shared.observe(|seen| seen.positions = Some(Positions::default()));
        let why = match timeout(DEMOTION_LIMIT, self.end_writes()).await {
            Ok(Ok(())) => {
                self.shared.observe(|seen| seen.role = Role::Replica);
                return Ok(());
            }
            Ok(Err(error)) => format!("{error:#}"),
            Err(_) => "its transactions do not end".to_owned(),
        };
        // A graceful shutdown would commit the transactions that still wait for a replica.
        log(&format!("killing the primary, because it cannot be made read-only: {why}"));
        self.end_server(Signal::SIGKILL).await
    }

    /// Commits wait for the replica until no client is left that could be told of their success.
    async fn end_writes(&mut self) -> Result<()> {
        let replica_id = self.note.replica_id;
        let link = self.link()?;
        if link.one::<String>("SELECT @@global.event_scheduler").await? == "ON" {
            link.execute("SET GLOBAL event_scheduler = OFF").await?;
        }
        // `read_only` waits for running statements.
        loop {
            link.kill(Session::is_client).await?;
            match link.execute("SET GLOBAL read_only = ON").await {
                Err(error) if error_code(&error) == Some(LOCK_WAIT_TIMEOUT) => {}
                result => break result?,
            }
        }
        link.execute(&format!("SET GLOBAL server_id = {replica_id}")).await?;
        let former = link.kill(Session::is_client).await?;
        while link.sessions(Session::is_client).await?.iter().any(|id| former.contains(id)) {
            sleep(POLL).await;
        }
        link.execute("SET GLOBAL rpl_semi_sync_master_enabled = OFF").await
    }
}

/// Begins a new history of GTIDs, and returns its server ID.
pub(super) async fn take_primary_id(link: &mut Link) -> Result<u32> {
    let id = new_primary_id()?;
    link.execute(&format!("SET GLOBAL server_id = {id}")).await?;
    // A session keeps the server ID with which it began.
    link.kill(Session::is_client).await?;
    Ok(id)
}

/// `STOP SLAVE IO_THREAD` would wait for a connection to the primary, which may be down. This closes the socket at once.
async fn stop_receiver(link: &mut Link) -> Result<()> {
    link.kill(Session::is_receiver).await.map(drop)
}
