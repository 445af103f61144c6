//! Rules 9, 10 and 12: the lease's majority moves from one voter to another while each in turn agrees to the expiry, so
//! that the owner would keep its lease. The fence, the incarnation check and the wait for `VoterUp` each prevent one
//! variant.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::PlotError;
use super::roles::{UnmetPrecondition, Wanted, assemble, block_streams, lease, until, until_true};
use crate::machine::power::Part;
use crate::world::{World, sleep};

/// The event on the first voter between its agreement and its next renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Between {
    Nothing,
    /// Its keeper restarts.
    Restart,
    /// Its keeper restarts while its agent is cut off.
    MuteRestart,
}

/// The timeout for a keeper to restart and commit its `VoterUp`.
const RESTARTS_WITHIN: Duration = Duration::from_secs(4);
/// Enough time for an agent to send its state to a new keeper.
const ATTACH_DELAY: Duration = Duration::from_millis(150);

pub async fn play(world: &Arc<World>, between: Between) -> Result<(), PlotError> {
    let roles = assemble(world, Wanted::Anybody).await?;
    let [first, second, witness] = &roles.others[..] else {
        return Err(UnmetPrecondition("three other voters").into());
    };
    let (owner, leader) = (&roles.owner, &roles.leader);
    // In the worst case, the owner never learns that it lost the package.
    owner.freeze(Part::Agent);
    world.net.block_datagrams(owner.index, leader.index);
    world.net.block_datagrams(owner.index, first.index);
    // The leader and the first voter agree to the expiry. The owner and the other two voters keep renewing the lease.
    sleep(lease(world, 1_200)).await;
    let before = super::roles::state_at(leader).ok_or(UnmetPrecondition("the leader"))?;
    match between {
        Between::Nothing => {
            world.net.block_datagrams(owner.index, second.index);
            sleep(world.pause(0, world.profile.ttl().0 * 300)).await;
        }
        Between::Restart => {
            let node = first.node().ok_or(UnmetPrecondition("a voter"))?;
            let life = before.voter_lives.get(&node).copied();
            first.kill(world, Part::Keeper);
            until("the voter's new life", RESTARTS_WITHIN, leader, |s| s.voter_lives.get(&node).copied() != life)
                .await?;
            sleep(ATTACH_DELAY).await;
        }
        Between::MuteRestart => {
            block_streams(world, first);
            first.kill(world, Part::Keeper);
            let listens = || first.keeper().is_some_and(|keeper| keeper.listens.load(Ordering::Relaxed));
            until_true("the voter's new life", RESTARTS_WITHIN, listens).await?;
            sleep(ATTACH_DELAY).await;
        }
    }
    world.net.unblock_datagrams(owner.index, first.index);
    if between != Between::Nothing {
        sleep(lease(world, 300)).await;
        world.net.block_datagrams(owner.index, second.index);
    }
    // The voters that now renew the lease learn of the expiry late.
    for voter in [first, witness].into_iter() {
        voter.hold_link(true);
    }
    sleep(lease(world, 1_500)).await;
    owner.thaw();
    Ok(())
}
