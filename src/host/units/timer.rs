//! Timers. A timer and its job, the service that it starts, are both bound to the timer's lease unit.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::bond::{self, Binding, Role};
use super::bus::{Bus, Loaded, UnitResult, systemd_error};
use crate::engine::WallMillis;
use crate::host::clock::wall_now;
use crate::package::kind::systemd::{default_job, is_timer};

/// The modification time of a file here is when a persistent timer last fired.
const STAMPS: &str = "/var/lib/systemd/timers";

impl Loaded {
    /// The job of a timer; none for a service, or for a timer that is not installed.
    pub(super) async fn job_of(&self, unit: &str) -> UnitResult<Option<String>> {
        if !is_timer(unit) {
            return Ok(None);
        }
        Ok(self.unit.triggers().await.map_err(systemd_error)?.into_iter().next())
    }

    /// The role for the unit's drop-in.
    pub(super) async fn role(&self, unit: &str) -> UnitResult<Role> {
        if !is_timer(unit) {
            return Ok(Role::Service);
        }
        let job = self.job_of(unit).await?.filter(|job| job.ends_with(".service"));
        let has_calendar = job.is_some() && !self.timer.timers_calendar().await.map_err(systemd_error)?.is_empty();
        Ok(Role::Timer { job, has_calendar })
    }
}

/// Why a timer's job cannot be bound to it, and the remedy.
pub(super) async fn job_problem(bus: &Bus, loaded: &Loaded, unit: &str) -> UnitResult<Option<(String, String)>> {
    let Some(job) = loaded.job_of(unit).await? else { return Ok(None) };
    if !job.ends_with(".service") {
        let problem = format!("{unit} starts {job}, which is not a service");
        return Ok(Some((problem, "name a service in the timer's Unit=".to_owned())));
    }
    let of_job = bus.peek(&job).await?;
    if of_job.unit.load_state().await.map_err(systemd_error)? != "loaded" {
        let problem = format!("{unit} starts {job}, which is missing or masked");
        return Ok(Some((problem, format!("see `systemctl status {job}`"))));
    }
    // The timer claims the service of its own name, so only a definition that is being replaced can have bound that one.
    let lease = of_job.lease().await?;
    if lease.is_some_and(|lease| lease != bond::lease_of(unit)) && default_job(unit).as_ref() != Some(&job) {
        return Ok(Some(shared_job(unit, &job)));
    }
    Ok(None)
}

pub(super) fn shared_job(timer: &str, job: &str) -> (String, String) {
    (
        format!("{timer} starts {job}, which belongs to another resource"),
        "give the timer a service of its own".to_owned(),
    )
}

/// Records that the timer last fired at `from`, or else just now, because this node's record says nothing about runs on other nodes.
/// Deleting the record is not enough: some versions of systemd then count from the timer's previous activation.
pub(super) fn count_from(unit: &str, from: Option<WallMillis>) -> Result<(), String> {
    if !Binding::of(unit).is_some_and(|binding| matches!(binding.role, Role::Timer { has_calendar: true, .. })) {
        return Ok(());
    }
    let stamp = Path::new(STAMPS).join(format!("stamp-{unit}"));
    let touch = || -> io::Result<()> {
        fs::create_dir_all(STAMPS)?;
        // A trigger's time is rounded down, and must not be before the time at which it was due.
        let time = from.map_or(u64::MAX, |from| from.0 + 1).min(wall_now().0);
        File::create(&stamp)?.set_modified(SystemTime::UNIX_EPOCH + Duration::from_millis(time))
    };
    touch().map_err(|error| format!("cannot update {}: {error}", stamp.display()))
}
