//! Rule 20: a node releases a package after a failed start, and its agent restarts before the release is committed. The
//! new agent still sees the ownership, so the keeper must refuse the released token.

use std::sync::Arc;
use std::time::Duration;

use super::PlotError;
use super::roles::{UnmetPrecondition, Wanted, assemble, move_to, until_true};
use crate::machine::power::Part;
use crate::world::{FaultRates, World, sleep};

/// The timeout for the start to fail.
const FAILS_WITHIN: Duration = Duration::from_secs(8);
/// Enough time for the agent to restart and attempt the start.
const RESTARTED: Duration = Duration::from_secs(3);

pub async fn play(world: &Arc<World>) -> Result<(), PlotError> {
    let roles = assemble(world, Wanted::Anybody).await?;
    let taker = roles.others.first().ok_or(UnmetPrecondition("a third member"))?;
    let before = world.acts.largest_released(taker.index, &roles.subject);
    // Keep the node's proposals from reaching the log.
    world.net.stall(taker.index);
    world.set_fault_rates(FaultRates { fails: 1_000, ..FaultRates::NONE });
    move_to(world, &roles.leader, &roles.subject, taker).await;
    let released = || world.acts.largest_released(taker.index, &roles.subject) > before;
    until_true("the release", FAILS_WITHIN, released).await?;
    taker.kill(world, Part::Agent);
    world.set_fault_rates(FaultRates::NONE);
    sleep(RESTARTED).await;
    world.net.unstall(taker.index);
    Ok(())
}
