//! Whenever an up-to-date `status` reports that a failure is tolerated, the cluster recovers from the loss of any one node.
//!
//! A cluster grows from two nodes to [`MACHINES`] and shrinks again. During each change, a random node loses power right after
//! such a report, and stays off until the others have recovered.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::routes::status_of;
use pkgctl::engine::{Command, State};

use crate::check::live::{self, WITHIN, not_running};
use crate::clients;
use crate::machine::Machine;
use crate::members::{self, REQUEST};
use crate::plant::Plant;
use crate::setup::{self, Plan};
use crate::world::{World, now, sleep};

/// The largest size of the cluster.
pub const MACHINES: usize = 4;
const FOUNDERS: usize = 2;
const POLL: Duration = Duration::from_millis(20);

/// Performs every membership change once.
///
/// # Errors
/// The cluster did not recover, or three or more nodes never reported any tolerance.
pub async fn play(world: &Arc<World>) -> Result<(), String> {
    setup::set_up(world, Plan { members: FOUNDERS, packages: 1 }).await?;
    live::wait(world).await?;
    let added = &world.machines()[FOUNDERS..];
    for machine in added {
        machine.power_on(world);
        members::join(world, machine, WITHIN).await?;
        fail_during_change(world, machine.index + 1).await?;
        settle(world, machine.index + 1).await?;
    }
    for machine in added.iter().rev() {
        setup::submit(world, Command::RemoveNode { node: machine.name.clone() }).await?;
        fail_during_change(world, machine.index).await?;
        if !members::remove(world, machine, WITHIN).await {
            return Err(format!("{} was not removed", machine.name));
        }
        machine.power_off(world);
        members::wipe(machine).map_err(|error| error.to_string())?;
        settle(world, machine.index).await?;
    }
    Ok(())
}

async fn settle(world: &Arc<World>, size: usize) -> Result<(), String> {
    setup::all_vote(world, size).await?;
    clients::run_all(world, 1).await;
    live::wait(world).await.map(drop)
}

/// Injects the failure while the cluster changes to `size` nodes.
async fn fail_during_change(world: &Arc<World>, size: usize) -> Result<(), String> {
    // The first steps of a change take milliseconds, and the last one takes a lease time.
    let latest_ms = if world.draw(0, 1) == 0 { 200 } else { 2 * world.profile.ttl().0 };
    sleep(Duration::from_millis(world.draw(0, latest_ms))).await;
    let begun = now();
    while reports_tolerance(world).await != Some(true) {
        if size == FOUNDERS {
            return Ok(());
        }
        if Duration::from_nanos(now() - begun) > WITHIN {
            return Err(format!("{size} healthy nodes report no failure tolerance"));
        }
        sleep(POLL).await;
    }
    let powered: Vec<_> = world.machines().iter().filter(|machine| machine.has_power()).collect();
    let victim = powered[world.chance().index(powered.len())];
    victim.power_off(world);
    recover(world, victim).await?;
    victim.power_on(world);
    Ok(())
}

/// Whether a random node's status reports that a failure is tolerated. None if it is unavailable or stale.
async fn reports_tolerance(world: &World) -> Option<bool> {
    let life = members::any_agent(world)?;
    let agent = life.agent()?;
    let status = life.ask(REQUEST, async move { status_of(&agent).await }).await?;
    let cluster = status.cluster.filter(|_| !status.stale)?;
    if world.has(Plant::RaftOnlyTolerance) {
        return Some(cluster.nodes.iter().filter(|node| node.voter && node.session.is_some()).count() >= 3);
    }
    Some(cluster.survives > 0)
}

/// Waits until the victim's session has expired, which needs every quorum, and the package runs.
async fn recover(world: &World, victim: &Machine) -> Result<(), String> {
    let begun = now();
    loop {
        sleep(10 * POLL).await;
        let problem = match members::read_linearizable(world, State::clone).await {
            None => Some("there is no leader".to_owned()),
            Some(state) if victim.node().is_some_and(|node| state.session_of(node).is_some()) => {
                Some(format!("its session has not expired; the lease sets are {:?}", state.lease_sets))
            }
            Some(state) => state.packages.values().find_map(|entry| not_running(world, &state, entry)),
        };
        let Some(problem) = problem else { return Ok(()) };
        if Duration::from_nanos(now() - begun) > WITHIN {
            return Err(format!("the reported tolerance did not cover the loss of {}: {problem}", victim.name));
        }
    }
}
