//! The planner's output: decisions, each with an explanation.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use itertools::Itertools;

use crate::engine::membership::fence::FenceAction;
use crate::engine::{Command, LogIndex, NodeId, SessionId, SetId};
use crate::package::PackageName;

/// The decisions in execution order, and the reasons for any actions that are blocked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub decisions: Vec<Decision>,
    /// Why packages cannot be placed, for `why` and `status`.
    pub notes: Vec<Note>,
    /// The blocked step of a membership change, key rotation or level change.
    pub waits: Option<Waits>,
}

impl Plan {
    /// Adds the decision to put a command into the log.
    pub(super) fn propose(&mut self, command: Command, why: String) {
        self.decisions.push(Decision { step: Step::Propose(command), why });
    }

    /// Records why a package stays as it is.
    pub(super) fn note(&mut self, package: &PackageName, why: String) {
        self.notes.push(Note { package: package.clone(), why });
    }
}

/// Why a change in progress is blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waits {
    pub step: ChangeStep,
    /// The cause and the remedy, for the operator.
    pub why: String,
}

/// The steps at which a change can be blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    /// Moving packages off a node that is being removed.
    Drain,
    /// The Raft membership change.
    Raft,
    /// Adding the next lease set (rule 14).
    Add,
    /// Retiring the previous lease set (rule 17).
    Retire,
    /// Waiting until all keepers accept the new datagram key.
    UseKey,
    /// Waiting until no keeper signs with an older key.
    DropKeys,
    /// Waiting until every member is upgraded.
    Level,
}

/// An action and its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub step: Step,
    /// The explanation for the operator.
    pub why: String,
}

/// Why a package stays as it is although it should run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    pub package: PackageName,
    pub why: String,
}

/// An action of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Put a command into the log.
    Propose(Command),
    /// Ask the voters to let an unresponsive session expire (rule 10).
    Collect(SessionId),
    /// Add a joined node to Raft as a learner.
    AddLearner { node: NodeId, address: SocketAddr },
    /// Give a learner that has caught up a vote in Raft.
    Promote(NodeId),
    /// Make a voter a learner, because it is shutting down in two-node mode.
    Demote(NodeId),
    /// Remove a voter or learner from Raft.
    Remove(NodeId),
    /// Complete a change of voters that a previous leader left unfinished. Until then, quorum also requires a majority
    /// of the old voters, and no other change can begin.
    FinishChange,
    /// Transfer leadership to another voter.
    StepDown,
    /// Generate and propose a new datagram key.
    AddKey { id: u32 },
    /// Ask the hosts which of these keepers they reach, and which are ready (rule 14).
    AskReach {
        /// The members of the planned lease set.
        members: BTreeSet<NodeId>,
        /// The nodes to ask: the members, and all nodes with a live session.
        hosts: BTreeSet<NodeId>,
    },
    /// Fence a node: commit the attempt, run the fence agent on the first executor that has it, and commit the outcome.
    Fence {
        node: NodeId,
        action: FenceAction,
        /// The index that started the previous attempt.
        after: LogIndex,
        /// The nodes that may run the fence agent, in order; never the target itself.
        executors: Vec<NodeId>,
    },
    /// Collect confirmations of the newest set from the old set's keepers, then wait (rule 17).
    Confirm {
        /// The set to be retired.
        old: SetId,
        /// The set that the keepers must confirm.
        newer: SetId,
        /// The old set's members.
        keepers: BTreeSet<NodeId>,
    },
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.step, self.why)
    }
}

impl fmt::Display for Step {
    /// One line, as in the planner's text scenarios.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Propose(command) => propose(command, f),
            Step::Collect(session) => write!(f, "collect agreements to expire session {session}"),
            Step::AddLearner { node, address } => write!(f, "add learner {node} at {address}"),
            Step::Promote(node) => write!(f, "make {node} a voter"),
            Step::Demote(node) => write!(f, "make {node} a learner"),
            Step::Remove(node) => write!(f, "remove {node} from Raft"),
            Step::FinishChange => f.write_str("finish the change of voters"),
            Step::StepDown => f.write_str("transfer leadership"),
            Step::AddKey { id } => write!(f, "add datagram key {id}"),
            Step::AskReach { members, hosts } => {
                write!(f, "ask hosts {} whether they reach {}", ids(hosts), ids(members))
            }
            Step::Fence { node, action, executors, .. } => {
                write!(f, "fence {node} ({}) from {}", action.word(), executors.iter().join(" or "))
            }
            Step::Confirm { old, newer, keepers } => {
                write!(f, "confirm lease set {newer} with {} to retire {old}", ids(keepers))
            }
        }
    }
}

fn propose(command: &Command, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match command {
        Command::ExpireSession { session, agreed, moves, .. } => {
            let voters = agreed.iter().map(|(voter, _)| *voter).collect();
            write!(f, "expire session {session} agreed by {}", ids(&voters))?;
            moves.iter().try_for_each(|m| write!(f, ", {} (token {}) to session {}", m.package, m.token, m.to))
        }
        Command::Assign { package, session, .. } => write!(f, "assign {package} to session {session}"),
        Command::ClearFailure { package, node } => write!(f, "clear failure of {package} on {node}"),
        Command::AddLeaseSet { members, .. } => write!(f, "add lease set {}", ids(members)),
        Command::RetireLeaseSet { set } => write!(f, "retire lease set {set}"),
        Command::ForgetNode { node } => write!(f, "delete node {node}"),
        Command::MovePackage { package, token, to, .. } => write!(f, "move {package} (token {token}) to node {to}"),
        Command::GiveWay { package, token, .. } => write!(f, "preempt {package} (token {token})"),
        Command::UndrainNode { node } => write!(f, "undrain {node}"),
        Command::EndMaintenance { scope } => write!(f, "end maintenance of {scope}"),
        Command::WarnOfMaintenance { scope } => write!(f, "warn of the long maintenance of {scope}"),
        Command::EndStopWait { package, .. } => write!(f, "end the wait for the stop of {package}"),
        Command::ReportShutdown { session, ends: false, .. } => write!(f, "cancel the shutdown of session {session}"),
        Command::RaiseLevel { to } => write!(f, "raise the cluster's level to {to}"),
        Command::UseKey { id } => write!(f, "use datagram key {id}"),
        Command::DropKeys { keep } => write!(f, "drop all datagram keys but {keep}"),
        other @ (Command::CreateCluster { .. }
        | Command::IssueToken { .. }
        | Command::ChangeCredentials(_)
        | Command::AddNode { .. }
        | Command::RemoveNode { .. }
        | Command::KeepNode { .. }
        | Command::VoterUp { .. }
        | Command::Register { .. }
        | Command::DefinePackage { .. }
        | Command::RestartPackage { .. }
        | Command::AdvanceRollout { .. }
        | Command::DeletePackage { .. }
        | Command::AdmitOperator { .. }
        | Command::RevokeOperator { .. }
        | Command::RunPackage { .. }
        | Command::StopPackage { .. }
        | Command::Release { .. }
        | Command::Report { .. }
        | Command::SetFence { .. }
        | Command::AddFence { .. }
        | Command::DeleteFence { .. }
        | Command::OrderFence { .. }
        | Command::BeginFence { .. }
        | Command::EndFence { .. }
        | Command::ConfirmFence { .. }
        | Command::ConfirmUnlisted
        | Command::EndStandalone
        | Command::RotateKey
        | Command::ReportTimer { .. }
        | Command::ChangeRoll(_)
        | Command::RecordSync { .. }
        | Command::SetProfile { .. }
        | Command::Retime { .. }
        | Command::ReportOutages { .. }
        | Command::ReportStop { .. }
        | Command::ReportProbes { .. }
        | Command::ReportHooks { .. }
        | Command::ReportPowerTest { .. }
        | Command::ReportPowerOff { .. }
        | Command::ReportNotifier { .. }
        | Command::ReportRestarts { .. }
        | Command::ReportChecks { .. }
        | Command::MoveDisplacing { .. }
        | Command::ReportPeers { .. }
        | Command::ReportLinks { .. }
        | Command::ReportService { .. }
        | Command::ReportQuorumLoss { .. }
        | Command::SetTwoNode { .. }
        | Command::ReportDelivery { .. }
        | Command::AddKey { .. }
        | Command::HaveKeys { .. }
        | Command::Kv(_)
        | Command::DrainNode { .. }
        | Command::SetCapacities { .. }
        | Command::BeginMaintenance { .. }
        | Command::BeginKeepRunning { .. }
        | Command::ReportKeepRunning { .. }
        | Command::ReportInterfaces { .. }
        | Command::ReportLocalHealth { .. }
        | Command::ReportContainment { .. }
        | Command::ReportReadiness { .. }
        | Command::ChangeReplication { .. }
        | Command::ReportShutdown { ends: true, .. }
        | Command::RaiseTokens { .. }
        | Command::ReportWatchdog { .. }
        | Command::ReportHttp { .. }) => write!(f, "{other:?}"),
    }
}

fn ids(nodes: &BTreeSet<NodeId>) -> String {
    format!("{{{}}}", nodes.iter().join(" "))
}
