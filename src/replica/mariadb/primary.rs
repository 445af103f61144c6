//! The passes of a primary: its health and its wait set.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;

use super::accounts::{self, Accounts};
use super::binlog::Binlog;
use super::clone::{Donor, Service};
use super::followers::Followers;
use super::promotion::take_primary_id;
use super::source::ReplicaStatus;
use super::sql::{Link, Session, literal};
use super::{Mariadb, events};
use crate::engine::replication::{Barrier, CopyId, Follower, Orders, Positions, Role, Warning};
use crate::engine::{BootTime, LogIndex};
use crate::host::clock::boot_now;
use crate::replica::disk::{SLOW, free_bytes};
use crate::replica::driver::{Resigned, SOON, STEADY, log};

/// How long the primary's disk may hang before a failover.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
/// With less space, commits wait for more instead of failing.
const FREE_BYTES_MIN: u64 = 64 << 10;
const BINLOG_GONE: &str = "a file of the binary log has just been removed";
const SURVEY_EVERY: Duration = Duration::from_secs(5);
/// An outside replica reconnects every minute by default.
const WARN_OF_OUTSIDER_FOR: Duration = Duration::from_secs(150);

/// What a primary remembers between passes.
pub(super) struct Leadership {
    server_id: u32,
    binlog: Binlog,
    followers: Followers,
    /// The revision and the member of the latest orders.
    revision: LogIndex,
    member: Option<CopyId>,
    /// Commits have been made to wait for that member.
    is_waiting: bool,
    barrier: Option<Barrier>,
    /// At the previous reading: the member's position, and the number of acknowledged commits.
    previous: (Option<u64>, u64),
    clones: Option<Service>,
    surveyed: Option<BootTime>,
    outsider_seen: Option<BootTime>,
}

/// The status variables of semi-synchronous replication.
struct SemiSync {
    is_on: bool,
    /// The connections that acknowledge.
    clients: u64,
    waiting: u64,
    acknowledged: u64,
}

impl Leadership {
    pub(super) async fn begin(link: &mut Link, server_id: u32) -> Result<Self> {
        Ok(Self {
            server_id,
            binlog: Binlog::open(link).await?,
            followers: Followers::default(),
            revision: LogIndex(0),
            member: None,
            is_waiting: false,
            barrier: None,
            previous: (None, 0),
            clones: None,
            surveyed: None,
            outsider_seen: None,
        })
    }
}

impl SemiSync {
    async fn read(link: &mut Link) -> Result<Self> {
        let rows: Vec<(String, String)> = link.all(r"SHOW GLOBAL STATUS LIKE 'Rpl\_semi\_sync\_master\_%'").await?;
        let text = |name: &str| {
            let row = rows.iter().find(|(full, _)| full.strip_prefix("Rpl_semi_sync_master_") == Some(name));
            row.map(|(_, value)| value.as_str()).with_context(|| format!("the server does not report its {name}"))
        };
        Ok(Self {
            is_on: text("status")? == "ON",
            clients: text("clients")?.parse()?,
            waiting: text("wait_sessions")?.parse()?,
            acknowledged: text("yes_tx")?.parse()?,
        })
    }
}

impl Mariadb {
    fn leadership(&mut self) -> Result<&mut Leadership> {
        self.leadership.as_mut().context("the copy has not been promoted")
    }

    pub(super) async fn primary_pass(&mut self, orders: &Orders) -> Result<Duration> {
        self.is_server_ready().await?;
        self.check_disk()?;
        let status = SemiSync::read(self.link()?).await;
        // Only this failure makes the primary unhealthy, and a hung disk has its own limit.
        if status.is_err() && !self.disk.has_hung_for(SLOW) && self.disk.check().await.is_ok() {
            self.shared.observe(|seen| seen.positions = None);
        }
        let status = status?;
        let member = orders.wait_for.first().map(|member| member.id);
        self.take_orders(orders.revision, member, &status).await?;
        if self.leadership()?.binlog.end().is_none() && !self.skip_purged_files().await? {
            self.restart_history().await?;
        }
        let acknowledger = self.record(orders, &status).await?;
        self.server()?.undo_changes(Role::Primary).await?;
        self.server()?.ensure_accounts(Accounts::of(orders, member)).await?;
        if status.clients > u64::from(acknowledger.is_some()) && self.leadership()?.is_waiting {
            self.disconnect_outsiders().await?;
        }
        // A new member is not in sync yet, so commits need not wait until it has connected.
        if acknowledger.is_some() && status.clients > 0 && self.leadership()?.barrier.is_none() {
            self.set_barrier(orders.revision).await?;
        }
        ensure!(!self.shared.details.borrow().is_stuck, "the disk is full or hangs, and no in-sync copy can take over");
        self.survey(orders).await?;
        let is_past_barrier = self.leadership()?.barrier.is_some_and(|it| acknowledger >= Some(it.position));
        Ok(if member.is_none() || is_past_barrier { STEADY } else { SOON })
    }

    /// Kills the server if it cannot write, and a standby can take over.
    fn check_disk(&mut self) -> Result<()> {
        let failure = if self.disk.has_hung_for(DISK_TIMEOUT) {
            Some(format!("the disk of the database has completed no write for {} s", DISK_TIMEOUT.as_secs()))
        } else {
            (free_bytes(&self.directory.data)? < FREE_BYTES_MIN).then(|| "the disk of the database is full".to_owned())
        };
        self.set_stuck(failure.is_some());
        if let Some(why) = failure
            && self.guidance().is_some_and(|guidance| guidance.has_standby)
        {
            self.server()?.signal(Signal::SIGKILL)?;
            self.leadership = None;
            self.shared.observe(|seen| (seen.role, seen.barrier) = (Role::Stopped, None));
            bail!(Resigned(why));
        }
        Ok(())
    }

    /// Stops waiting for a member that has been dropped (R5).
    async fn take_orders(&mut self, revision: LogIndex, member: Option<CopyId>, status: &SemiSync) -> Result<()> {
        let leadership = self.leadership()?;
        if leadership.member != member || (member.is_none() && status.is_on) {
            self.link()?.execute("SET GLOBAL rpl_semi_sync_master_enabled = OFF").await?;
            let leadership = self.leadership()?;
            (leadership.member, leadership.is_waiting, leadership.barrier) = (member, false, None);
            self.server()?.doubt_accounts();
        } else if leadership.is_waiting && !status.is_on {
            log("semi-synchronous replication was switched off outside pkgctl, and is switched on again");
            self.link()?.execute("SET GLOBAL rpl_semi_sync_master_enabled = OFF").await?;
            self.set_barrier(revision).await?;
        }
        let leadership = self.leadership()?;
        if std::mem::replace(&mut leadership.revision, revision) != revision {
            leadership.barrier = None;
        }
        let barrier = leadership.barrier;
        self.shared.observe(|seen| seen.barrier = barrier);
        Ok(())
    }

    /// Continues after files that were purged just after a rotation. Returns false if the log was reset instead.
    async fn skip_purged_files(&mut self) -> Result<bool> {
        let Some((file, number)) = self.leadership()?.binlog.first_after_gap() else { return Ok(false) };
        // `RESET MASTER TO` also begins with a later file, but no GTID precedes that.
        let earlier: Option<String> =
            self.link()?.one(&format!("SELECT BINLOG_GTID_POS({}, 4)", literal(&file))).await?;
        if earlier.context(BINLOG_GONE)?.is_empty() {
            return Ok(false);
        }
        self.leadership()?.binlog.skip_to(number);
        Ok(true)
    }

    /// After `RESET MASTER`, the old server ID would repeat GTIDs. The replicas find that they have diverged, and are cloned.
    async fn restart_history(&mut self) -> Result<()> {
        log("the binary log was reset, so every replica needs a new clone");
        let link = self.link()?;
        link.kill(Session::is_replica).await?;
        let server_id = take_primary_id(link).await?;
        self.leadership()?.server_id = server_id;
        let binlog = Binlog::open(self.link()?).await?;
        let leadership = self.leadership()?;
        (leadership.binlog, leadership.barrier) = (binlog, None);
        Ok(())
    }

    /// Reports the positions. Returns the member's, if it is connected through the account that acknowledges.
    async fn record(&mut self, orders: &Orders, status: &SemiSync) -> Result<Option<u64>> {
        let copies = self.guidance().map_or_default(|guidance| guidance.other_copies.clone());
        let leadership = self.leadership()?;
        let current = leadership.binlog.end().context(BINLOG_GONE)?;
        let mut replicas = leadership.followers.ask(&copies, &accounts::password(orders)).await;
        replicas.retain(|_, replica| replica.is_connected && replica.primary_id == leadership.server_id);
        let mut locate = |(id, replica): (&CopyId, &ReplicaStatus)| {
            let flushed = leadership.binlog.position(&replica.read_to)?;
            Some((*id, Follower { flushed, replayed: leadership.binlog.position(&replica.applied_to)? }))
        };
        let mut followers: BTreeMap<_, _> = replicas.iter().filter_map(&mut locate).collect();
        let mut acknowledger = None;
        if let Some(member) = leadership.member {
            if replicas.get(&member).is_some_and(|replica| replica.user == accounts::acknowledger(member)) {
                acknowledger = followers.get(&member).map(|follower| follower.flushed);
            }
            let previous = std::mem::replace(&mut leadership.previous, (acknowledger, status.acknowledged));
            let is_unchanged = previous == leadership.previous;
            // A replica that has received everything may have lost its acknowledgement with a connection.
            let is_silent = is_unchanged && status.waiting > 0;
            if leadership.is_waiting && (acknowledger.is_none() || is_silent) {
                followers.remove(&member);
            }
            // A replica must not be dropped because of the primary's disk.
            if is_unchanged && acknowledger.is_some_and(|flushed| flushed < current) {
                self.disk.check().await?;
            }
        }
        self.shared.observe(|seen| seen.record(Positions { current, followers, ..Positions::default() }));
        Ok(acknowledger)
    }

    /// Makes commits wait, and then reads the position (R6).
    async fn set_barrier(&mut self, revision: LogIndex) -> Result<()> {
        self.link()?.execute("SET GLOBAL rpl_semi_sync_master_enabled = ON").await?;
        let leadership = self.leadership()?;
        let barrier = Barrier { revision, position: leadership.binlog.end().context(BINLOG_GONE)? };
        (leadership.is_waiting, leadership.barrier) = (true, Some(barrier));
        self.shared.observe(|seen| seen.barrier = Some(barrier));
        Ok(())
    }

    /// The server does not tell which connections acknowledge, so all outside replicas are disconnected if one of them does.
    async fn disconnect_outsiders(&mut self) -> Result<()> {
        let member = self.leadership()?.member.map_or_default(accounts::acknowledger);
        let link = self.link()?;
        let own = link.sessions(|it| it.is_replica() && it.user == member).await?;
        if SemiSync::read(link).await?.clients > own.len() as u64
            && !link.kill(|it| it.is_replica() && it.user != member && it.user != accounts::REPLICA).await?.is_empty()
        {
            let leadership = self.leadership()?;
            (leadership.outsider_seen, leadership.surveyed) = (Some(boot_now()), None);
        }
        Ok(())
    }

    /// The work that no commit depends on.
    async fn survey(&mut self, orders: &Orders) -> Result<()> {
        let donor = Donor {
            data: self.directory.data.clone(),
            socket: self.options.socket.clone(),
            administrator_password: self.server()?.password.clone(),
            secret: accounts::password(orders),
        };
        let port = self.database.clone_port;
        let leadership = self.leadership()?;
        match &leadership.clones {
            Some(service) => drop(service.donor.replace(donor)),
            None => {
                let service =
                    Service::start(port, donor).with_context(|| format!("cannot listen on clone_port {port}"));
                leadership.clones = Some(service?);
            }
        }
        if leadership.surveyed.is_some_and(|at| boot_now() < at + SURVEY_EVERY) {
            return Ok(());
        }
        leadership.surveyed = Some(boot_now());
        let mut warnings = Vec::new();
        if leadership.outsider_seen.is_some_and(|at| boot_now() < at + WARN_OF_OUTSIDER_FOR) {
            let what =
                "an outside replica acknowledges commits, which a failover could lose, and is being disconnected";
            warnings.push(Warning::new(true, what, "set rpl_semi_sync_slave_enabled = OFF on that replica"));
        }
        let link = self.link()?;
        // The settings of its time as a replica would look like a broken replica to monitoring.
        if ReplicaStatus::read(link).await?.is_some_and(|status| !status.is_receiver_running) {
            link.execute("RESET SLAVE ALL").await?;
        }
        warnings.extend(events::unknown(&events::read(link).await?));
        self.shared.details.borrow_mut().warnings = warnings;
        self.report_kept_commits();
        Ok(())
    }
}
