//! Starts a resource, once nothing remains of its previous instance and no other node runs its service.

use std::time::Duration;

use openraft::AsyncRuntime;

use super::cleanup::Selection;
use crate::agent::operations::KeeperHost;
use crate::agent::operations::secrets::Secrets;
use crate::agent::platform::Platform;
use crate::engine::network::steering::route_metric;
use crate::engine::{State, VoterTime};
use crate::package::PackageName;
use crate::package::kind::Verb;
use crate::raft::Consensus;
use crate::resource::inspector::Inspector;
use crate::resource::instance::{Instance, service_unit};
use crate::resource::{self, OperationError, Target, reload};

/// A start waits up to 2.5 s for standbys to report on a new package, or to notice that a copy was stopped.
const STANDBY_POLLS: u32 = 50;
const STANDBY_POLL_EVERY: Duration = Duration::from_millis(50);

impl<P: Platform> KeeperHost<P> {
    /// Starts a resource, unless it must be contained and its service already runs elsewhere.
    pub(crate) async fn start(
        &self,
        consensus: &Consensus<P::Rt, P::Peers>,
        target: &Target,
    ) -> Result<String, OperationError> {
        let mut target = target.clone();
        target.resource.set_route_metric(consensus.read(|state| route_metric(state, &target.package)));
        let target = &target;
        self.prepare_container(target).await?;
        self.prepare_timer(consensus, target).await;
        let Some(inspector) = self.inspector_for(target) else {
            return resource::start(self, target).await;
        };

        let requested_at = self.platform.now();
        let must_be_contained = consensus.read(|state| state.requires_containment(&target.package, &target.resource));
        self.finish_previous(inspector, target).await?;
        if must_be_contained && service_unit(&target.resource).is_some() {
            verify_standbys::<P>(consensus, target).await?;
        }
        // The supervisor has given up by then, and may already have stopped the resource.
        if self.start_time_left(target, requested_at).is_zero() {
            return Err(OperationError::Failed(
                "the previous instance was still stopping after start_timeout".to_owned(),
            ));
        }

        mark_starting(inspector, target, must_be_contained);
        let result = match target.resource.hooks() {
            Some(_) => self.announce_owner(consensus, inspector, target).await,
            None => self.start_with_retry(inspector, target, requested_at).await,
        };
        let containment_problem = mark_start_ended(inspector, target, result.is_ok());
        if must_be_contained
            && let Some(problem) = containment_problem
            && let Err(OperationError::Failed(why)) = &result
        {
            return Err(OperationError::Failed(format!("{problem} ({why})")));
        }
        result
    }

    /// Prepares the unit of a container. Does nothing for other resources.
    async fn prepare_container(&self, target: &Target) -> Result<(), OperationError> {
        let Some(container) = target.resource.kind.container() else { return Ok(()) };
        let Some(unit) = target.resource.hold().unit() else { return Ok(()) };
        let mut context = reload::context(self, target);
        context.environment.extend(container.environment.clone());
        Secrets::resolve(&self.platform, &mut context, false).await?;
        self.platform
            .prepare_container(unit.to_owned(), container.clone(), context)
            .await
            .map_err(OperationError::Failed)
    }

    /// Cleans up before a start. A program that escaped and then exited fails here, because a restart would repeat that.
    async fn finish_previous(&self, inspector: &dyn Inspector, target: &Target) -> Result<(), OperationError> {
        let place = target.place();
        let finished = self.finish_selected(inspector, &target.package, Selection::PredecessorsOf(target)).await?;
        if let Some(previous) = finished.iter().find(|instance| instance.place == place)
            && previous.is_on_probation(inspector.now_us())
            && let Some(why) = previous.escape()
        {
            return Err(OperationError::Failed(why));
        }
        Ok(())
    }

    /// Starts a resource, and retries once if it is a unit whose last run was killed.
    ///
    /// The lease also kills a unit's `ExecStopPost`, so stale state, such as Podman's record of the container, can fail the
    /// next start. That failure runs the cleanup, so a second start can succeed.
    async fn start_with_retry(
        &self,
        inspector: &dyn Inspector,
        target: &Target,
        requested_at: VoterTime,
    ) -> Result<String, OperationError> {
        let was_killed = match target.resource.hold().unit() {
            Some(unit) => inspector.was_killed(unit).await,
            None => false,
        };
        let result = resource::start(self, target).await;
        let Err(OperationError::Failed(why)) = &result else { return result };
        let time_left = self.start_time_left(target, requested_at);
        let may_retry = was_killed && is_starting(inspector, target) && !time_left.is_zero();
        if !may_retry {
            return result;
        }
        let name = &target.resource.name;
        let line = format!("{name}: the first start since the service was killed has failed, retrying once: {why}");
        self.platform.log_line(&target.package, &line);
        let mut retry = target.clone();
        retry.resource.start_timeout = time_left.into();
        resource::start(self, &retry).await
    }

    /// What remains of the resource's `start_timeout`.
    fn start_time_left(&self, target: &Target, requested_at: VoterTime) -> Duration {
        target.resource.start_timeout.duration().saturating_sub(self.platform.now().since(requested_at))
    }
}

/// Tracks the resource as starting. An instance that is still tracked keeps its evidence.
fn mark_starting(inspector: &dyn Inspector, target: &Target, must_be_contained: bool) {
    if let Some(unit) = target.resource.hold().unit() {
        inspector.set_unfenced(unit, target.resource.is_unfenced());
    }
    let mut new = Instance::new(target.place(), target.node.clone(), target.resource.clone(), must_be_contained);
    new.began_us = Some(inspector.now_us());
    inspector.instances().with(|all| all.entry(target.place()).or_insert(new).operation = Some(Verb::Start));
    if target.resource.is_unfenced() {
        // The node owes the stop even if it loses power during the start.
        inspector.save();
    }
}

/// Whether the resource is still starting. A stop may have begun in the meantime.
fn is_starting(inspector: &dyn Inspector, target: &Target) -> bool {
    inspector.instances().update(&target.place(), |instance| instance.operation == Some(Verb::Start)).unwrap_or(false)
}

/// Makes the instance idle, unless a stop has begun. Returns a containment problem that could explain a failed start.
fn mark_start_ended(inspector: &dyn Inspector, target: &Target, has_succeeded: bool) -> Option<String> {
    inspector.instances().update(&target.place(), |instance| {
        if instance.operation == Some(Verb::Start) {
            instance.operation = None;
        }
        if has_succeeded {
            instance.started_us.get_or_insert(inspector.now_us());
        }
        instance.start_problem()
    })?
}

/// Fails if a node reports that it runs the service without the package.
async fn verify_standbys<P: Platform>(
    consensus: &Consensus<P::Rt, P::Peers>,
    target: &Target,
) -> Result<(), OperationError> {
    let Target { package, resource, .. } = target;
    for _ in 0..STANDBY_POLLS {
        if consensus.read(|state| have_all_reported(state, package) && state.duplicate(package, resource).is_none()) {
            break;
        }
        P::Rt::sleep(STANDBY_POLL_EVERY).await;
    }
    match consensus.read(|state| state.duplicate(package, resource)) {
        Some(why) => Err(OperationError::Failed(why)),
        None => Ok(()),
    }
}

/// Whether each of the package's nodes that has a session has reported on its containment.
fn have_all_reported(state: &State, package: &PackageName) -> bool {
    let Some(entry) = state.packages.get(package) else { return true };
    let mut nodes = entry.definition.nodes.iter().filter_map(|name| state.node_named(name));
    nodes.all(|node| state.session_of(node).is_none() || state.containment_report(package, node).is_some())
}
