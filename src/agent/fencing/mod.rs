//! Executes fencing: commits the attempt to the log, runs a fence agent on a member, and commits the outcome.
//!
//! `power_status` tests the answers of fence devices, and `probes` repeats that test in the background. `timing` measures the
//! power-offs of a pair.

mod power_status;
pub(super) mod probes;
pub(super) mod timing;

use std::time::Duration;

use futures::future::join_all;
use openraft::AsyncRuntime;

use self::timing::PowerCut;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::context::PROPOSAL_WITHIN;
use crate::agent::platform::Platform;
use crate::engine::base::codec;
use crate::engine::membership::fence::call::{CODE_OFF, CODE_ON, CommandOutcome, FenceAsk, FenceVerb};
use crate::engine::membership::fence::levels::{attempt_limit, by_level, combine, reports_power, unusable};
use crate::engine::membership::fence::{FenceAction, FenceDevice, FenceOutcome, LeveledDevice};
use crate::engine::model::command::Entry;
use crate::engine::{Command, LogIndex, NodeId, Reply};
use crate::package::{Millis, NodeName};
use crate::raft::Consensus;
use crate::raft::peers::{PeerCall, Peers};

/// Timeout for a fence agent's read-only actions.
const QUERY_TIMEOUT: Millis = Millis::from_secs(20);
/// Timeout for powering a node on, for which an operator waits at a terminal.
const ON_MAX: Millis = Millis::from_secs(90);
/// Added to the fence agent's timeout when it runs on another member.
const ANSWER_MARGIN: Duration = Duration::from_secs(5);
/// How long an executor waits for the entry that began the attempt.
const BEGIN_APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts to commit an outcome. If all fail, a leader later treats the fencing attempt as lost.
const COMMIT_ATTEMPTS: usize = 5;
/// The exit code of a successful action.
const CODE_FENCED: i32 = 0;

/// Runs fence agents, locally or on other members.
pub(crate) struct Fencer<P: Platform> {
    pub(crate) me: NodeId,
    pub(crate) platform: P,
    pub(crate) peers: P::Peers,
    pub(crate) consensus: Consensus<P::Rt, P::Peers>,
    pub(crate) successes: probes::Successes,
    pub(crate) interlock: super::interlock::Interlock,
}

impl<P: Platform> Clone for Fencer<P> {
    fn clone(&self) -> Self {
        Self {
            me: self.me,
            platform: self.platform.clone(),
            peers: self.peers.clone(),
            consensus: self.consensus.clone(),
            successes: self.successes.clone(),
            interlock: self.interlock.clone(),
        }
    }
}

/// The result of fencing from one member.
enum ExecutorOutcome {
    Fenced,
    Absent,
    Failed(String),
}

impl<P: Platform> Fencer<P> {
    /// Makes one attempt as the leader. `begin` is its `BeginFence` entry.
    pub(crate) async fn fence(&self, begin: Entry, node: NodeId, action: FenceAction, executors: Vec<NodeId>) {
        let name = self.name(node);
        let by = begin.by.clone();
        let Some(begun) = self.commit_begin(begin).await else { return };
        let outcome = self.attempt(node, action, begun, executors).await;
        match &outcome {
            FenceOutcome::Fenced { action, .. } => tracing::warn!("fenced node {name} ({})", action.word()),
            FenceOutcome::Failed { why } => {
                tracing::warn!(why, "cannot fence node {name}; run `pkgctl fence test {name}`");
            }
        }
        self.commit_outcome(Command::EndFence { node, begun, outcome }, &by).await;
    }

    /// Commits `BeginFence` and returns its index if it was accepted. Only then may a fence agent run.
    async fn commit_begin(&self, begin: Entry) -> Option<LogIndex> {
        let committed = self.consensus.submit(begin, PROPOSAL_WITHIN).await.ok()?;
        match committed.reply {
            Reply::Done => Some(committed.index),
            other => {
                tracing::info!(?other, "fencing attempt was not started");
                None
            }
        }
    }

    async fn attempt(
        &self,
        node: NodeId,
        action: FenceAction,
        begun: LogIndex,
        executors: Vec<NodeId>,
    ) -> FenceOutcome {
        let mut failures = Vec::new();
        for executor in executors {
            let name = self.name(executor);
            match self.fence_from(executor, node, action, begun).await {
                ExecutorOutcome::Fenced => return FenceOutcome::Fenced { action, by: executor },
                ExecutorOutcome::Absent => failures.push(format!("the fence agent is not installed on {name}")),
                ExecutorOutcome::Failed(why) => {
                    failures.push(format!("{name}: {why}"));
                    break;
                }
            }
        }
        FenceOutcome::Failed { why: failures.join("; ") }
    }

    async fn fence_from(
        &self,
        executor: NodeId,
        node: NodeId,
        action: FenceAction,
        begun: LogIndex,
    ) -> ExecutorOutcome {
        let answer = if executor == self.me {
            self.fence_from_here(node, action, begun).await
        } else {
            let Some((_, devices)) = self.devices(node) else {
                return ExecutorOutcome::Failed("the node has no fence device".to_owned());
            };
            let within = attempt_limit(&devices).duration() + ANSWER_MARGIN + BEGIN_APPLY_TIMEOUT;
            match self.call_agent(executor, &AgentRequest::EndNode { node, action, begun }, within).await {
                Ok(AgentResponse::Fence(said)) => said,
                Ok(AgentResponse::No { why }) | Err(why) => CommandOutcome::Failed { why },
                Ok(_) => CommandOutcome::Failed { why: "unexpected response from the node".to_owned() },
            }
        };
        match answer {
            CommandOutcome::Ran { code: CODE_FENCED, .. } => ExecutorOutcome::Fenced,
            CommandOutcome::Absent => ExecutorOutcome::Absent,
            other @ (CommandOutcome::Ran { .. } | CommandOutcome::Failed { .. }) => {
                ExecutorOutcome::Failed(other.expect(action.word(), CODE_FENCED).err().unwrap_or_default())
            }
        }
    }

    /// Fences a node from this one, and confirms an `off` action with `status`. Refuses unless the log shows the
    /// attempt in progress, and never fences this node itself.
    pub(crate) async fn fence_from_here(&self, node: NodeId, action: FenceAction, begun: LogIndex) -> CommandOutcome {
        if node == self.me {
            return CommandOutcome::Failed { why: "a node never fences itself".to_owned() };
        }
        if self.consensus.applied(begun, BEGIN_APPLY_TIMEOUT).await.is_err() {
            return CommandOutcome::Failed {
                why: format!("this node has not received the fencing request yet (log entry {begun})"),
            };
        }
        let delay = self.consensus.read(|state| state.first_fence_device(node).map(|device| device.delay));
        if let Some(delay) = delay.filter(|delay| *delay > Millis(0)) {
            P::Rt::sleep(delay.duration()).await;
        }
        let current = |s: &crate::engine::State| s.fencing.get(&node).is_some_and(|f| f.under_way && f.begun == begun);
        let is_timed = self.is_on_in_pair(node).await;
        let stopwatch = self.start_stopwatch(node);
        let cut = self.cut_power(node, action, || self.consensus.read(current)).await;
        if is_timed && let Some(took) = self.consensus.read(|state| stopwatch.read(&cut, state)) {
            self.report_power_off(node, took).await;
        }
        cut.said
    }

    /// Tries the node's fence levels in order, for as long as `is_wanted` holds.
    pub(crate) async fn cut_power(&self, node: NodeId, action: FenceAction, is_wanted: impl Fn() -> bool) -> PowerCut {
        let Some((name, devices)) = self.devices(node) else {
            return PowerCut::failed("the node has no fence device");
        };
        let mut failures = Vec::new();
        let mut is_absent = true;
        for level in by_level(&devices) {
            if !is_wanted() {
                return PowerCut::failed("the fencing attempt is no longer active");
            }
            let (index, cut) = match self.consensus.read(|state| state.distrust(node, level)) {
                Some(why) => (0, PowerCut::failed(why)),
                None => self.fence_with_level(level, &name, action).await,
            };
            let called = if level.len() > 1 { FenceAction::Off } else { action };
            match cut.said.expect(called.word(), CODE_FENCED) {
                Err(why) if devices.len() > 1 => {
                    let number = devices.partition_point(|one| one.level < level[0].level) + index + 1;
                    failures.push(format!("level {}: device {number}: {why}", level[0].level));
                }
                Ok(()) | Err(_) => return cut,
            }
            is_absent &= cut.said == CommandOutcome::Absent;
        }
        if is_absent { PowerCut::untimed(CommandOutcome::Absent) } else { PowerCut::failed(failures.join("; ")) }
    }

    /// Fences through the devices of one level. Rebooting outlets in turn would never cut the power, so all go off first.
    /// A failure comes with the index of its device.
    async fn fence_with_level(
        &self,
        level: &[LeveledDevice],
        name: &NodeName,
        action: FenceAction,
    ) -> (usize, PowerCut) {
        if let Some(why) = unusable(level, level[0].level) {
            return (0, PowerCut::failed(why));
        }
        // In a pair the node is usually off already, and an IPMI power cycle would leave it off.
        let is_pair = self.consensus.read(|state| state.two_node.on);
        if let ([only], FenceAction::Reboot, false) = (level, action, is_pair) {
            return (0, PowerCut::untimed(self.run(&only.device, name, action.word(), only.device.timeout).await));
        }
        let off = FenceAction::Off.word();
        let status = FenceVerb::Status.word();
        let mut ended = CommandOutcome::Absent;
        for (index, LeveledDevice { device, .. }) in level.iter().enumerate() {
            ended = self.run(device, name, off, device.timeout).await;
            if ended.expect(off, CODE_FENCED).is_err() {
                return (index, PowerCut::untimed(ended));
            }
        }
        // The power is off by now, if the status confirms it. The time of that query does not endanger the other node.
        let cut = PowerCut { said: ended, off_at: Some(self.platform.now()) };
        for (index, LeveledDevice { device, .. }) in level.iter().enumerate() {
            if let Err(why) = self.run(device, name, status, device.timeout).await.expect(status, CODE_OFF) {
                let why = format!(
                    "the fence agent reported success, but its status check did not confirm that the node is off: \
                     {why}"
                );
                return (index, PowerCut::failed(why));
            }
        }
        if action != FenceAction::Reboot {
            return (0, cut);
        }
        for LeveledDevice { device, .. } in level {
            let on = FenceVerb::On.word();
            if let Err(why) = self.run(device, name, on, device.timeout).await.expect(on, CODE_FENCED) {
                tracing::warn!("{name} is fenced, but a device did not power it on again: {why}");
            }
        }
        (0, cut)
    }

    /// Runs a fence agent locally with an action that does not fence a node.
    pub(crate) async fn answer(&self, ask: FenceAsk) -> CommandOutcome {
        match ask {
            FenceAsk::Metadata { agent } => {
                let input = "action=metadata\n".to_owned();
                self.platform.run_fence_agent(agent, input, QUERY_TIMEOUT.duration(), true).await
            }
            FenceAsk::Run { node, verb } => {
                let Some((name, devices)) = self.devices(node) else {
                    return CommandOutcome::Failed { why: "the node has no fence device".to_owned() };
                };
                if verb == FenceVerb::Status {
                    let status = self.power_status(node, &name, &devices).await;
                    if matches!(status, CommandOutcome::Ran { code: CODE_ON, .. }) {
                        self.successes.record(node, self.platform.now());
                    }
                    return status;
                }
                let _hold = (verb == FenceVerb::On).then(|| self.interlock.hold());
                let result = combine(&devices, verb, self.query(&devices, &name, verb).await);
                // An outlet that was off now gives the right answer.
                if verb == FenceVerb::On && self.consensus.read(|state| state.distrust(node, &devices).is_some()) {
                    self.power_status(node, &name, &devices).await;
                }
                result
            }
            FenceAsk::HasPower { node } => {
                let Some((name, devices)) = self.devices(node) else {
                    return CommandOutcome::Failed { why: "the node has no fence device".to_owned() };
                };
                let results = self.query(&devices, &name, FenceVerb::Status).await;
                if reports_power(&devices, &results, &self.consensus.read(|state| state.distrusted_levels(node))) {
                    return CommandOutcome::Ran { code: CODE_ON, output: String::new() };
                }
                combine(&devices, FenceVerb::Status, results)
            }
        }
    }

    /// The result of each device.
    pub(crate) async fn query(
        &self,
        devices: &[LeveledDevice],
        name: &NodeName,
        verb: FenceVerb,
    ) -> Vec<CommandOutcome> {
        let limit = match verb {
            FenceVerb::On => ON_MAX,
            FenceVerb::Status | FenceVerb::Monitor => QUERY_TIMEOUT,
        };
        let runs = devices.iter().map(|one| {
            let refusal = if verb == FenceVerb::On { None } else { unusable(devices, one.level) };
            let run = self.run(&one.device, name, verb.word(), one.device.timeout.min(limit));
            async move {
                match refusal {
                    Some(why) => CommandOutcome::Failed { why },
                    None => run.await,
                }
            }
        });
        join_all(runs).await
    }

    /// Runs [`Self::answer`] on the given member.
    pub(crate) async fn answer_on(&self, member: NodeId, ask: FenceAsk) -> CommandOutcome {
        if member == self.me {
            return self.answer(ask).await;
        }
        let at_most = match &ask {
            FenceAsk::Run { verb: FenceVerb::On, .. } => ON_MAX,
            FenceAsk::Metadata { .. }
            | FenceAsk::HasPower { .. }
            | FenceAsk::Run { verb: FenceVerb::Status | FenceVerb::Monitor, .. } => QUERY_TIMEOUT,
        };
        let within = at_most.duration() + ANSWER_MARGIN;
        match self.call_agent(member, &AgentRequest::Fence(ask), within).await {
            Ok(AgentResponse::Fence(said)) => said,
            Ok(AgentResponse::No { why }) | Err(why) => CommandOutcome::Failed { why },
            Ok(_) => CommandOutcome::Failed { why: "unexpected response from the node".to_owned() },
        }
    }

    async fn run(&self, device: &FenceDevice, name: &NodeName, action: &str, within: Millis) -> CommandOutcome {
        let agent = device.agent.clone();
        let input = device.input(name, action);
        match self.platform.run_fence_agent(agent, input, within.duration(), false).await {
            CommandOutcome::Absent => CommandOutcome::Absent,
            CommandOutcome::Ran { code, output } => CommandOutcome::Ran { code, output: device.censor(&output) },
            CommandOutcome::Failed { why } => CommandOutcome::Failed { why: device.censor(&why) },
        }
    }

    /// Sends any request to a member's agent.
    pub(crate) async fn call_agent(
        &self,
        member: NodeId,
        request: &AgentRequest,
        timeout: Duration,
    ) -> Result<AgentResponse, String> {
        let address = self.consensus.read(|s| s.nodes.get(&member).map(|n| n.address));
        let address = address.ok_or_else(|| "the node is not a cluster member".to_owned())?;
        let bytes = self.peers.call(member, address, PeerCall::Ask, codec::encode(request), timeout).await;
        let bytes = bytes.map_err(|why| why.to_string())?;
        codec::decode(&bytes).map_err(|_| "the node's version of pkgctl does not support this request".to_owned())
    }

    async fn commit_outcome(&self, command: Command, by: &str) {
        for _ in 0..COMMIT_ATTEMPTS {
            let entry = Entry { wall: self.platform.wall(), by: by.to_owned(), command: command.clone() };
            match self.consensus.submit(entry, PROPOSAL_WITHIN).await {
                Ok(_) => return,
                Err(why) => tracing::warn!("cannot commit the fencing result yet: {why}"),
            }
        }
    }

    /// None if the node has no device.
    pub(crate) fn devices(&self, node: NodeId) -> Option<(NodeName, Vec<LeveledDevice>)> {
        let found = self.consensus.read(|s| Some((s.member_or_former(node)?.clone(), s.fence_topology(node))));
        found.filter(|(_, devices)| !devices.is_empty())
    }

    fn name(&self, node: NodeId) -> String {
        self.consensus.read(|s| s.name_of(node))
    }
}
