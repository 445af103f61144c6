//! Bounds the downtime of a killed program, a switchover and a power loss, in virtual time.
//!
//! Three healthy nodes run a package with an address and a program. Its downtime lasts from the event until both are active
//! again. The bounds follow from the timing profile and the simulated hosts' latencies, so one extra timeout or pause exceeds them.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::engine::base::profile::RHO_PERMILLE;
use pkgctl::engine::{Command, Profile, State};

use crate::check::live::{self, WITHIN};
use crate::machine::Machine;
use crate::members;
use crate::setup::{self, Plan};
use crate::world::{World, now, sleep};

pub const MACHINES: usize = 3;
/// Consecutive seeds use these profiles in turn.
pub const PROFILES: [Profile; 5] = [Profile::Default, Profile::Fast, Profile::Fastest, Profile::Vm, Profile::Wan];

/// The longest start of a simulated program, with the messages between agent and keeper.
const PROGRAM_START: Duration = Duration::from_millis(20);
/// The same for an address, which is first probed for duplicates.
const ADDRESS_START: Duration = Duration::from_millis(35);
/// The longest graceful stop of both.
const STOP: Duration = Duration::from_millis(75);
/// A round of the log entries and requests that transfer the ownership.
const HANDOVER: Duration = Duration::from_millis(15);

const RESOURCES: usize = 2;
const POLL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    KilledProgram,
    Switchover,
    /// The owner loses power while another node is the Raft leader.
    PowerLoss,
    /// The owner loses power while it is the leader. The election must fit into the wait for its lease.
    PowerLossOfLeader,
}

impl Event {
    pub const ALL: [Self; 4] = [Self::KilledProgram, Self::Switchover, Self::PowerLoss, Self::PowerLossOfLeader];

    /// The longest acceptable downtime. Only a power loss may wait for a timeout.
    fn bound(self, profile: Profile) -> Duration {
        let takeover = HANDOVER + ADDRESS_START + PROGRAM_START;
        match self {
            Self::KilledProgram => PROGRAM_START,
            Self::Switchover => STOP + takeover,
            Self::PowerLoss | Self::PowerLossOfLeader => {
                // The voters measure the lease on clocks that may be slow.
                let lease = Duration::from_micros(profile.ttl().0 * (1000 + RHO_PERMILLE));
                lease + takeover
            }
        }
    }
}

/// Causes each event once.
///
/// # Errors
/// Every event whose downtime exceeded its bound, or the package did not recover.
pub async fn play(world: &Arc<World>) -> Result<(), String> {
    world.net.disable_delay_spikes();
    setup::set_up(world, Plan { members: MACHINES, packages: 1 }).await?;
    let mut exceeded = Vec::new();
    for event in Event::ALL {
        let downtime = measure(world, event).await?;
        let bound = event.bound(world.profile);
        let result = format!("{event:?} causes {downtime:?} of downtime, where {:?} allows {bound:?}", world.profile);
        world.log(format_args!("{result}"));
        if downtime > bound {
            exceeded.push(result);
        }
    }
    if exceeded.is_empty() { Ok(()) } else { Err(exceeded.join("; ")) }
}

async fn measure(world: &Arc<World>, event: Event) -> Result<Duration, String> {
    let state = settle(world).await?;
    let entry = state.packages.values().find(|entry| entry.owner.is_some()).ok_or("no package runs")?;
    let ownership = entry.owner.as_ref().ok_or("no package runs")?;
    let owner = world.machine_of(ownership.node).ok_or("the owner has no machine")?;
    let standby = &world.machines()[(owner.index + 1) % MACHINES];
    match event {
        Event::KilledProgram | Event::Switchover => {}
        Event::PowerLoss => elect(world, standby).await?,
        Event::PowerLossOfLeader => elect(world, owner).await?,
    }
    // The event may fall anywhere between two renewals.
    sleep(world.profile.ttl().duration() + world.pause(0, 1_000_000)).await;

    let begun = now();
    match event {
        Event::KilledProgram => owner.kernel().leashes.values().for_each(|leash| leash.exit(137)),
        Event::Switchover => {
            let to = standby.node().ok_or("the standby is no member")?;
            let package = entry.definition.name.clone();
            let why = "an operator moves it".into();
            setup::submit(world, Command::MovePackage { package, token: ownership.token, to, why }).await?;
        }
        Event::PowerLoss | Event::PowerLossOfLeader => owner.power_off(world),
    }
    let recovered = recovery_after(world, begun).await.ok_or_else(|| format!("no recovery from {event:?}"))?;
    owner.power_on(world);
    Ok(Duration::from_nanos(recovered - begun))
}

/// Waits until the package runs on a complete cluster.
async fn settle(world: &Arc<World>) -> Result<State, String> {
    // A voter that has restarted agrees to no expiry for one lease duration.
    sleep(world.profile.ttl().duration()).await;
    live::wait(world).await?;
    members::read_linearizable(world, State::clone).await.ok_or_else(|| "the state cannot be read".to_owned())
}

/// Transfers the Raft leadership to `machine`.
async fn elect(world: &World, machine: &Machine) -> Result<(), String> {
    let to = machine.node().ok_or("the new leader is no member")?;
    for process in world.machines().iter().filter_map(|machine| machine.agent()) {
        if let Some(agent) = process.agent().filter(|agent| agent.consensus.status().is_leader()) {
            let transfer = process.ask(WITHIN, async move { agent.consensus.transfer_leader(to).await });
            return transfer.await.ok_or("the leader did not answer")?.map_err(|error| error.to_string());
        }
    }
    Err("there is no leader".to_owned())
}

/// When the last resource became active, once all are active and one of them has started after `begun`.
async fn recovery_after(world: &World, begun: u64) -> Option<u64> {
    while Duration::from_nanos(now() - begun) < WITHIN {
        let active = world.acts.now(now());
        let last_start = active.values().map(|activity| activity.from).max();
        if active.len() == RESOURCES && last_start > Some(begun) {
            return last_start;
        }
        sleep(POLL).await;
    }
    None
}
