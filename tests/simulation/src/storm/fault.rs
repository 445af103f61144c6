//! The random faults and their injection.

use std::sync::Arc;
use std::time::Duration;

use crate::disk::DiskFault;
use crate::machine::Machine;
use crate::machine::power::Part;
use crate::members;
use crate::world::{FaultRates, World, now, sleep};

/// The direction in which a machine is isolated.
#[derive(Clone, Copy, Debug)]
pub enum Direction {
    Both,
    /// Inbound traffic is dropped.
    In,
    /// Outbound traffic is dropped.
    Out,
}

/// A temporary fault. A `usize` argument is a machine's index.
#[derive(Clone, Debug)]
pub enum Fault {
    Crash(usize, Part),
    Freeze(usize, Part),
    /// All pkgctl processes freeze on several machines.
    FreezeAll(Vec<usize>),
    /// These machines lose power.
    Power(Vec<usize>),
    /// A machine is cut off from all others.
    Cut(usize, Direction),
    /// Two machines do not reach each other, one way or both.
    Between(usize, usize, Direction),
    /// A machine's link repeatedly goes down and up.
    Flap(usize),
    /// Packet loss, in permille.
    Loss(usize, u64),
    /// A machine's inbound traffic is delayed.
    Slow(usize),
    /// Leadership is handed over.
    Transfer,
    /// A node is removed, and its machine rejoins as a new node with an empty disk.
    Replace(usize),
    /// A disk is full.
    Full(usize),
    /// A disk's syncs fail.
    SyncFails(usize),
    SlowDisk(usize),
    /// An agent is restarted gracefully, as for an upgrade.
    Upgrade(usize),
    /// A keeper is stopped gracefully.
    StopKeeper(usize),
    /// A wall clock is stepped.
    WallStep(usize),
    /// The link between an agent and its keeper breaks.
    Link(usize),
    /// A machine's inbound traffic is delayed, and then the machine is cut off.
    LateThenCut(usize),
    /// An owner's datagrams are dropped for each voter in turn and always for the leader, while its agent is frozen.
    Dance,
    /// A machine is cut off, and all other keepers crash and restart.
    CutAndRestart(usize),
    /// Resources fail, hang, start slowly and exit unexpectedly.
    Weather,
}

/// Chooses a random fault.
pub fn drawn(world: &World, members: usize) -> Fault {
    let mut chance = world.chance();
    let drawn = chance.index(members);
    // Favour the first machine, which may have the slowest clocks.
    let at = if chance.chance(250) { 0 } else { drawn };
    let other = (at + 1 + chance.index(members.max(2) - 1)) % members;
    let part = [Part::Agent, Part::Keeper, Part::Both][chance.index(3)];
    let way = [Direction::Both, Direction::In, Direction::Out][chance.index(3)];
    match chance.below(28) {
        0 | 1 => Fault::Crash(at, part),
        2..=4 => Fault::Freeze(at, part),
        5 => Fault::FreezeAll((0..members).filter(|_| chance.chance(600)).collect()),
        6 | 7 => Fault::Power(vec![at]),
        8 => Fault::Power((0..members).filter(|_| chance.chance(500)).collect()),
        9 => Fault::Power((0..members).collect()),
        10..=12 => Fault::Cut(at, way),
        13 => Fault::Between(at, other, way),
        14 => Fault::Flap(at),
        15 => Fault::Loss(at, chance.between(50, 500)),
        16 => Fault::Slow(at),
        17 => Fault::Transfer,
        18 => Fault::Replace(at),
        19 => [Fault::Full(at), Fault::SyncFails(at), Fault::SlowDisk(at)][chance.index(3)].clone(),
        20 => Fault::Upgrade(at),
        21 => Fault::StopKeeper(at),
        22 => [Fault::WallStep(at), Fault::Link(at)][chance.index(2)].clone(),
        23 | 24 => Fault::LateThenCut(at),
        25 => Fault::CutAndRestart(at),
        26 => Fault::Dance,
        _ => Fault::Weather,
    }
}

impl Fault {
    /// Injects the fault and later reverts it. `until` is the end of the storm.
    pub async fn inject(&self, world: &Arc<World>, lasts: Duration, until: u64) {
        let machine = |at: &usize| &world.machines()[*at];
        match self {
            Self::Crash(at, part) => machine(at).kill(world, *part),
            Self::Freeze(at, part) => {
                machine(at).freeze(*part);
                sleep(lasts).await;
                machine(at).thaw();
            }
            Self::FreezeAll(all) => {
                for at in all.iter() {
                    machine(at).freeze(Part::Both);
                }
                sleep(lasts).await;
                for at in all.iter() {
                    machine(at).thaw();
                }
            }
            Self::Power(all) => {
                for at in all.iter() {
                    machine(at).power_off(world);
                }
                sleep(lasts).await;
                all.iter().filter(|at| machine(at).node().is_some()).for_each(|at| machine(at).power_on(world));
            }
            Self::Cut(at, way) => {
                isolate(world, *at, *way);
                sleep(lasts).await;
                reconnect(world, *at);
            }
            Self::Between(at, other, way) => {
                cut(world, *at, *other, *way);
                sleep(lasts).await;
                mend(world, *at, *other);
            }
            Self::Flap(at) => self.flap(world, *at, lasts).await,
            Self::Loss(at, permille) => {
                world.net.lose(*at, *permille);
                sleep(lasts).await;
                world.net.lose(*at, 0);
            }
            Self::Slow(at) => {
                world.net.slow(*at, Duration::from_millis(world.draw(5, 800)));
                sleep(lasts).await;
                world.net.slow(*at, Duration::ZERO);
            }
            Self::LateThenCut(at) => late_then_cut(world, *at).await,
            Self::Dance => dance(world).await,
            Self::CutAndRestart(at) => cut_and_restart(world, *at).await,
            Self::Transfer => transfer(world).await,
            Self::Replace(at) => replace(world, machine(at), until).await,
            Self::Full(at) => trouble(machine(at), DiskFault::Full, lasts).await,
            Self::SyncFails(at) => trouble(machine(at), DiskFault::SyncFails, lasts).await,
            Self::SlowDisk(at) => {
                machine(at).set_disk_latency(Duration::from_millis(world.draw(20, 400)));
                machine(at).kill(world, Part::Agent);
                sleep(lasts).await;
                machine(at).set_disk_latency(Duration::from_micros(300));
                machine(at).kill(world, Part::Agent);
            }
            Self::Upgrade(at) => upgrade(world, machine(at)).await,
            Self::StopKeeper(at) => machine(at).terminate_keeper(),
            Self::Link(at) => machine(at).break_link(),
            Self::WallStep(at) => {
                let by = world.draw(0, 2_000_000) as i64 - 1_000_000;
                machine(at).step_wall(by);
                sleep(lasts).await;
                machine(at).step_wall(-by);
            }
            Self::Weather => {
                world.set_fault_rates(FaultRates::HIGH);
                sleep(lasts).await;
                world.set_fault_rates(FaultRates::LOW);
            }
        }
    }

    async fn flap(&self, world: &Arc<World>, at: usize, lasts: Duration) {
        let until = now() + lasts.as_nanos() as u64;
        while now() < until {
            isolate(world, at, Direction::Both);
            sleep(world.pause(5_000, 900_000)).await;
            reconnect(world, at);
            sleep(world.pause(5_000, 900_000)).await;
        }
    }
}

fn others(world: &World, at: usize) -> impl Iterator<Item = usize> {
    (0..world.machines().len()).filter(move |other| *other != at)
}

/// Cuts a machine off from all others.
pub fn isolate(world: &World, at: usize, way: Direction) {
    others(world, at).for_each(|other| cut(world, at, other, way));
}

/// Reverts `isolate`.
pub fn reconnect(world: &World, at: usize) {
    others(world, at).for_each(|other| mend(world, at, other));
}

fn leases(world: &World, count: u64) -> Duration {
    world.profile.ttl().duration() * u32::try_from(count).unwrap_or(1)
}

async fn late_then_cut(world: &Arc<World>, at: usize) {
    let ttl_us = world.profile.ttl().0 * 1_000;
    world.net.slow(at, Duration::from_micros(world.draw(ttl_us / 8, ttl_us / 3)));
    sleep(leases(world, 2)).await;
    isolate(world, at, Direction::Both);
    sleep(leases(world, 3)).await;
    world.net.slow(at, Duration::ZERO);
    reconnect(world, at);
}

/// Each voter in turn misses renewals, agrees to the expiry and receives renewals again, while the owner keeps a
/// majority throughout.
async fn dance(world: &Arc<World>) {
    let owner =
        members::read_stale(world, |state| state.packages.values().find_map(|entry| Some(entry.owner.as_ref()?.node)));
    let Some(owner) = owner.flatten().and_then(|node| world.machine_of(node).cloned()) else { return };
    let leads = |machine: &&Arc<Machine>| {
        machine.agent().and_then(|life| life.agent()).is_some_and(|agent| agent.consensus.status().is_leader())
    };
    let Some(leader) = world.machines().iter().find(leads).map(|machine| machine.index) else { return };
    let mut voters: Vec<usize> = others(world, owner.index).filter(|at| *at != leader).collect();
    if voters.len() < 2 || leader == owner.index {
        return;
    }
    let drawn = world.chance().index(voters.len());
    voters.rotate_left(drawn);
    let ttl_us = world.profile.ttl().0 * 1_000;
    owner.freeze(Part::Agent);
    world.net.block_datagrams(owner.index, leader);
    for at in voters {
        world.net.block_datagrams(owner.index, at);
        sleep(world.pause(ttl_us, ttl_us * 3 / 2)).await;
        world.net.unblock_datagrams(owner.index, at);
        // Continue either before or after the voter's fence is cleared (rule 11).
        let healed = world.chance().chance(500);
        sleep(if healed { world.pause(ttl_us, ttl_us * 3) } else { world.pause(0, ttl_us / 8) }).await;
    }
    world.net.unblock_datagrams(owner.index, leader);
    owner.thaw();
}

async fn cut_and_restart(world: &Arc<World>, at: usize) {
    isolate(world, at, Direction::Both);
    sleep(world.pause(0, 60_000)).await;
    others(world, at).for_each(|other| world.machines()[other].kill(world, Part::Keeper));
    sleep(leases(world, 3)).await;
    reconnect(world, at);
}

fn cut(world: &World, at: usize, other: usize, way: Direction) {
    match way {
        Direction::Both => {
            world.net.cut(at, other);
            world.net.cut(other, at);
        }
        Direction::In => world.net.cut(other, at),
        Direction::Out => world.net.cut(at, other),
    }
}

fn mend(world: &World, at: usize, other: usize) {
    world.net.mend(at, other);
    world.net.mend(other, at);
}

async fn trouble(machine: &Machine, trouble: DiskFault, lasts: Duration) {
    machine.disk.set_trouble(trouble);
    sleep(lasts).await;
    machine.repair();
}

/// Asks the current leader, if any, to hand over leadership.
pub async fn transfer(world: &Arc<World>) {
    for machine in world.machines() {
        let Some((life, agent)) = machine.agent().and_then(|life| Some((life.clone(), life.agent()?))) else {
            continue;
        };
        if agent.consensus.status().is_leader() {
            let _asked = life.ask(members::REQUEST, async move { agent.consensus.step_down().await.is_ok() }).await;
            return;
        }
    }
}

/// Restarts an agent gracefully: it first hands over leadership and closes its store.
pub async fn upgrade(world: &Arc<World>, machine: &Arc<Machine>) {
    let Some((life, agent)) = machine.agent().and_then(|life| Some((life.clone(), life.agent()?))) else { return };
    let orderly = async move {
        if agent.consensus.status().is_leader() {
            let _handed_over = agent.consensus.step_down().await;
        }
        agent.consensus.shutdown().await;
    };
    let _ended = life.ask(members::REQUEST, orderly).await;
    machine.kill(world, Part::Agent);
}

/// Removes a machine's node and rejoins the machine as a new node.
async fn replace(world: &Arc<World>, machine: &Arc<Machine>, until: u64) {
    machine.power_off(world);
    let left = Duration::from_nanos(until.saturating_sub(now())) + Duration::from_secs(5);
    if members::remove(world, machine, left).await {
        // Another fault may have powered the machine on during the removal.
        machine.power_off(world);
        if let Err(error) = members::wipe(machine) {
            world.broken(format!("a simulated disk could not be wiped: {error}"));
        }
        machine.power_on(world);
        if let Err(why) = members::join(world, machine, left).await {
            world.log(format_args!("{why}"));
        }
    } else {
        machine.power_on(world);
    }
}
