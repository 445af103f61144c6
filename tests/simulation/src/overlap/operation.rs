//! The operations and faults of a round. Requests go straight to the log, in the order in which the API submits them.

use std::time::Duration;

use pkgctl::engine::model::command::StopScope;
use pkgctl::engine::model::state::{Desired, Eligibility, PackageEntry};
use pkgctl::engine::scheduling::dependencies::bases;
use pkgctl::engine::scheduling::maintenance::Scope;
use pkgctl::engine::scheduling::placement::{ExcludedNodes, Obstacle, place};
use pkgctl::engine::scheduling::preflight::targets;
use pkgctl::engine::{Command, State};
use pkgctl::package::{NodeName, On, Package, PackageName};
use test_support::Random;

use super::{CAPACITY, MACHINES, Operator, POLL, packages};
use crate::machine::power::Part;
use crate::plant::Plant;
use crate::setup::NEVER;
use crate::storm::fault::{Direction, Fault};
use crate::world::sleep;

#[derive(Clone, Debug)]
pub enum Operation {
    Package(PackageName, PackageAction),
    Node(usize, NodeAction),
    /// A fault that must interrupt nothing.
    Harmless(Fault),
}

#[derive(Clone, Copy, Debug)]
pub enum PackageAction {
    Move { to: usize, force: bool },
    Stop,
    Halt,
    Restart,
    Update { on: On, is_bad: bool },
    Maintenance,
    Clear(usize),
    Delete,
}

#[derive(Clone, Debug)]
pub enum NodeAction {
    Drain { force: bool },
    Maintenance,
    Capacity(u32),
    Fail(Fault),
}

impl Operation {
    pub fn draw(chance: &mut Random, packages: &[Package]) -> Self {
        let package = packages[chance.index(packages.len())].name.clone();
        let at = chance.index(MACHINES);
        let force = chance.chance(400);
        let on = if chance.chance(350) { On::EveryNode } else { On::Owner };
        let action = match chance.below(24) {
            0..4 => PackageAction::Move { to: at, force },
            4 => PackageAction::Stop,
            5 => PackageAction::Halt,
            6 | 7 => PackageAction::Restart,
            8..13 => PackageAction::Update { on, is_bad: chance.chance(600) },
            13 => PackageAction::Maintenance,
            14 => PackageAction::Clear(at),
            15 => PackageAction::Delete,
            16 | 17 => return Self::Node(at, NodeAction::Drain { force }),
            18 => return Self::Node(at, NodeAction::Maintenance),
            19 => return Self::Node(at, NodeAction::Capacity(u32::from(force))),
            20 | 21 => {
                let faults = [
                    Fault::Power(vec![at]),
                    Fault::Crash(at, Part::Keeper),
                    Fault::StopKeeper(at),
                    Fault::Cut(at, Direction::Both),
                ];
                return Self::Node(at, NodeAction::Fail(faults[chance.index(faults.len())].clone()));
            }
            _ => {
                let faults = [Fault::Crash(at, Part::Agent), Fault::Upgrade(at), Fault::Transfer, Fault::Link(at)];
                return Self::Harmless(faults[chance.index(faults.len())].clone());
            }
        };
        Self::Package(package, action)
    }
}

impl Operator<'_> {
    /// Returns the package if the operation ends the promise of a rollback for it.
    pub(super) async fn perform(&self, operation: &Operation) -> Option<PackageName> {
        let inject = async |fault: &Fault| {
            self.world.log(format_args!("fault: {fault:?}"));
            fault.inject(self.world, Duration::from_secs(3), u64::MAX).await;
        };
        match operation {
            Operation::Package(package, action) => return self.on_package(package.clone(), *action).await,
            Operation::Harmless(fault) | Operation::Node(_, NodeAction::Fail(fault)) => inject(fault).await,
            Operation::Node(at, NodeAction::Drain { force }) => self.drain(self.name(*at), *force).await?,
            Operation::Node(at, NodeAction::Maintenance) => {
                self.submit(Command::BeginMaintenance { scope: Scope::Node(self.name(*at)), until: Some(NEVER) }).await;
            }
            Operation::Node(at, NodeAction::Capacity(amount)) => {
                let capacities = [(CAPACITY.to_owned(), Some(*amount))].into();
                self.submit(Command::SetCapacities { node: self.name(*at), capacities }).await;
            }
        }
        None
    }

    fn name(&self, at: usize) -> NodeName {
        self.world.machines()[at].name.clone()
    }

    async fn on_package(&self, package: PackageName, action: PackageAction) -> Option<PackageName> {
        let state = self.state().await.ok()?;
        let entry = state.packages.get(&package)?;
        let command = match action {
            PackageAction::Move { to, force } => switchover(&state, entry, Some(&self.name(to)), force)?,
            PackageAction::Stop => Command::StopPackage { package, scope: StopScope::Owner },
            PackageAction::Restart => Command::RestartPackage { package },
            PackageAction::Maintenance => {
                Command::BeginMaintenance { scope: Scope::Package(package), until: Some(NEVER) }
            }
            PackageAction::Clear(at) => Command::ClearFailure { package, node: self.name(at) },
            PackageAction::Update { on, is_bad } => return self.update(&state, entry, on, is_bad).await,
            PackageAction::Halt | PackageAction::Delete => {
                self.submit(Command::StopPackage { package: package.clone(), scope: StopScope::Everywhere }).await;
                if matches!(action, PackageAction::Delete) {
                    sleep(POLL).await;
                    self.submit(Command::DeletePackage { package: package.clone(), revision: entry.revision }).await;
                }
                return Some(package);
            }
        };
        self.submit(command).await;
        None
    }

    async fn update(&self, state: &State, entry: &PackageEntry, on: On, is_bad: bool) -> Option<PackageName> {
        let package = entry.definition.name.clone();
        let definition = packages::updated(&entry.definition, on, is_bad, state.applied.0);
        let definition = definition.map_err(|why| self.world.broken(why)).ok()?;
        if self.world.has(Plant::HaltsForUpdate) {
            self.submit(Command::StopPackage { package: package.clone(), scope: StopScope::Everywhere }).await;
            sleep(POLL).await;
        }
        self.submit(Command::DefinePackage { definition, replaces: Some(entry.revision) }).await;
        let after = self.state().await.ok()?;
        let is_down = |state: &State| state.packages.get(&package).is_none_or(|entry| is_kept_down(state, entry));
        ((is_down(state) || is_down(&after)) && !self.world.has(Plant::HaltsForUpdate)).then_some(package)
    }

    async fn drain(&self, node: NodeName, force: bool) -> Option<()> {
        self.submit(Command::DrainNode { node: node.clone(), until: None }).await;
        let force = force || self.world.has(Plant::DrainsTooMuch);
        for definition in self.definitions.iter().filter(|definition| force && definition.constraints.with.is_empty()) {
            let state = self.state().await.ok()?;
            let Some(entry) = state.packages.get(&definition.name) else { continue };
            let is_there = entry.owner.as_ref().is_some_and(|owner| state.node_named(&node) == Some(owner.node));
            let Some(owner) = entry.owner.as_ref().filter(|_| is_there || self.world.has(Plant::DrainsTooMuch)) else {
                continue;
            };
            let stop =
                Command::GiveWay { package: definition.name.clone(), token: owner.token, why: "a forced drain".into() };
            self.submit(switchover(&state, entry, None, true).unwrap_or(stop)).await;
        }
        Some(())
    }
}

/// Whether another operation or a failure keeps a package or a dependency from running. Its update then has nothing to return to.
fn is_kept_down(state: &State, entry: &PackageEntry) -> bool {
    bases(state, entry).into_iter().chain([entry]).any(|one| {
        let name = &one.definition.name;
        let is_restricted = one.eligibility.values().any(|it| *it != Eligibility::Eligible)
            || !state.drained.is_empty()
            || !state.capacities.is_empty()
            || !state.maintenance.nodes.is_empty()
            || state.sessions.len() < MACHINES;
        let has_no_place = is_restricted && place(state, one, &ExcludedNodes::default()).candidates.is_empty();
        let is_waiting = one.owner.is_none() && (has_no_place || state.maintenance.of(name).is_some());
        one.desired == Desired::Halted || one.failing_since.is_some() || is_waiting
    })
}

/// `pkgctl move`, unless it is refused. A forced move to a given node displaces a package of lower priority.
fn switchover(state: &State, entry: &PackageEntry, to: Option<&NodeName>, force: bool) -> Option<Command> {
    let owner = entry.owner.as_ref()?;
    let package = entry.definition.name.clone();
    let why = "an operator moves it".into();
    let placement = if force {
        place(state, entry, &ExcludedNodes::default())
    } else {
        targets(state, entry, &ExcludedNodes::default())
    };
    let mut candidates = placement.candidates.iter().filter(|it| to.is_none_or(|to| *to == it.name));
    if let Some(target) = candidates.find(|it| it.node != owner.node) {
        return Some(Command::MovePackage { package, token: owner.token, to: target.node, why });
    }
    let ruled = placement.ruled_out.iter().find(|ruled| force && to == Some(&ruled.name))?;
    let Obstacle::Apart { other } = &ruled.obstacle else { return None };
    let priority = |entry| pkgctl::engine::scheduling::dependencies::priority(state, entry);
    let victim = state.packages.get(other).filter(|victim| priority(victim) < priority(entry))?;
    let displaced = vec![(other.clone(), victim.owner.as_ref()?.token)];
    Some(Command::MoveDisplacing { package, token: owner.token, to: state.node_named(&ruled.name)?, why, displaced })
}
