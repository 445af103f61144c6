//! Executes the hooks of one role, ends those of the previous role, and reports the results.

use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::join_all;
use openraft::AsyncRuntime;

use super::KeeperHost;
use crate::agent::context::PROPOSAL_WITHIN;
use crate::agent::platform::Platform;
use crate::engine::model::command::Entry;
use crate::engine::reporting::marker::Author;
use crate::engine::scheduling::placement::hook_failures::{HookResult, updated};
use crate::engine::{Command, SessionId, State};
use crate::package::kind::{Hook, NodeRole};
use crate::package::{Millis, NodeName, PackageName, ResourceName};
use crate::raft::Consensus;
use crate::resource::{Host, OperationError, Ran, Target, program};

/// The hooks of one role are awaited for `start_timeout` divided by this, because a start may first wait for another role's.
const WAIT_DIVISOR: u32 = 3;
/// The wait for a hook that follows an overdue one.
const WAIT_MIN: Duration = Duration::from_millis(100);
/// How long the result of an overdue hook is still recorded.
const RESULT_WITHIN: Millis = Millis::from_secs(24 * 3600);

/// The progress of a resource's hooks on this node.
#[derive(Default)]
pub(crate) struct Runs {
    /// Changes whenever hooks begin or are ended, which makes late results obsolete.
    number: u64,
    /// The session under which the owner's hooks may still be running.
    pub owner_session: Option<SessionId>,
    /// The latest outcome, until the log has it.
    pub unreported: Option<Outcome>,
}

/// The local part of a [`HookResult`].
#[derive(Clone, PartialEq)]
pub(crate) struct Outcome {
    pub role: NodeRole,
    pub is_empty: bool,
    pub failure: Option<String>,
}

impl<P: Platform> KeeperHost<P> {
    /// Ends the unfinished hooks of a resource. One that continued could undo the node's next role.
    pub(crate) async fn end_hooks(&self, package: &PackageName, resource: &ResourceName) {
        self.ops.roles.with(package, resource, |record| {
            record.runs.number += 1;
            record.runs.owner_session = None;
        });
        if self.platform.end_hooks(package, resource).await {
            self.platform.log_line(package, &format!("{resource}: ended a hook that was still running"));
        }
    }

    /// Returns the first failure. A hook that is overdue counts as failed until it succeeds.
    pub(crate) async fn run_hooks(&self, target: &Target, from: Option<NodeRole>, to: NodeRole) -> Option<String> {
        let Target { package, resource, node, .. } = target;
        let hooks = resource.hooks().unwrap_or_default();
        let due: Vec<&Hook> = hooks.iter().filter(|hook| hook.is_due(node, from, to)).collect();
        // A hook with both roles stays in effect, and so does its result.
        let continues = due.is_empty() && hooks.iter().any(|hook| hook.is_due(node, None, to));
        if continues {
            self.ops.roles.with(package, &resource.name, |record| record.announced = Some(to));
            return None;
        }
        self.end_hooks(package, &resource.name).await;
        let number = self.ops.roles.with(package, &resource.name, |record| {
            record.announced = Some(to);
            record.runs.owner_session = (to == NodeRole::Owner).then_some(target.session);
            record.runs.number
        });
        let began = self.platform.now();
        let limit = resource.start_timeout.duration() / WAIT_DIVISOR;
        let mut failure = None;
        let mut results = Vec::new();
        for hook in due {
            if self.ops.roles.with(package, &resource.name, |record| record.runs.number != number) {
                return failure.or(Some("the lease was lost".to_owned()));
            }
            let left = limit.saturating_sub(self.platform.now().since(began)).max(WAIT_MIN);
            let result = self.spawn_hook(target, hook, to).shared();
            let outcome = P::Rt::timeout(left, result.clone()).await.map(Result::unwrap_or_default);
            failure = failure.or(outcome.unwrap_or_else(|_| {
                let why = format!("{}: it did not finish within {}", program_of(hook), Millis::from(limit));
                self.platform.log_line(package, &format!("{}: {} hook {why}", resource.name, to.word()));
                Some(why)
            }));
            results.push(result);
        }
        self.record_hooks(target, number, Outcome { role: to, is_empty: results.is_empty(), failure: failure.clone() });
        if results.iter().any(|result| result.peek().is_none()) {
            let keeper_host = self.clone();
            let target = target.clone();
            self.tasks.spawn::<P::Rt>("hooks", async move {
                let failure = join_all(results).await.into_iter().flatten().flatten().next();
                keeper_host.record_hooks(&target, number, Outcome { role: to, is_empty: false, failure });
            });
        }
        failure
    }

    fn record_hooks(&self, target: &Target, number: u64, outcome: Outcome) {
        self.ops.roles.with(&target.package, &target.resource.name, |record| {
            if record.runs.number == number {
                record.runs.unreported = Some(outcome);
            }
        });
    }

    /// The receiver gets the hook's failure, if any.
    fn spawn_hook(&self, target: &Target, hook: &Hook, role: NodeRole) -> oneshot::Receiver<Option<String>> {
        let (finished, result) = oneshot::channel();
        let keeper_host = self.clone();
        let target = target.clone();
        let hook = hook.clone();
        self.tasks.spawn::<P::Rt>("hook", async move {
            let ran = keeper_host.run_hook(&target, &hook).await;
            let outcome = ran.as_ref().map_or_else(ToString::to_string, |ran| ran.how.clone());
            let outcome = format!("{}: {outcome}", program_of(&hook));
            let line = format!("{}: {} hook {outcome}", target.resource.name, role.word());
            keeper_host.platform.log_line(&target.package, &line);
            let _ = finished.send((!ran.is_ok_and(|ran| ran.code == Some(0))).then_some(outcome));
        });
        result
    }

    async fn run_hook(&self, target: &Target, hook: &Hook) -> Result<Ran, OperationError> {
        if let Some(user) = &hook.user {
            // A longer lookup could start the hook after its role has ended.
            self.resolve_user(user, (target.resource.start_timeout.duration() / WAIT_DIVISOR).into()).await?;
        }
        let command =
            program::as_user(self, hook.user.as_deref(), program::as_root(self, target, hook.command.clone()))?;
        self.run_uncontained(command, RESULT_WITHIN).await
    }

    /// Commits the new results of a package's hooks on this node. Returns false if one must be sent again.
    pub(crate) async fn report_hooks(
        &self,
        consensus: &Consensus<P::Rt, P::Peers>,
        package: &PackageName,
        node: &NodeName,
    ) -> bool {
        let roles = &self.ops.roles;
        let pending = || roles.select(|record| record.runs.unreported.is_some()).into_iter();
        if pending().all(|(other, _)| other != *package) {
            return true;
        }
        // Two reports in flight could overtake each other.
        let _exclusive = self.ops.hook_reports.lock().await;
        for (_, resource) in pending().filter(|(other, _)| other == package) {
            let Some(outcome) = roles.with(package, &resource, |record| record.runs.unreported.clone()) else {
                continue;
            };
            let news = |state: &State| {
                let Outcome { role, is_empty, failure } = outcome.clone();
                let result =
                    HookResult { node: state.node_named(node)?, resource: resource.clone(), role, is_empty, failure };
                let known = state.stored_hook_failures(package);
                (updated(known, &result) != known).then_some(result)
            };
            if let Some(result) = consensus.read(news) {
                let command = Command::ReportHooks { package: package.clone(), result };
                let entry = Entry { wall: self.platform.wall(), by: Author::Agent.on(node), command };
                let Ok(committed) = consensus.submit(entry, PROPOSAL_WITHIN).await else { return false };
                // The next result is compared with the local state.
                let _ = consensus.applied(committed.index, PROPOSAL_WITHIN).await;
            }
            roles.with(package, &resource, |record| record.runs.unreported.take_if(|latest| *latest == outcome));
        }
        true
    }
}

fn program_of(hook: &Hook) -> &str {
    hook.command.first().map_or("", String::as_str)
}
