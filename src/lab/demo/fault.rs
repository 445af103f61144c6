//! The faults of the demo and the benchmark: injection, expected outcome and recovery.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::cluster::{DemoCluster, PACKAGE, WHOLE_WITHIN};
use super::story;
use crate::engine::reporting::event::EventKind;
use crate::lab::moment::pause;
use crate::lab::verdict::{FaultWindow, Verdict, judge};
use crate::lab::{Direction, Moment, NodeProcess, Observer, PROBE_EVERY, WaitingClients, WaitingOutcome, wait_until};
use crate::package::On;

/// How long the client keeps probing after the package has recovered.
const OBSERVE_AFTER_RECOVERY: Duration = Duration::from_millis(500);
/// How long the client keeps probing after a program was killed. The restarted program must run this long so that the
/// next kill is followed by a restart without backoff.
const OBSERVE_AFTER_RESTART: Duration = Duration::from_millis(1200);

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Fault {
    /// The owner loses power
    PowerOff,
    /// The owner, which is also the Raft leader, loses power
    PowerOffLeader,
    /// The Raft leader, which runs no package, loses power
    LeaderKill,
    /// The program is killed
    ProgramKill,
    /// The owner's agent is killed
    AgentKill,
    /// All pkgctl processes on the owner are frozen
    Freeze,
    /// The owner's network link is cut in both directions
    LinkCut,
    /// All traffic to the owner is dropped
    LinkCutIn,
    /// All traffic from the owner is dropped
    LinkCutOut,
    /// A switchover (planned move)
    Move,
    /// A switchover of an address whose program runs on every node
    MoveAddress,
    /// `pkgctl stop` on the owner
    Stop,
    /// All nodes are disconnected until the package stops; recovery is timed from when the network is restored
    QuorumLoss,
}

impl Fault {
    /// The faults that affect a single node.
    pub const ALL: [Fault; 12] = [
        Fault::PowerOff,
        Fault::PowerOffLeader,
        Fault::LeaderKill,
        Fault::ProgramKill,
        Fault::AgentKill,
        Fault::Freeze,
        Fault::LinkCut,
        Fault::LinkCutIn,
        Fault::LinkCutOut,
        Fault::Move,
        Fault::MoveAddress,
        Fault::Stop,
    ];

    /// The faults injected without `--fault`.
    pub(crate) const HANDFUL: [Fault; 6] =
        [Fault::PowerOff, Fault::ProgramKill, Fault::AgentKill, Fault::LinkCut, Fault::Move, Fault::Stop];

    /// Its name on the command line.
    pub fn word(self) -> &'static str {
        self.into()
    }

    /// Describes the fault for the demo's output.
    fn describe(self, owner: &str, leader: &str) -> String {
        match self {
            Fault::PowerOff => format!("{owner} loses power"),
            Fault::PowerOffLeader => format!("{owner}, which is also the leader, loses power"),
            Fault::LeaderKill => format!("the leader, {leader}, loses power"),
            Fault::ProgramKill => "the package's program is killed".to_owned(),
            Fault::AgentKill => format!("the agent on {owner} is killed"),
            Fault::Freeze => format!("all pkgctl processes on {owner} are frozen"),
            Fault::LinkCut => format!("the network link of {owner} is cut"),
            Fault::LinkCutIn => format!("all traffic to {owner} is dropped"),
            Fault::LinkCutOut => format!("all traffic from {owner} is dropped"),
            Fault::Move => "switchover with `pkgctl move testpkg1`".to_owned(),
            Fault::MoveAddress => "switchover of the address only (the program runs on every node)".to_owned(),
            Fault::Stop => format!("`pkgctl stop testpkg1` is run on {owner}"),
            Fault::QuorumLoss => "all nodes are disconnected for two lease durations, then reconnected".to_owned(),
        }
    }

    /// The ledger event that marks the end of the recovery.
    fn final_event(self) -> Option<&'static str> {
        if self.changes_owner() || self == Fault::QuorumLoss {
            return Some(EventKind::Running.word());
        }
        (self == Fault::ProgramKill).then_some(EventKind::Report.word())
    }

    /// Whether the package is expected to move to another node.
    fn changes_owner(self) -> bool {
        match self {
            Fault::LeaderKill | Fault::ProgramKill | Fault::AgentKill | Fault::QuorumLoss => false,
            Fault::PowerOff
            | Fault::PowerOffLeader
            | Fault::Freeze
            | Fault::LinkCut
            | Fault::LinkCutIn
            | Fault::LinkCutOut
            | Fault::Move
            | Fault::MoveAddress
            | Fault::Stop => true,
        }
    }

    /// Whether the owner loses its lease, and may therefore be unable to close its connections.
    fn expires_lease(self) -> bool {
        match self {
            Fault::PowerOff
            | Fault::PowerOffLeader
            | Fault::Freeze
            | Fault::LinkCut
            | Fault::LinkCutIn
            | Fault::LinkCutOut
            | Fault::QuorumLoss => true,
            Fault::LeaderKill
            | Fault::ProgramKill
            | Fault::AgentKill
            | Fault::Move
            | Fault::MoveAddress
            | Fault::Stop => false,
        }
    }

    /// The probe interval. An outage is overestimated by up to twice this time.
    fn probe_every(self) -> Duration {
        if self == Fault::MoveAddress { Duration::from_millis(1) } else { PROBE_EVERY }
    }

    /// Where the package's program runs.
    fn program_on(self) -> On {
        if self == Fault::MoveAddress { On::EveryNode } else { On::Owner }
    }
}

/// The result of injecting a fault.
#[derive(Clone, Debug)]
pub struct FaultOutcome {
    pub fault: Fault,
    /// When the fault was injected.
    pub at: Moment,
    /// The observer's measurements.
    pub verdict: Verdict,
    /// Whether the package recovered on the expected node, without split-brain.
    pub good: bool,
    /// A one-sentence summary.
    pub story: String,
}

/// Injects a fault, observes the recovery and undoes the fault. `progress` receives progress messages.
pub fn run(cluster: &DemoCluster, fault: Fault, progress: &dyn Fn(&str)) -> Result<FaultOutcome> {
    run_with_waiting(cluster, fault, 0, progress).map(|(outcome, _)| outcome)
}

/// Like [`run`], with waiting clients on this many connections if the fault costs the owner its lease. They have no
/// outcome unless the service returns.
pub fn run_with_waiting(
    cluster: &DemoCluster,
    fault: Fault,
    connections: usize,
    progress: &dyn Fn(&str),
) -> Result<(FaultOutcome, Option<WaitingOutcome>)> {
    prepare(cluster, fault)?;
    let (owner, token, _) = cluster.owner()?;
    let observer = cluster.watch(fault.probe_every())?;
    let clients = if connections > 0 && fault.expires_lease() {
        progress(&format!("{connections} clients connect to the floating IP and wait for a reply"));
        Some(WaitingClients::open(&cluster.lab, cluster.service(), connections)?)
    } else {
        None
    };
    let from = Moment::now();
    progress(&format!("{}: testpkg1 runs on {owner}; {}", fault.word(), fault.describe(&owner, &cluster.leader()?)));
    let injected = inject(cluster, fault, &owner)?;
    // The length of a network outage says nothing about the cluster.
    let from = if fault == Fault::QuorumLoss { injected.at } else { from };
    let ends = |node: &str| !fault.changes_owner() || node != owner;
    let returned = story::follow(&observer, injected.at, WHOLE_WITHIN, ends, progress).map(|probe| probe.ended);
    // This precedes `undo`, after which the old owner could end the connections itself.
    let waiting =
        clients.zip(returned).map(|(clients, returned)| story::waiting(clients, injected.at, returned, progress));
    let other = cluster.nodes.iter().find(|node| **node != injected.node).context("there is no other node to query")?;
    story::reasons(|| cluster.ledger_of(other), injected.at, fault.final_event(), progress);
    undo(cluster, fault, &injected, &owner)?;
    cluster.whole()?;
    let (next, next_token, reason) = cluster.owner()?;
    let verdict = finish_observation(cluster, observer, fault, injected.at, from, &owner)?;
    // After a loss of quorum, any eligible node may restart the package.
    let moved = next != owner && fault != Fault::QuorumLoss;
    let good = returned.is_some() && verdict.double_activity.is_zero() && moved == fault.changes_owner();
    let story = if next_token == token {
        format!("{owner} is still the owner (token {token})")
    } else {
        format!("{owner} (token {token}) → {next} (token {next_token}): {reason}")
    };
    Ok((FaultOutcome { fault, at: injected.at, verdict, good, story }, waiting))
}

/// Establishes the fault's preconditions, such as whether the owner is the leader.
fn prepare(cluster: &DemoCluster, fault: Fault) -> Result<()> {
    cluster.run_program_on(fault.program_on())?;
    let leader = cluster.leader()?;
    let owners: Vec<&String> = cluster.nodes.iter().take(2).collect();
    match fault {
        Fault::PowerOffLeader => {
            // Only two nodes can own the package. Power-cycle any other leader until one of them is elected.
            let mut leader = leader;
            while !owners.contains(&&leader) {
                cluster.lab.power_off(&leader)?;
                // A leader that returns before a new election would remain the leader.
                let missed =
                    wait_until(WHOLE_WITHIN, || cluster.leader().ok().filter(|now| !now.is_empty() && *now != leader));
                missed.context("no other node became the leader")?;
                cluster.lab.power_on(&leader)?;
                cluster.whole()?;
                leader = cluster.leader()?;
            }
            cluster.move_to(&leader)
        }
        Fault::LeaderKill => {
            let other = owners.into_iter().find(|n| **n != leader).context("no other node")?;
            cluster.move_to(other)
        }
        Fault::PowerOff
        | Fault::ProgramKill
        | Fault::AgentKill
        | Fault::Freeze
        | Fault::LinkCut
        | Fault::LinkCutIn
        | Fault::LinkCutOut
        | Fault::Move
        | Fault::MoveAddress
        | Fault::Stop
        | Fault::QuorumLoss => Ok(()),
    }
}

/// An injected fault, with the state needed to undo it.
struct Injected {
    at: Moment,
    node: String,
    frozen: Vec<NodeProcess>,
}

fn inject(cluster: &DemoCluster, fault: Fault, owner: &str) -> Result<Injected> {
    let lab = &cluster.lab;
    let mut frozen = Vec::new();
    let mut node = owner.to_owned();
    let at = match fault {
        Fault::PowerOff | Fault::PowerOffLeader => lab.power_off(owner)?,
        Fault::LeaderKill => {
            node = cluster.leader()?;
            lab.power_off(&node)?
        }
        Fault::ProgramKill => cluster.kill(owner, "demo-program")?,
        Fault::AgentKill => cluster.kill(owner, "agent")?,
        Fault::Freeze => {
            let (at, stopped) = lab.freeze_ours(owner)?;
            frozen = stopped;
            at
        }
        Fault::LinkCut => lab.cut(owner, Direction::Both)?,
        Fault::LinkCutIn => lab.cut(owner, Direction::In)?,
        Fault::LinkCutOut => lab.cut(owner, Direction::Out)?,
        Fault::Move | Fault::MoveAddress => run_subcommand(cluster, owner, "move")?,
        Fault::Stop => run_subcommand(cluster, owner, "stop")?,
        Fault::QuorumLoss => interrupt_network(cluster)?,
    };
    Ok(Injected { at, node, frozen })
}

/// Disconnects all nodes for two lease durations. Returns the moment at which a majority was connected again.
fn interrupt_network(cluster: &DemoCluster) -> Result<Moment> {
    let lab = &cluster.lab;
    let lease = cluster.lease()?;
    for node in &cluster.nodes {
        lab.cut(node, Direction::Both)?;
    }
    pause(2 * lease);
    let healed = cluster.nodes.iter().map(|node| lab.heal(node)).collect::<Result<Vec<_>, _>>()?;
    healed.get(healed.len() / 2).copied().context("the cluster has no nodes")
}

fn run_subcommand(cluster: &DemoCluster, node: &str, verb: &str) -> Result<Moment> {
    let at = Moment::now();
    cluster.verb(node, &[verb, PACKAGE])?;
    Ok(at)
}

fn undo(cluster: &DemoCluster, fault: Fault, injected: &Injected, owner: &str) -> Result<()> {
    match fault {
        Fault::PowerOff | Fault::PowerOffLeader | Fault::LeaderKill => {
            cluster.lab.power_on(&injected.node).map(|_| ())?
        }
        Fault::Freeze => cluster.lab.thaw(&injected.frozen).map(|_| ())?,
        Fault::LinkCut | Fault::LinkCutIn | Fault::LinkCutOut => cluster.lab.heal(owner).map(|_| ())?,
        Fault::ProgramKill | Fault::AgentKill | Fault::Move | Fault::MoveAddress | Fault::Stop | Fault::QuorumLoss => {}
    }
    Ok(())
}

fn finish_observation(
    cluster: &DemoCluster,
    observer: Observer,
    fault: Fault,
    at: Moment,
    from: Moment,
    owner: &str,
) -> Result<Verdict> {
    let until =
        Moment::now().after(if fault == Fault::ProgramKill { OBSERVE_AFTER_RESTART } else { OBSERVE_AFTER_RECOVERY });
    observer.wait_for_answer(until, WHOLE_WITHIN, |_| true).context("the package stopped answering after the fault")?;
    let to = Moment::now();
    let probes = observer.finish();
    let window = FaultWindow { at, owner: owner.to_owned(), from, to };
    Ok(judge(&window, &probes, &cluster.lab.lives()?, fault.probe_every()))
}
