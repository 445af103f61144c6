//! Keeps the drop-ins of this agent's units in line with its packages.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use futures::StreamExt;

use super::bond::{self, Binding, Role};
use super::bus::{Bus, Loaded, UnitResult, systemd_error};
use super::{Services, blocking, container};

const UNBIND_RETRY: Duration = Duration::from_secs(3);

impl Services {
    /// Sets whether the unit's stop command may outlast the lease. It takes effect when the unit is next bound or started.
    pub(crate) fn set_unfenced(&self, unit: &str, unfenced: bool) {
        let mut all = self.unfenced.lock().unwrap_or_else(PoisonError::into_inner);
        if unfenced {
            all.insert(unit.to_owned())
        } else {
            all.remove(unit)
        };
    }

    /// Binds the wanted units in advance, because a takeover has no time for a reload, and unbinds this agent's other units.
    /// Either change would stop a running unit, so it is postponed; the result is false in that case.
    ///
    /// # Errors
    /// A drop-in could not be changed. Each start binds its unit again.
    pub async fn prepare(&self, wanted: &BTreeSet<String>) -> Result<bool, String> {
        let mut before = self.bound.lock().await;
        let existing = blocking(bond::all).await??;
        let mut changed = false;
        let mut is_complete = true;
        let mut jobs = BTreeSet::new();
        for unit in wanted {
            // This also loads the unit before it is needed.
            let loaded = self.bus().await?.unit(unit).await?;
            if !existing.contains_key(unit) {
                if before.contains(unit) {
                    // The reload may stop the unit, which is intended: the package may be running on another node.
                    tracing::warn!(
                        "the drop-in {} was removed; restoring it so that {unit} runs only on its package's owner",
                        bond::path(unit).display()
                    );
                } else if loaded.is_active().await? {
                    is_complete = false;
                    continue;
                }
            }
            let binding = existing.get(unit);
            // While an update replaces a service by its timer, or the reverse, the one that starts takes the drop-in.
            if binding.is_some_and(|it| matches!(&it.role, Role::Job { timer } if wanted.contains(timer))) {
                continue;
            }
            let role = loaded.role(unit).await?;
            if let Role::Timer { job: Some(job), .. } = &role {
                let bound_to = existing.get(job).map(|binding| binding.resource_unit(job));
                let is_taken = wanted.contains(job) || bound_to.is_some_and(|other| wanted.contains(other));
                if bound_to == Some(unit) || !is_taken {
                    // After `Unit=` has changed on the owner, the new job may already run. The active lease lets it continue.
                    let is_leased = binding.is_some() && loaded.is_active().await?;
                    if bound_to != Some(unit) && !is_leased && self.bus().await?.peek(job).await?.is_active().await? {
                        // The timer's drop-in still names the previous job.
                        jobs.insert(bond::service_of(unit));
                        is_complete = false;
                        continue;
                    }
                    changed |= self.write_drop_in(job, unit, Role::Job { timer: unit.clone() }).await?;
                    jobs.insert(job.clone());
                }
            }
            changed |= self.write_drop_in(unit, unit, role).await?;
            before.insert(unit.clone());
        }
        before.retain(|unit| wanted.contains(unit));
        let is_obsolete = |(unit, binding): &(String, Binding)| {
            !wanted.contains(unit) && !jobs.contains(unit) && binding.owner == self.owner()
        };
        for (unit, _) in existing.into_iter().filter(is_obsolete) {
            if self.bus().await?.peek(&unit).await?.is_active().await? {
                is_complete = false;
            } else {
                if container::is_generated(&unit) {
                    container::clean_up(&unit).await;
                }
                blocking(move || bond::remove(&unit)).await??;
                changed = true;
            }
        }
        if changed {
            self.reload().await?;
        }
        Ok(is_complete)
    }

    /// Has systemd read its unit files again.
    pub(crate) async fn reload(&self) -> UnitResult<()> {
        self.bus().await?.manager.reload().await.map_err(systemd_error)
    }

    /// Returns when systemd has reloaded its units.
    pub(crate) async fn await_reload(&self) -> UnitResult<()> {
        let mut signals = self.bus().await?.manager.receive_reloading().await.map_err(systemd_error)?;
        while let Some(signal) = signals.next().await {
            if signal.args().is_ok_and(|args| !args.active) {
                return Ok(());
            }
        }
        Err("the connection to systemd was lost".to_owned())
    }

    /// Unbinds all of this agent's units, each as soon as it has stopped.
    pub(crate) async fn unbind_all(self) {
        while self.prepare(&BTreeSet::new()).await != Ok(true) {
            tokio::time::sleep(UNBIND_RETRY).await;
        }
    }

    /// Binds a unit that is about to start, unless that was done in advance.
    pub(super) async fn bind(&self, bus: &Bus, loaded: &Loaded, unit: &str) -> UnitResult<()> {
        let _exclusive = self.bound.lock().await;
        let was_bound = loaded.is_bound(unit).await?;
        if !was_bound && loaded.is_active().await? {
            return Err(format!(
                "{unit} is already running outside pkgctl's control: run `systemctl disable --now {unit}`"
            ));
        }
        let role = loaded.role(unit).await?;
        let mut changed = false;
        if let Role::Timer { job: Some(job), .. } = &role {
            let of_job = bus.peek(job).await?;
            changed = of_job.lease().await? != Some(bond::lease_of(unit));
            if changed && of_job.is_active().await? {
                return Err(format!("{job} is already running outside pkgctl's control: wait for it, or stop it"));
            }
            changed |= self.write_drop_in(job, unit, Role::Job { timer: unit.to_owned() }).await?;
        }
        changed |= self.write_drop_in(unit, unit, role).await?;
        if !changed && was_bound {
            return Ok(());
        }
        bus.manager.reload().await.map_err(systemd_error)?;
        if loaded.is_bound(unit).await? {
            Ok(())
        } else {
            Err(format!(
                "systemd did not apply the drop-in {}; check `systemctl cat {unit}` for overrides",
                bond::path(unit).display()
            ))
        }
    }

    /// `resource_unit` is the unit that the resource names: for a job, its timer.
    async fn write_drop_in(&self, unit: &str, resource_unit: &str, role: Role) -> UnitResult<bool> {
        let unfenced = self.unfenced.lock().unwrap_or_else(PoisonError::into_inner).contains(resource_unit);
        let unit = unit.to_owned();
        let owner = self.owner().to_owned();
        blocking(move || bond::write(&unit, owner, unfenced, role)).await?
    }

    fn owner(&self) -> &str {
        self.owner.as_deref().unwrap_or(bond::DEFAULT_OWNER)
    }
}
