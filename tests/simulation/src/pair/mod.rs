//! Two-node mode: a pair goes through every kind of failure in random order, and must recover fully from each. Finally a
//! third node joins, or both nodes take over. The comments cite the rules of docs/internals/two-nodes.md.
//!
//! - `episode`: the failures, and what must hold during each.
//! - `everyday`: the episodes that must need no takeover.
//! - `turns`: the episodes that test which node is fenced, and when.
//! - `split_brain`: two false confirmations.
//! - `storm`: overlapping random faults.
//! - `operator`: actions on one node.
//! - [`device`]: the fence devices.

pub mod device;
mod episode;
mod everyday;
mod operator;
mod split_brain;
mod storm;
mod turns;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use pkgctl::engine::membership::fence::{FenceAction, FenceDevice};
use pkgctl::engine::membership::two_node::FencingChoices;
use pkgctl::engine::{Command, LogIndex, Reply};
use pkgctl::package::{Millis, PackageName};
use test_support::Random;

use self::episode::Episode;
use self::operator::state_of;
use crate::check::idle::Idle;
use crate::check::linear::History;
use crate::check::live::{self, WITHIN};
use crate::clients::{self, Pace};
use crate::machine::Machine;
use crate::setup::{self, Plan};
use crate::storm::{Storm, heal};
use crate::world::{World, now, sleep, spawn};
use crate::{members, replicated};

const MEMBERS: usize = 2;
/// The pair, and the node that joins it.
pub const MACHINES: usize = MEMBERS + 1;
const POLL: Duration = Duration::from_millis(100);
/// The limit of a whole recovery, which a late fence command can set back.
const RECOVERY_MAX: Duration = Duration::from_secs(180);

/// What a run has exercised. Takeovers and demotions count only where an episode requires them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub episodes: usize,
    pub automatic_takeovers: usize,
    pub confirmed_takeovers: usize,
    pub demotions: usize,
    pub split_brains: usize,
}

/// What the pair runs.
#[derive(Clone, Copy, Debug)]
pub enum Workload {
    Packages(usize),
    /// A synchronously replicated database with `min_copies = 1`.
    Database,
}

struct Pair<'a> {
    world: &'a Arc<World>,
    /// Separate from the world's generator, so that a seed's episodes do not depend on timing.
    chance: Random,
    packages: usize,
    database: Option<PackageName>,
    /// The newest acknowledged revision of the marker.
    marker: Option<LogIndex>,
    counts: &'a mut Counts,
}

/// Creates a pair and plays every episode.
///
/// # Errors
/// The pair broke a promise of the mode, lost an acknowledged change, or did not recover.
pub async fn play(
    world: &Arc<World>,
    workload: Workload,
    history: &Arc<History>,
    counts: &mut Counts,
) -> Result<(), String> {
    let mut pair = Pair { world, chance: world.fork_random(), packages: 1, database: None, marker: None, counts };
    spawn(log_membership(world.clone()));
    pair.set_up(workload).await?;
    let mut episodes = Episode::ALL.to_vec();
    while !episodes.is_empty() {
        let episode = episodes.swap_remove(pair.chance.index(episodes.len()));
        let pace = Pace { pause_ms: (100, 1_500), package_commands: 0 };
        let client = clients::work(world.clone(), history.clone(), pair.packages, pace, u64::MAX);
        alongside(pair.play(episode), client).await.map_err(|why| format!("{episode:?}: {why}"))?;
        pair.recover().await.map_err(|why| format!("after {episode:?}: {why}"))?;
        pair.counts.episodes += 1;
    }
    pair.set_mode(true, pair.world.fork_random().chance(500).then_some(Millis::from_secs(5))).await?;
    crate::lasting::play(world).await?;
    pair.recover().await?;
    if pair.database.is_none() && pair.chance.chance(500) {
        clients::check_definitions(world, history).await?;
        pair.split_brain().await?;
    } else {
        pair.add_third_node().await?;
        clients::check_definitions(world, history).await?;
    }
    // A running controller would keep the world in memory.
    world.machines().iter().for_each(|machine| machine.power_off(world));
    sleep(3 * POLL).await;
    Ok(())
}

impl<'a> Pair<'a> {
    fn members(&self) -> &'a [Arc<Machine>] {
        &self.world.machines()[..MEMBERS]
    }

    async fn set_up(&mut self, workload: Workload) -> Result<(), String> {
        let packages = match workload {
            Workload::Packages(count) => count,
            Workload::Database => 0,
        };
        self.packages = packages.max(1);
        setup::set_up(self.world, Plan { members: MEMBERS, packages }).await?;
        if matches!(workload, Workload::Database) {
            let definition = replicated::database(&["n1".to_owned(), "n2".to_owned()], 1, 1)?;
            self.database = Some(definition.name.clone());
            setup::submit(self.world, Command::DefinePackage { definition, replaces: None }).await?;
        }
        self.recover().await
    }

    async fn submit(&self, command: Command) -> Result<(), String> {
        self.world.log(format_args!("operator: {command:?}"));
        match members::submit(self.world, command.clone(), "operator").await {
            reply @ (None | Some(Reply::Rejected(_))) => Err(format!("{command:?} failed: {reply:?}")),
            Some(_) => Ok(()),
        }
    }

    async fn set_devices(&self, action: FenceAction) -> Result<(), String> {
        for machine in self.members() {
            let device = FenceDevice {
                agent: "/usr/sbin/fence_simulated".to_owned(),
                options: BTreeMap::new(),
                action,
                timeout: Millis::from_secs(6),
                delay: Millis(0),
            };
            self.submit(Command::SetFence { node: machine.name.clone(), device }).await?;
        }
        Ok(())
    }

    async fn set_mode(&self, on: bool, fence_delay: Option<Millis>) -> Result<(), String> {
        // As in the API, the second entry tells the follower that the first is committed.
        for _ in 0..2 {
            let choices = FencingChoices { is_delay_set: fence_delay.is_some(), without_gateway: false };
            self.submit(Command::SetTwoNode { on, fence_delay, choices }).await?;
        }
        Ok(())
    }

    /// Ends all faults, and waits until both nodes vote and everything runs.
    async fn recover(&self) -> Result<(), String> {
        self.world.devices.set_unreliable(false);
        self.world.devices.set_call_times([0; MEMBERS]);
        let keep_powered = async {
            for _ in 0..RECOVERY_MAX.as_secs() {
                sleep(Duration::from_secs(1)).await;
                self.members().iter().for_each(|machine| machine.power_on(self.world));
            }
        };
        alongside(self.settle(), keep_powered).await?;
        for machine in self.members() {
            if state_of(machine).is_some_and(|state| operator::marker(&state) < self.marker) {
                return Err(format!("I3 does not hold: {} lacks a write of the single voter", machine.name));
            }
        }
        Ok(())
    }

    async fn settle(&self) -> Result<(), String> {
        let world = self.world;
        heal::heal(world, &Storm::default(), MEMBERS).await?;
        loop {
            wait_for("two voters with no fencing in progress", || self.is_whole()).await?;
            match &self.database {
                Some(name) => replicated::recover(world, name, MEMBERS).await?,
                None => clients::run_all(world, self.packages).await,
            }
            live::wait(world).await?;
            let idle = Idle::now(world);
            sleep(Duration::from_secs(2)).await;
            if idle.check(world, "").is_ok() && self.is_whole() && live::wait(world).await?.is_zero() {
                return Ok(());
            }
        }
    }

    fn is_whole(&self) -> bool {
        let is_settled = |machine: &Arc<Machine>| {
            let Some(state) = state_of(machine) else { return false };
            let is_fencing = state.fencing.values().any(|fencing| fencing.under_way || fencing.ordered.is_some());
            state.raft_voters.len() == MEMBERS && !state.members_change() && state.ending.is_empty() && !is_fencing
        };
        self.members().iter().all(is_settled) && !self.world.devices.is_busy()
    }

    /// A third node ends the mode without downtime.
    async fn add_third_node(&self) -> Result<(), String> {
        self.set_mode(true, Some(Millis(0))).await?;
        let idle = Idle::now(self.world);
        let third = &self.world.machines()[MEMBERS];
        third.power_on(self.world);
        members::join(self.world, third, WITHIN).await?;
        setup::all_vote(self.world, MACHINES).await?;
        wait_for("the end of the mode", || state_of(third).is_some_and(|state| !state.two_node.on)).await?;
        sleep(2 * self.world.profile.ttl().duration()).await;
        idle.check(self.world, "a third node joined")
    }
}

/// Runs `background` until `task` completes. Fails if `background` ends first.
async fn alongside(
    task: impl Future<Output = Result<(), String>>,
    background: impl Future<Output = ()>,
) -> Result<(), String> {
    match select(Box::pin(task), pin!(background)).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err("I4 does not hold: the pair makes no progress".to_owned()),
    }
}

async fn wait_for(what: &str, condition: impl Fn() -> bool) -> Result<(), String> {
    let begun = now();
    while !condition() {
        next_poll(begun, what).await?;
    }
    Ok(())
}

/// Pauses a wait, or fails if it has taken too long.
async fn next_poll(begun: u64, what: &str) -> Result<(), String> {
    if Duration::from_nanos(now() - begun) > WITHIN {
        return Err(format!("I4 does not hold: waited {WITHIN:?} for {what}"));
    }
    sleep(POLL).await;
    Ok(())
}

/// Adds each node's view of the leader, the votes and the sessions to the trace.
async fn log_membership(world: Arc<World>) {
    let mut logged = BTreeMap::new();
    loop {
        sleep(POLL).await;
        for machine in world.machines() {
            let Some(agent) = machine.agent().and_then(|life| life.agent()) else { continue };
            let state = agent.consensus.state();
            let sessions: Vec<_> = state.sessions.iter().map(|(id, session)| (session.node, *id)).collect();
            let view = (agent.consensus.status().role, state.raft_voters.clone(), state.lease_sets.clone(), sessions);
            if logged.get(&machine.index) != Some(&view) {
                world.log(format_args!("{} at {}: {view:?}", machine.name, state.applied));
                logged.insert(machine.index, view);
            }
        }
    }
}
