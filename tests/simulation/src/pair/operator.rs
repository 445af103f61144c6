//! What an operator does on one node of a pair.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pkgctl::api::backend::{Backend, BackendError};
use pkgctl::engine::{Command, LogIndex, Reply, State};

use crate::check::live::WITHIN;
use crate::machine::Machine;
use crate::members::REQUEST;
use crate::setup::{REGISTERS, register};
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

/// The revision of the register that [`write_marker`] updates. No other client uses it.
pub fn marker(state: &State) -> Option<LogIndex> {
    state.packages.get(&register(REGISTERS, 0).name).map(|entry| entry.revision)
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
