//! Reloads a running resource, and tells `exec` where its processes are.

use std::time::Duration;

use openraft::AsyncRuntime;

use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::operations::secrets::Secrets;
use crate::agent::platform::Platform;
use crate::api::types::operations::{Namespace, RELOAD_WATCH, reload_limit};
use crate::engine::lifecycle::rollout::{self, definition};
use crate::engine::replication::Role;
use crate::engine::{NodeId, SessionId, Token};
use crate::package::kind::Hold;
use crate::package::parse::signal::word;
use crate::package::{CheckMethod, On, PackageName, Resource, ResourceName};
use crate::resource::instance::CHECK_VARIABLE;
use crate::resource::replica::Request;
use crate::resource::{Target, check, reload};

/// Added to a reload's own timeout when another node is asked.
const ANSWER_SLACK: Duration = Duration::from_secs(5);
/// The pause between health checks while a reloaded resource fails them.
const CHECK_AGAIN: Duration = Duration::from_millis(500);

impl<P: Platform> Agent<P> {
    pub(crate) async fn reload_on(
        &self,
        node: NodeId,
        package: PackageName,
        resource: ResourceName,
        signal: Option<i32>,
    ) -> Result<String, String> {
        if node == self.me {
            return self.reload_here(&package, &resource, signal).await;
        }
        let timeout = self.consensus.read(|state| {
            let resources = &state.packages.get(&package)?.definition.resources;
            resources.iter().find(|one| one.name == resource).map(reload_limit)
        });
        let request = AgentRequest::Reload { package, resource, signal };
        match self.fencer.call_agent(node, &request, timeout.unwrap_or_default() + ANSWER_SLACK).await? {
            AgentResponse::Reloaded(detail) => Ok(detail),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    pub(crate) async fn reload_here(
        &self,
        package: &PackageName,
        resource: &ResourceName,
        signal: Option<i32>,
    ) -> Result<String, String> {
        let (target, pid) = self.running(package, resource).ok_or("the resource is not running")?;
        let result = self.reload_and_verify(&target, pid, signal).await;
        let line = result.clone().unwrap_or_else(|why| format!("failed: {why}"));
        self.platform.log_line(package, &format!("{resource}: reload: {line}"));
        result
    }

    async fn reload_and_verify(&self, target: &Target, pid: i32, signal: Option<i32>) -> Result<String, String> {
        if target.resource.hooks().is_some() {
            return Ok("hooks have nothing to reload".to_owned());
        }
        let done = match target.resource.hold() {
            Hold::Program(_) => self.signal_program(pid, signal)?,
            Hold::Replica(service) if signal.is_none() => {
                if !self.reload_copy(target, pid).await? {
                    let sent = self.signal_program(pid, None)?;
                    return Ok(format!("{sent}; the copy reloads in the background, see `pkgctl logs`"));
                }
                let done = "reloaded the copy".to_owned();
                if service.capabilities().verifies_reload {
                    return Ok(done);
                }
                done
            }
            _ => reload::run(self.keeper_host.as_ref(), target, signal).await?,
        };
        match self.verify_reload(target, pid).await {
            Ok(()) => Ok(done),
            Err(why) => Err(format!("{done}, but {why}; see `pkgctl logs {}`", target.package)),
        }
    }

    /// Returns false if there is no result to wait for: the controller has exited, or the service is not ready, as
    /// during a clone. Such a copy must not hold up the reload of its primary.
    async fn reload_copy(&self, target: &Target, pid: i32) -> Result<bool, String> {
        let observe = Request::Exchange { orders: None, known: None };
        if self.platform.ask_replica(&target.package, pid, observe).await?.role == Role::Stopped {
            return Ok(false);
        }
        match self.platform.ask_replica(&target.package, pid, Request::Reload(target.resource.start_timeout)).await {
            Ok(seen) => seen.problem.map_or(Ok(true), Err),
            Err(_) => Ok(false),
        }
    }

    /// The same instance must keep running, and then pass its health check within its `start_timeout`.
    async fn verify_reload(&self, target: &Target, pid: i32) -> Result<(), String> {
        P::Rt::sleep(RELOAD_WATCH).await;
        let deadline = self.platform.now() + target.resource.start_timeout.duration();
        loop {
            let health = match &target.resource.check {
                Some(check) if check.question == CheckMethod::Own && target.resource.is_replicated() => {
                    self.keeper_host.check_replica(target).await
                }
                Some(check) => check::ask(self.keeper_host.as_ref(), target, check).await.map_err(|unwell| unwell.why),
                None => Ok(()),
            };
            if self.keeper_host.ops.pid(&target.place()) != Some(pid) {
                return Err("the service then stopped".to_owned());
            }
            if health.is_ok() || self.platform.now() + CHECK_AGAIN >= deadline {
                return health.map_err(|why| format!("its health check fails: {why}"));
            }
            P::Rt::sleep(CHECK_AGAIN).await;
        }
    }

    /// A signal without a handler would terminate the program instead of reloading it.
    fn signal_program(&self, pid: i32, signal: Option<i32>) -> Result<String, String> {
        let signal = signal.unwrap_or(libc::SIGHUP);
        if !self.platform.handles_signal(pid, signal) {
            return Err(format!(
                "the program does not handle {}, so no signal was sent; choose another with --signal, or use \
                 `pkgctl restart`",
                word(signal)
            ));
        }
        self.platform.send_signal(pid, signal).map(|()| format!("sent {} to pid {pid}", word(signal)))
    }

    pub(crate) async fn namespace_here(
        &self,
        package: &PackageName,
        resource: &ResourceName,
    ) -> Result<Option<Namespace>, String> {
        let Some((target, pid)) = self.running(package, resource) else { return Ok(None) };
        let mut spec = self
            .keeper_host
            .with_instance_variables(&target.place(), reload::context(self.keeper_host.as_ref(), &target));
        spec.environment.remove(CHECK_VARIABLE);
        Secrets::resolve(&self.platform, &mut spec, true).await.map_err(|trouble| trouble.to_string())?;
        let pid = target.resource.hold().unit().is_none().then_some(pid);
        Ok(Some(Namespace { pid, directory: spec.working_directory, environment: spec.environment }))
    }

    /// A resource that has processes on this node, and the main process of its leash.
    fn running(&self, package: &PackageName, name: &ResourceName) -> Option<(Target, i32)> {
        self.consensus.read(|state| {
            let entry = state.packages.get(package)?;
            let owned = entry.owner.as_ref().map(|owner| (On::Owner, owner.token, owner.session));
            owned.into_iter().chain([(On::EveryNode, Token::NONE, SessionId::NONE)]).find_map(|(on, token, session)| {
                let mut resources = definition(state, entry, rollout::Target::of(self.me, on)).on(on);
                // The owner's side of a replicated resource is only its anchor.
                let is_anchor = |resource: &Resource| on.is_owner() && resource.is_replicated();
                let resource = resources.find(|resource| resource.name == *name && !is_anchor(resource))?.clone();
                let package = package.clone();
                let node = self.name.clone();
                let target = Target { package, resource, token, session, node, vacated: false };
                self.keeper_host.ops.pid(&target.place()).map(|pid| (target, pid))
            })
        })
    }
}
