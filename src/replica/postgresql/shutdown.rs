//! Stops the server without waiting for third parties.
//!
//! A fast shutdown locks clients out, and then waits for every WAL receiver and for the archiver.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::time::{sleep, timeout};

use super::Postgresql;
use super::config::ROLE;
use super::primary::{CHECKPOINT_LIMIT, Leadership, POLL};
use super::process::Server;
use super::sql::{Link, QUICK};
use super::wal::{Control, ControlState};
use crate::engine::replication::{Positions, Role};
use crate::host::clock::boot_now;
use crate::host::procfs;
use crate::replica::controller::{STEADY, log};

/// How long WAL receivers may take to confirm.
pub(super) const RECEIVERS_GRACE: Duration = Duration::from_millis(500);
/// How long the archiver may continue after the shutdown checkpoint. Its remaining files are archived later.
pub(super) const ARCHIVER_GRACE: Duration = Duration::from_secs(5);
/// How long sessions may take to end while a standby waits.
const SESSIONS_GRACE: Duration = Duration::from_secs(10);

impl Postgresql {
    /// Returns once the primary accepts no writes and its replicas have its WAL. The archiver may still run.
    pub(super) async fn stop_primary(&mut self) -> Result<()> {
        self.leadership = Leadership::default();
        let limit = self.database.disk_timeout().duration();
        // A hung server would ignore the request to stop.
        self.server()?.check_postmaster().await?;
        // The preparation only shortens the downtime, so its result is ignored.
        let mut preparation = Box::pin(prepare(self.server()?.new_link()?));
        while timeout(STEADY, &mut preparation).await.is_err() && !self.disk.has_hung_for(limit) {}
        drop(preparation);
        self.begin_shutdown();
        let has_standby = self.guidance().is_some_and(|it| it.has_standby);
        let began = boot_now();
        let mut stopped_at = None;
        while self.server()?.is_running() {
            let (state, now) = (Control::read(&self.site.directory.data)?.state, boot_now());
            if self.disk.has_hung_for(limit)
                || (has_standby && state == ControlState::Primary && began + SESSIONS_GRACE <= now)
            {
                log("killing the server, whose shutdown makes no progress");
                self.server()?.kill();
                return Ok(());
            }
            if state == ControlState::StoppedPrimary {
                if *stopped_at.get_or_insert(now) + RECEIVERS_GRACE <= now || self.server()?.senders(true).is_empty() {
                    break;
                }
            } else if began + RECEIVERS_GRACE <= now {
                self.server()?.senders(false).into_iter().for_each(|sender| _ = kill(sender, Signal::SIGTERM));
            }
            sleep(POLL).await;
        }
        // From here on, even a start by hand cannot make it a second primary.
        self.site.directory.mark_as_standby()
    }

    pub(super) fn begin_shutdown(&mut self) {
        self.readable_until.set(None);
        self.shared.observe(|seen| {
            (seen.role, seen.following, seen.positions) = (Role::Stopped, None, Some(Positions::default()));
        });
        if let Some(server) = &mut self.server {
            server.request_stop();
        }
    }

    /// A fast shutdown. Processes that remain `grace` after its checkpoint are killed.
    pub(super) async fn shut_down(&mut self, grace: Duration) -> Result<()> {
        self.begin_shutdown();
        self.await_exit(grace).await
    }

    pub(super) async fn await_exit(&mut self, grace: Duration) -> Result<()> {
        let Some(server) = &mut self.server else { return Ok(()) };
        server.request_stop();
        let mut stopped_at = None;
        while timeout(STEADY, server.exited()).await.is_err() {
            let state = Control::read(&self.site.directory.data)?.state;
            server.senders(false).into_iter().for_each(|sender| _ = kill(sender, Signal::SIGTERM));
            if matches!(state, ControlState::StoppedPrimary | ControlState::StoppedReplica)
                && *stopped_at.get_or_insert(boot_now()) + grace <= boot_now()
            {
                server.kill();
            }
        }
        // Killed processes take a moment to release the shared memory.
        let released = async {
            while self.site.directory.is_in_use() {
                sleep(POLL).await;
            }
        };
        let _ = timeout(QUICK, released).await;
        self.server = None;
        Ok(())
    }
}

/// Does the slow part of a shutdown while clients are still served.
async fn prepare(mut link: Link) -> Result<()> {
    link.execute("CHECKPOINT", CHECKPOINT_LIMIT).await?;
    let position = link.execute("SELECT pg_current_wal_flush_lsn()", QUICK).await?;
    let silent =
        format!("FROM pg_stat_replication WHERE usename = '{ROLE}' AND NOT coalesce(flush_lsn >= '{position}', false)");
    let deadline = boot_now() + RECEIVERS_GRACE;
    while link.execute(&format!("SELECT count(*) {silent}"), QUICK).await? != "0" {
        if deadline <= boot_now() {
            return link.execute(&format!("SELECT pg_terminate_backend(pid) {silent}"), QUICK).await.map(drop);
        }
        sleep(POLL).await;
    }
    Ok(())
}

impl Server {
    /// Kills every process. One that waits for a disk exits later, but never runs again.
    pub(super) fn kill(&mut self) {
        // A stopped postmaster forks nothing, and keeps the process IDs of its children from being reused.
        let _ = self.signal(Signal::SIGSTOP);
        for child in self.children() {
            // Each child leads a process group, which includes its archive command.
            let _ = killpg(child, Signal::SIGKILL).or_else(|_| kill(child, Signal::SIGKILL));
        }
        let _ = self.signal(Signal::SIGKILL);
        self.request_stop();
    }

    fn children(&self) -> Vec<Pid> {
        let Ok(postmaster) = self.pid() else { return Vec::new() };
        procfs::pids().into_iter().filter(|pid| procfs::stat(*pid).is_some_and(|it| it.parent == postmaster)).collect()
    }

    /// The WAL senders of pkgctl's replicas, or all others. During a shutdown, only their process titles identify them.
    fn senders(&self, of_replicas: bool) -> Vec<Pid> {
        let is_selected = |pid: &Pid| {
            let title = procfs::arguments(*pid).join(" ");
            title.split_once(": walsender ").is_some_and(|(_, user)| user.starts_with(ROLE) == of_replicas)
        };
        self.children().into_iter().filter(is_selected).collect()
    }
}
