//! Read-only queries about units: their effective configuration, and whether they run outside a lease.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use nix::unistd::Pid;

use super::bus::{Bus, Loaded, UnitResult, systemd_error};
use super::dependencies::private_services;
use super::{Services, bond, check_loadable};
use crate::host::units::cgroup;
use crate::package::Millis;
use crate::resource::launch::{Launch, daemon_problem};

/// Limit on the remembered host services; those of the oldest resources are dropped first.
const PREEXISTING_MAX: usize = 4096;

/// The result of reading a unit before a package is stored.
pub(crate) struct Preflight {
    /// The unit's `TimeoutStopSec`.
    pub stop_timeout: Millis,
    /// Why lease expiry would not stop the service, and the remedy.
    pub escape: Option<(String, String)>,
}

/// Reads a unit without starting it. `siblings` are the units that the same package names.
pub(crate) async fn preflight(unit: &str, siblings: &[&str]) -> UnitResult<Preflight> {
    let bus = Bus::open().await?;
    let loaded = bus.unit(unit).await?;
    let mut escape = loaded.launched_daemon().await?.as_deref().map(daemon_problem);
    let mut parts = Vec::new();
    for part in private_services(&bus, unit).await? {
        let is_daemon = part.loaded.service.service_type().await.is_ok_and(|kind| kind != "oneshot");
        if part.is_part && is_daemon && !siblings.contains(&part.name.as_str()) {
            parts.push(part.name);
        }
    }
    if let Some(first) = parts.first() {
        let remedy = match loaded.service.service_type().await.map_err(systemd_error)?.as_str() {
            "oneshot" => format!("set unit = \"{}\" instead", first.trim_end_matches(".service")),
            _ => format!("add a systemd resource for {first}"),
        };
        let problem =
            format!("{unit} starts {}, which would keep running if the node lost its lease", parts.join(", "));
        escape = Some((problem, format!("{remedy}, or set unfenced = true to accept the risk")));
    }
    Ok(Preflight { stop_timeout: Millis::from(loaded.stop_timeout().await?), escape })
}

impl Loaded {
    /// The client command in `ExecStart`, if it has a daemon run the workload.
    async fn launched_daemon(&self) -> UnitResult<Option<String>> {
        Ok(self.commands().await?.iter().find_map(|command| Launch::daemon_client(command)))
    }

    /// Whether the service has processes and belongs to no package.
    async fn runs_unbound(&self, name: &str) -> UnitResult<bool> {
        let has_processes = cgroup::of(name).is_some_and(|cgroup| !cgroup::processes(&cgroup).is_empty());
        Ok(has_processes && !self.is_bound(name).await?)
    }

    async fn started_since(&self, since_us: u64) -> UnitResult<bool> {
        Ok(self.unit.inactive_exit_timestamp_monotonic().await.map_err(systemd_error)? >= since_us)
    }

    async fn stopped_since(&self, since_us: u64) -> UnitResult<bool> {
        Ok(self.unit.active_exit_timestamp_monotonic().await.map_err(systemd_error)? >= since_us)
    }
}

impl Services {
    /// The main process of an active unit, or pid 0 if it has none. None if the unit is not active.
    pub(crate) async fn main_process(&self, unit: &str) -> UnitResult<Option<Pid>> {
        let loaded = self.bus().await?.unit(unit).await?;
        let (state, pid) =
            futures::try_join!(loaded.unit.active_state(), loaded.service.main_pid()).map_err(systemd_error)?;
        Ok(super::is_healthy(&state).then(|| Pid::from_raw(pid.cast_signed())))
    }

    /// Whether the unit's last run ended with a signal.
    pub(crate) async fn was_killed(&self, unit: &str) -> UnitResult<bool> {
        Ok(self.bus().await?.unit(unit).await?.service.result().await.map_err(systemd_error)? == "signal")
    }

    /// The services that run outside any lease because `unit` was started at or after `since_us`.
    pub(crate) async fn running_unbound(&self, unit: &str, since_us: u64) -> UnitResult<BTreeSet<String>> {
        self.started_with(unit, since_us, true).await
    }

    /// Whether a service was running before a resource started at `since_us`. A later restart, as by an upgrade, overwrites
    /// its start time, so the answer is remembered. A new agent still recognizes an enabled service that was restarted.
    async fn is_host_service(&self, name: &str, loaded: &Loaded, since_us: u64) -> UnitResult<bool> {
        if since_us == 0 {
            return Ok(false);
        }
        let is_older = loaded.is_active().await? && !loaded.started_since(since_us).await?;
        let is_known = {
            let mut known = self.preexisting.lock().unwrap_or_else(PoisonError::into_inner);
            let key = (since_us, name.to_owned());
            if is_older && known.insert(key.clone()) && known.len() > PREEXISTING_MAX {
                known.pop_first();
            }
            known.contains(&key)
        };
        Ok(is_known || (loaded.stopped_since(since_us).await? && self.bus().await?.is_enabled(name).await))
    }

    /// With `is_own`, the unit and its parts are known to belong to the resource, so they cannot be host services.
    async fn started_with(&self, unit: &str, since_us: u64, is_own: bool) -> UnitResult<BTreeSet<String>> {
        let bus = self.bus().await?;
        let root = bus.peek(unit).await?;
        let name = root.unit.id().await.map_err(systemd_error)?;
        let mut found = BTreeSet::new();
        // Starting a target or an umbrella unit that is already active still starts its dependencies.
        let is_new = root.started_since(since_us).await?;
        for other in private_services(&bus, &name).await? {
            // Without a start time, a plain dependency cannot be told from a service that was running anyway.
            let is_ours = (is_new && other.is_part) || (since_us > 0 && other.loaded.started_since(since_us).await?);
            let is_host =
                !(is_own && other.is_part) && self.is_host_service(&other.name, &other.loaded, since_us).await?;
            if is_ours && !is_host && other.loaded.runs_unbound(&other.name).await? {
                found.insert(other.name);
            }
        }
        let is_host = !is_own && self.is_host_service(&name, &root, since_us).await?;
        if is_new && !is_host && name.ends_with(".service") && root.runs_unbound(&name).await? {
            found.insert(name);
        }
        Ok(found)
    }

    /// The services that run outside any lease as a result of a client command issued at or after `since_us`.
    pub(crate) async fn launched(&self, launch: &Launch, since_us: u64) -> UnitResult<BTreeSet<String>> {
        let (bus, mut found) = (self.bus().await?, BTreeSet::new());
        match launch {
            Launch::Units { names, restart } => {
                for name in names {
                    // The argument can be the value of an option instead of a unit.
                    let Ok(loaded) = bus.peek(name).await else { continue };
                    // A notification script may restart a service that was already running on every node.
                    if !(*restart && loaded.stopped_since(since_us).await?) {
                        found.extend(self.started_with(name, since_us, false).await?);
                    }
                }
            }
            Launch::Transient { .. } => {
                let files = std::fs::read_dir("/run/systemd/transient").into_iter().flatten().flatten();
                let names: Vec<String> = files.filter_map(|file| file.file_name().into_string().ok()).collect();
                for name in names.iter().filter(|name| name.ends_with(".service")) {
                    if bus.peek(name).await?.commands().await?.iter().any(|command| launch.runs(command)) {
                        found.extend(self.running_unbound(name, since_us).await?);
                    }
                }
            }
            Launch::Daemon { .. } => {}
        }
        Ok(found)
    }

    /// Problems in the effective configuration of a package's unit, each with its remedy.
    pub(crate) async fn drift(&self, unit: &str) -> UnitResult<Vec<String>> {
        let bus = self.bus().await?;
        let loaded = bus.unit(unit).await?;
        if let Err((problem, remedy)) = check_loadable(&loaded, unit).await?
            && !super::container::is_generated(unit)
        {
            return Ok(vec![format!("the package cannot start because {problem}: {remedy}")]);
        }
        let mut found = Vec::new();
        if !loaded.is_bound(unit).await? {
            return Ok(found);
        }
        if bus.is_enabled(unit).await {
            found.push(format!(
                "{unit} is enabled, so systemd tries to start it at every boot and fails, because only its package \
                 may start it: run `systemctl disable {unit}`"
            ));
        }
        let restart = loaded.service.restart().await.map_err(systemd_error)?;
        if restart != "no" {
            found.push(format!(
                "a drop-in sets Restart={restart} for {unit}, which can hide failures from pkgctl: remove the setting \
                 (`systemctl cat {unit}`), or rename its file to sort before {}",
                bond::DROP_IN
            ));
        }
        found.extend(self.activation(unit).await?);
        Ok(found)
    }

    /// The result of [`active_trigger`] as one sentence.
    pub(crate) async fn activation(&self, unit: &str) -> UnitResult<Option<String>> {
        let trigger = active_trigger(&self.bus().await?, unit).await?;
        Ok(trigger.map(|(problem, remedy)| format!("{problem}: {remedy}")))
    }
}

/// A socket, timer or path unit that starts the service regardless of the package, as a problem and its remedy.
pub(super) async fn active_trigger(bus: &Bus, unit: &str) -> UnitResult<Option<(String, String)>> {
    for trigger in bus.peek(unit).await?.unit.triggered_by().await.map_err(systemd_error)? {
        if bus.peek(&trigger).await?.is_active().await? {
            let problem = format!("{trigger} activates {unit} and is not controlled by the package");
            return Ok(Some((
                problem,
                format!("run `systemctl disable --now {trigger}` on every node of the package"),
            )));
        }
    }
    Ok(None)
}
