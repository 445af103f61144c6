//! One failure that lasts, at the end of every mode. The faults of a storm change too often for [`reports::watch`].
//!
//! A new package fails while a client measures its downtime. Afterwards the history must match that downtime, a failover must have
//! been notified, and every report must be OK again.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::routes::incidents_of;
use pkgctl::engine::model::command::StopScope;
use pkgctl::engine::reporting::notice::{Choice, Severity};
use pkgctl::engine::reporting::scan::{Packages, Scan};
use pkgctl::engine::{Command, LogIndex, State};
use pkgctl::package::{Package, PackageName, parse};
use serde_json::Value;
use test_support::Random;

use crate::check::reports::{self, REPORTED_WITHIN, detection_time, is_served, newest_state};
use crate::crowd::Crowd;
use crate::history;
use crate::kernel::leash::Hang;
use crate::machine::Machine;
use crate::machine::power::Part;
use crate::members::{self, REQUEST};
use crate::setup;
use crate::world::{World, now, sleep};

/// The address that the package's health check queries.
pub const SERVICE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 80);
/// Covers the longest backoff of a retry, and the stable minute that ends flapping.
const RECOVERS_WITHIN: Duration = Duration::from_secs(150);
const CLIENT_POLL: Duration = Duration::from_millis(50);
const POLL: Duration = Duration::from_millis(500);
const STALL: Duration = Duration::from_millis(400);
const STALL_EVERY: Duration = Duration::from_millis(1500);

pub fn package_name() -> PackageName {
    PackageName::new("watched").expect("a name")
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    Crash,
    Hang(Hang),
    /// The owner's agent stalls again and again until the program has been replaced.
    HangWithStalls,
    /// No program of the package answers on any node, until the repair.
    NeverHealthy,
    LostNode,
    /// The standby's program answers only after the repair.
    LostNodeAndSlowStart,
    /// The owner is among the lost nodes.
    LostQuorum,
    /// The owner remains, and loses its lease.
    LostOtherVoters,
}

impl Failure {
    const ALL: [Self; 9] = [
        Self::Crash,
        Self::Hang(Hang::ObeysSignal),
        Self::Hang(Hang::IgnoresSignal),
        Self::HangWithStalls,
        Self::NeverHealthy,
        Self::LostNode,
        Self::LostNodeAndSlowStart,
        Self::LostQuorum,
        Self::LostOtherVoters,
    ];

    fn inject(self, world: &World, members: &[&Arc<Machine>], owner: &Arc<Machine>) {
        let name = package_name();
        let programs: Vec<_> =
            owner.kernel().leashes.iter().filter(|(place, _)| place.package == name).map(|it| it.1.clone()).collect();
        let others = members.iter().filter(|machine| machine.index != owner.index);
        if matches!(self, Self::NeverHealthy | Self::LostNodeAndSlowStart) {
            for machine in members {
                machine.kernel().unresponsive.insert(name.clone());
            }
        }
        match self {
            Self::Crash => programs.iter().for_each(|program| program.exit(1)),
            Self::Hang(hang) => programs.iter().for_each(|program| program.set_hang(hang)),
            Self::HangWithStalls => programs.iter().for_each(|program| program.set_hang(Hang::ObeysSignal)),
            Self::NeverHealthy => {}
            Self::LostNode | Self::LostNodeAndSlowStart => owner.power_off(world),
            Self::LostQuorum => {
                owner.power_off(world);
                others.take((members.len() - 1) / 2).for_each(|machine| machine.power_off(world));
            }
            Self::LostOtherVoters => others.for_each(|machine| machine.power_off(world)),
        }
    }
}

/// Plays one random failure on a cluster without faults.
///
/// # Errors
/// A report disagrees with the client, or the package does not recover.
pub async fn play(world: &Arc<World>) -> Result<(), String> {
    let mut chance = world.fork_random();
    let state = prepare(world).await?;
    let members: Vec<_> = state.nodes.keys().filter_map(|node| world.machine_of(*node)).collect();
    let failure = Failure::ALL[chance.index(Failure::ALL.len())];
    let package = definition(&state, failure, &mut chance)?;
    let crowd = Crowd::gather(world, &state, &mut chance).await?;
    setup::submit(world, Command::DefinePackage { definition: package.clone(), replaces: None }).await?;
    setup::submit(world, Command::RunPackage { package: package_name(), node: None }).await?;
    let mut client = Client { world, package: &package, downtime: Duration::ZERO };
    client.await_healthy().await?;

    let before = linearized(world).await?;
    let owner = owner_of(world, &before).ok_or("the package has no owner")?;
    world.log(format_args!("lasting failure on {}: {failure:?}", owner.name));
    client.downtime = Duration::ZERO;
    failure.inject(world, &members, owner);
    let lasts = detection_time(world) + REPORTED_WITHIN + Duration::from_secs(6);
    if matches!(failure, Failure::HangWithStalls) {
        futures::join!(client.run_for(lasts), stall(owner, lasts));
        if !is_served(world, &package) {
            return Err(format!("a hung program was not replaced within {lasts:?} while its agent stalled"));
        }
    } else {
        client.run_for(lasts).await;
    }
    for machine in &members {
        machine.kernel().unresponsive.clear();
        machine.power_on(world);
    }
    let checked = async {
        client.await_healthy().await?;
        // The survivor of a pair serves its own packages, or takes over once it has fenced its peer.
        let is_loss_seen = matches!(failure, Failure::LostQuorum | Failure::LostOtherVoters) && !before.two_node.on;
        check_history(world, before.applied, client.downtime, is_loss_seen).await?;
        check_failover_notified(world, &before).await?;
        crowd.disperse(world).await
    };
    checked.await.map_err(|why| format!("after {failure:?}: {why}"))?;
    setup::submit(world, Command::StopPackage { package: package_name(), scope: StopScope::Everywhere }).await?;
    wait_for("the package to stop", async || owner_of(world, &*linearized(world).await.ok()?).is_none().then_some(()))
        .await
}

/// Stalls the agent so often that every health check meets a stall.
async fn stall(machine: &Machine, time: Duration) {
    for _ in 0..time.div_duration_f64(STALL_EVERY) as u32 {
        machine.freeze(Part::Agent);
        sleep(STALL).await;
        machine.thaw();
        sleep(STALL_EVERY.saturating_sub(STALL)).await;
    }
}

/// Undoes what the mode has left, and returns the state once all members vote.
async fn prepare(world: &World) -> Result<Arc<State>, String> {
    let state = wait_for("the end of membership changes", async || {
        linearized(world).await.ok().filter(|state| !state.members_change())
    });
    let state = state.await?;
    for machine in world.machines() {
        machine.kernel().bad_release = None;
    }
    for node in state.drained.keys() {
        setup::submit(world, Command::UndrainNode { node: state.nodes[node].name.clone() }).await?;
    }
    for (scope, _) in state.worked_on() {
        setup::submit(world, Command::EndMaintenance { scope }).await?;
    }
    Ok(state)
}

fn definition(state: &State, failure: Failure, chance: &mut Random) -> Result<Package, String> {
    let nodes: Vec<&str> = state.nodes.values().map(|node| node.name.as_str()).collect();
    let placement = ["restarts = 0", "restarts = 3", "on = 'every-node'"][chance.index(3)];
    let start_timeout = ["5s", "40s"][chance.index(2)];
    let timeout = if matches!(failure, Failure::HangWithStalls) { "2s" } else { "100ms" };
    let text = format!(
        "name = '{}'\nnodes = {nodes:?}\n\
         [[resource]]\nkind = 'program'\ncommand = ['/usr/sbin/serves']\n{placement}\n\
         start_timeout = '{start_timeout}'\nstop_timeout = '30s'\n\
         check = {{ tcp = '{SERVICE}', every = '200ms', timeout = '{timeout}', failures = 2 }}\n\
         [[resource]]\nkind = 'ip'\naddress = '10.0.3.1/24'\ndevice = 'eth0'\n",
        package_name()
    );
    parse("watched", &text).map_err(|error| format!("invalid package: {error:?}"))
}

struct Client<'a> {
    world: &'a World,
    package: &'a Package,
    downtime: Duration,
}

impl Client<'_> {
    /// Returns whether every request was answered.
    async fn run_for(&mut self, time: Duration) -> bool {
        let before = self.downtime;
        for _ in 0..time.div_duration_f64(CLIENT_POLL) as u32 {
            sleep(CLIENT_POLL).await;
            if !is_served(self.world, self.package) {
                self.downtime += CLIENT_POLL;
            }
        }
        self.downtime == before
    }

    /// Waits until the service is stable, and every node reports that it is OK.
    async fn await_healthy(&mut self) -> Result<(), String> {
        let begun = now();
        let world = self.world;
        loop {
            let is_stable = self.run_for(Duration::from_secs(3)).await;
            let reports = if is_stable { reports::gather(world, &self.package.name).await } else { Vec::new() };
            let members = newest_state(world).map(|state| state.nodes.len());
            if Some(reports.len()) == members && reports.iter().all(reports::Reports::are_ok) {
                return Ok(());
            }
            if Duration::from_nanos(now() - begun) > RECOVERS_WITHIN {
                return Err(format!("the service is stable: {is_stable}, and the reports are {reports:?}"));
            }
        }
    }
}

/// The downtime of the incidents after `since` matches the client's, or is marked as a lower bound. A loss of quorum
/// that a surviving node has seen must be named, and its time must be exact.
async fn check_history(world: &World, since: LogIndex, client: Duration, is_loss_seen: bool) -> Result<(), String> {
    let process = members::any_agent(world).ok_or("no agent runs")?;
    let agent = process.agent().ok_or("no agent runs")?;
    let all = process.ask(REQUEST, incidents_of(agent)).await.ok_or("the history cannot be read")?;
    let is_new = |one: &&Value| one["package"] == package_name().as_str() && one["id"].as_u64() > Some(since.0);
    let incidents: Vec<&Value> = all.as_array().into_iter().flatten().filter(is_new).collect();
    let recorded = Duration::from_millis(incidents.iter().filter_map(|one| one["away"].as_u64()).sum());
    let is_lower_bound = !is_loss_seen && incidents.iter().any(|one| one["away_is_lower_bound"] == true);
    if is_loss_seen && !incidents.iter().any(|one| one["why"].to_string().contains("quorum was lost")) {
        return Err(format!("the history does not name the loss of quorum: {incidents:?}"));
    }
    let margin = detection_time(world);
    if recorded > client + margin || (recorded + margin < client && !is_lower_bound) {
        return Err(format!("the client was unserved for {client:?}, but the history has {recorded:?}: {incidents:?}"));
    }
    Ok(())
}

async fn check_failover_notified(world: &World, before: &State) -> Result<(), String> {
    let after = linearized(world).await?;
    let has_moved = owner_of(world, before).map(|it| it.index) != owner_of(world, &after).map(|it| it.index);
    let choice = Choice { packages: [package_name()].into(), ..Choice::default() };
    // `degraded` and `unavailable` follow only if the failure lasts.
    let events = history::read(world, Scan { packages: Packages::One(package_name()), ..Scan::default() }).await?;
    let events = events.iter().filter(|event| !["degraded", "unavailable"].contains(&event.what.as_str()));
    let is_notified = choice.notices(events, before.applied).iter().any(|notice| notice.severity > Severity::Info);
    if has_moved && !is_notified { Err("the failover was not notified".to_owned()) } else { Ok(()) }
}

fn owner_of<'w>(world: &'w World, state: &State) -> Option<&'w Arc<Machine>> {
    world.machine_of(state.packages.get(&package_name())?.owner.as_ref()?.node)
}

async fn linearized(world: &World) -> Result<Arc<State>, String> {
    wait_for("a leader", async || members::read_linearizable(world, |state| Arc::new(state.clone())).await).await
}

async fn wait_for<T>(what: &str, found: impl AsyncFn() -> Option<T>) -> Result<T, String> {
    let begun = now();
    while Duration::from_nanos(now() - begun) < RECOVERS_WITHIN {
        if let Some(found) = found().await {
            return Ok(found);
        }
        sleep(POLL).await;
    }
    Err(format!("I4 does not hold: waited {RECOVERS_WITHIN:?} for {what}"))
}
