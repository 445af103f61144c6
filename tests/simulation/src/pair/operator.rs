//! What an operator does on one node of a pair.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pkgctl::api::backend::{Backend, BackendError};
use pkgctl::engine::model::state::PackageEntry;
use pkgctl::engine::{Command, LogIndex, Reply, State};

use super::wait_for;
use crate::check::live::WITHIN;
use crate::machine::Machine;
use crate::members::{self, REQUEST};
use crate::setup::{REGISTERS, register};
use crate::storm::fault;
use crate::world::{World, now, sleep};

/// The applied state, if the agent is running.
pub fn state_of(machine: &Machine) -> Option<Arc<State>> {
    Some(machine.agent()?.agent()?.consensus.state())
}

/// `pkgctl fence confirm`. None without a response, or unless `precondition` holds when the agent gets the request.
pub async fn confirm(
    world: &World,
    on: &Machine,
    precondition: impl FnOnce() -> bool + Send + 'static,
) -> Option<Result<LogIndex, BackendError>> {
    let life = on.agent()?;
    let agent = life.agent()?;
    let request = async move {
        if !precondition() {
            return None;
        }
        Some(agent.take_over(None, "operator".to_owned()).await)
    };
    let result = life.ask(REQUEST, request).await??;
    world.log(format_args!("fence confirm on {}: {result:?}", on.name));
    Some(result)
}

/// Stops the keeper gracefully and cuts the power. Returns whether the keeper exited by itself.
pub async fn shut_down(world: &World, machine: &Arc<Machine>) -> bool {
    let Some(keeper) = machine.keeper().filter(|keeper| keeper.listens.load(Ordering::Relaxed)) else { return false };
    world.log(format_args!("{} shuts down", machine.name));
    machine.terminate_keeper();
    let begun = now();
    while !keeper.process.is_dead() && Duration::from_nanos(now() - begun) < WITHIN {
        // Shorter than the service manager's restart delay.
        sleep(Duration::from_millis(10)).await;
    }
    world.log(format_args!("{} has shut down", machine.name));
    machine.power_off(world);
    keeper.ended.load(Ordering::Relaxed)
}

/// `systemctl stop` of both units. The agent's stop command runs `node leave`, and waits until the node has given up its vote.
pub async fn stop_units(world: &Arc<World>, machine: &Arc<Machine>, is_keeper_first: bool) -> Result<(), String> {
    world.log(format_args!("{} stops its units, the keeper first: {is_keeper_first}", machine.name));
    let keeper = machine.keeper().ok_or("no keeper runs")?;
    let node = machine.node().ok_or("the machine is not a member")?;
    let session = state_of(machine).and_then(|state| state.session_of(node)).ok_or("the node has no session")?;
    machine.set_units_stopped(true);
    if is_keeper_first {
        machine.terminate_keeper();
        sleep(world.pause(0, 200_000)).await;
    }
    let leave = Command::ReportShutdown { session, ends: true, stops: true };
    if members::submit(world, leave.clone(), "operator").await.is_none() {
        members::submit(world, leave, "operator").await;
    }
    let votes = |state: &State| state.lease_sets.values().chain([&state.raft_voters]).any(|set| set.contains(&node));
    let has_left = || state_of(machine).is_some_and(|state| !votes(&state));
    wait_for("the node to give up its vote", has_left).await?;
    fault::upgrade(world, machine).await;
    machine.terminate_keeper();
    wait_for("the keeper to exit", || keeper.ended.load(Ordering::Relaxed)).await
}

/// The revision of the register that [`write_marker`] updates. No other client uses it.
pub fn marker(state: &State) -> Option<LogIndex> {
    marker_entry(state).map(|entry| entry.revision)
}

pub fn marker_entry(state: &State) -> Option<&PackageEntry> {
    state.packages.get(&register(REGISTERS, 0).name)
}

/// Writes through this node. Returns the revision if the write is acknowledged.
pub async fn write_marker(on: &Machine) -> Option<LogIndex> {
    let life = on.agent()?;
    let agent = life.agent()?;
    let command = Command::DefinePackage { definition: register(REGISTERS, now()), replaces: agent.read(marker) };
    match life.ask(REQUEST, async move { agent.submit(command, "operator".to_owned()).await }).await? {
        Ok((_, Reply::Revision(revision))) => Some(revision),
        Ok(_) | Err(_) => None,
    }
}
