//! Promotion, and the wait set of a primary.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::FutureExt;
use futures::future::RemoteHandle;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::Postgresql;
use super::config::{ROLE, STANDBY_NAMES, application_name, literal, standby_names};
use super::process::Start;
use super::sql::QUICK;
use crate::engine::BootTime;
use crate::engine::replication::{Barrier, Follower, Member, Orders, Positions};
use crate::host::clock::boot_now;
use crate::replica::controller::{SOON, STEADY, log};

const PROMOTION_POLL: Duration = Duration::from_millis(5);
/// An open session would not notice a hung postmaster.
const POSTMASTER_CHECK_EVERY: Duration = Duration::from_secs(5);
/// A checkpoint can take as long as writing all shared buffers.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(3600);
/// How long a shutdown waits for replicas to show that they are alive.
const REPLICAS_ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// A reader that conflicts with replay would delay the promotion. Clients that connect afterwards are left alone.
const END_READERS: &str = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND pg_is_in_recovery()";
const STATUS: &str = "SELECT current_setting('synchronous_standby_names') AS names,
    pg_current_wal_flush_lsn() - '0/0' AS flushed, (pg_control_checkpoint()).checkpoint_lsn - '0/0' AS checkpoint,
    (SELECT json_agg(sender) FROM (SELECT application_name AS name, flush_lsn - '0/0' AS flushed,
        replay_lsn - '0/0' AS replayed FROM pg_stat_replication WHERE sync_state = 'sync') sender) AS senders";
/// Besides marking a position, it makes replicas answer, which releases commits that waited for a dropped one.
const BARRIER: &str = "SELECT pg_logical_emit_message(true, 'pkgctl', '') - '0/0'";

#[derive(Deserialize)]
struct Status {
    names: String,
    flushed: u64,
    checkpoint: u64,
    senders: Option<Vec<Sender>>,
}

#[derive(Deserialize)]
struct Sender {
    name: String,
    flushed: Option<u64>,
    replayed: Option<u64>,
}

/// What a primary remembers between passes.
#[derive(Default)]
pub(super) struct Leadership {
    has_role: bool,
    postmaster_checked: Option<BootTime>,
    /// The standby names that a new session was seen to have.
    names: Option<String>,
    /// The checkpointer is known to have switched waiting on for those names.
    is_waiting_on: bool,
    checkpoints: Option<RemoteHandle<Result<()>>>,
    barrier: Option<Barrier>,
}

impl Postgresql {
    pub(super) async fn become_primary(&mut self, orders: &Orders) -> Result<()> {
        (self.leadership, self.standby) = Default::default();
        self.directory.set_promoted_by_hand(false)?;
        let server = self.server()?;
        server.execute(&format!("{END_READERS};\nSELECT pg_promote(false)"), QUICK).await?;
        while server.execute(&format!("{END_READERS};\nSELECT pg_is_in_recovery()"), QUICK).await?.ends_with('t') {
            sleep(PROMOTION_POLL).await;
        }
        // Otherwise each primary would pass the old limits on to its successor for ever.
        if server.has_raised_limits {
            log("restarting the primary with the configured limits (such as max_connections), which are lower than \
                 the previous primary's");
            server.stop().await?;
            self.start_server(orders, Start::Primary).await?;
            while !self.is_server_ready()? {
                sleep(PROMOTION_POLL).await;
            }
        }
        Ok(())
    }

    pub(super) async fn primary_pass(&mut self, orders: &Orders) -> Result<Duration> {
        self.is_server_ready()?;
        // Only a failure here makes the primary unhealthy. The later ones affect replication, but not clients.
        let status = self.primary_status().await.inspect_err(|_| self.shared.observe(|seen| seen.positions = None))?;
        let senders = status.senders.unwrap_or_default();
        let follower = |member: &Member| {
            let sender = senders.iter().find(|it| it.name == application_name(member.node.as_str(), member.id))?;
            Some((member.id, Follower { flushed: sender.flushed?, replayed: sender.replayed? }))
        };
        let followers: BTreeMap<_, _> = orders.wait_for.iter().filter_map(follower).collect();
        let slowest = followers.values().map(|follower| follower.flushed).min();
        let positions =
            Positions { current: status.flushed, recoverable: status.checkpoint, is_replay_idle: false, followers };
        self.shared.observe(|seen| seen.record(positions));

        let wanted = standby_names(orders);
        // `ALTER SYSTEM` lets any superuser change the names.
        if status.names != wanted || self.leadership.names.as_ref() != Some(&wanted) {
            self.set_standby_names(&status.names, wanted).await?;
        }
        self.await_checkpoints().await?;
        let known = self.leadership.barrier.filter(|barrier| barrier.revision == orders.revision);
        if self.leadership.is_waiting_on && known.is_none() {
            let position = self.server()?.execute(BARRIER, QUICK).await?.parse()?;
            self.leadership.barrier = Some(Barrier { revision: orders.revision, position });
            self.shared.observe(|seen| seen.barrier = self.leadership.barrier);
        }
        self.server()?.admit_peers(orders)?;
        if !self.leadership.has_role {
            self.create_role(orders).await?;
        }
        let is_settled = known.is_some_and(|barrier| slowest.is_none_or(|flushed| flushed >= barrier.position));
        Ok(if is_settled { STEADY } else { SOON })
    }

    async fn primary_status(&mut self) -> Result<Status> {
        if self.leadership.postmaster_checked.is_none_or(|at| at + POSTMASTER_CHECK_EVERY <= boot_now()) {
            self.server()?.check_postmaster().await?;
            self.leadership.postmaster_checked = Some(boot_now());
        }
        self.server()?.query(STATUS).await
    }

    async fn set_standby_names(&mut self, actual: &str, wanted: String) -> Result<()> {
        let previous = self.leadership.names.take();
        self.leadership.barrier = None;
        self.shared.observe(|seen| seen.barrier = None);
        if previous.as_deref() != Some(actual) || actual.is_empty() {
            (self.leadership.is_waiting_on, self.leadership.checkpoints) = (false, None);
        }
        let server = self.server()?;
        if actual != wanted {
            server.alter(&[(STANDBY_NAMES, wanted.clone())].into()).await?;
            // The postmaster signals all processes before it forks a session that has the new value.
            let confirm = async {
                while server.connect().await?.run(&format!("SHOW {STANDBY_NAMES}"), QUICK).await?.1 != wanted {
                    sleep(PROMOTION_POLL).await;
                }
                server.execute(BARRIER, QUICK).await
            };
            let Ok(confirmed) = timeout(QUICK, confirm).await else {
                bail!("the server does not apply {STANDBY_NAMES}; check its configuration files for errors");
            };
            confirmed?;
        }
        self.leadership.names = Some(wanted);
        Ok(())
    }

    /// Commits wait only once the checkpointer has seen a non-empty list (R6a), and the first checkpoint may have begun
    /// before that. The checkpoints also make a new timeline visible to `pg_rewind`. They run beside the passes.
    async fn await_checkpoints(&mut self) -> Result<()> {
        if self.leadership.is_waiting_on {
            return Ok(());
        }
        let Some(checkpoints) = &mut self.leadership.checkpoints else {
            let session = self.server()?.connect().await?;
            let run = async move { session.run("CHECKPOINT;\nCHECKPOINT", CHECKPOINT_LIMIT).await.map(drop) };
            let (task, handle) = run.remote_handle();
            tokio::task::spawn_local(task);
            self.leadership.checkpoints = Some(handle);
            return Ok(());
        };
        if let Some(result) = checkpoints.now_or_never() {
            (self.leadership.checkpoints, self.leadership.is_waiting_on) = (None, result.is_ok());
            result?;
        }
        Ok(())
    }

    /// The functions are those that `pg_rewind` calls.
    async fn create_role(&mut self, orders: &Orders) -> Result<()> {
        let password = literal(orders.password.as_ref().map_or("", |password| &password.0));
        let sql = format!(
            "SELECT 'CREATE ROLE {ROLE}' WHERE to_regrole('{ROLE}') IS NULL \\gexec
             ALTER ROLE {ROLE} LOGIN REPLICATION PASSWORD E{password};
             GRANT CONNECT ON DATABASE postgres TO {ROLE};
             GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean),
                 pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO {ROLE}"
        );
        self.server()?.execute(&sql, QUICK).await?;
        self.leadership.has_role = true;
        Ok(())
    }

    /// Does the slow part of a shutdown while clients are still served.
    pub(super) async fn prepare_shutdown(&mut self) -> Result<()> {
        self.leadership = Leadership::default();
        let server = self.server()?;
        server.execute("CHECKPOINT", CHECKPOINT_LIMIT).await?;
        // A fast shutdown waits for every connected replica, also for a silent one.
        let position = server.execute("SELECT pg_current_wal_flush_lsn()", QUICK).await?;
        let silent = format!(
            "FROM pg_stat_replication WHERE usename = '{ROLE}' AND NOT coalesce(flush_lsn >= '{position}', false)"
        );
        let answered = async {
            while server.execute(&format!("SELECT count(*) {silent}"), QUICK).await? != "0" {
                sleep(PROMOTION_POLL).await;
            }
            Ok(())
        };
        match timeout(REPLICAS_ANSWER_WITHIN, answered).await {
            Ok(result) => result,
            Err(_) => server.execute(&format!("SELECT pg_terminate_backend(pid) {silent}"), QUICK).await.map(drop),
        }
    }
}
