//! Stops a unit gracefully, and verifies that its processes are gone.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::bond::{self, Binding};
use super::bus::{Bus, JobKind, UnitResult, systemd_error};
use super::{Services, blocking};
use crate::engine::membership::fence::call::CommandOutcome;
use crate::host::command::{self, Keep};
use crate::host::units::cgroup;
use crate::package::kind::systemd::{SCHEMA, is_timer};

/// Time for systemd to answer a query before `systemctl` is used instead.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Interval between searches for processes that remain after the stop job.
const POLL_EVERY: Duration = Duration::from_millis(50);

impl Services {
    /// Stops a service, or a timer and its job, gracefully. The default timeout is extended to the unit's own `TimeoutStopSec`.
    ///
    /// # Errors
    /// The service is still running, or systemd had to kill it.
    pub async fn stop(&self, unit: &str, within: Duration) -> Result<(), String> {
        let stopped = self.stop_one(unit, within).await;
        if !is_timer(unit) {
            return stopped;
        }
        // systemd leaves a job running when its timer stops.
        let timer = unit.to_owned();
        let job = blocking(move || bond::service_of(&timer)).await?;
        stopped.and(self.stop_one(&job, within).await)
    }

    /// How long after the beginning of [`Self::stop`] a service that does not exit is killed, by systemd or by pkgctl.
    pub(crate) async fn kill_delay(&self, unit: &str, within: Duration) -> UnitResult<Duration> {
        let own_timeout = self.bus().await?.peek(unit).await?.stop_timeout().await?;
        Ok(graceful_time(unit, within, own_timeout).min(own_timeout))
    }

    pub(super) async fn is_shutting_down(&self) -> bool {
        let query = async { is_node_stopping(&self.bus().await?).await };
        matches!(timeout(ANSWER_WITHIN, query).await, Ok(Ok(true)))
    }

    async fn stop_one(&self, unit: &str, within: Duration) -> Result<(), String> {
        let connect = async {
            let bus = self.bus().await?;
            let own_timeout =
                if is_timer(unit) { Duration::ZERO } else { bus.peek(unit).await?.stop_timeout().await? };
            UnitResult::Ok((bus, own_timeout))
        };
        let (bus, own_timeout) = timeout(ANSWER_WITHIN, connect).await.ok().and_then(Result::ok).unzip();
        let within = graceful_time(unit, within, own_timeout.unwrap_or_default());
        let stopped = async {
            let outcome = match &bus {
                Some(bus) => stop_by_bus(bus, unit).await.ok(),
                None => None,
            };
            match outcome {
                Some(outcome) => outcome?,
                None => stop_by_systemctl(unit, within).await?,
            }
            wait_for_tagged_processes(unit).await
        };
        timeout(within, stopped).await.unwrap_or_else(|_| Err(format!("the unit did not stop within {within:?}")))
    }
}

/// How long pkgctl waits for a unit to stop.
fn graceful_time(unit: &str, stop_timeout: Duration, own_timeout: Duration) -> Duration {
    let is_default = stop_timeout == SCHEMA.timeout.duration() && !super::container::is_generated(unit);
    if is_default { stop_timeout.max(own_timeout) } else { stop_timeout }
}

/// The outer error means that D-Bus failed.
async fn stop_by_bus(bus: &Bus, unit: &str) -> UnitResult<Result<(), String>> {
    let loaded = bus.peek(unit).await?;
    let (was_active, is_stopping) = futures::join!(loaded.is_active(), is_node_stopping(bus));
    let wanted = if is_stopping? { JobKind::DownUnordered } else { JobKind::Down };
    let result = bus.job(unit, wanted).await?;
    if result != "done" && loaded.is_active().await? {
        return Ok(Err(format!("{unit} is {}", loaded.unit.active_state().await.map_err(systemd_error)?)));
    }
    if was_active? && loaded.service.result().await.is_ok_and(|result| result == "timeout") {
        return Ok(Err(format!("{unit} exceeded its TimeoutStopSec, and systemd killed it")));
    }
    Ok(Ok(()))
}

/// Whether pkgctl-shutdown.service may be waiting for packages to move. `systemctl restart 'pkgctl-*'` also stops that unit.
async fn is_node_stopping(bus: &Bus) -> UnitResult<bool> {
    let unit = async { bus.peek("pkgctl-shutdown.service").await?.unit.active_state().await.map_err(systemd_error) };
    let (system, unit) = futures::join!(bus.manager.system_state(), unit);
    Ok(system.map_err(systemd_error)? == "stopping" || unit? == "deactivating")
}

/// `systemctl` reaches systemd without D-Bus, so an outage of the bus is no reason to kill the service.
async fn stop_by_systemctl(unit: &str, within: Duration) -> Result<(), String> {
    let arguments = ["stop", "--job-mode=ignore-dependencies", "--", unit];
    match command::run("systemctl", &arguments, within, Keep::End).await {
        CommandOutcome::Ran { code: 0, .. } => Ok(()),
        // The unit is not installed, or this host has no systemd.
        _ if cgroup::of(unit).is_none() => Ok(()),
        CommandOutcome::Ran { output: why, .. } | CommandOutcome::Failed { why } => Err(why),
        CommandOutcome::Absent => Err("neither D-Bus nor systemctl is available".to_owned()),
    }
}

/// systemd does not wait for processes outside the unit's cgroup. The lease unit sends them SIGTERM.
async fn wait_for_tagged_processes(unit: &str) -> Result<(), String> {
    let unit = unit.to_owned();
    let tag = blocking(move || Binding::of(&unit).filter(|binding| !binding.unfenced)?.tag).await?;
    while blocking(move || tag.is_some_and(|tag| !tag.processes().is_empty())).await? {
        sleep(POLL_EVERY).await;
    }
    Ok(())
}
