//! A standby that does not meet a package's requirements is reported, is passed over in a failover, and is used again once repaired.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::engine::{NodeId, State};

use crate::check::live::{self, WITHIN};
use crate::machine::Machine;
use crate::members;
use crate::setup::{self, Plan};
use crate::world::{World, now, sleep};

pub const MACHINES: usize = 3;
const POLL: Duration = Duration::from_millis(20);

/// Removes the program from one standby, fails the owner, and then installs the program again.
///
/// # Errors
/// The standby was not reported, received the package, or stayed reported after its repair.
pub async fn play(world: &Arc<World>) -> Result<(), String> {
    setup::set_up(world, Plan { members: MACHINES, packages: 1 }).await?;
    live::wait(world).await?;
    let first = wait_for(world, "the package has no owner", owner).await?;
    let failing = world.machine_of(first).ok_or("the owner has no machine")?;
    let lacking = &world.machines()[(failing.index + 1 + world.chance().index(MACHINES - 1)) % MACHINES];
    let standby = lacking.node().ok_or("the standby is no member")?;

    set_lacks_programs(world, lacking, true);
    wait_for(world, "the missing program is not reported", |state| is_unready(state, standby).then_some(())).await?;
    failing.power_off(world);
    let second =
        wait_for(world, "the package did not fail over", |state| owner(state).filter(|it| *it != first)).await?;
    if second == standby {
        return Err(format!("the package went to {}, which lacks its program", lacking.name));
    }

    failing.power_on(world);
    set_lacks_programs(world, lacking, false);
    wait_for(world, "the repair is not noticed", |state| (!is_unready(state, standby)).then_some(())).await?;
    live::wait(world).await.map(drop)
}

fn set_lacks_programs(world: &World, machine: &Machine, lacks: bool) {
    world.log(format_args!("{} lacks the program: {lacks}", machine.name));
    machine.kernel().lacks_programs = lacks;
}

fn owner(state: &State) -> Option<NodeId> {
    state.packages.values().find_map(|entry| Some(entry.owner.as_ref()?.node))
}

fn is_unready(state: &State, node: NodeId) -> bool {
    state.packages.keys().any(|package| state.unready(package, node).is_some())
}

async fn wait_for<T>(world: &World, failure: &str, query: impl Fn(&State) -> Option<T>) -> Result<T, String> {
    let begun = now();
    while Duration::from_nanos(now() - begun) < WITHIN {
        if let Some(found) = members::read_stale(world, &query).flatten() {
            return Ok(found);
        }
        sleep(POLL).await;
    }
    Err(format!("after {WITHIN:?}, {failure}"))
}
