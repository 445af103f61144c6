//! Rotates the datagram key while the owner's keeper, and in larger clusters a voter's, is cut off from its agent.
//! Leadership may move midway. No keeper may send with a key that those keepers lack, so no resource is interrupted
//! (docs/reference/security.md).

use std::sync::Arc;

use pkgctl::engine::Command;

use super::PlotError;
use super::roles::{Wanted, ask, assemble, lease};
use crate::check::idle::Idle;
use crate::storm::fault;
use crate::world::{World, sleep};

/// The range of the fault's duration in permille of the ttl: several leases, but less than `agent_grace`.
const LASTS: (u64, u64) = (3_000, 6_000);

pub async fn play(world: &Arc<World>) -> Result<(), PlotError> {
    let roles = assemble(world, Wanted::Anybody).await?;
    // The remaining members must form a majority, so that the owner's lease depends on them.
    let voter = roles.others.first().filter(|_| roles.others.len() > 2);
    let cut_off = || std::iter::once(&roles.owner).chain(voter);
    let idle = Idle::now(world);
    cut_off().for_each(|machine| machine.hold_link(true));
    ask(world, &roles.leader, Command::RotateKey).await;
    let lasts = world.draw(LASTS.0, LASTS.1);
    sleep(lease(world, lasts / 2)).await;
    if world.chance().chance(500) {
        fault::transfer(world).await;
    }
    sleep(lease(world, lasts / 2)).await;
    idle.check(world, "the key of the datagrams was to be replaced").map_err(PlotError::Violation)?;
    // Reconnect the keepers one at a time.
    for machine in cut_off() {
        machine.hold_link(false);
        sleep(lease(world, 1_000)).await;
    }
    idle.check(world, "the key of the datagrams was replaced").map_err(PlotError::Violation)
}
