//! Reloads a running resource, and tells `exec` where its processes are.

use std::time::Duration;

use super::Agent;
use super::ask::{AgentRequest, AgentResponse};
use super::platform::Platform;
use super::secrets::Secrets;
use crate::api::types::operations::Namespace;
use crate::engine::rollout::{self, definition};
use crate::engine::{NodeId, SessionId, Token};
use crate::package::kind::Hold;
use crate::package::parse::signal::word;
use crate::package::{On, PackageName, Resource, ResourceName};
use crate::resource::instance::CHECK_VARIABLE;
use crate::resource::{Target, reload};

/// Added to a reload's own timeout when another node is asked.
const ANSWER_SLACK: Duration = Duration::from_secs(5);

impl<P: Platform> Agent<P> {
    pub(super) async fn reload_on(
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
            resources.iter().find(|one| one.name == resource).map(|one| one.start_timeout.duration())
        });
        let request = AgentRequest::Reload { package, resource, signal };
        match self.fencer.ask(node, &request, timeout.unwrap_or_default() + ANSWER_SLACK).await? {
            AgentResponse::Reloaded(detail) => Ok(detail),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    pub(super) async fn reload_here(
        &self,
        package: &PackageName,
        resource: &ResourceName,
        signal: Option<i32>,
    ) -> Result<String, String> {
        let (target, pid) = self.running(package, resource).ok_or("the resource is not running")?;
        let result = match target.resource.kind.hold() {
            Hold::Program(_) => self.signal_program(pid, signal),
            // The controller passes it on.
            Hold::Replica(_) if signal.is_none() => self.signal_program(pid, None),
            _ => reload::run(&self.hands, &target, signal).await,
        };
        let line = result.clone().unwrap_or_else(|why| format!("failed: {why}"));
        self.platform.log_line(package, &format!("{resource}: reload: {line}"));
        result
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

    pub(super) async fn namespace_here(
        &self,
        package: &PackageName,
        resource: &ResourceName,
    ) -> Result<Option<Namespace>, String> {
        let Some((target, pid)) = self.running(package, resource) else { return Ok(None) };
        let mut spec = self.hands.with_instance_variables(&target.place(), reload::context(&self.hands, &target));
        spec.environment.remove(CHECK_VARIABLE);
        Secrets::resolve(&self.platform, &mut spec, true).await.map_err(|trouble| trouble.to_string())?;
        let pid = target.resource.kind.hold().unit().is_none().then_some(pid);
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
                let (package, node) = (package.clone(), self.name.clone());
                let target = Target { package, resource, token, session, node, vacated: false };
                self.hands.ops.pid(&target.place()).map(|pid| (target, pid))
            })
        })
    }
}
