//! The driver for DRBD 8.4. Rule numbers refer to docs/internals/replication.md.
//!
//! A primary that loses its peer freezes I/O. No fence-peer handler is configured, so only `resume-io` ends that, and
//! the driver runs it only while the wait set is empty (R5).
//!
//! - A takeover runs `disconnect --force`, verifies the disk's state, and promotes. An orderly disconnect would outdate
//!   the candidate and let the former primary continue. A switchover keeps the connection.
//! - A new controller that finds a frozen primary detaches the disk before it resumes I/O, so that the pending writes
//!   fail.
//! - When the secondary stops gracefully, the primary continues without a freeze. The secondary is then `Outdated` on
//!   disk, which prevents its promotion (R2).
//! - A failed disk is attached again only if its copy is not in sync.
//! - A secondary connects only while a primary is running, so DRBD never chooses the direction of a resynchronization.
//! - A failover causes no split-brain, so one proves writes outside pkgctl. Only an operator's rebuild discards them (R16).
//! - A copy is admitted when the primary sees protocol C and `UpToDate/UpToDate` after the `Join` (R6).

mod config;
mod status;

use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::process::Command;
use tokio::time::sleep;

use self::status::{Disk, Link, Status};
use super::driver::{Driver, Fatal, SOON, STEADY, log};
use super::server::Shared;
use super::tool;
use crate::engine::replication::{Barrier, Content, CopyId, Follower, Orders, Positions, Role, SyncState};
use crate::engine::{BootTime, LogIndex};
use crate::host::clock::boot_now;
use crate::package::kind::DrbdResource;
use crate::package::kind::drbd::DRBDADM;

const PROC_DRBD: &str = "/proc/drbd";
const FENCING: &str = "resource-and-stonith";
const COMMAND_WITHIN: Duration = Duration::from_secs(60);
const CONFIG_EVERY: Duration = Duration::from_secs(10);
/// The pause between two attempts to attach or connect.
const RETRY: Duration = Duration::from_secs(1);
/// A peer that has refused this many connections has diverged.
const REFUSALS_MAX: u32 = 3;
/// DRBD's metadata marks a replaced or outdated disk itself, so a usable copy needs no id of its own (R2).
const USABLE: CopyId = CopyId(1);

pub(super) struct Drbd {
    drbd: DrbdResource,
    shared: Rc<Shared>,
    /// The last verdict on the configuration, and when it expires.
    config: Option<(Result<(), String>, BootTime)>,
    /// The log knows this copy. Until then, a device that is in use is left alone.
    is_known: bool,
    /// The disk was detached on purpose, so it has missed no write.
    may_attach: bool,
    /// An operator's seed permits the promotion of this state, which is otherwise unusable.
    seeded: Option<Disk>,
    /// Connections attempted since the last success.
    attempts: u32,
    retry_at: BootTime,
    rebuilt: LogIndex,
    had_wait_set: bool,
}

impl Drbd {
    pub(super) fn new(drbd: DrbdResource, shared: Rc<Shared>) -> Self {
        shared.observe(|seen| seen.positions = Some(Positions::default()));
        Self {
            drbd,
            shared,
            config: None,
            is_known: false,
            may_attach: false,
            seeded: None,
            attempts: 0,
            retry_at: boot_now(),
            rebuilt: LogIndex(0),
            had_wait_set: false,
        }
    }

    async fn drbdadm(&self, arguments: &[&str]) -> Result<String> {
        tool::run(Command::new(DRBDADM).args(arguments).arg(&self.drbd.resource), COMMAND_WITHIN).await?.output()
    }

    fn status(&self) -> Result<Option<Status>> {
        Status::parse(&fs::read_to_string(PROC_DRBD).context(PROC_DRBD)?, self.drbd.minor)
    }

    fn status_if_up(&self) -> Result<Status> {
        Ok(self.status()?.ok_or_else(|| {
            Fatal(format!("DRBD device {} is no longer configured, possibly after `drbdadm down`", self.drbd.device()))
        })?)
    }

    async fn verify_config(&mut self) -> Result<()> {
        let verdict = match self.config.clone().filter(|(_, until)| boot_now() < *until) {
            Some((verdict, _)) => verdict,
            None => {
                let verdict = self.inspect_config().await.map_err(|error| format!("{error:#}"));
                self.config = Some((verdict.clone(), boot_now() + if verdict.is_ok() { CONFIG_EVERY } else { RETRY }));
                verdict
            }
        };
        verdict.map_err(anyhow::Error::msg)
    }

    async fn inspect_config(&self) -> Result<()> {
        if !Path::new(PROC_DRBD).exists() {
            tool::run(Command::new("modprobe").arg("drbd"), COMMAND_WITHIN).await?.output()?;
        }
        self.status()?;
        let up = self.drbdadm(&["up", "-d"]).await?;
        let handler = self.drbdadm(&["fence-peer", "-d"]).await?;
        let remedies = config::remedies(&self.drbd, &up, &handler);
        let resource = &self.drbd.resource;
        ensure!(remedies.is_empty(), "DRBD resource {resource} is not safe to promote; {}", remedies.join(", "));
        // The device may have been brought up before the configuration was corrected.
        let was_safe = matches!(self.config, Some((Ok(()), _)));
        if !was_safe && self.status()?.is_some_and(|status| status.disk != Disk::Absent) {
            self.set_fencing(FENCING).await?;
        }
        Ok(())
    }

    async fn set_fencing(&self, policy: &str) -> Result<()> {
        let arguments = ["disk-options".to_owned(), self.drbd.minor.to_string(), format!("--fencing={policy}")];
        tool::run(Command::new("drbdsetup").args(arguments), COMMAND_WITHIN).await?.output().map(drop)
    }

    fn is_retry_due(&mut self) -> bool {
        let is_due = self.retry_at <= boot_now();
        self.retry_at = if is_due { boot_now() + RETRY } else { self.retry_at };
        is_due
    }

    /// Attaches the disk without connecting. Two secondaries would choose the direction of a resynchronization themselves.
    async fn attach(&mut self) -> Result<()> {
        self.may_attach = true;
        self.drbdadm(&["down"]).await?;
        self.drbdadm(&["new-resource"]).await?;
        self.drbdadm(&["new-minor"]).await?;
        if let Err(error) = self.drbdadm(&["attach"]).await {
            self.shared.observe(|seen| (seen.role, seen.content) = (Role::Stopped, Content::Damaged));
            sleep(RETRY).await;
            bail!("{error:#}; if the disk is new, run `drbdadm create-md {}`", self.drbd.resource);
        }
        Ok(())
    }

    async fn disconnect(&self) -> Result<Status> {
        // An orderly disconnect would outdate the secondary, and let a former primary continue.
        if self.status_if_up()?.link != Link::StandAlone {
            self.drbdadm(&["disconnect", "--force"]).await?;
        }
        self.status_if_up()
    }

    /// One step towards being a secondary; returns whether the device is one. Frozen writes were never acknowledged, and fail.
    async fn release(&mut self) -> Result<bool> {
        let Some(status) = self.status()?.filter(|it| it.is_primary || it.is_suspended) else { return Ok(true) };
        if status.is_suspended {
            if self.disconnect().await?.disk != Disk::Absent {
                self.may_attach = true;
                self.drbdadm(&["detach", "--force"]).await?;
            }
            self.drbdadm(&["resume-io"]).await?;
            log("discarded the frozen writes of the former primary");
        }
        let is_released = self.drbdadm(&["secondary"]).await.is_ok();
        let activity = (!is_released).then(|| format!("waiting for {} to be closed", self.drbd.device()));
        self.shared.observe(|seen| seen.activity = activity);
        Ok(is_released)
    }

    fn content(&self, disk: Disk) -> Content {
        match disk {
            Disk::Absent => Content::Damaged,
            Disk::Inconsistent if self.seeded != Some(disk) => Content::Empty,
            Disk::Outdated if self.seeded != Some(disk) => Content::Data { dataset: 0, id: None },
            _ => Content::Data { dataset: 0, id: Some(USABLE) },
        }
    }

    /// R11. New metadata makes DRBD copy everything, even over unrelated data.
    async fn rebuild(&mut self, orders: &Orders) -> Result<()> {
        let is_due = |index| index > self.rebuilt && orders.upstream.is_some();
        let Some(rebuild) = orders.rebuild.filter(|rebuild| is_due(rebuild.index)) else { return Ok(()) };
        if rebuild.replace {
            self.shared.observe(|seen| seen.following = None);
            self.may_attach = true;
            self.drbdadm(&["down"]).await?;
            self.drbdadm(&["create-md", "--force"]).await?;
        }
        (self.rebuilt, self.attempts) = (rebuild.index, 0);
        self.shared.observe(|seen| seen.rebuilt = rebuild.index);
        Ok(())
    }

    /// Whether DRBD would resolve a split-brain against this copy. A bitmap UUID shows that it was a primary without its peer.
    async fn would_discard_writes(&self, status: &Status) -> Result<bool> {
        if status.disk == Disk::Inconsistent || !self.drbdadm(&["connect", "-d"]).await?.contains("discard-secondary") {
            return Ok(false);
        }
        let identifiers = self.drbdadm(&["get-gi"]).await?;
        let bitmap = identifiers.split(':').nth(1).and_then(|uuid| u64::from_str_radix(uuid, 16).ok());
        // The lowest bit is a flag.
        Ok(bitmap.context("`drbdadm get-gi` prints no bitmap UUID")? > 1)
    }

    async fn follow(&mut self, status: &Status) -> Result<()> {
        if status.is_peer_primary {
            self.attempts = 0;
        }
        if status.link == Link::StandAlone && self.is_retry_due() {
            self.attempts += 1;
            if !self.would_discard_writes(status).await? {
                self.drbdadm(&["connect"]).await?;
            }
        }
        let [package, node] = ["PKG_NAME", "PKG_NODE"].map(|name| std::env::var(name).unwrap_or_default());
        ensure!(
            self.attempts <= REFUSALS_MAX,
            "DRBD cannot connect (see dmesg). After a split-brain, this copy has writes that were made outside pkgctl. To \
             adopt it and overwrite the other, run `pkgctl halt {package}` and `pkgctl replica seed {package} --from {node} \
             --accept-loss`; to overwrite it, run `pkgctl replica rebuild {package} --node {node}`"
        );
        Ok(())
    }
}

impl Driver for Drbd {
    async fn replicate(&mut self, orders: &Orders) -> Result<Duration> {
        self.is_known = orders.state.is_some();
        // Comes before the configuration, because the keeper cannot unmount a frozen device.
        if self.is_known && Path::new(PROC_DRBD).exists() && !self.release().await? {
            return Ok(STEADY);
        }
        if let Err(error) = self.verify_config().await {
            self.shared.observe(|seen| (seen.role, seen.following) = (Role::Stopped, None));
            return Err(error);
        }
        self.rebuild(orders).await?;
        let is_in_sync = orders.state == Some(SyncState::InSync);
        let status = match self.status()? {
            // The primary has continued without a failed disk, which does not know that it is outdated.
            Some(status) if status.disk != Disk::Absent || status.is_primary || (is_in_sync && !self.may_attach) => {
                status
            }
            Some(_) | None => return self.attach().await.map(|()| SOON),
        };
        self.may_attach = false;
        if !is_in_sync {
            self.seeded = None;
        } else if orders.initialize || (orders.dataset.is_none() && status.disk == Disk::Outdated) {
            self.seeded = Some(status.disk);
        }
        let is_following = status.link == Link::Mirroring && status.is_peer_primary;
        self.shared.observe(|seen| {
            seen.role = if status.is_primary || status.disk == Disk::Absent { Role::Stopped } else { Role::Replica };
            seen.content = self.content(status.disk);
            seen.following = if is_following { orders.upstream.as_ref().map(|upstream| upstream.claim) } else { None };
            seen.activity = status.resynchronized.map(|percentage| format!("resynchronizing: {percentage}%"));
            seen.positions = Some(Positions::default());
        });
        ensure!(
            status.disk != Disk::Absent,
            "DRBD has detached the disk (see dmesg); repair the disk, then run `drbdadm attach {}`",
            self.drbd.resource
        );
        ensure!(
            !status.is_primary,
            "{} was promoted outside pkgctl; run `drbdadm secondary {}`",
            self.drbd.device(),
            self.drbd.resource
        );
        if orders.upstream.is_some() {
            self.follow(&status).await?;
        }
        Ok(STEADY)
    }

    async fn promote(&mut self, _orders: &Orders) -> Result<()> {
        let status = self.status_if_up()?;
        let is_switchover = status.link == Link::Mirroring && !status.is_peer_primary;
        if !is_switchover || self.drbdadm(&["primary"]).await.is_err() {
            // The former owner's writes freeze from here on, and the disk's state can no longer change.
            let disk = self.disconnect().await?.disk;
            ensure!(self.content(disk).id().is_some(), "the DRBD disk state is {disk:?}");
            // The claim has fenced the peer. `--force` would start a new data generation, which looks like a split-brain.
            self.set_fencing("dont-care").await?;
            self.drbdadm(if self.seeded == Some(disk) { &["primary", "--force"] } else { &["primary"] }).await?;
        }
        self.set_fencing(FENCING).await?;
        (self.seeded, self.had_wait_set, self.retry_at) = (None, false, boot_now());
        Ok(())
    }

    async fn lead(&mut self, orders: &Orders) -> Result<Duration> {
        let has_wait_set = !orders.wait_for.is_empty();
        // DRBD would wait for a dead peer until its own timeout.
        let status = if self.had_wait_set && !has_wait_set { self.disconnect().await? } else { self.status_if_up()? };
        self.had_wait_set = has_wait_set;
        if !status.is_primary || status.disk != Disk::UpToDate {
            bail!(Fatal(format!("{} is no longer a primary with a working disk; see dmesg", self.drbd.device())));
        }
        if status.is_suspended && !has_wait_set {
            self.drbdadm(&["resume-io"]).await?;
            log("resumed I/O without the peer");
        }
        let config = self.verify_config().await;
        let is_mirroring = status.link == Link::Mirroring && !status.is_suspended && config.is_ok();
        let mirrored = if is_mirroring { orders.wait_for.as_slice() } else { &[] };
        let followers = mirrored.iter().map(|member| (member.id, Follower::default()));
        self.shared.observe(|seen| {
            seen.record(Positions { followers: followers.collect(), ..Positions::default() });
            seen.barrier = Some(Barrier { revision: orders.revision, position: 0 });
        });
        config?;
        if status.link == Link::StandAlone && self.is_retry_due() {
            self.drbdadm(&["connect"]).await?;
        }
        Ok(STEADY)
    }

    async fn demote(&mut self) -> Result<()> {
        while !self.release().await? {
            sleep(STEADY).await;
        }
        Ok(())
    }

    async fn stop(&mut self) -> Result<()> {
        if self.is_known && Path::new(PROC_DRBD).exists() {
            self.demote().await?;
            self.drbdadm(&["down"]).await?;
        }
        Ok(())
    }

    async fn reload(&mut self) -> Result<()> {
        self.config = None;
        self.verify_config().await?;
        // `adjust` also connects, which only a copy that is already connecting may do.
        if self.status_if_up()?.link != Link::StandAlone {
            self.drbdadm(&["adjust"]).await?;
        }
        Ok(())
    }
}
