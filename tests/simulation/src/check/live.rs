//! I4: within a bounded time after the last fault, the cluster accepts changes and runs every enabled package that has
//! an eligible node.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::backend::Backend;
use pkgctl::engine::State;
use pkgctl::engine::lifecycle::everywhere::{LocalHealth, condition};
use pkgctl::engine::model::state::{Desired, Eligibility, PackageEntry, Phase};
use pkgctl::keeper_protocol::Place;
use pkgctl::package::On;

use crate::world::{World, now, sleep};

/// The bound in virtual time. It covers failure detection, one or two elections, restart delays, slow kills and
/// reloading a store.
pub const WITHIN: Duration = Duration::from_secs(45);

/// Waits until the cluster has recovered, and returns the time taken. After `WITHIN`, fails with the unmet condition.
pub async fn wait(world: &Arc<World>) -> Result<Duration, String> {
    let begun = now();
    loop {
        let missing = missing(world);
        let took = Duration::from_nanos(now() - begun);
        match missing {
            None => return Ok(took),
            Some(what) if took > WITHIN => {
                return Err(format!("I4 does not hold: {took:?} after the last fault, {what}"));
            }
            Some(_) => {}
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Logs each node's view of the cluster.
pub fn describe(world: &World) {
    for machine in world.machines() {
        let Some(agent) = machine.agent().and_then(|life| life.agent()) else { continue };
        let status = agent.consensus.status();
        world.log(format_args!("n{} {status:?}", machine.index + 1));
        let state = agent.consensus.state();
        world.log(format_args!(
            "n{} at {}: nodes {:?}, leaving {:?}, voters {:?}, lease sets {:?}, sessions {:?}, {:?}",
            machine.index + 1,
            state.applied,
            state.nodes.keys(),
            state.leaving,
            state.raft_voters,
            state.lease_sets,
            state.sessions,
            agent.notes()
        ));
    }
}

fn missing(world: &World) -> Option<String> {
    let mut states: Vec<Arc<State>> = Vec::new();
    for machine in world.machines().iter().filter(|machine| machine.node().is_some()) {
        let Some(agent) = machine.agent().and_then(|life| life.agent()) else {
            return Some(format!("no agent serves on n{}", machine.index + 1));
        };
        let status = agent.consensus.status();
        if status.leader.is_none() {
            return Some(format!("n{} knows no leader", machine.index + 1));
        }
        states.push(agent.consensus.state());
    }
    let newest = states.iter().max_by_key(|state| state.applied)?;
    if let Some(lags) = states.iter().find(|state| state.applied.0 + 50 < newest.applied.0) {
        return Some(format!("a node is at entry {} of {}", lags.applied, newest.applied));
    }
    if let Some(what) = pending_cluster_change(newest) {
        return Some(what);
    }
    newest.packages.values().find_map(|entry| not_running(world, newest, entry))
}

/// Describes any membership change or key rotation in progress, or a voter whose keeper is not granting leases.
fn pending_cluster_change(state: &State) -> Option<String> {
    let promising: Vec<_> = state.lease_sets.values().collect();
    if promising != [&state.raft_voters] || !state.leaving.is_empty() {
        return Some(format!("voters are {:?}, lease sets {:?}", state.raft_voters, state.lease_sets));
    }
    if let Some(step) = state.key_step() {
        return Some(format!("of the datagrams' keys {step:?} is due, for {:?}", state.keys_wait_for()));
    }
    let life = |node| state.sessions.values().find(|session| session.node == node).map(|session| session.nonce);
    let stale = state
        .raft_voters
        .iter()
        .find(|node| state.voter_lives.get(node).map(|voter| voter.nonce) != life(**node) || life(**node).is_none());
    stale.map(|node| format!("the keeper of node {node} does not promise leases"))
}

/// Why a package that has an eligible node is not up and settled on its owner.
pub(crate) fn not_running(world: &World, state: &State, entry: &PackageEntry) -> Option<String> {
    let name = &entry.definition.name;
    let eligible = entry.eligibility.values().any(|e| *e == Eligibility::Eligible);
    let wanted = match entry.desired {
        Desired::Running => eligible,
        Desired::Halted => false,
    };
    if !wanted {
        return None;
    }
    let Some(owner) = &entry.owner else { return Some(format!("'{name}' has no owner: {:?}", entry.unowned)) };
    // A package has not settled while it is moving. A program that ignores its stop signal can delay a move for
    // seconds.
    if let Some(switch) = &owner.moving_to {
        return Some(format!("'{name}' is moving to {}", state.name_of(switch.to)));
    }
    let up = world.acts.now(now());
    if let Some(what) = not_everywhere(world, entry) {
        return Some(what);
    }
    let mine = up.values().filter(|act| act.package == *name && act.token == owner.token).count();
    let said =
        entry.report.as_ref().is_some_and(|report| report.token == owner.token && report.phase == Phase::Running);
    (mine < entry.definition.on(On::Owner).count() || !said).then(|| {
        let report = entry.report.as_ref().map(|report| (&report.phase, &report.note));
        format!("{mine} resources of '{name}' are up on {}, which says {report:?}", state.name_of(owner.node))
    })
}

/// Describes a listed node on which the every-node resources are not all up and reported healthy.
fn not_everywhere(world: &World, entry: &PackageEntry) -> Option<String> {
    let wanted = entry.definition.on(On::EveryNode).count();
    let listed = world.machines().iter().filter(|machine| {
        let eligibility = entry.eligibility.get(&machine.name);
        matches!(eligibility, Some(Eligibility::Eligible | Eligibility::Failed { .. }))
    });
    listed.into_iter().find_map(|machine| {
        let node = machine.node()?;
        let kernel = machine.kernel();
        let is_up = |place: &Place| !place.is_leased() && place.package == entry.definition.name;
        let up = kernel.leashes.iter().filter(|(place, leash)| is_up(place) && leash.is_up()).count();
        let said = condition(entry, node);
        (up != wanted || said.is_some_and(|said| said != LocalHealth::Healthy)).then(|| {
            format!(
                "{up} of {wanted} resources of '{}' that run on every node are up on {node}: {said:?}",
                entry.definition.name
            )
        })
    })
}
