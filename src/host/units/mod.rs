//! Binds systemd services to their leases, and starts, stops and checks them over D-Bus.
//!
//! - `bus`: the connection. `bond`: the drop-in that binds a service to its lease. `binding`: when it is written and
//!   removed.
//! - `timer`: timers and their jobs. `job`: their runs. `activity`, `package_locks`: starts and stops that pkgctl did not request.
//! - `container`: the units that pkgctl generates for containers.
//! - `sessions`: the shutdown order of servers started through `su`. `programs`: the commands that a unit runs.
//! - `stop`: graceful stops. `inspect`, `dependencies`: facts for containment checks.
//! - `prerequisites`, `working_directory`: what a start needs. `failure`, `journal`: why one failed.
//! - `files`, `outdated`: the files of a unit, and whether they have changed on disk.

mod activity;
mod binding;
pub(crate) mod bond;
mod bus;
pub(crate) mod cgroup;
pub(crate) mod container;
mod dependencies;
mod failure;
pub(crate) mod files;
pub(crate) mod inspect;
mod job;
pub(crate) mod journal;
mod outdated;
mod package_locks;
pub(crate) mod prerequisites;
pub(crate) mod programs;
pub(crate) mod sessions;
mod stop;
pub(crate) mod tag;
mod timer;
mod working_directory;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::PoisonError;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use self::bus::{Bus, JobKind, Loaded, UnitResult, systemd_error};
use crate::engine::WallMillis;
use crate::package::kind::systemd::is_timer;
use crate::resource::OperationError;

/// Controls the systemd services that packages use.
#[derive(Default)]
pub struct Services {
    /// Kept open so that units stay pinned in systemd's memory. Loading a service again takes about 10 ms.
    bus: Mutex<Option<Bus>>,
    /// The units that were bound at the last `prepare`.
    bound: Mutex<BTreeSet<String>>,
    /// Units of resources that set `unfenced = true`.
    unfenced: std::sync::Mutex<BTreeSet<String>>,
    /// Start times of resources, each with a service that was already running then.
    preexisting: std::sync::Mutex<BTreeSet<(u64, String)>>,
    /// The time from which each timer counts at its next start, if that is not the present.
    catch_ups: std::sync::Mutex<BTreeMap<String, WallMillis>>,
    /// Identifies this agent in drop-ins; none for the system's own agent.
    owner: Option<String>,
}

impl Services {
    /// For the agent with this state directory.
    pub(crate) fn owned_by(state_dir: &Path) -> Self {
        let path = std::path::absolute(state_dir).unwrap_or_else(|_| state_dir.to_owned());
        Self { owner: Some(path.to_string_lossy().escape_debug().to_string()), ..Self::default() }
    }

    /// The connection to systemd, which is reopened if it was lost.
    async fn bus(&self) -> UnitResult<Bus> {
        let mut cached = self.bus.lock().await;
        if let Some(bus) = cached.as_ref().filter(|bus| bus.is_open()) {
            return Ok(bus.clone());
        }
        let bus = Bus::open().await?;
        *cached = Some(bus.clone());
        Ok(bus)
    }

    /// Starts a service once the leash that holds its lease is open. Returns the status detail to display.
    ///
    /// # Errors
    /// Why the service did not start, and the remedy.
    pub async fn start(
        &self,
        unit: &str,
        leash: impl Future<Output = Result<(), OperationError>>,
        within: Duration,
    ) -> Result<String, OperationError> {
        let late = |_| Err(format!("the unit did not start within {within:?}; see `systemctl status {unit}`"));
        let (notify_open, open) = oneshot::channel();
        let leash = async { leash.await.map(|()| notify_open.send(()).unwrap_or_default()) };
        // Prepare the unit concurrently, because that takes about as long as opening the leash.
        let begin = async {
            let bus = self.bus().await?;
            let loaded = bus.unit(unit).await?;
            // Binding a container's unit also creates it.
            if !container::is_generated(unit) {
                check_loadable(&loaded, unit).await?.map_err(|(what, remedy)| format!("{what}: {remedy}"))?;
                if let Some((what, remedy)) = unsuitable(&bus, &loaded, unit).await? {
                    return Err(format!("{what}: {remedy}"));
                }
            }
            self.bind(&bus, &loaded, unit).await?;
            open.await.map_err(|_| "the unit's supervisor process (leash) did not start".to_owned())?;
            if is_timer(unit) && !loaded.is_active().await? {
                let from = self.catch_ups.lock().unwrap_or_else(PoisonError::into_inner).remove(unit);
                let unit = unit.to_owned();
                blocking(move || timer::count_from(&unit, from)).await??;
            }
            begin(&bus, &loaded, unit).await
        };
        let (opened, begun) = futures::join!(leash, timeout(within, begin));
        opened?;
        match begun.unwrap_or_else(late) {
            Ok(detail) => Ok(detail),
            // systemd begins its shutdown before the node has announced it. That is no failure of the package.
            Err(_) if self.is_shutting_down().await => {
                Err(OperationError::Refused("this node is shutting down".to_owned()))
            }
            Err(why) => Err(OperationError::Failed(why)),
        }
    }

    /// Has a persistent timer make up for the runs since `from` at its next start. Returns whether it is persistent.
    pub(crate) async fn prepare_timer(&self, unit: &str, from: Option<WallMillis>) -> bool {
        let name = unit.to_owned();
        let is_persistent = blocking(move || job::is_persistent(&name)).await == Ok(true);
        let mut catch_ups = self.catch_ups.lock().unwrap_or_else(PoisonError::into_inner);
        match from {
            Some(from) if is_persistent => catch_ups.insert(unit.to_owned(), from),
            Some(_) | None => catch_ups.remove(unit),
        };
        is_persistent
    }

    /// Checks that a service is running.
    ///
    /// # Errors
    /// A description of the unit's state.
    pub async fn ask(&self, unit: &str, within: Duration) -> Result<(), String> {
        match self.state(unit, within).await {
            UnitState::Running => Ok(()),
            UnitState::Stopped { why } | UnitState::Indeterminate { why } => Err(why),
        }
    }

    /// Whether a service is known to have stopped completely.
    pub(crate) async fn is_stopped(&self, unit: &str, within: Duration) -> bool {
        matches!(self.state(unit, within).await, UnitState::Stopped { .. })
    }

    /// The state of a service according to systemd, or to its cgroup if systemd does not answer.
    async fn state(&self, unit: &str, within: Duration) -> UnitState {
        let answer = timeout(within, self.query_state(unit)).await;
        match answer.unwrap_or_else(|_| Err("systemd did not answer".to_owned())) {
            Ok(state) => state,
            // An outage of D-Bus is not a failure of the service. Its lease unit runs for exactly as long as it does.
            Err(_) if cgroup::of(&bond::lease_of(unit)).is_some() => UnitState::Running,
            Err(why) => UnitState::Indeterminate { why },
        }
    }

    /// Queries systemd for the state of a service.
    async fn query_state(&self, unit: &str) -> UnitResult<UnitState> {
        let loaded = self.bus().await?.unit(unit).await?;
        let state = loaded.unit.active_state().await.map_err(systemd_error)?;
        if is_healthy(&state) {
            return Ok(UnitState::Running);
        }
        let reason = failure::reason(&loaded, unit, "it was stopped or has exited").await;
        let why = format!("the unit is {state} ({reason})");
        if matches!(state.as_str(), "inactive" | "failed") {
            return Ok(UnitState::Stopped { why });
        }
        Ok(UnitState::Indeterminate { why })
    }
}

/// What a health check finds out about a service.
enum UnitState {
    Running,
    /// It has stopped completely.
    Stopped {
        why: String,
    },
    /// It is starting or stopping, or systemd did not answer.
    Indeterminate {
        why: String,
    },
}

/// Whether an `ActiveState` means that the service runs.
fn is_healthy(state: &str) -> bool {
    matches!(state, "active" | "reloading" | "refreshing")
}

/// Runs file operations off the async runtime.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    crate::blocking::run("units", work).await.map_err(|error| error.to_string())
}

async fn begin(bus: &Bus, loaded: &Loaded, unit: &str) -> UnitResult<String> {
    let result = bus.job(unit, JobKind::Up).await?;
    if result == "done" && loaded.is_active().await? {
        // No pid: the detail is reported once, and a reload or a restart during maintenance can replace the main process.
        return Ok("active".to_owned());
    }
    let failure_reason = failure::start_reason(loaded, unit, &result).await;
    if container::is_generated(unit) {
        Err(format!("`podman run` failed ({failure_reason}); `pkgctl logs` shows its message"))
    } else {
        Err(format!("{failure_reason}; `pkgctl logs` shows its output"))
    }
}

/// Checks that a package can control this service on this host.
///
/// # Errors
/// The problem and its remedy.
pub async fn examine(unit: &str) -> Result<(), (String, String)> {
    let asked = |why: String| (why, "run the agent on a host with systemd".to_owned());
    let bus = Bus::open().await.map_err(asked)?;
    let loaded = bus.unit(unit).await.map_err(asked)?;
    check_loadable(&loaded, unit).await.map_err(asked)??;
    if bus.is_enabled(unit).await {
        let remedy = format!("run `systemctl disable --now {unit}` on every node of the package");
        return Err((format!("{unit} is enabled, so systemd also starts it at boot"), remedy));
    }
    if !loaded.is_bound(unit).await.map_err(asked)? && loaded.is_active().await.map_err(asked)? {
        return Err((
            format!("{unit} is already running outside pkgctl's control"),
            format!("run `systemctl stop {unit}`"),
        ));
    }
    inspect::active_trigger(&bus, unit, true).await.map_err(asked)?.map_or(Ok(()), Err)
}

/// Why a package cannot run an installed unit, and the remedy.
async fn unsuitable(bus: &Bus, loaded: &Loaded, unit: &str) -> UnitResult<Option<(String, String)>> {
    if is_timer(unit) {
        return timer::job_problem(bus, loaded, unit).await;
    }
    let (kind, remains) =
        futures::try_join!(loaded.service.service_type(), loaded.service.remain_after_exit()).map_err(systemd_error)?;
    // Each attempt to start it would run the job and then fail.
    Ok((kind == "oneshot" && !remains).then(|| {
        let name = unit.trim_end_matches(".service");
        (
            format!("{unit} is a job (Type=oneshot), and never stays active"),
            format!(
                "name its timer, as in unit = \"{name}.timer\", or set RemainAfterExit=yes to run it once per start"
            ),
        )
    }))
}

/// The problem and its remedy if the unit is missing or masked. `None` if systemd does not answer.
pub(crate) async fn unavailable(unit: &str) -> Option<(String, String)> {
    let loaded = Bus::open().await.ok()?.unit(unit).await.ok()?;
    if loaded.unit.load_state().await.ok()? == "loaded" {
        None
    } else {
        check_loadable(&loaded, unit).await.ok()?.err()
    }
}

/// The outer error means that systemd did not answer; the inner one is a problem and its remedy.
async fn check_loadable(loaded: &Loaded, unit: &str) -> UnitResult<Result<(), (String, String)>> {
    let (id, load_state) = futures::try_join!(loaded.unit.id(), loaded.unit.load_state()).map_err(systemd_error)?;
    let id = match load_state.as_str() {
        "not-found" => blocking(move || unit_with_alias(&id).unwrap_or(id)).await?,
        _ => id,
    };
    Ok(match load_state.as_str() {
        _ if id != unit => {
            Err((format!("{unit} is an alias of {id}"), format!("set unit = \"{id}\" in the package file")))
        }
        "loaded" => Ok(()),
        "masked" => Err((format!("{unit} is masked"), format!("run `systemctl unmask {unit}`"))),
        _ => Err((
            format!("systemd cannot find or load {unit}"),
            format!("install the unit, or see `systemctl status {unit}`"),
        )),
    })
}

/// The installed unit that declares this alias. systemd knows an alias only while its unit is enabled.
fn unit_with_alias(alias: &str) -> Option<String> {
    let declares = |text: String| {
        text.lines()
            .filter_map(|line| line.strip_prefix("Alias="))
            .flat_map(str::split_whitespace)
            .any(|name| name == alias)
    };
    let mut files = std::fs::read_dir("/lib/systemd/system").ok()?.flatten();
    files.find(|file| std::fs::read_to_string(file.path()).is_ok_and(declares))?.file_name().into_string().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_unit_is_healthy_while_it_reloads_or_refreshes_its_mounts() {
        assert!(["active", "reloading", "refreshing"].into_iter().all(super::is_healthy));
        assert!(
            !["inactive", "failed", "activating", "deactivating", "maintenance"].into_iter().any(super::is_healthy)
        );
    }
}
