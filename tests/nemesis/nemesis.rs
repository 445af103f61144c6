//! Injects the planned faults, and undoes them.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use pkgctl::engine::Reply;
use pkgctl::lab::{Cable, Direction, Lab, LabError, NodeProcess, wait_until};
use serde_json::json;

use crate::api_client::{ApiClient, Response};
use crate::fault::{Fault, Planned, ProcessGroup};
use crate::testbed::{NODES, PKGCTL, SMALL, Testbed};
use crate::timeline::Timeline;

/// How long a node that has just lost power may take to lose its session, so that it can be removed.
const REMOVE_WITHIN: Duration = Duration::from_secs(8);
/// The time for the agent of a rejoining node to answer.
const AGENT_WITHIN: Duration = Duration::from_secs(5);
/// The timeout for a join after healing. By then, the command has either failed or is waiting to become a voter.
const JOIN_WITHIN: Duration = Duration::from_secs(60);
const FILL_WITHIN: Duration = Duration::from_secs(30);

/// One step of a plan.
#[derive(Clone, Debug)]
pub enum Act {
    Begin(Fault),
    End(Fault),
    /// Cuts a flapping link.
    CutNow(&'static str, Direction),
    WholeNow(&'static str),
}

/// The steps of a plan, in their order, each with its time in the round.
pub fn steps(plan: &[Planned]) -> Vec<(Duration, Act)> {
    let mut steps = Vec::new();
    for planned in plan {
        let Planned { fault, begins, ends } = planned;
        if let Fault::Flap(node, direction, times) = fault {
            let half = (*ends - *begins) / (2 * times);
            for time in 0..*times {
                steps.push((*begins + half * (2 * time), Act::CutNow(node, *direction)));
                steps.push((*begins + half * (2 * time + 1), Act::WholeNow(node)));
            }
        } else {
            steps.push((*begins, Act::Begin(fault.clone())));
            steps.push((*ends, Act::End(fault.clone())));
        }
    }
    steps.sort_by_key(|(at, _)| *at);
    steps
}

/// Tracks the faults that are in effect.
pub struct Nemesis<'a> {
    testbed: &'a Testbed,
    api: &'a ApiClient,
    timeline: &'a Timeline,
    cables: BTreeMap<&'static str, Cable>,
    paused: Vec<(Fault, Vec<NodeProcess>)>,
    /// Nodes that were removed, and whose state is therefore obsolete.
    pub removed: BTreeSet<&'static str>,
    /// `cluster join`, running on nodes that were removed.
    joining: Vec<(&'static str, Child)>,
    /// Whether the small disk is full, or may be.
    filled: bool,
}

impl<'a> Nemesis<'a> {
    pub fn new(testbed: &'a Testbed, api: &'a ApiClient, timeline: &'a Timeline) -> Self {
        let (cables, paused, removed, joining) = (BTreeMap::new(), Vec::new(), BTreeSet::new(), Vec::new());
        Self { testbed, api, timeline, cables, paused, removed, joining, filled: false }
    }

    /// Performs a step. If another fault prevents it, the step is logged and skipped.
    pub fn act(&mut self, act: &Act) {
        self.timeline.log(format!("{act:?}"));
        let done = match act {
            Act::Begin(fault) => self.begin(fault),
            Act::End(fault) => self.end(fault),
            Act::CutNow(node, direction) => self.cable(node, |cable| cable.cut = Some(*direction)),
            Act::WholeNow(node) => self.cable(node, |cable| cable.cut = None),
        };
        if let Err(e) = done {
            self.timeline.log(format!("  not done: {e}"));
        }
    }

    fn begin(&mut self, fault: &Fault) -> Result<()> {
        match fault {
            Fault::PowerOff(nodes) => nodes.iter().try_for_each(|node| self.power_off(node))?,
            Fault::Kill(node, group) => self.signal(&self.processes(node, *group), Signal::SIGKILL)?,
            Fault::Pause(node, group) => {
                let frozen = self.freeze(node, *group)?;
                self.paused.push((fault.clone(), frozen));
            }
            Fault::Cut(node, direction) => self.cable(node, |cable| cable.cut = Some(*direction))?,
            Fault::Apart(one, other) => {
                self.cable(one, |cable| cable.apart_from.extend([(*other).to_owned()]))?;
                self.cable(other, |cable| cable.apart_from.extend([(*one).to_owned()]))?;
            }
            Fault::Loss(node, percent) => self.cable(node, |cable| cable.loss_percent = *percent)?,
            Fault::Flap(..) => {}
            Fault::StepDown => self.signal_leader(Signal::SIGTERM)?,
            Fault::KillLeader => self.signal_leader(Signal::SIGKILL)?,
            Fault::Remove(node) => self.power_off(node)?,
            Fault::FillDisk => self.fill()?,
            Fault::KillProgram(package) => self.signal(&self.programs(*package), Signal::SIGKILL)?,
            Fault::KillLeash(package) => self.signal(&self.leashes(*package), Signal::SIGKILL)?,
        }
        Ok(())
    }

    fn end(&mut self, fault: &Fault) -> Result<()> {
        match fault {
            Fault::PowerOff(nodes) => nodes.iter().try_for_each(|node| self.power_on(node))?,
            Fault::Pause(..) => self.thaw(|paused| paused == fault)?,
            Fault::Cut(node, _) => self.cable(node, |cable| cable.cut = None)?,
            Fault::Apart(one, other) => {
                self.cable(one, |cable| cable.apart_from.retain(|node| node != other))?;
                self.cable(other, |cable| cable.apart_from.retain(|node| node != one))?;
            }
            Fault::Loss(node, _) => self.cable(node, |cable| cable.loss_percent = 0)?,
            Fault::Remove(node) => self.remove(node)?,
            Fault::FillDisk => self.free_disk_space()?,
            Fault::Kill(..)
            | Fault::Flap(..)
            | Fault::StepDown
            | Fault::KillLeader
            | Fault::KillProgram(_)
            | Fault::KillLeash(_) => {}
        }
        Ok(())
    }

    /// Undoes all remaining faults.
    pub fn heal(&mut self) -> Result<()> {
        self.timeline.log("heal everything");
        self.thaw(|_| true)?;
        for node in NODES {
            if !self.testbed.is_on(node) {
                self.power_on(node)?;
            } else if self.cables.remove(node).is_some() {
                self.testbed.lab.heal(node)?;
            }
        }
        if self.filled { self.free_disk_space() } else { Ok(()) }
    }

    fn power_off(&mut self, node: &'static str) -> Result<()> {
        // If another fault has already powered the node off, it returns when the first of the two ends.
        if self.testbed.is_on(node) {
            self.testbed.lab.power_off(node)?;
            self.cables.remove(node);
        }
        Ok(())
    }

    fn power_on(&mut self, node: &'static str) -> Result<()> {
        if !self.testbed.is_on(node) {
            self.testbed.lab.power_on(node)?;
        }
        Ok(())
    }

    fn cable(&mut self, node: &'static str, change: impl FnOnce(&mut Cable)) -> Result<()> {
        let cable = self.cables.entry(node).or_default();
        change(cable);
        match self.testbed.lab.cable(node, cable.clone()) {
            Ok(_) => Ok(()),
            Err(e @ (LabError::Refused { .. } | LabError::NotRunning { .. })) => {
                // A node without power has no link, and gets an intact one when it boots.
                self.cables.remove(node);
                Err(e.into())
            }
            Err(e) => Err(e.into()),
        }
    }

    fn processes(&self, node: &str, group: ProcessGroup) -> Vec<NodeProcess> {
        match group {
            ProcessGroup::Agent => self.testbed.of_role(node, &["agent"]),
            ProcessGroup::Keeper => self.testbed.of_role(node, &["keeper"]),
            ProcessGroup::AgentAndKeeper => self.testbed.of_role(node, &["agent", "keeper"]),
            ProcessGroup::Leashes => self.testbed.of_role(node, &["leash", "init"]),
            ProcessGroup::Ours => self.all(node, NodeProcess::is_ours),
            // Excludes the processes of the lab and the test, which a real machine would not have.
            ProcessGroup::Everything => self.all(node, |p| p.is_ours() || p.role() == Some("demo-program")),
        }
    }

    fn all(&self, node: &str, which: impl Fn(&NodeProcess) -> bool) -> Vec<NodeProcess> {
        self.testbed.lab.processes(node).unwrap_or_default().into_iter().filter(which).collect()
    }

    fn freeze(&self, node: &str, group: ProcessGroup) -> Result<Vec<NodeProcess>> {
        let lab: &Lab = &self.testbed.lab;
        let frozen = match group {
            ProcessGroup::Ours => lab.freeze_ours(node)?.1,
            ProcessGroup::Agent
            | ProcessGroup::Keeper
            | ProcessGroup::AgentAndKeeper
            | ProcessGroup::Leashes
            | ProcessGroup::Everything => {
                let processes = self.processes(node, group);
                // Do not wait until each process has stopped, because a frozen leash may be killed by its timer
                // meanwhile.
                self.signal(&processes, Signal::SIGSTOP)?;
                processes
            }
        };
        Ok(frozen)
    }

    fn thaw(&mut self, which: impl Fn(&Fault) -> bool) -> Result<()> {
        let (thawed, still): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.paused).into_iter().partition(|(f, _)| which(f));
        self.paused = still;
        thawed.iter().try_for_each(|(_, processes)| self.testbed.lab.thaw(processes).map(|_| ()))?;
        Ok(())
    }

    fn signal(&self, processes: &[NodeProcess], signal: Signal) -> Result<()> {
        if processes.is_empty() {
            self.timeline.log("  nobody is there");
        }
        for process in processes {
            process.send(signal)?;
        }
        Ok(())
    }

    fn signal_leader(&self, signal: Signal) -> Result<()> {
        let status = NODES.iter().filter(|node| self.testbed.is_on(node)).find_map(|node| {
            let status = self.api.status(&self.testbed.socket(node))?;
            status.cluster?.leader
        });
        let leader = status.map_or_default(|leader| leader.as_str().to_owned());
        self.timeline.log(format!("  the leader is {leader:?}"));
        if self.testbed.is_on(&leader) {
            self.signal(&self.processes(&leader, ProcessGroup::Agent), signal)
        } else {
            Ok(())
        }
    }

    fn programs(&self, package: usize) -> Vec<NodeProcess> {
        self.testbed.programs(&self.testbed.targets[package]).into_iter().map(|(_, process)| process).collect()
    }

    /// The leash of a program: its init's parent.
    fn leashes(&self, package: usize) -> Vec<NodeProcess> {
        let found = self.testbed.programs(&self.testbed.targets[package]).into_iter().filter_map(|(node, program)| {
            let all = self.testbed.lab.processes(node).unwrap_or_default();
            let parent = |of: &NodeProcess| all.iter().find(|p| p.pid == of.parent).cloned();
            parent(&parent(&program)?)
        });
        found.collect()
    }

    /// Removes a node that has been without power for a while.
    fn remove(&mut self, node: &'static str) -> Result<()> {
        let body = serde_json::to_vec(&json!({ "node": node }))?;
        let gone = || {
            let mut others = NODES.iter().filter(|other| **other != node && self.testbed.is_on(other));
            others.any(|other| {
                let response =
                    self.api.request(&self.testbed.socket(other), "POST", "/v1/cluster/remove", Some(body.clone()));
                let Response::Answer { status: 200, body } = response else { return false };
                let reply = serde_json::from_slice::<pkgctl::api::types::Changed>(&body).map(|changed| changed.reply);
                matches!(reply, Ok(Reply::Node(_) | Reply::Already))
            })
        };
        if self.testbed.is_on(node) {
            // The end of another fault has powered the node on again.
            return Ok(());
        }
        if wait_until(REMOVE_WITHIN, || gone().then_some(())).is_some() {
            self.timeline.log(format!("  {node} is removed"));
            self.removed.insert(node);
            return self.join_again(node);
        }
        // The removal may still have been applied. The recovery after the round handles both cases.
        self.power_on(node)
    }

    /// Starts joining the node as a new member, concurrently with any other faults.
    fn join_again(&mut self, node: &'static str) -> Result<()> {
        self.testbed.discard_state(node)?;
        self.testbed.lab.power_on(node)?;
        let answers = || self.api.request(&self.testbed.socket(node), "GET", "/v1/status", None);
        wait_until(AGENT_WITHIN, || matches!(answers(), Response::Answer { .. }).then_some(()));
        let token = self.testbed.token(self.api, node)?;
        let disk = self.testbed.lab.place(node).disk.display().to_string();
        let mut join = self.testbed.lab.command_in(node, &[PKGCTL, "--root", &disk, "cluster", "join", &token])?;
        self.joining.push((node, join.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?));
        Ok(())
    }

    /// Waits for the joins in progress. The recovery after the round repeats any that failed.
    pub fn wait_for_joins(&mut self) -> Result<()> {
        for (node, mut join) in std::mem::take(&mut self.joining) {
            let mut ended = || join.try_wait().transpose();
            let status = wait_until(JOIN_WITHIN, &mut ended).transpose()?;
            if status.is_none() {
                join.kill()?;
                join.wait()?;
            }
            if status.is_some_and(|status| status.success()) {
                self.removed.remove(node);
            }
            self.timeline.log(format!("the join of {node} ended: {status:?}"));
        }
        Ok(())
    }

    fn filler(&self) -> String {
        self.testbed.state(SMALL).join("filler").display().to_string()
    }

    fn fill(&mut self) -> Result<()> {
        self.filled = true;
        // dd runs until the disk is full, so its exit code is ignored.
        let words = ["dd", "if=/dev/zero", &format!("of={}", self.filler()), "bs=4096"];
        self.testbed.lab.run_in(SMALL, &words, FILL_WITHIN)?;
        Ok(())
    }

    fn free_disk_space(&mut self) -> Result<()> {
        self.testbed.lab.run_in(SMALL, &["rm", "-f", &self.filler()], FILL_WITHIN)?;
        self.filled = false;
        Ok(())
    }
}
