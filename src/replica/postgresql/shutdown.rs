//! Stops the server without waiting for third parties.
//!
//! A fast shutdown locks clients out, and then waits for every WAL receiver and for the archiver.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::config::ROLE;
use super::divergence::LastSeen;
use super::handover::{self, Receivers};
use super::installation::TOOL_LIMIT;
use super::primary::{Leadership, POLL};
use super::process::Server;
use super::readiness::find_running_defect;
use super::sql::QUICK;
use super::wal::{Control, ControlState};
use super::{Postgresql, relocation};
use crate::engine::replication::{Positions, Role, StopPlan, WalEnd};
use crate::host::clock::boot_now;
use crate::host::procfs;
use crate::replica::disk::SLOW;
use crate::replica::driver::{STEADY, log};

/// How long WAL receivers may take to confirm.
pub(super) const RECEIVERS_GRACE: Duration = Duration::from_millis(500);
/// How long the archiver may continue after the shutdown checkpoint. Its running command is left to finish, and its remaining
/// files are archived later.
pub(super) const ARCHIVER_GRACE: Duration = Duration::from_secs(5);
/// How long sessions may take to end after a failure. A kill loses the commits that are still in the WAL buffers.
const SESSIONS_GRACE: Duration = Duration::from_secs(10);

impl Postgresql {
    /// Returns once the primary accepts no writes and its replicas have its WAL. The archiver may still run.
    pub(super) async fn stop_primary(&mut self) -> Result<()> {
        self.leadership = Leadership::default();
        let limit = self.database.disk_timeout().duration();
        if self.stop_plan().catch_up.0 > 0 && self.disk.check().await.is_ok() {
            self.note_last_seen(LastSeen::Stopping);
        }
        // A hung server would ignore the request to stop.
        self.server()?.check_postmaster().await?;
        let mut preparation = Box::pin(handover::prepare(self.server()?.new_link()?, self.shared.clone()));
        // A failed preparation loses nothing, because the successor needs the final position.
        let receivers = loop {
            match timeout(STEADY, &mut preparation).await {
                Ok(prepared) => break prepared.unwrap_or_default(),
                Err(_) if self.disk.has_hung_for(limit) => break Receivers::default(),
                Err(_) => {}
            }
        };
        drop(preparation);
        self.begin_shutdown();
        let has_standby = self.has_standby();
        let sessions_grace = self.stop_plan().catch_up.duration().max(SESSIONS_GRACE);
        let began = boot_now();
        let mut stopped_at = None;
        while self.server()?.is_running() {
            let state = Control::read(&self.site.directory.data)?.state;
            let now = boot_now();
            if self.disk.has_hung_for(limit)
                || (has_standby && state == ControlState::Primary && began + sessions_grace <= now)
            {
                log("killing the server, whose shutdown makes no progress");
                self.kill_server()?;
                return Ok(());
            }
            let mut awaited = self.server()?.senders(true);
            let released: Vec<Pid> = awaited.extract_if(.., |sender| receivers.released.contains(sender)).collect();
            if state == ControlState::StoppedPrimary {
                let since = *stopped_at.get_or_insert(now);
                let is_done = awaited.is_empty() && (released.is_empty() || began + RECEIVERS_GRACE <= now);
                if is_done || since + receivers.grace <= now {
                    break;
                }
            } else if began + RECEIVERS_GRACE <= now {
                for sender in self.server()?.senders(false).into_iter().chain(released) {
                    let _ = kill(sender, Signal::SIGTERM);
                }
            }
            sleep(POLL).await;
        }
        self.report_final_position().await?;
        // From here on, even a start by hand cannot make it a second primary.
        self.site.directory.mark_as_standby()
    }

    pub(super) fn stop_plan(&self) -> StopPlan {
        self.guidance().map_or_default(|guidance| guidance.stop)
    }

    /// Only a shutdown checkpoint proves that the WAL on disk is complete.
    async fn report_final_position(&self) -> Result<()> {
        let is_complete = Control::read(&self.site.directory.data)?.state == ControlState::StoppedPrimary;
        let binding = self.shared.inputs.borrow().binding;
        if let Some((binding, (wal, tail))) = binding.zip(self.scan(0).await?)
            && is_complete
        {
            let seen = if self.stop_plan().is_failover { LastSeen::FailedAt } else { LastSeen::StoppedAt };
            self.note_last_seen(seen(tail.end));
            let end = WalEnd { token: binding.token, timeline: wal.history.timeline, position: tail.end };
            self.shared.details.borrow_mut().wal_end = Some(end);
        }
        Ok(())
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
        while timeout(STEADY, self.server()?.exited()).await.is_err() {
            let state = Control::read(&self.site.directory.data)?.state;
            self.server()?.senders(false).into_iter().for_each(|sender| _ = kill(sender, Signal::SIGTERM));
            if state.is_stopped() && *stopped_at.get_or_insert(boot_now()) + grace <= boot_now() {
                let killed = self.kill_except_commands()?;
                self.archiver.adopt(killed);
            }
        }
        // Killed processes take a moment to release the shared memory.
        let released = async {
            while self.site.directory.is_in_use() {
                self.kill_survivors();
                sleep(POLL).await;
            }
        };
        let _ = timeout(QUICK, released).await;
        if let Some(monitor) = &self.write_monitor {
            let _ = timeout(SLOW, monitor.flush()).await;
            monitor.disarm();
        }
        // The server may have emptied a tablespace since the last check.
        let is_intact = matches!(timeout(SLOW, find_running_defect(&self.site)).await, Ok(Ok(None)));
        let id = self.server()?.id;
        self.stopped_intact = if is_intact { id } else { None };
        // Last, so that the next call completes a cancelled one.
        self.server = None;
        Ok(())
    }

    /// Kills every process. One that waits for a disk exits later, but never runs again.
    pub(super) fn kill_server(&mut self) -> Result<()> {
        for group in self.kill_except_commands()? {
            let _ = killpg(group, Signal::SIGKILL);
        }
        Ok(())
    }

    /// Returns the killed children. Each led a process group, which includes its archive or restore command.
    fn kill_except_commands(&mut self) -> Result<Vec<Pid>> {
        let server = self.server()?;
        // A stopped postmaster keeps the process IDs of its children from being reused.
        let _ = server.signal(Signal::SIGSTOP);
        let children = server.children();
        for child in &children {
            let _ = kill(*child, Signal::SIGKILL);
        }
        let _ = server.signal(Signal::SIGKILL);
        server.request_stop();
        // Only SIGKILL cancels a fork in progress, so the list can miss a child.
        self.kill_survivors();
        Ok(children)
    }

    /// A process that outlives its postmaster can wait forever for the lock of a killed one, and would keep the data directory in use.
    fn kill_survivors(&self) {
        for survivor in self.site.directory.attached_processes() {
            let _ = kill(survivor, Signal::SIGKILL);
        }
    }

    /// Not part of a shutdown, so that it delays no switchover.
    pub(super) async fn record_sizes(&self) -> Result<()> {
        let Some(id) = self.stopped_intact else { return Ok(()) };
        if self.defect.is_some() {
            return Ok(());
        }
        let directory = self.site.directory.clone();
        let version = self.site.version;
        timeout(TOOL_LIMIT, spawn_blocking(move || relocation::record(&directory, version, id))).await??
    }
}

impl Server {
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
