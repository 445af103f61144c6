//! Finds out why a unit is not serving: somebody is restarting it, a package manager has stopped it, or it has failed.

use std::time::Duration;

use super::bus::{Loaded, UnitResult, systemd_error};
use super::{Services, package_locks};
use crate::engine::lifecycle::supervisor::UnitActivity;
use crate::host::clock::monotonic_us;
use crate::package::Millis;
use crate::package::kind::systemd::is_timer;

impl Services {
    /// What systemd is doing with the unit.
    pub(crate) async fn activity(&self, unit: &str) -> UnitResult<UnitActivity> {
        let loaded = self.bus().await?.unit(unit).await?;
        let manager = package_lock_holder().await?;
        let (state, (job, _)) =
            futures::try_join!(loaded.unit.active_state(), loaded.unit.job()).map_err(systemd_error)?;
        let age = |at_us: u64| Duration::from_micros(monotonic_us().saturating_sub(at_us));
        let is_down = matches!(state.as_str(), "inactive" | "failed");
        if !is_down && state != "deactivating" {
            let began_us = loaded.unit.inactive_exit_timestamp_monotonic().await.map_err(systemd_error)?;
            return Ok(UnitActivity::Started {
                ago: age(began_us),
                began_us,
                timeout: loaded.start_timeout(unit).await?,
            });
        }
        if let Some(manager) = manager
            && is_down
            && (is_timer(unit) || loaded.stopped_in_order().await?)
        {
            return Ok(UnitActivity::Upgrading { manager });
        }
        if job == 0 {
            return Ok(UnitActivity::Stopped);
        }
        let changed_us = loaded.unit.state_change_timestamp_monotonic().await.map_err(systemd_error)?;
        Ok(UnitActivity::Stopping { ago: age(changed_us) })
    }

    /// Like [`Self::activity`], but a restart after a crash does not wait for systemd's answers unless they can matter.
    pub(crate) async fn activity_after_exit(&self, unit: &str) -> UnitResult<UnitActivity> {
        if package_lock_holder().await?.is_none() {
            return Ok(UnitActivity::Stopped);
        }
        self.activity(unit).await
    }

    /// The unit's own start timeout, unless it is infinite.
    pub(crate) async fn start_timeout(&self, unit: &str) -> UnitResult<Option<Millis>> {
        self.bus().await?.unit(unit).await?.start_timeout(unit).await
    }
}

pub(super) async fn package_lock_holder() -> UnitResult<Option<&'static str>> {
    crate::blocking::run("package manager", package_locks::holder).await.map_err(|error| error.to_string())
}

impl Loaded {
    /// Some servers answer a stop request with an error code, such as Java's 143, or have to be killed.
    async fn stopped_in_order(&self) -> UnitResult<bool> {
        let (result, left_us, exited_us) = futures::try_join!(
            self.service.result(),
            self.unit.active_exit_timestamp_monotonic(),
            self.service.exec_main_exit_timestamp_monotonic()
        )
        .map_err(systemd_error)?;
        let began_us = self.unit.inactive_exit_timestamp_monotonic().await.map_err(systemd_error)?;
        let was_asked = (began_us..exited_us).contains(&left_us);
        Ok(result == "success" || (was_asked && matches!(result.as_str(), "exit-code" | "timeout")))
    }
}
