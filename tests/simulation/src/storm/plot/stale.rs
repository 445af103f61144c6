//! Rule 6: a host's session expires before any other voter has received a renewal for it, and the host does not learn
//! of the expiry. The voters that agreed restart, so only the log tells them to refuse its renewals.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::engine::Command;
use pkgctl::engine::model::command::StopScope;

use super::PlotError;
use super::roles::{
    UnmetPrecondition, Wanted, ask, assemble, block_datagrams, block_streams, lease, session_of, state_at, until,
};
use crate::machine::power::Part;
use crate::world::{World, sleep};

/// The timeout of each step.
const STEP: Duration = Duration::from_secs(4);

pub async fn play(world: &Arc<World>) -> Result<(), PlotError> {
    let roles = assemble(world, Wanted::Anybody).await?;
    let (host, leader, subject) = (&roles.owner, &roles.leader, &roles.subject);
    let node = host.node().ok_or(UnmetPrecondition("a node"))?;
    let package = || subject.clone();
    ask(world, leader, Command::StopPackage { package: package(), scope: StopScope::Everywhere }).await;
    until("the stop", STEP, leader, |s| s.packages.get(subject).is_some_and(|entry| entry.owner.is_none())).await?;

    let before = session_of(&*state_at(leader).ok_or(UnmetPrecondition("the leader"))?, Some(node));
    world
        .machines()
        .iter()
        .filter(|other| other.index != host.index)
        .for_each(|other| block_datagrams(world, host, other));
    host.kill(world, Part::Keeper);
    let begun = |s: &pkgctl::engine::State| session_of(s, Some(node)).is_some_and(|id| Some(id) != before);
    until("the host's new session", STEP, leader, begun).await?;
    let session =
        session_of(&*state_at(leader).ok_or(UnmetPrecondition("the leader"))?, Some(node)).unwrap_or_default();
    ask(world, leader, Command::RunPackage { package: package(), node: Some(host.name.clone()) }).await;
    let owned = |s: &pkgctl::engine::State| {
        s.packages.get(subject).and_then(|entry| entry.owner.as_ref()).is_some_and(|owner| owner.session == session)
    };
    until("the host's ownership", STEP, host, owned).await?;
    block_streams(world, host);
    ask(world, leader, Command::RunPackage { package: package(), node: None }).await;

    until("the session's end", lease(world, 5_000), leader, |s| !s.sessions.contains_key(&session)).await?;
    let lives = state_at(leader).ok_or(UnmetPrecondition("the leader"))?.voter_lives.clone();
    for voter in &roles.others {
        voter.kill(world, Part::Keeper);
    }
    let again = |s: &pkgctl::engine::State| {
        let mut nodes = roles.others.iter().filter_map(|voter| voter.node());
        nodes.all(|node| s.voter_lives.get(&node) != lives.get(&node))
    };
    until("the voters' new lives", STEP, leader, again).await?;
    let others = world.machines().iter().filter(|other| other.index != host.index);
    others.for_each(|other| {
        world.net.unblock_datagrams(host.index, other.index);
        world.net.unblock_datagrams(other.index, host.index);
    });
    sleep(lease(world, 3_000)).await;
    Ok(())
}
