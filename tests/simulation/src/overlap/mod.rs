//! Operations that overlap each other and faults. Each round starts several at once, later undoes them, and then checks the result.
//!
//! - `packages`: the random definitions. `operation`: the operations and faults. `checks`: the properties.

mod checks;
mod operation;
mod packages;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, join_all, select};
use pkgctl::engine::scheduling::maintenance::Scope;
use pkgctl::engine::{Command, Reply, State};
use pkgctl::package::{Package, PackageName};
use test_support::Random;

use self::operation::Operation;
use crate::check::live::{self, WITHIN};
use crate::members;
use crate::plant::Plant;
use crate::setup::{self, Plan};
use crate::storm::{Storm, heal};
use crate::world::{FaultRates, World, now, sleep};

pub const MACHINES: usize = 3;
const ROUNDS: usize = 3;
const POLL: Duration = Duration::from_millis(300);
const CAPACITY: &str = "room";

/// Creates a cluster and plays the rounds.
///
/// # Errors
/// A property of `checks` does not hold, or the cluster does not recover.
pub async fn play(world: &Arc<World>) -> Result<(), String> {
    // Separate from the world's generator, so that a seed's operations do not depend on timing.
    let mut chance = world.fork_random();
    let operator = Operator { world, definitions: packages::draw(&mut chance)? };
    setup::set_up(world, Plan { members: MACHINES, packages: 0 }).await?;
    let rounds = async {
        operator.restore().await?;
        operator.settle().await?;
        for _ in 0..ROUNDS {
            operator.round(&mut chance).await?;
        }
        Ok(())
    };
    match select(Box::pin(rounds), Box::pin(checks::watch_separation(world, &operator.definitions))).await {
        Either::Left((result, _)) => result,
        Either::Right((violation, _)) => Err(violation),
    }
}

struct Operator<'w> {
    world: &'w Arc<World>,
    /// The working definitions, bases first.
    definitions: Vec<Package>,
}

impl Operator<'_> {
    async fn round(&self, chance: &mut Random) -> Result<(), String> {
        let world = self.world;
        let before = self.state().await?;
        let operations: Vec<_> = (0..chance.between(2, 4))
            .map(|_| (Operation::draw(chance, &self.definitions), chance.below(1_500)))
            .collect();
        world.log(format_args!("round: {operations:?}"));
        world.set_fault_rates(FaultRates { late: chance.below(2) * 300, ..FaultRates::NONE });
        let results = join_all(operations.iter().map(async |(operation, delay_ms)| {
            sleep(Duration::from_millis(*delay_ms)).await;
            self.perform(operation).await
        }));
        let unprotected: BTreeSet<PackageName> = results.await.into_iter().flatten().collect();
        sleep(Duration::from_millis(chance.below(3_000))).await;
        heal::heal(world, &Storm::default(), MACHINES).await?;
        self.restore().await?;
        self.repair(&unprotected).await?;
        let operations: Vec<Operation> = operations.into_iter().map(|(operation, _)| operation).collect();
        let settled = self.settle().await;
        let after = self.state().await?;
        let checked = checks::rolled_back(&after)
            .and(settled)
            .and_then(|()| checks::bystanders(&before, &after, &operations))
            .and_then(|()| checks::hook_roles(world, &after));
        checked.map_err(|why| format!("{why}, after {operations:?}"))
    }

    /// Ends all directives, and defines and runs every package.
    async fn restore(&self) -> Result<(), String> {
        let state = self.state().await?;
        for (id, node) in &state.nodes {
            if state.drained.contains_key(id) {
                self.submit(Command::UndrainNode { node: node.name.clone() }).await;
            }
            if state.maintenance.nodes.contains_key(id) {
                self.submit(Command::EndMaintenance { scope: Scope::Node(node.name.clone()) }).await;
            }
            if state.capacities.contains_key(id) {
                let capacities = [(CAPACITY.to_owned(), None)].into();
                self.submit(Command::SetCapacities { node: node.name.clone(), capacities }).await;
            }
        }
        for mut definition in self.definitions.clone() {
            let package = definition.name.clone();
            if self.world.has(Plant::IgnoresSeparation) {
                definition.constraints.apart_from.clear();
            }
            if !state.packages.contains_key(&package) {
                self.submit(Command::DefinePackage { definition, replaces: None }).await;
            }
            if state.maintenance.of(&package).is_some() {
                self.submit(Command::EndMaintenance { scope: Scope::Package(package.clone()) }).await;
            }
            self.submit(Command::RunPackage { package, node: None }).await;
        }
        Ok(())
    }

    /// Replaces the bad definitions for which no rollback is promised.
    async fn repair(&self, unprotected: &BTreeSet<PackageName>) -> Result<(), String> {
        let begun = now();
        for definition in self.definitions.iter().filter(|definition| unprotected.contains(&definition.name)) {
            while let Some(entry) = self.state().await?.packages.get(&definition.name)
                && packages::is_bad(&entry.definition)
                && Duration::from_nanos(now() - begun) < WITHIN
            {
                self.submit(Command::DefinePackage { definition: definition.clone(), replaces: Some(entry.revision) })
                    .await;
                sleep(POLL).await;
            }
            self.submit(Command::RunPackage { package: definition.name.clone(), node: None }).await;
        }
        Ok(())
    }

    /// Waits until every package runs, no update is in progress, and nothing changes any more.
    async fn settle(&self) -> Result<(), String> {
        let begun = now();
        let mut previous = Vec::new();
        loop {
            live::wait(self.world).await?;
            let state = self.state().await?;
            let tokens: Vec<_> = state.packages.values().map(|entry| entry.last_token).collect();
            let is_updating = state.rollouts.values().any(|rollout| rollout.progress.is_some());
            if !is_updating && tokens == previous && checks::hook_roles(self.world, &state).is_ok() {
                return Ok(());
            }
            if Duration::from_nanos(now() - begun) > WITHIN {
                checks::hook_roles(self.world, &state)?;
                return Err(format!(
                    "I4 does not hold: the packages do not settle; an update is in progress: {is_updating}"
                ));
            }
            previous = tokens;
            sleep(POLL).await;
        }
    }

    async fn state(&self) -> Result<State, String> {
        for _ in 0..20 {
            if let Some(state) = members::read_linearizable(self.world, State::clone).await {
                return Ok(state);
            }
            sleep(POLL).await;
        }
        Err("I4 does not hold: the state cannot be read".to_owned())
    }

    /// Repeats a command until it is answered, and returns whether it was accepted.
    async fn submit(&self, command: Command) -> bool {
        loop {
            let reply = members::submit(self.world, command.clone(), "operator").await;
            self.world.log(format_args!("operator: {:.200}: {reply:?}", format!("{command:?}")));
            match reply {
                Some(reply) => return !matches!(reply, Reply::Rejected(_)),
                None => sleep(POLL).await,
            }
        }
    }
}
