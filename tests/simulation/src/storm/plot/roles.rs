//! Assigns the roles in a plot (owner, leader and other members), and provides steps that plots share.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::backend::Backend;
use pkgctl::engine::{Command, NodeId, Reply, SessionId, State};
use pkgctl::package::PackageName;

use crate::machine::Machine;
use crate::members::REQUEST;
use crate::storm::fault;
use crate::world::{World, now, sleep};

/// A precondition of a plot was not met.
#[derive(Debug)]
pub struct UnmetPrecondition(pub &'static str);

/// The machine that must own the package under test.
#[derive(Clone, Copy, Debug)]
pub enum Wanted {
    Anybody,
    /// The first node in the package's list.
    Preferred,
    /// The machine with this index.
    Machine(usize),
}

/// The machines of a plot, by role.
pub struct Roles {
    /// The package under test, which every member can run.
    pub subject: PackageName,
    /// The package's owner, which is not the leader.
    pub owner: Arc<Machine>,
    pub leader: Arc<Machine>,
    /// The other members, in a seed-dependent order.
    pub others: Vec<Arc<Machine>>,
}

const ATTEMPTS_MAX: u32 = 12;
const POLL: Duration = Duration::from_millis(1);

/// Assigns the roles, moving the package and transferring leadership if necessary.
pub async fn assemble(world: &Arc<World>, wanted: Wanted) -> Result<Roles, UnmetPrecondition> {
    let subject = PackageName::new("p1").map_err(|_| UnmetPrecondition("a name"))?;
    for _ in 0..ATTEMPTS_MAX {
        if let Some(roles) = attempt(world, &subject, wanted).await {
            return Ok(roles);
        }
        sleep(Duration::from_millis(700)).await;
    }
    Err(UnmetPrecondition("an owner that does not lead"))
}

async fn attempt(world: &Arc<World>, subject: &PackageName, wanted: Wanted) -> Option<Roles> {
    let leader = leader(world)?;
    let state = state_at(&leader)?;
    let entry = state.packages.get(subject)?;
    let owner = world.machine_of(entry.owner.as_ref()?.node)?.clone();
    let preferred = entry.definition.nodes.first();
    let fits = match wanted {
        Wanted::Anybody => None,
        Wanted::Preferred => world.machines().iter().find(|machine| Some(&machine.name) == preferred),
        Wanted::Machine(index) => world.machines().get(index),
    };
    if let Some(fit) = fits.filter(|fit| fit.index != owner.index) {
        move_to(world, &leader, subject, fit).await;
        return None;
    }
    if leader.index == owner.index {
        fault::transfer(world).await;
        return None;
    }
    if !acts_on(world, subject, |machine| machine == owner.index) {
        return None;
    }
    let apart = |machine: &&Arc<Machine>| machine.index != owner.index && machine.index != leader.index;
    let members = world.machines().iter().filter(|machine| machine.node().is_some());
    let mut others: Vec<Arc<Machine>> = members.filter(apart).cloned().collect();
    let drawn = world.chance().index(others.len().max(1));
    others.rotate_left(drawn);
    Some(Roles { subject: subject.clone(), owner, leader, others })
}

/// An operator moves a package.
pub async fn move_to(world: &Arc<World>, leader: &Machine, package: &PackageName, to: &Machine) {
    let token = state_at(leader).and_then(|state| Some(state.packages.get(package)?.owner.as_ref()?.token));
    if let (Some(token), Some(to)) = (token, to.node()) {
        let (package, why) = (package.clone(), "an operator moves it".into());
        ask(world, leader, Command::MovePackage { package, token, to, why }).await;
    }
}

/// Submits a command through this machine's agent.
pub async fn ask(world: &World, at: &Machine, command: Command) {
    let Some((life, agent)) = at.agent().and_then(|life| Some((life.clone(), life.agent()?))) else { return };
    world.log(format_args!("operator at n{}: {command:?}", at.index + 1));
    let done = life.ask(REQUEST, async move { agent.submit(command, "operator".to_owned()).await }).await;
    let reply: Option<Reply> = done.and_then(Result::ok).map(|(_, reply)| reply);
    world.log(format_args!("operator is told {reply:?}"));
}

pub fn leader(world: &World) -> Option<Arc<Machine>> {
    let leads = |machine: &&Arc<Machine>| {
        machine.agent().and_then(|life| life.agent()).is_some_and(|agent| agent.consensus.status().is_leader())
    };
    world.machines().iter().find(leads).cloned()
}

/// A machine's applied state.
pub fn state_at(machine: &Machine) -> Option<Arc<State>> {
    Some(machine.agent()?.agent()?.consensus.state())
}

/// Whether both resources of the package are active on a machine that satisfies the predicate.
pub fn acts_on(world: &World, package: &PackageName, is_wanted: impl Fn(usize) -> bool) -> bool {
    let acts = world.acts.now(now());
    acts.values().filter(|act| act.package == *package && is_wanted(act.machine)).count() >= 2
}

/// The live session of a node.
pub fn session_of(state: &State, node: Option<NodeId>) -> Option<SessionId> {
    state.sessions.iter().rev().find(|(_, session)| Some(session.node) == node).map(|(id, _)| *id)
}

/// Waits until a machine's applied state satisfies a condition.
pub async fn until(
    what: &'static str,
    within: Duration,
    at: &Machine,
    condition: impl Fn(&State) -> bool,
) -> Result<(), UnmetPrecondition> {
    until_true(what, within, || state_at(at).is_some_and(|state| condition(&state))).await
}

/// Waits until a condition holds.
pub async fn until_true(
    what: &'static str,
    within: Duration,
    condition: impl Fn() -> bool,
) -> Result<(), UnmetPrecondition> {
    let end = now() + u64::try_from(within.as_nanos()).unwrap_or(u64::MAX);
    while !condition() {
        if now() > end {
            return Err(UnmetPrecondition(what));
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// A multiple of the ttl, in permille.
pub fn lease(world: &World, permille: u64) -> Duration {
    Duration::from_micros(world.profile.ttl().0 * permille)
}

/// Drops datagrams between two machines in both directions.
pub fn block_datagrams(world: &World, one: &Machine, other: &Machine) {
    world.net.block_datagrams(one.index, other.index);
    world.net.block_datagrams(other.index, one.index);
}

/// Blocks streams between a machine and all others.
pub fn block_streams(world: &World, machine: &Machine) {
    world.net.block_all_streams(machine.index, world.machines().len());
}
