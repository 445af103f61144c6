//! Decides this node's role in packages that have hooks, and follows the hooks that are running.

use super::LocalPackages;
use super::duties::Part;
use crate::agent::context::Pass;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::lifecycle::everywhere::{LocalHealth, condition};
use crate::engine::lifecycle::rollout::Stage;
use crate::engine::lifecycle::supervisor::why_stopped;
use crate::engine::model::state::PackageEntry;
use crate::engine::scheduling::placement::no_link;
use crate::engine::{SessionId, State, Token};
use crate::package::kind::NodeRole;
use crate::package::{NodeName, On, PackageName};
use crate::resource::Target;

impl<P: Platform> LocalPackages<P> {
    /// Runs the hooks that are due, unless this node owns the package.
    pub(super) fn announce_roles(&self, package: &PackageName, keeper: &KeeperConnection<P>) {
        if self.cx.platform.inspector().is_none() {
            return;
        }
        let session = keeper.session();
        for (target, role) in self.cx.read(|state| self.update_roles(state, package, session, keeper)) {
            let task = Task::Package("hooks", package.clone());
            self.cx.run(task, |cx| async move { cx.keeper_host.announce_idle(&target, role).await });
        }
    }

    /// Returns the roles to announce.
    fn update_roles(
        &self,
        state: &State,
        package: &PackageName,
        session: Option<SessionId>,
        keeper: &KeeperConnection<P>,
    ) -> Vec<(Target, NodeRole)> {
        let mut due = Vec::new();
        let Some((member, entry)) = state.nodes.get(&self.cx.me).zip(state.packages.get(package)) else { return due };
        for resource in entry.definition.resources.iter().filter(|resource| resource.hooks().is_some()) {
            let idle = self.idle_role(state, entry, &member.name, keeper);
            let announced = self.cx.keeper_host.ops.roles.with(package, &resource.name, |record| {
                record.idle = idle;
                record.session = session;
                if record.resource.as_ref() != Some(resource) {
                    record.resource = Some(resource.clone());
                }
                record.announced.unwrap_or(NodeRole::Stopped)
            });
            let Some(role) = idle.filter(|role| *role != announced) else { continue };
            // A node that is about to become the owner must not be told to follow another.
            let is_decided = entry.owner.as_ref().map_or(role != NodeRole::Standby, |owner| owner.node != self.cx.me);
            if is_decided && state.maintenance.of(package).is_none() {
                let target = Target {
                    package: package.clone(),
                    resource: resource.clone(),
                    token: Token::NONE,
                    session: SessionId::NONE,
                    node: member.name.clone(),
                    vacated: false,
                };
                due.push((target, role));
            }
        }
        due
    }

    /// None while the every-node resources are starting or being updated.
    fn idle_role(
        &self,
        state: &State,
        entry: &PackageEntry,
        node: &NodeName,
        keeper: &KeeperConnection<P>,
    ) -> Option<NodeRole> {
        let me = self.cx.me;
        let session = keeper.lease().and_then(|lease| lease.session);
        let shuts_down = session.and_then(|session| state.ending.get(&session)).is_some_and(|end| end.stops);
        if keeper.is_leaving() || shuts_down || why_stopped(state, me, entry, node).is_some() {
            return Some(NodeRole::Stopped);
        }
        if no_link(state, entry, me).is_some() {
            return Some(NodeRole::Unhealthy);
        }
        let Some(logged) = condition(entry, me) else { return Some(NodeRole::Standby) };
        let runner = self.runners.get(&Part::new(entry.name(), On::EveryNode))?;
        if runner.condition.as_ref()?.condition == LocalHealth::Healthy {
            return Some(NodeRole::Standby);
        }
        (logged == LocalHealth::Unhealthy && runner.grounds?.stage() == Stage::default()).then_some(NodeRole::Unhealthy)
    }

    /// Ends the owner's hooks once the lease is lost, and reports new results.
    pub(super) fn follow_hook_runs(&self, pass: &Pass) {
        let roles = &self.cx.keeper_host.ops.roles;
        if pass.changed.affects_configuration() {
            self.cx.read(|state| roles.forget_deleted(state));
        }
        let has_lost_lease = |own: Option<SessionId>, current| own.is_some() && own != current;
        for (package, resource) in roles.select(|record| has_lost_lease(record.runs.owner_session, record.session)) {
            roles.with(&package, &resource, |record| record.runs.owner_session = None);
            self.cx.spawn("hooks", |cx| async move { cx.keeper_host.end_hooks(&package, &resource).await });
        }
        for (package, _) in roles.select(|record| record.runs.unreported.is_some()) {
            let Some(node) = self.cx.read(|state| Some(state.nodes.get(&self.cx.me)?.name.clone())) else { return };
            self.cx.run(Task::Package("hook results", package.clone()), |cx| async move {
                cx.keeper_host.report_hooks(&cx.consensus, &package, &node).await
            });
        }
    }
}
