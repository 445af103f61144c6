//! Ends a storm: reverts every fault, powers all machines on, and rejoins removed machines as new nodes.

use std::sync::Arc;
use std::time::Duration;

use super::Storm;
use pkgctl::engine::apply::check_removal;
use pkgctl::engine::{Command, State};

use crate::machine::Machine;
use crate::members;
use crate::world::{FaultRates, World, now, sleep};

/// The timeout for a removed machine to rejoin.
const REJOIN: Duration = Duration::from_secs(90);

/// Restores the full cluster. Fails if a fault does not end or a machine cannot rejoin in time.
pub async fn heal(world: &Arc<World>, storm: &Storm, members: usize) -> Result<(), String> {
    world.log(format_args!("everything is healed"));
    undo(world, members);
    let begun = now();
    while storm.has_active_faults() {
        sleep(Duration::from_millis(100)).await;
        if now() - begun > REJOIN.as_nanos() as u64 {
            return Err(format!("a fault was still going on {REJOIN:?} after the storm"));
        }
    }
    undo(world, members);
    restore_members(world, members).await
}

/// Waits for removals in progress, and joins the removed machines again.
pub async fn restore_members(world: &Arc<World>, members: usize) -> Result<(), String> {
    for machine in &world.machines()[..members] {
        bring_back(world, machine).await?;
    }
    Ok(())
}

fn undo(world: &Arc<World>, members: usize) {
    world.net.heal();
    world.set_fault_rates(FaultRates::NONE);
    for machine in &world.machines()[..members] {
        machine.repair();
        machine.thaw();
        machine.hold_link(false);
        machine.set_disk_latency(Duration::from_micros(300));
        if machine.node().is_some() {
            machine.power_on(world);
        }
    }
}

/// Joins the machine if it is not a member.
async fn bring_back(world: &Arc<World>, machine: &Arc<Machine>) -> Result<(), String> {
    let begun = now();
    loop {
        let member = match machine.node() {
            None => Some((false, false)),
            Some(id) => {
                let query = move |state: &State| (state.nodes.contains_key(&id), state.leaving.contains(&id));
                members::read_linearizable(world, query).await
            }
        };
        match member {
            Some((true, false)) => return Ok(()),
            Some((false, _)) => rejoin(world, machine).await?,
            // A leaving node is still needed until its removal has completed.
            Some((true, true)) => {
                keep_last_copy(world, machine).await;
                sleep(Duration::from_millis(200)).await;
            }
            None => sleep(Duration::from_millis(200)).await,
        }
        if now() - begun > REJOIN.as_nanos() as u64 {
            return Err(format!("I4 does not hold: n{} could not come back", machine.index + 1));
        }
    }
}

/// Cancels a removal that waits because the machine has the only current data, as `cluster status` advises.
async fn keep_last_copy(world: &World, machine: &Machine) {
    let Some(node) = machine.node() else { return };
    if members::read_stale(world, |state| check_removal(state, node).is_err()) == Some(true) {
        let _kept = members::submit(world, Command::KeepNode { node: machine.name.clone() }, "operator").await;
    }
}

async fn rejoin(world: &Arc<World>, machine: &Arc<Machine>) -> Result<(), String> {
    machine.power_off(world);
    if !members::remove(world, machine, REJOIN).await {
        return Err(format!("I4 does not hold: n{} could not be removed", machine.index + 1));
    }
    members::wipe(machine).map_err(|error| format!("a simulated disk could not be wiped: {error}"))?;
    machine.power_on(world);
    members::join(world, machine, REJOIN).await
}
