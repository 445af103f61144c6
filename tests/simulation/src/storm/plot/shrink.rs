//! Rules 12 and 17: two members are removed together, so the old and new lease sets have disjoint majorities. The owner
//! and the removed members do not learn of the change, and continue as a majority of the old set.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pkgctl::engine::{Command, State};

use super::PlotError;
use super::roles::{UnmetPrecondition, Wanted, ask, assemble, block_datagrams, lease, session_of, until};
use crate::machine::power::Part;
use crate::world::{World, sleep};

/// Enough time for the reachability query, in which a keeper waits one second for an unresponsive peer.
const REACH_QUERY_TIME: Duration = Duration::from_millis(1_300);
/// The timeout for the new lease set to be committed.
const CHANGES_WITHIN: Duration = Duration::from_secs(4);

pub async fn play(world: &Arc<World>) -> Result<(), PlotError> {
    let roles = assemble(world, Wanted::Anybody).await?;
    let [one, two, stays] = &roles.others[..] else { return Err(UnmetPrecondition("three other voters").into()) };
    let (owner, leader) = (&roles.owner, &roles.leader);
    // Freeze two agents, and let their keepers reach only the owner's. Their sessions expire, but they remain voters.
    for leaver in [one, two] {
        leaver.freeze(Part::Agent);
        for other in [leader, stays].into_iter() {
            block_datagrams(world, leaver, other);
        }
    }
    block_datagrams(world, one, two);
    let gone = |s: &State| [one, two].into_iter().all(|leaver| session_of(s, leaver.node()).is_none());
    until("the end of two sessions", lease(world, 6_000), leader, gone).await?;

    // Each host is queried only once. Delay the last response until the owner's keeper is cut off from its agent.
    stays.hold_link(true);
    for leaver in [one, two] {
        ask(world, leader, Command::RemoveNode { node: leaver.name.clone() }).await;
    }
    sleep(REACH_QUERY_TIME).await;
    owner.hold_link(true);
    sleep(world.pause(1_000, 10_000)).await;
    stays.hold_link(false);
    let staying: BTreeSet<_> = [owner, leader, stays].into_iter().filter_map(|machine| machine.node()).collect();
    let changed = |s: &State| s.lease_sets.values().next_back() == Some(&staying);
    until("the new lease set", CHANGES_WITHIN, leader, changed).await?;
    // Not earlier: the leader would lose its lease and step down before it has proposed the set.
    for other in [leader, stays].into_iter() {
        block_datagrams(world, owner, other);
    }
    sleep(lease(world, 2_500)).await;
    Ok(())
}
