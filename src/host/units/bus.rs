//! The D-Bus connection to systemd. It pins the units that it loads in systemd's memory, and receives job results.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::broadcast::{self, Receiver, error::RecvError};
use tokio::task::JoinHandle;
use zbus::proxy::CacheProperties;
use zbus::{Connection, OwnedObjectPath, Variant, proxy};

use crate::package::Millis;
use crate::package::kind::systemd::is_timer;
use crate::package::parse::resource::TIMEOUT_MAX;

/// The capacity of the queue of job results. A boot produces several hundred.
const JOBS_MAX: usize = 1024;

#[proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
pub(super) trait Units {
    fn subscribe(&self) -> zbus::Result<()>;
    fn ref_unit(&self, name: &str) -> zbus::Result<()>;
    fn load_unit(&self, name: &str) -> zbus::Result<OwnedObjectPath>;
    fn start_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn stop_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn start_transient_unit(
        &self,
        name: &str,
        mode: &str,
        properties: &[Property<'_>],
        auxiliary: &[(&str, &[Property<'_>])],
    ) -> zbus::Result<OwnedObjectPath>;
    fn reload(&self) -> zbus::Result<()>;
    fn get_unit_file_state(&self, name: &str) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn system_state(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn unit_path(&self) -> zbus::Result<Vec<String>>;
    /// When the units were loaded at boot.
    #[zbus(property(emits_changed_signal = "false"))]
    fn units_load_start_timestamp(&self) -> zbus::Result<u64>;
    /// When the last reload began, or 0. Older versions of systemd lack it.
    #[zbus(property(emits_changed_signal = "false"))]
    fn units_load_timestamp(&self) -> zbus::Result<u64>;
    #[zbus(signal)]
    fn reloading(&self, active: bool) -> zbus::Result<()>;
    #[zbus(signal)]
    fn job_removed(&self, id: u32, job: OwnedObjectPath, unit: String, result: String) -> zbus::Result<()>;
}

#[proxy(interface = "org.freedesktop.systemd1.Unit", default_service = "org.freedesktop.systemd1")]
pub(super) trait Unit {
    #[zbus(property(emits_changed_signal = "false"))]
    fn id(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn load_state(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn fragment_path(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn source_path(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn drop_in_paths(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn need_daemon_reload(&self) -> zbus::Result<bool>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn active_state(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn sub_state(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn inactive_exit_timestamp(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn inactive_enter_timestamp(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn condition_result(&self) -> zbus::Result<bool>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn condition_timestamp(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn assert_result(&self) -> zbus::Result<bool>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn assert_timestamp(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn binds_to(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn wants(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn requires(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn part_of(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn wanted_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn required_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn triggers(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn triggered_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn inactive_exit_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn active_exit_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn state_change_timestamp_monotonic(&self) -> zbus::Result<u64>;
    /// The id of the queued or running job, or 0.
    #[zbus(property(emits_changed_signal = "false"))]
    fn job(&self) -> zbus::Result<(u32, OwnedObjectPath)>;
    /// Since systemd 249.
    #[zbus(property(emits_changed_signal = "false"))]
    fn upholds(&self) -> zbus::Result<Vec<String>>;
    /// Since systemd 249.
    #[zbus(property(emits_changed_signal = "false"))]
    fn on_success(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn on_failure(&self) -> zbus::Result<Vec<String>>;
}

#[proxy(interface = "org.freedesktop.systemd1.Timer", default_service = "org.freedesktop.systemd1")]
pub(super) trait Timer {
    #[zbus(property(emits_changed_signal = "false"))]
    fn timers_calendar(&self) -> zbus::Result<Vec<(String, String, u64)>>;
    #[zbus(property(emits_changed_signal = "false"), name = "LastTriggerUSec")]
    fn last_trigger_us(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"), name = "NextElapseUSecRealtime")]
    fn next_elapse_realtime(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"), name = "NextElapseUSecMonotonic")]
    fn next_elapse_monotonic(&self) -> zbus::Result<u64>;
}

#[proxy(interface = "org.freedesktop.systemd1.Service", default_service = "org.freedesktop.systemd1")]
pub(super) trait Service {
    #[zbus(property(emits_changed_signal = "false"), name = "MainPID")]
    fn main_pid(&self) -> zbus::Result<u32>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn result(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_main_status(&self) -> zbus::Result<i32>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_start(&self) -> zbus::Result<Vec<ExecCommand>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn environment_files(&self) -> zbus::Result<Vec<(String, bool)>>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn dynamic_user(&self) -> zbus::Result<bool>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn restart(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"), name = "Type")]
    fn service_type(&self) -> zbus::Result<String>;
    #[zbus(property(emits_changed_signal = "false"), name = "TimeoutStopUSec")]
    fn timeout_stop_us(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"), name = "TimeoutStartUSec")]
    fn timeout_start_us(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn exec_main_exit_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(property(emits_changed_signal = "false"))]
    fn remain_after_exit(&self) -> zbus::Result<bool>;
}

/// A setting of a transient unit.
type Property<'a> = (&'a str, Variant<'a>);

/// An entry of `ExecStart`: path, arguments, and the status of its last run.
type ExecCommand = (String, Vec<String>, bool, u64, u64, u64, u64, u32, i32, i32);

/// The settings whose commands make up a start, in the order in which systemd runs them.
pub(super) const START_SETTINGS: [&str; 4] = ["ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost"];

/// One command of a service.
pub(super) struct UnitCommand {
    /// Such as `ExecStartPre`.
    pub setting: &'static str,
    pub path: String,
    /// Without the program's name.
    pub arguments: Vec<String>,
    /// It has the prefix `-`.
    pub may_fail: bool,
    /// The code and status of waitid(2) for its last run; zero if it has not exited since the last start.
    pub exit: (i32, i32),
    /// The monotonic time of that exit.
    pub exited_us: u64,
}

pub(super) type UnitResult<T> = Result<T, String>;

/// D-Bus proxies for a loaded unit. Only those of its type answer.
#[derive(Clone)]
pub(super) struct Loaded {
    pub unit: UnitProxy<'static>,
    pub service: ServiceProxy<'static>,
    pub timer: TimerProxy<'static>,
}

impl Loaded {
    pub async fn is_active(&self) -> UnitResult<bool> {
        let state = self.unit.active_state().await.map_err(systemd_error)?;
        Ok(!matches!(state.as_str(), "inactive" | "failed"))
    }

    pub async fn is_bound(&self, name: &str) -> UnitResult<bool> {
        Ok(self.unit.binds_to().await.map_err(systemd_error)?.contains(&super::bond::lease_of(name)))
    }

    /// The lease unit to which it is bound: its own, or its timer's.
    pub async fn lease(&self) -> UnitResult<Option<String>> {
        Ok(self.unit.binds_to().await.map_err(systemd_error)?.into_iter().find(|name| super::bond::is_lease(name)))
    }

    /// `TimeoutStartSec`, limited like the stop timeout; none if it is infinite.
    pub async fn start_timeout(&self, name: &str) -> UnitResult<Option<Millis>> {
        if is_timer(name) {
            return Ok(None);
        }
        let micros = self.service.timeout_start_us().await.map_err(systemd_error)?;
        Ok((micros != u64::MAX).then(|| Millis::from(Duration::from_micros(micros)).min(TIMEOUT_MAX)))
    }

    /// The command lines of `ExecStart`.
    pub async fn commands(&self) -> UnitResult<Vec<Vec<String>>> {
        Ok(self.service.exec_start().await.map_err(systemd_error)?.into_iter().map(|command| command.1).collect())
    }

    /// The commands of these settings. A setting that this version of systemd lacks has none.
    pub(crate) async fn commands_of(&self, settings: &[&'static str]) -> Vec<UnitCommand> {
        let mut commands = Vec::new();
        for &setting in settings {
            let entries: Vec<ExecCommand> = self.service.inner().get_property(setting).await.unwrap_or_default();
            for (path, words, may_fail, .., exited_us, _, code, status) in entries {
                let arguments = words.into_iter().skip(1).collect();
                commands.push(UnitCommand { setting, path, arguments, may_fail, exit: (code, status), exited_us });
            }
        }
        commands
    }

    /// `TimeoutStopSec`, limited to the longest timeout that a package can have.
    pub async fn stop_timeout(&self) -> UnitResult<Duration> {
        Ok(Duration::from_micros(self.service.timeout_stop_us().await.map_err(systemd_error)?)
            .min(TIMEOUT_MAX.duration()))
    }
}

#[derive(Clone)]
pub(super) struct Bus {
    connection: Connection,
    pub manager: UnitsProxy<'static>,
    jobs: Arc<Jobs>,
    /// The units that are pinned in systemd's memory.
    pinned: Arc<Mutex<BTreeMap<String, Loaded>>>,
}

impl Bus {
    pub async fn open() -> UnitResult<Self> {
        let none = |error| format!("cannot reach systemd over D-Bus ({error}); see `systemctl status dbus`");
        let connection = Connection::system().await.map_err(none)?;
        let manager = UnitsProxy::builder(&connection).cache_properties(CacheProperties::No);
        let manager = manager.build().await.map_err(none)?;
        // systemd sends job signals only to subscribers.
        manager.subscribe().await.map_err(systemd_error)?;
        let jobs = Arc::new(Jobs::of(&manager).await?);
        Ok(Self { connection, manager, jobs, pinned: Arc::default() })
    }

    /// False once the connection is lost, for example because D-Bus restarted.
    pub fn is_open(&self) -> bool {
        !self.jobs.listener.is_finished()
    }

    pub async fn unit(&self, name: &str) -> UnitResult<Loaded> {
        if let Some(known) = self.pinned().get(name) {
            return Ok(known.clone());
        }
        // Ignore errors: the load state reveals a missing unit.
        let is_pinned = self.manager.ref_unit(name).await.is_ok();
        let loaded = self.peek(name).await?;
        if is_pinned {
            self.pinned().insert(name.to_owned(), loaded.clone());
        }
        Ok(loaded)
    }

    /// Loads a unit without pinning it in systemd's memory, which would prevent the reuse of a transient unit's name.
    pub async fn peek(&self, name: &str) -> UnitResult<Loaded> {
        let path = self.manager.load_unit(name).await.map_err(systemd_error)?;
        // A caching proxy would first fetch hundreds of properties.
        let unit = UnitProxy::builder(&self.connection).path(path.clone());
        let timer = TimerProxy::builder(&self.connection).path(path.clone());
        let service = ServiceProxy::builder(&self.connection).path(path);
        let unit = unit.cache_properties(CacheProperties::No).build().await.map_err(systemd_error)?;
        let service = service.cache_properties(CacheProperties::No).build().await.map_err(systemd_error)?;
        let timer = timer.cache_properties(CacheProperties::No).build().await.map_err(systemd_error)?;
        Ok(Loaded { unit, service, timer })
    }

    /// Asks the manager, because the unit's own property is cached until the next reload.
    pub async fn is_enabled(&self, name: &str) -> bool {
        self.manager.get_unit_file_state(name).await.is_ok_and(|state| state == "enabled")
    }

    fn pinned(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Loaded>> {
        self.pinned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts or stops a unit, and returns systemd's job result, such as `done`.
    pub async fn job(&self, unit: &str, wanted: JobKind) -> UnitResult<String> {
        // Subscribe first, so that the result cannot be missed.
        let mut ended = self.jobs.ended.resubscribe();
        let begun = match wanted {
            JobKind::Up => self.manager.start_unit(unit, "replace").await,
            JobKind::Down => self.manager.stop_unit(unit, "replace").await,
            JobKind::DownUnordered => self.manager.stop_unit(unit, "ignore-dependencies").await,
        };
        let job = begun.map_err(systemd_error)?;
        loop {
            match ended.recv().await {
                Ok((of, result)) if of == job => return Ok(result),
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return Err("the D-Bus connection was closed".to_owned()),
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum JobKind {
    Up,
    Down,
    /// During a shutdown the queued stop job waits for pkgctl-shutdown.service, which waits for this stop.
    DownUnordered,
}

/// Receives all job results for the connection's lifetime. Subscribing per job would take milliseconds.
struct Jobs {
    ended: Receiver<(OwnedObjectPath, String)>,
    listener: JoinHandle<()>,
}

impl Jobs {
    async fn of(manager: &UnitsProxy<'static>) -> UnitResult<Self> {
        let mut removed = manager.receive_job_removed().await.map_err(systemd_error)?;
        let (sender, ended) = broadcast::channel(JOBS_MAX);
        let listener = tokio::spawn(async move {
            while let Some(signal) = removed.next().await {
                if let Ok(end) = signal.args() {
                    let _ = sender.send((end.job().clone(), end.result().clone()));
                }
            }
        });
        Ok(Self { ended, listener })
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

pub(super) fn systemd_error(error: impl std::fmt::Display) -> String {
    format!("systemd: {error}")
}
