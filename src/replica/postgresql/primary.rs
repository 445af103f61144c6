//! The passes of a primary: its health and its wait set.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::FutureExt;
use futures::future::RemoteHandle;
use nix::sys::signal::Signal;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::config::{ROLE, STANDBY_NAMES, copy_of, literal, standby_names};
use super::numbering::LaterTimelines;
use super::slots::{ReplicationSlot, SLOTS};
use super::sql::QUICK;
use super::write_monitor::{OVERWRITTEN, restore_list};
use super::{Postgresql, in_background};
use crate::engine::BootTime;
use crate::engine::replication::{Barrier, CopyId, Follower, Orders, Password, Positions};
use crate::host::clock::boot_now;
use crate::replica::disk::SLOW;
use crate::replica::driver::{Resigned, SOON, STEADY};

pub(super) const POLL: Duration = Duration::from_millis(5);
/// An open session would not notice a hung postmaster.
const POSTMASTER_CHECK_EVERY: Duration = Duration::from_secs(5);
/// A checkpoint can take as long as writing all shared buffers.
pub(super) const CHECKPOINT_LIMIT: Duration = Duration::from_secs(3600);

/// It uses functions instead of the views, which would wait for a lock on a catalog.
const STATUS: &str = "current_setting('synchronous_standby_names') AS names,
    pg_current_wal_flush_lsn() - '0/0' AS flushed, (pg_control_checkpoint()).checkpoint_lsn - '0/0' AS checkpoint,
    EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE lower(wait_event) IN ('walwrite', 'walsync')) AS is_writing,
    (SELECT json_agg(sender) FROM (SELECT application_name AS name, sync_state = 'sync' AS is_sync, flush_lsn - '0/0' AS flushed,
        replay_lsn - '0/0' AS replayed FROM pg_stat_get_wal_senders() wal, pg_stat_get_activity(wal.pid)
        ORDER BY backend_start) sender) AS senders";
/// Besides marking a position, it makes replicas answer, which releases commits that waited for a dropped one.
const BARRIER: &str = "SELECT pg_logical_emit_message(true, 'pkgctl', '') - '0/0'";

/// Changes with every attribute and privilege of the replication role that pkgctl sets. Empty if the role is missing.
pub(super) const ROLE_STATE: &str =
    "SELECT (rolcanlogin, rolreplication, rolconnlimit, rolvaliduntil, hashtext(rolpassword),
    pg_has_role(oid, 'pg_read_all_stats', 'member'), has_database_privilege(oid, 'postgres', 'connect'),
    ARRAY(SELECT has_function_privilege(pg_authid.oid, pg_proc.oid, 'execute') FROM pg_proc
        WHERE proname IN ('pg_ls_dir', 'pg_stat_file', 'pg_read_binary_file') ORDER BY pg_proc.oid))
    FROM pg_authid WHERE rolname = 'pkgctl_replication'";

#[derive(Deserialize)]
struct Status {
    names: String,
    flushed: u64,
    checkpoint: u64,
    is_writing: bool,
    slots: Vec<ReplicationSlot>,
    senders: Option<Vec<Sender>>,
}

#[derive(Deserialize)]
struct Sender {
    name: String,
    is_sync: bool,
    flushed: Option<u64>,
    replayed: Option<u64>,
}

/// What a primary remembers between passes.
#[derive(Default)]
pub(super) struct Leadership {
    /// The [`ROLE_STATE`] after the role was last restored.
    role: Option<String>,
    /// The password that the role was given then.
    password: Option<Password>,
    postmaster_checked: Option<BootTime>,
    /// The standby names that a new session was seen to have.
    names: Option<String>,
    /// The checkpointer is known to have switched waiting on for those names.
    is_waiting_on: bool,
    checkpoints: Option<RemoteHandle<Result<()>>>,
    barrier: Option<Barrier>,
    /// The flushed position, and since when a process has been waiting to write beyond it.
    writing: Option<(u64, BootTime)>,
    /// The replicas at the previous reading.
    followers: BTreeMap<CopyId, Follower>,
    /// The slots that a consumer has connected to.
    pub used_slots: Vec<String>,
    pub later_timelines: LaterTimelines,
}

impl Postgresql {
    pub(super) async fn primary_pass(&mut self, orders: &Orders) -> Result<Duration> {
        self.is_server_ready()?;
        let status = self.primary_status().await;
        self.leadership.writing = status.as_ref().ok().filter(|status| status.is_writing).map(|status| {
            self.leadership.writing.filter(|(at, _)| *at == status.flushed).unwrap_or((status.flushed, boot_now()))
        });
        self.check_writes()?;
        // Only this failure makes the primary unhealthy, and a hung disk has its own limit. Later ones do not affect clients.
        if status.is_err() && !self.disk.has_hung_for(SLOW) && self.disk.check().await.is_ok() {
            self.shared.observe(|seen| seen.positions = None);
        }
        let status = status?;
        let slowest = self.record(orders, &status).await?;
        self.report_primary_slots(&status.slots);
        self.check_later_timelines();
        let configured = self.configure(orders).await;
        let wanted = standby_names(orders);
        // `ALTER SYSTEM` lets any superuser change the names.
        let is_outdated = status.names != wanted || self.leadership.names.as_ref() != Some(&wanted);
        if is_outdated && let Err(error) = self.set_standby_names(&status.names, wanted).await {
            // A file that could not be written is the cause, and the unchanged setting only the symptom.
            return Err(configured.err().unwrap_or(error).context("cannot change the copies that commits wait for"));
        }
        self.await_checkpoints().await?;
        let known = self.leadership.barrier.filter(|barrier| barrier.revision == orders.revision);
        if self.leadership.is_waiting_on && known.is_none() {
            let position = self.server()?.execute(BARRIER, QUICK).await?.parse()?;
            self.leadership.barrier = Some(Barrier { revision: orders.revision, position });
            self.shared.observe(|seen| seen.barrier = self.leadership.barrier);
        }
        let surveyed = self.survey.take_role();
        let is_renewed = self.leadership.password != orders.password;
        if is_renewed
            || self.leadership.role.is_none()
            || surveyed.is_some_and(|role| Some(role) != self.leadership.role)
        {
            self.create_role(orders).await.context("cannot restore the replication role")?;
        }
        configured?;
        self.maintain_slots(orders, &status.slots, status.flushed).await?;
        if let Some(defect) = self.readiness.defect() {
            restore_list(&self.site.directory)?;
            ensure!(
                !defect.is_overwrite(),
                "{defect}, and no in-sync copy can take over now; to keep this data, check the files that {OVERWRITTEN} \
                 lists, halt the package, and run `pkgctl replica seed --accept-loss`"
            );
            bail!(
                "{defect}, and no in-sync copy can take over; mount its disk again, drop or rebuild the affected relation, or restore a backup"
            );
        }
        let is_settled = known.is_some_and(|barrier| slowest.is_none_or(|flushed| flushed >= barrier.position));
        Ok(if is_settled { STEADY } else { SOON })
    }

    /// Kills the server if it cannot write or has lost files, and a standby can take over.
    fn check_writes(&mut self) -> Result<()> {
        let limit = self.database.disk_timeout().duration();
        let is_hung = self.disk.has_hung_for(limit)
            || self.leadership.writing.is_some_and(|(_, since)| since + limit <= boot_now());
        self.set_stuck(is_hung);
        let failure = is_hung.then(|| self.hung_disk()).or_else(|| self.readiness.defect().map(ToString::to_string));
        if let Some(why) = failure
            && self.has_standby()
        {
            self.kill_server()?;
            self.begin_shutdown();
            self.leadership = Leadership::default();
            self.shared.observe(|seen| seen.barrier = None);
            bail!(Resigned(why));
        }
        ensure!(!is_hung, "{}, and no in-sync copy can take over", self.hung_disk());
        Ok(())
    }

    /// Reports the positions, and returns the lowest one that a member of the wait set has flushed.
    async fn record(&mut self, orders: &Orders, status: &Status) -> Result<Option<u64>> {
        let members: Vec<CopyId> = orders.wait_for.iter().map(|member| member.id).collect();
        let follower = |sender: &Sender| {
            let id = copy_of(&sender.name)?;
            let follower = Follower { flushed: sender.flushed?, replayed: sender.replayed? };
            (sender.is_sync || !members.contains(&id)).then_some((id, follower))
        };
        let followers: BTreeMap<_, _> = status.senders.iter().flatten().filter_map(follower).collect();
        let previous = std::mem::replace(&mut self.leadership.followers, followers.clone());
        let is_stalled = |id| {
            followers.get(id).is_none_or(|it| {
                it.flushed < status.flushed && previous.get(id).is_some_and(|was| was.flushed == it.flushed)
            })
        };
        // A replica must not be dropped because of the primary's disk.
        if members.iter().any(is_stalled) {
            self.disk.check().await?;
        }
        let slowest = members.iter().filter_map(|id| followers.get(id)).map(|follower| follower.flushed).min();
        let positions =
            Positions { current: status.flushed, recoverable: status.checkpoint, is_replay_idle: false, followers };
        self.shared.observe(|seen| seen.record(positions));
        Ok(slowest)
    }

    async fn primary_status(&mut self) -> Result<Status> {
        if self.leadership.postmaster_checked.is_none_or(|at| at + POSTMASTER_CHECK_EVERY <= boot_now()) {
            self.server()?.check_postmaster().await?;
            self.leadership.postmaster_checked = Some(boot_now());
        }
        self.server()?.query(&format!("SELECT {SLOTS}, {STATUS}")).await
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
            server.signal(Signal::SIGHUP)?;
            // The postmaster signals all processes before it forks a session that has the new value.
            let confirm = async {
                while server.new_link()?.execute(&format!("SHOW {STANDBY_NAMES}"), QUICK).await? != wanted {
                    sleep(POLL).await;
                }
                server.execute(BARRIER, QUICK).await
            };
            let Ok(confirmed) = timeout(QUICK, confirm).await else {
                bail!("the server does not apply {STANDBY_NAMES}; see `pkgctl logs`");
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
            let mut link = self.server()?.new_link()?;
            let run = async move { link.execute("CHECKPOINT;\nCHECKPOINT", CHECKPOINT_LIMIT).await.map(drop) };
            self.leadership.checkpoints = Some(in_background(run));
            return Ok(());
        };
        if let Some(result) = checkpoints.now_or_never() {
            (self.leadership.checkpoints, self.leadership.is_waiting_on) = (None, result.is_ok());
            result?;
        }
        Ok(())
    }

    /// The functions are those that `pg_rewind` calls. The statistics show a replica without SQL its own position.
    async fn create_role(&mut self, orders: &Orders) -> Result<()> {
        let password = literal(orders.password.as_ref().map_or("", |password| &password.0));
        let sql = format!(
            "SELECT 'CREATE ROLE {ROLE}' WHERE to_regrole('{ROLE}') IS NULL \\gexec
             ALTER ROLE {ROLE} LOGIN REPLICATION PASSWORD E{password} VALID UNTIL 'infinity' CONNECTION LIMIT -1;
             GRANT pg_read_all_stats TO {ROLE};
             GRANT CONNECT ON DATABASE postgres TO {ROLE};
             GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean),
                 pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean) TO {ROLE}"
        );
        self.leadership.role = None;
        self.server()?.execute(&sql, QUICK).await?;
        self.leadership.role = Some(self.server()?.execute(ROLE_STATE, QUICK).await?);
        self.leadership.password.clone_from(&orders.password);
        // A survey in progress may have read the previous state.
        self.survey.repeat();
        Ok(())
    }
}
