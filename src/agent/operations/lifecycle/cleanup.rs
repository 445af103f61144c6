//! Stops the parts of a service that have outlived its leash: first with its stop command, then by stopping the units and
//! signalling the processes that have escaped.

use std::cmp::Reverse;

use super::reinspect;
use crate::agent::operations::KeeperHost;
use crate::agent::platform::Platform;
use crate::package::PackageName;
use crate::package::kind::{Hold, Verb};
use crate::resource::inspector::Inspector;
use crate::resource::instance::Instance;
use crate::resource::{ForceCause, OperationError, Place, StopOutcome, Target, verbs};

/// Whether a cleanup must run the resource's stop command, if it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopCommand {
    /// It has completed in the resource's own leash.
    Done,
    /// It has not run, or the stop was forced.
    Owed,
}

/// Which of a package's instances to clean up.
#[derive(Clone, Copy)]
pub(super) enum Selection<'a> {
    All,
    /// Those that must be gone before this resource starts.
    PredecessorsOf(&'a Target),
}

impl Selection<'_> {
    fn includes(self, place: &Place) -> bool {
        match self {
            Self::All => true,
            Self::PredecessorsOf(target) => {
                let is_of_other_ownership = place.token != target.token;
                let is_same_resource = place.resource == target.resource.name;
                // A restart in place does not change the node's role, so it must not run the hooks for its end.
                let has_hooks = target.resource.hooks().is_some();
                is_of_other_ownership || (is_same_resource && !has_hooks)
            }
        }
    }
}

impl<P: Platform> KeeperHost<P> {
    /// Cleans up after the package's resources that ended without a stop: by an exit, or with the lease.
    pub(crate) async fn finish_ended(&self, package: &PackageName) -> Result<(), OperationError> {
        let Some(inspector) = self.platform.inspector() else { return Ok(()) };
        self.finish_selected(inspector, package, Selection::All).await?;
        Ok(())
    }

    /// Cleans up and removes the selected idle instances whose leash has closed, in reverse start order. Returns them, except
    /// those with hooks.
    pub(super) async fn finish_selected(
        &self,
        inspector: &dyn Inspector,
        package: &PackageName,
        selection: Selection<'_>,
    ) -> Result<Vec<Instance>, OperationError> {
        let instances = inspector.instances();
        let _exclusive = instances.cleanup_lock(package).lock_owned().await;
        let mut idle = instances.select(|instance| {
            instance.place.package == *package && instance.operation.is_none() && selection.includes(&instance.place)
        });
        idle.sort_by_key(|instance| Reverse(instance.began_us));

        let mut finished = Vec::new();
        let mut first_failure = None;
        for instance in idle {
            if inspector.is_leash_open(&instance).await {
                continue;
            }
            if instance.resource.hooks().is_some() {
                self.finish_hooks(inspector, &instance).await;
                continue;
            }
            match self.finish_service(inspector, instance).await {
                Ok(instance) => finished.push(instance),
                // The other resources are stopped regardless, because they may already run on another node.
                Err(trouble) => first_failure = first_failure.or(Some(trouble)),
            }
        }
        match first_failure {
            Some(trouble) => Err(trouble),
            None => Ok(finished),
        }
    }

    /// Removes an instance with hooks. If it ever had a leash, the hooks for a former owner run first.
    async fn finish_hooks(&self, inspector: &dyn Inspector, instance: &Instance) {
        if instance.leash.is_some() {
            self.announce_former_owner(instance).await;
        }
        inspector.instances().with(|all| all.remove(&instance.place));
        inspector.save();
    }

    /// Cleans up and removes an instance that ended without a stop. Returns it with its latest evidence.
    async fn finish_service(
        &self,
        inspector: &dyn Inspector,
        mut instance: Instance,
    ) -> Result<Instance, OperationError> {
        if !instance.is_verified() {
            instance = reinspect(inspector, instance).await.instance;
        }
        let package = &instance.place.package;
        let name = &instance.resource.name;
        let is_first_attempt = instance.evidence.stop_failure.is_none();
        if instance.outlives_leash() && is_first_attempt {
            let why = instance.escape().unwrap_or("only its stop command ends it".to_owned());
            let line = format!(
                "{name}: stopping the service, which is no longer permitted to run and is not killed automatically: {why}"
            );
            self.platform.log_line(package, &line);
        }
        let outcome = self.clean_up(inspector, instance.clone(), StopCommand::Owed).await?;
        if outcome != StopOutcome::Graceful {
            self.platform.log_line(package, &format!("{name}: {}", outcome.into_detail()));
        }
        inspector.instances().with(|all| all.remove(&instance.place));
        Ok(instance)
    }

    /// Stops whatever has outlived the instance's leash.
    pub(super) async fn clean_up(
        &self,
        inspector: &dyn Inspector,
        instance: Instance,
        stop_command: StopCommand,
    ) -> Result<StopOutcome, OperationError> {
        if !instance.outlives_leash() {
            return Ok(StopOutcome::Graceful);
        }
        let command_result = match stop_command {
            StopCommand::Done => Ok(()),
            StopCommand::Owed => self.run_stop_command(&instance).await,
        };
        match command_result {
            Ok(()) => stop_escaped(inspector, instance).await,
            Err(OperationError::Failed(why)) => handle_failed_stop_command(inspector, instance, why).await,
            Err(refused @ OperationError::Refused(_)) => Err(refused),
        }
    }

    /// Runs the stop command in a new leash, if the resource has such a command and its start command may have run.
    async fn run_stop_command(&self, instance: &Instance) -> Result<(), OperationError> {
        let Hold::Verbs(commands) = instance.resource.hold() else { return Ok(()) };
        let has_begun = instance.leash.is_some() || instance.evidence.has_rebooted;
        if !has_begun {
            return Ok(());
        }
        verbs::stop_without_lease(self, instance, commands).await
    }
}

/// After a failed stop command, forces the stop if that is known to end the service. Otherwise the stop fails.
async fn handle_failed_stop_command(
    inspector: &dyn Inspector,
    instance: Instance,
    why: String,
) -> Result<StopOutcome, OperationError> {
    let may_still_run = instance.started_us.is_some() && instance.needs_stop_command();
    if !may_still_run {
        stop_escaped(inspector, instance).await?;
        return Ok(StopOutcome::Forced(ForceCause::StopCommandFailed(why)));
    }
    let place = instance.place.clone();
    // A switchover waits for a requested stop, so there is no need for force. In other cases, the package may already run
    // on another node, so as much as possible is stopped.
    let is_requested = instance.operation == Some(Verb::Stop);
    if !is_requested {
        stop_escaped(inspector, instance).await?;
    }
    Err(record_stop_failure(inspector, &place, why))
}

/// Stops the units and processes of the instance that run outside the lease. That is forced if it needs SIGKILL.
async fn stop_escaped(inspector: &dyn Inspector, instance: Instance) -> Result<StopOutcome, OperationError> {
    let place = instance.place.clone();
    let was_killed =
        inspector.stop_escaped(instance).await.map_err(|why| record_stop_failure(inspector, &place, why))?;
    if was_killed {
        return Ok(StopOutcome::Forced(ForceCause::EscapedProcessesKilled));
    }
    Ok(StopOutcome::Graceful)
}

/// Records that this node still owes the stop, also for the next agent. Returns the error to report.
fn record_stop_failure(inspector: &dyn Inspector, place: &Place, why: String) -> OperationError {
    inspector.instances().update(place, |instance| instance.evidence.stop_failure = Some(why.clone()));
    inspector.save();
    OperationError::Failed(why)
}
