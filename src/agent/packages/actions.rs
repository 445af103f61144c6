//! Spawns the tasks that execute the supervisors' actions.

use std::sync::Arc;

use super::duties::Part;
use super::reports::Release;
use super::{LocalPackages, PackageEvent, unit_events};
use crate::agent::context::Context;
use crate::agent::event_loop::Event;
use crate::agent::keeper::KeeperConnection;
use crate::agent::operations::replication::{copy_place, monitor};
use crate::agent::operations::{check, devices};
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::lifecycle::supervisor::{Action, Settled};
use crate::keeper_protocol::OLDEST_VERSION;
use crate::package::kind::Steering;
use crate::package::uuid;
use crate::resource::{self, OperationError, Target};

impl<P: Platform> LocalPackages<P> {
    pub(super) fn execute(&mut self, part: &Part, number: u64, action: Action, keeper: &KeeperConnection<P>) {
        let Some(node) = self.cx.read(|state| Some(state.nodes.get(&self.cx.me)?.name.clone())) else { return };
        let vacated = self.runners.get(part).is_some_and(|runner| runner.is_vacated(self.cx.now()));
        let package = part.package.clone();
        let target = |resource, token, session| Target { package, resource, token, session, node, vacated };
        match action {
            Action::Start { resource, token, session } => {
                self.start(part, number, target(resource, token, session), keeper)
            }
            Action::Open { resource, token, session } => self.open(part.clone(), target(resource, token, session)),
            Action::Check { resource, token, session } => self.check(part.clone(), target(resource, token, session)),
            Action::Stop { resource, token, session } => self.stop(part, number, target(resource, token, session)),
            Action::Release { token, session, outcome } => {
                self.release(part, Release { number, token, session, outcome })
            }
        }
    }

    /// Spawns an action whose outcome the supervisor waits for.
    pub(super) fn spawn_action<F>(&self, part: &Part, number: u64, work: impl FnOnce(Arc<Context<P>>) -> F)
    where
        F: Future<Output = Result<String, OperationError>> + Send + 'static,
    {
        let part = part.clone();
        let work = Box::pin(work(self.cx.clone()));
        self.cx.spawn("resource operation", |cx| async move {
            cx.send(Event::Package(PackageEvent::Settled { part, action: number, settled: settled(work.await) }));
        });
    }

    fn start(&self, part: &Part, number: u64, mut target: Target, keeper: &KeeperConnection<P>) {
        let outdated = keeper.last_known().filter(|keeper| keeper.version < OLDEST_VERSION);
        if let Some(keeper) = outdated {
            let why = format!(
                "this node's keeper is still version {}, which does not support this resource: move packages off the \
                 node and restart the keeper",
                keeper.program
            );
            return self.spawn_action(part, number, |_| async { Err(OperationError::Failed(why)) });
        }
        let resources = self.runners.get(part).map_or(&[][..], |runner| runner.supervisor.resources());
        let search = uuid::search(resources, &target.resource);
        self.spawn_action(part, number, |cx| {
            let part = part.clone();
            async move {
                let token = target.token;
                let resource = unit_events::with_unit_timeout(&cx, &part, &target.resource, token).await;
                let report_wait = |why| {
                    let event = PackageEvent::Waits { part: part.clone(), resource: resource.name.clone(), token, why };
                    cx.send(Event::Package(event));
                };
                if let Some(service) = resource.hold().replicated() {
                    target.resource = resource.clone();
                    return cx.keeper_host.start_replica(&cx.consensus, &target, service, report_wait).await;
                }
                target.resource = devices::locate(&cx.keeper_host, &resource, search, report_wait).await?;
                cx.keeper_host.start(&cx.consensus, &target).await
            }
        });
    }

    fn stop(&self, part: &Part, number: u64, target: Target) {
        let is_owner = part.on.is_owner();
        self.spawn_action(part, number, |cx| async move {
            let interruptions = &cx.keeper_host.ops.interruptions;
            let _stopping = if is_owner {
                Some(interruptions.begin_stop(&target.package, Some(&target.resource.name)).await)
            } else {
                None
            };
            let outcome = if target.resource.is_replicated() {
                cx.keeper_host.stop_replica(&cx.consensus, &target).await?
            } else {
                let began = cx.platform.wall();
                let outcome = cx.keeper_host.stop(&target).await?;
                cx.keeper_host.record_timer_stop(&cx.consensus, &target, began).await;
                outcome
            };
            Ok(outcome.into_detail())
        });
    }

    fn open(&self, part: Part, target: Target) {
        self.cx.spawn("resource operation", |cx| async move {
            let settled = settled(resource::open(&cx.keeper_host, &target).await);
            let Target { resource, token, .. } = target;
            cx.send(Event::Package(PackageEvent::Opened { part, resource: resource.name, token, settled }));
        });
    }

    /// Spawns a health check, which runs concurrently with other actions.
    fn check(&self, part: Part, target: Target) {
        let is_awaited = self.runners.get(&part).is_some_and(|one| one.supervisor.awaits_check(&target.resource.name));
        if target.resource.hold().unit().is_some() {
            return self.check_unit(part, target, is_awaited);
        }
        self.cx.spawn("health check", |cx| async move {
            let keeper_host = &cx.keeper_host;
            let steering = target.resource.steering();
            let finding = match steering {
                Some(Steering::Provider(cloud)) => keeper_host.steer(&cx.consensus, &target, cloud).await,
                None if !is_awaited => check::routine_finding(keeper_host, &target).await,
                Some(Steering::Advertisement) | None => check::finding(keeper_host, &target).await,
            };
            let Target { resource, token, .. } = target;
            cx.send(Event::Package(PackageEvent::Checked { part, resource: resource.name, token, finding }));
        });
    }

    /// Keeps a task running beside the controller of a replicated resource.
    pub(super) fn monitor_replica(&self, every_node: &Part) {
        let Some(runner) = self.runners.get(every_node) else { return };
        let package = &every_node.package;
        let place = self.cx.read(|state| {
            let (resource, _) = state.packages.get(package)?.definition.replicated()?;
            Some(copy_place(package, &resource.name))
        });
        if let Some(place) = place
            && runner.supervisor.up().iter().any(|(name, _)| *name == place.resource)
            && self.cx.keeper_host.ops.pid(&place).is_some()
        {
            let part = every_node.clone();
            self.cx.run(Task::Package("replica", package.clone()), |cx| async move {
                let report_check =
                    |failed| cx.send(Event::Package(PackageEvent::ControllerChecked { part: part.clone(), failed }));
                monitor(&cx.keeper_host, &cx.consensus, &place, report_check).await;
                false
            });
        }
    }
}

fn settled(result: Result<String, OperationError>) -> Settled {
    match result {
        Ok(detail) => Settled::Done { detail },
        Err(OperationError::Failed(why)) => Settled::Failed { why },
        Err(OperationError::Refused(why)) => Settled::Refused { why },
    }
}
