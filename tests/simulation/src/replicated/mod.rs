//! Runs random faults against one package with a synchronously replicated database.
//!
//! The agent runs production code. The processes of `pkgctl::replica` and the database are simulated:
//!
//! - [`program`]: the programs in the leashes, including the anchor.
//! - [`controller`], `driver`: the controller.
//! - [`server`]: the database.
//! - `fault`: additional faults.

pub mod controller;
mod driver;
mod fault;
pub mod program;
pub mod server;

use std::sync::Arc;
use std::time::Duration;

use pkgctl::engine::model::state::{Desired, Eligibility, PackageEntry};
use pkgctl::engine::replication::SyncState;
use pkgctl::engine::{Command, State};
use pkgctl::package::{Package, PackageName, parse};

use crate::check::live::{self, not_running};
use crate::clients::{self, Pace};
use crate::members;
use crate::setup::{self, Plan};
use crate::storm::{Storm, heal};
use crate::world::{FaultRates, World, now, sleep, spawn};

const STORMS: usize = 3;
const POLL: Duration = Duration::from_millis(300);
/// A copy that has flapped pauses for up to a minute before it joins again.
const IN_SYNC_WITHIN: Duration = live::WITHIN.saturating_add(Duration::from_secs(60));

/// Creates a cluster of that size, and checks that it recovers from each storm and from a total power loss.
///
/// # Errors
/// Fails if the cluster does not recover. A violation of I7 goes to [`World::broken`].
pub async fn play(world: &Arc<World>, storm: &Arc<Storm>, members: usize) -> Result<(), String> {
    setup::set_up(world, Plan { members, packages: 0 }).await?;
    let definition = package(world, members)?;
    let name = definition.name.clone();
    setup::submit(world, Command::DefinePackage { definition, replaces: None }).await?;
    recover(world, &name, members).await?;
    for _ in 0..STORMS {
        let until = now() + world.draw(6_000, 25_000) * crate::MS;
        world.log(format_args!("a storm begins"));
        world.set_fault_rates(FaultRates::LOW);
        spawn(clients::work(
            world.clone(),
            Arc::default(),
            1,
            Pace { pause_ms: (200, 1_500), package_commands: 300 },
            until,
        ));
        futures::join!(storm.inject_until(world, members, until), fault::inject(world, members, until));
        heal::heal(world, storm, members).await?;
        recover(world, &name, members).await?;
    }
    // The next promotion checks the last writes.
    let machines = &world.machines()[..members];
    for machine in machines.iter() {
        machine.power_off(world);
    }
    sleep(POLL).await;
    for machine in machines.iter() {
        machine.power_on(world);
    }
    recover(world, &name, members).await?;
    crate::lasting::play(world).await?;
    // A running controller would keep the world in memory.
    for machine in machines.iter() {
        machine.power_off(world);
    }
    sleep(POLL).await;
    Ok(())
}

/// A database on two or more of the members.
fn package(world: &World, members: usize) -> Result<Package, String> {
    let mut nodes: Vec<String> = (1..=members).map(|at| format!("n{at}")).collect();
    nodes.rotate_left(world.chance().index(members));
    nodes.truncate(world.draw(2, members as u64) as usize);
    let (min_copies, restarts) = (world.draw(1, 2), world.draw(0, 1));
    world.log(format_args!("copies on {nodes:?}, min_copies {min_copies}, restarts {restarts}"));
    database(&nodes, min_copies, restarts)
}

pub(crate) fn database(nodes: &[String], min_copies: u64, restarts: u64) -> Result<Package, String> {
    let text = format!(
        "name = 'p1'\nnodes = {nodes:?}\n\
         [[resource]]\nkind = 'ip'\naddress = '10.0.1.1/24'\ndevice = 'eth0'\n\
         [[resource]]\nkind = 'postgresql'\ncluster = '15/main'\nmin_copies = {min_copies}\nrestarts = {restarts}\n\
         start_timeout = '10s'\nstop_timeout = '5s'\n"
    );
    parse("p1", &text).map_err(|error| format!("invalid package: {error:?}"))
}

/// Runs the package, and waits until all copies are in sync and a write is acknowledged, or until the data is lost.
pub(crate) async fn recover(world: &Arc<World>, name: &PackageName, members: usize) -> Result<(), String> {
    for machine in &world.machines()[..members] {
        let undrain = Command::UndrainNode { node: machine.name.clone() };
        setup::submit(world, undrain).await?;
    }
    clients::run_all(world, 1).await;
    let begun = now();
    loop {
        let writes = world.writes.count();
        sleep(POLL).await;
        let state = members::read_linearizable(world, State::clone).await;
        // An operator's request from the storm can be committed after it, and is then undone.
        if state.as_ref().is_some_and(|state| !state.leaving.is_empty()) {
            heal::restore_members(world, members).await?;
        }
        if state.as_ref().is_some_and(|state| is_stopped(&state.packages[name])) {
            clients::run_all(world, 1).await;
        }
        let missing = match &state {
            None => Some("the state cannot be read".to_owned()),
            Some(state) if is_lost(world, state, name) => {
                world.log(format_args!("every in-sync copy was wiped"));
                return Ok(());
            }
            Some(state) => not_running(world, state, &state.packages[name]).or_else(|| not_in_sync(state, name)),
        };
        let missing =
            missing.or_else(|| (world.writes.count() == writes).then(|| "no write is acknowledged".to_owned()));
        let took = Duration::from_nanos(now() - begun);
        let Some(what) = missing else {
            world.log(format_args!("all copies are in sync after {took:?}"));
            return Ok(());
        };
        if took > IN_SYNC_WITHIN {
            world.log(format_args!("{:?}", state.as_ref().map(|it| (it.replication.get(name), &it.packages[name]))));
            return Err(format!("I4 does not hold: {took:?} after the last fault, {what}"));
        }
    }
}

fn is_stopped(entry: &PackageEntry) -> bool {
    entry.desired == Desired::Halted || entry.eligibility.values().any(|it| matches!(it, Eligibility::Withdrawn { .. }))
}

fn not_in_sync(state: &State, name: &PackageName) -> Option<String> {
    state.packages[name].definition.nodes.iter().find_map(|node| {
        let copy = || Some(state.replication.get(name)?.copies.get(&state.node_named(node)?)?.state);
        (copy() != Some(SyncState::InSync)).then(|| format!("the copy on {node} is {:?}", copy()))
    })
}

/// Whether every copy that the log counts as in sync has been wiped. Only `--accept-loss` could start the package then.
fn is_lost(world: &World, state: &State, name: &PackageName) -> bool {
    let Some(stored) = state.replication.get(name).filter(|stored| stored.claim.is_some()) else { return false };
    let mut in_sync = stored.copies.iter().filter(|(_, copy)| copy.state == SyncState::InSync).peekable();
    in_sync.peek().is_some()
        && in_sync.all(|(_, copy)| world.machines().iter().any(|it| copy.id.is_some_and(|id| it.has_wiped(id))))
}
