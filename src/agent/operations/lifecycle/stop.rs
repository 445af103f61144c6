//! Stops a resource at the supervisor's request.
//!
//! A stop has two steps. It is *forced* if nothing of the resource remains, but one of the steps did not go gracefully:
//!
//! | step | forced if | [`ForceCause`] |
//! |---|---|---|
//! | 1. stop what is in the leash ([`resource::stop_with_outcome`]) | processes outlast `stop_timeout`, and are killed | `StopTimeout` |
//! | | the stop command fails or times out | `StopCommandFailed` |
//! | | systemd does not stop the unit, which is then killed | `UnitStopFailed` |
//! | 2. stop what has outlived the leash, if anything (`cleanup`) | the stop command, run in a new leash, fails | `StopCommandFailed` |
//! | | escaped processes ignore SIGTERM, and are killed | `EscapedProcessesKilled` |
//!
//! If both steps are forced, the cause of the second is reported. A forced stop is a success. A stop *fails* if something may
//! remain: a process cannot be killed, or the stop command fails for a service that nothing else can end.
//!
//! [`ForceCause`]: crate::resource::ForceCause

use super::cleanup::StopCommand;
use super::{Inspected, reinspect};
use crate::agent::operations::KeeperHost;
use crate::agent::platform::Platform;
use crate::package::Millis;
use crate::package::kind::Verb;
use crate::resource::inspector::Inspector;
use crate::resource::instance::Instance;
use crate::resource::{self, Host, OperationError, StopOutcome, Target};

impl<P: Platform> KeeperHost<P> {
    /// Stops a resource, including any part of it that runs outside the lease.
    pub(crate) async fn stop(&self, target: &Target) -> Result<StopOutcome, OperationError> {
        let Some(inspector) = self.inspector_for(target) else {
            return resource::stop_with_outcome(self, target).await;
        };
        let _exclusive = inspector.instances().cleanup_lock(&target.package).lock_owned().await;
        if target.resource.hooks().is_some() {
            return self.stop_hooks(inspector, target).await;
        }
        let result = match mark_stopping(inspector, target) {
            Some(instance) => self.stop_instance(inspector, target, instance).await,
            None if target.resource.hold().unit().is_some() => return self.close_leash_only(target).await,
            None => resource::stop_with_outcome(self, target).await,
        };
        mark_stop_ended(inspector, target, result.is_ok());
        result
    }

    /// Stops a resource with hooks. Its instance remains until the release, so that the next role's hooks run after the
    /// addresses are gone.
    async fn stop_hooks(&self, inspector: &dyn Inspector, target: &Target) -> Result<StopOutcome, OperationError> {
        self.end_hooks(&target.package, &target.resource.name).await;
        inspector.instances().update(&target.place(), |instance| instance.operation = None);
        resource::stop_with_outcome(self, target).await
    }

    /// Leaves alone a unit that the package did not start. If it runs, it is the operator's copy, which may have clients.
    async fn close_leash_only(&self, target: &Target) -> Result<StopOutcome, OperationError> {
        self.program_down(target.place(), libc::SIGKILL, Millis(0)).await?;
        Ok(StopOutcome::Graceful)
    }

    /// Stops what is in the instance's leash, and then what has outlived it.
    async fn stop_instance(
        &self,
        inspector: &dyn Inspector,
        target: &Target,
        instance: Instance,
    ) -> Result<StopOutcome, OperationError> {
        let was_verified = instance.is_verified();
        let before = if was_verified {
            // Nothing of it outlives the leash, so it needs no inspection.
            Inspected { instance, is_leash_open: true }
        } else {
            reinspect(inspector, instance).await
        };

        let in_leash = resource::stop_with_outcome(self, target).await?;

        // The stop command runs inside the leash. It is still owed if the leash was gone or the stop needed force.
        let stop_command = if before.is_leash_open && in_leash == StopOutcome::Graceful {
            StopCommand::Done
        } else {
            StopCommand::Owed
        };
        let instance = escaped_after_stop(inspector, target, was_verified).await.unwrap_or(before.instance);
        match self.clean_up(inspector, instance, stop_command).await? {
            StopOutcome::Graceful => Ok(in_leash),
            StopOutcome::Forced(cause) => Ok(StopOutcome::Forced(cause)),
        }
    }
}

/// The instance with fresh evidence, if that shows an escape. A service that was still starting can escape during its stop.
async fn escaped_after_stop(inspector: &dyn Inspector, target: &Target, was_verified: bool) -> Option<Instance> {
    let current = inspector.instances().update(&target.place(), |instance| instance.clone())?;
    if was_verified && current.is_verified() {
        return None;
    }
    let after = reinspect(inspector, current).await.instance;
    after.escape().is_some().then_some(after)
}

/// Marks the instance as stopping, with the stop timeout that applies now. Returns a copy; none if it is not tracked.
fn mark_stopping(inspector: &dyn Inspector, target: &Target) -> Option<Instance> {
    inspector.instances().update(&target.place(), |instance| {
        instance.operation = Some(Verb::Stop);
        instance.resource.stop_timeout = target.resource.stop_timeout;
        instance.clone()
    })
}

/// Removes a stopped instance. After a failure it becomes idle instead, so that a later stop or cleanup finds it.
fn mark_stop_ended(inspector: &dyn Inspector, target: &Target, has_succeeded: bool) {
    let place = target.place();
    if has_succeeded {
        inspector.instances().with(|all| all.remove(&place));
    } else {
        inspector.instances().update(&place, |instance| instance.operation = None);
    }
    if target.resource.is_unfenced() {
        inspector.save();
    }
}
