//! Rule 20: a node releases a package after a failed start, and its agent restarts before the release is committed. The
//! new agent still sees the ownership, so the keeper must refuse the released token.

use std::sync::Arc;
use std::time::Duration;

use super::Trouble;
use super::cast::{Absent, Wanted, assemble, move_to, until_so};
use crate::machine::power::Part;
use crate::world::{Weather, World, sleep};

/// The timeout for the start to fail.
const FAILS_WITHIN: Duration = Duration::from_secs(8);
/// Enough time for the agent to restart and attempt the start.
const RESTARTED: Duration = Duration::from_secs(3);

pub async fn play(world: &Arc<World>) -> Result<(), Trouble> {
    let cast = assemble(world, Wanted::Anybody).await?;
    let taker = cast.others.first().ok_or(Absent("a third member"))?;
    let before = world.acts.largest_released(taker.index, &cast.star);
    // Keep the node's proposals from reaching the log.
    world.net.stall(taker.index);
    world.set_weather(Weather { fails: 1_000, ..Weather::CALM });
    move_to(world, &cast.leader, &cast.star, taker).await;
    let released = || world.acts.largest_released(taker.index, &cast.star) > before;
    until_so("the release", FAILS_WITHIN, released).await?;
    taker.kill(world, Part::Agent);
    world.set_weather(Weather::CALM);
    sleep(RESTARTED).await;
    world.net.unstall(taker.index);
    Ok(())
}
