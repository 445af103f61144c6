//! Rules 6a and 8a: voters must stop renewing for an owner that is dead or cannot receive, or no standby could take
//! over.

use std::sync::Arc;
use std::time::Duration;

use super::PlotError;
use super::roles::{Roles, Wanted, acts_on, assemble, lease, state_at};
use crate::machine::power::Part;
use crate::storm::fault::{self, Direction};
use crate::wire;
use crate::world::{World, now, sleep};

/// Added to ten ttls as the bound for a takeover (I4), to allow for keeper restarts and program starts.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(4);

/// Cuts the owner off and replays its earlier renewals.
pub async fn replays(world: &Arc<World>, voters_restart: bool) -> Result<(), PlotError> {
    let roles = assemble(world, Wanted::Anybody).await?;
    let owner = roles.owner.index;
    fault::isolate(world, owner, Direction::Both);
    let voters: Vec<_> = roles.others.iter().chain([&roles.leader]).cloned().collect();
    let heard = |to: usize| world.recording.renewals(owner, to);
    let heard: Vec<_> = voters.iter().map(|voter| (voter.clone(), heard(voter.index))).collect();
    if voters_restart {
        for voter in voters.iter() {
            voter.kill(world, Part::Keeper);
        }
    }
    let again = |nth: usize| {
        for (voter, renewals) in &heard {
            let renewal = renewals.get(nth % renewals.len().max(1)).cloned();
            for renewal in renewal.into_iter() {
                wire::arrive(world, voter, renewal);
            }
        }
    };
    taken_over(world, &roles, again).await
}

/// The owner's keeper can send datagrams but not receive them.
pub async fn deaf(world: &Arc<World>) -> Result<(), PlotError> {
    // The preferred node is assigned the package repeatedly for as long as it appears healthy.
    let roles = assemble(world, Wanted::Preferred).await?;
    let owner = roles.owner.index;
    let others = world.machines().iter().filter(|other| other.index != owner);
    others.for_each(|other| world.net.block_datagrams(other.index, owner));
    taken_over(world, &roles, |_| {}).await
}

/// Waits until another machine runs the package, and calls `against` twice per ttl meanwhile.
async fn taken_over(world: &World, roles: &Roles, against: impl Fn(usize)) -> Result<(), PlotError> {
    // With `--tunes`, the leases may be longer than those of the initial profile.
    let longest = state_at(&roles.leader).and_then(|state| state.sessions.values().map(|it| it.ttl.duration()).max());
    let within = 10 * lease(world, 1_000).max(longest.unwrap_or_default()) + TAKEOVER_MARGIN;
    let begun = now();
    for nth in 0.. {
        if acts_on(world, &roles.subject, |machine| machine != roles.owner.index) {
            break;
        }
        if Duration::from_nanos(now() - begun) > within {
            return Err(PlotError::Violation(format!(
                "I4 does not hold: {within:?} after n{} was lost, nobody runs '{}'",
                roles.owner.index + 1,
                roles.subject
            )));
        }
        against(nth);
        sleep(lease(world, 500)).await;
    }
    Ok(())
}
