//! Runs a script resource's `hooks` when this node's role in the package changes.
//!
//! The resource's start runs the owner's hooks. Its instance then lasts until the release or the loss of the lease, and the
//! cleanup of that instance runs the hooks of the next role. The event loop announces roles only while there is no instance,
//! so nothing but the end of the ownership can demote an owner.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::AsyncRuntime;

use super::KeeperHost;
use super::hook_runs::{Outcome, Runs};
use crate::agent::platform::Platform;
use crate::engine::{SessionId, State};
use crate::package::kind::{NodeRole, Verb};
use crate::package::{Millis, PackageName, Resource, ResourceName};
use crate::raft::Consensus;
use crate::resource::inspector::Inspector;
use crate::resource::instance::Instance;
use crate::resource::{self, Host, OperationError, Target};

/// With `require_healthy`, a start waits up to 3 s for every-node resources that have only just started.
const HEALTH_POLLS: u32 = 30;
const HEALTH_POLL_EVERY: Duration = Duration::from_millis(100);

/// The state of each resource with hooks, shared between the event loop and its tasks.
#[derive(Clone, Default)]
pub(crate) struct Roles(Arc<Mutex<BTreeMap<(PackageName, ResourceName), Record>>>);

#[derive(Default)]
pub(crate) struct Record {
    /// The role whose hooks ran last under this agent.
    pub announced: Option<NodeRole>,
    pub runs: Runs,
    /// The node's role if it is not the owner.
    pub idle: Option<NodeRole>,
    pub session: Option<SessionId>,
    /// The current definition: an update of `hooks` does not restart the instance.
    pub resource: Option<Resource>,
}

impl Roles {
    pub(crate) fn with<T>(
        &self,
        package: &PackageName,
        resource: &ResourceName,
        access: impl FnOnce(&mut Record) -> T,
    ) -> T {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        access(all.entry((package.clone(), resource.clone())).or_default())
    }

    /// The resources whose record matches.
    pub(crate) fn select(&self, matches: impl Fn(&Record) -> bool) -> Vec<(PackageName, ResourceName)> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().filter(|(_, record)| matches(record)).map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn forget_deleted(&self, state: &State) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|(package, _), _| state.packages.contains_key(package));
    }
}

impl<P: Platform> KeeperHost<P> {
    /// Starts a resource with hooks.
    pub(crate) async fn announce_owner(
        &self,
        consensus: &Consensus<P::Rt, P::Peers>,
        inspector: &dyn Inspector,
        target: &Target,
    ) -> Result<String, OperationError> {
        let instances = inspector.instances();
        let _exclusive = instances.cleanup_lock(&target.package).lock_owned().await;
        let announced = self.ops.roles.with(&target.package, &target.resource.name, |record| record.announced);
        self.require_health(target, announced).await?;
        if instances.update(&target.place(), |instance| instance.operation) != Some(Some(Verb::Start)) {
            return Err(OperationError::Failed("earlier hooks were still running after start_timeout".to_owned()));
        }
        // Opening the leash verifies the lease. It is closed during the hooks, or the next agent would adopt an
        // interrupted start as complete.
        resource::start(self, target).await?;
        self.program_down(target.place(), libc::SIGKILL, Millis(0)).await?;
        inspector.save();
        let failure = self.run_hooks(target, announced, NodeRole::Owner).await;
        if failure.is_some() {
            // A restart then runs the hooks again.
            self.ops.roles.with(&target.package, &target.resource.name, |record| record.announced = None);
        }
        resource::start(self, target).await?;
        // A command that waits for the start must see a failure.
        self.report_hooks(consensus, &target.package, &target.node).await;
        Ok("ran the owner's hooks".to_owned())
    }

    async fn require_health(&self, target: &Target, from: Option<NodeRole>) -> Result<(), OperationError> {
        let hooks = target.resource.hooks().unwrap_or_default();
        let is_required =
            hooks.iter().any(|hook| hook.require_healthy && hook.is_due(&target.node, from, NodeRole::Owner));
        for _ in 0..HEALTH_POLLS {
            let idle = self.ops.roles.with(&target.package, &target.resource.name, |record| record.idle);
            if !is_required || idle == Some(NodeRole::Standby) {
                return Ok(());
            }
            P::Rt::sleep(HEALTH_POLL_EVERY).await;
        }
        Err(OperationError::Failed(
            "a hook sets require_healthy, and this node has a failing check or no link".to_owned(),
        ))
    }

    /// Ends an ownership. The caller holds the cleanup lock.
    pub(crate) async fn announce_former_owner(&self, instance: &Instance) {
        let (session, idle, resource) =
            self.ops.roles.with(&instance.place.package, &instance.place.resource, |record| {
                (record.session, record.idle, record.resource.clone())
            });
        let target = &Target { resource: resource.unwrap_or_else(|| instance.resource.clone()), ..instance.target() };
        if session == Some(target.session) {
            self.run_hooks(target, Some(NodeRole::Owner), idle.unwrap_or(NodeRole::Standby)).await;
            return;
        }
        let failure = self.run_hooks(target, Some(NodeRole::Owner), NodeRole::Lost).await;
        // The role lasts only a moment, so its failure would otherwise never be reported.
        if self.run_hooks(target, Some(NodeRole::Lost), NodeRole::Standby).await.is_none() && failure.is_some() {
            let result = Some(Outcome { role: NodeRole::Lost, is_empty: false, failure });
            self.ops.roles.with(&target.package, &target.resource.name, |record| record.runs.unreported = result);
        }
    }

    /// Returns false if an ownership has begun, or has not been cleaned up yet.
    pub(crate) async fn announce_idle(&self, target: &Target, role: NodeRole) -> bool {
        let Some(instances) = self.platform.inspector().map(Inspector::instances) else { return false };
        let _exclusive = instances.cleanup_lock(&target.package).lock_owned().await;
        let is_idle =
            instances.select(|one| one.place.package == target.package && one.resource.hooks().is_some()).is_empty();
        if is_idle {
            let announced = self.ops.roles.with(&target.package, &target.resource.name, |record| record.announced);
            self.run_hooks(target, announced, role).await;
        }
        is_idle
    }
}
