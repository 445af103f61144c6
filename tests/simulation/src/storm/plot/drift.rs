//! Rule 1: the owner's clocks are as slow as allowed and all others as fast as allowed. The owner is cut off and
//! frozen, so only its kernel stops its resources. Its lease must be shorter than the promises by both clocks' errors.

use std::sync::Arc;

use super::PlotError;
use super::roles::{Wanted, assemble, lease};
use crate::check::live;
use crate::machine::power::Part;
use crate::storm::fault::{self, Direction};
use crate::world::{World, sleep};

/// Repeated, because a violation needs the whole takeover to fit within the few milliseconds of one clock's error.
const TIMES: u32 = 3;

pub async fn play(world: &Arc<World>) -> Result<(), PlotError> {
    for _ in 0..TIMES {
        let owner = assemble(world, Wanted::Machine(0)).await?.owner;
        sleep(world.pause(0, 150_000)).await;
        fault::isolate(world, owner.index, Direction::Both);
        owner.freeze(Part::Both);
        sleep(lease(world, 1_500)).await;
        owner.thaw();
        fault::reconnect(world, owner.index);
        live::wait(world).await.map_err(PlotError::Violation)?;
    }
    Ok(())
}
