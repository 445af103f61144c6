//! The packages that log entries have changed, so that an agent visits only those.

use std::collections::BTreeSet;

use crate::engine::model::state::PackageEntry;
use crate::engine::scheduling::dependencies::dependents;
use crate::engine::{Command, State};
use crate::package::PackageName;

/// Bounds the memory if nothing collects the changes.
const NAMES_MAX: usize = 4096;

/// A set of packages, or all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changed {
    is_all: bool,
    names: BTreeSet<PackageName>,
    /// Some of the packages are new or deleted, or all have changed.
    has_definitions: bool,
}

impl Changed {
    /// Stands for a change of the cluster, or an update of a definition.
    pub(crate) const ALL: Self = Self { is_all: true, names: BTreeSet::new(), has_definitions: true };

    /// Whether anything that is derived from the members or from the definitions may be outdated.
    pub(crate) fn affects_configuration(&self) -> bool {
        self.has_definitions
    }

    pub(crate) fn set_affects_configuration(&mut self, affects: bool) {
        self.has_definitions = affects;
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_all && self.names.is_empty()
    }

    pub(crate) fn contains(&self, package: &PackageName) -> bool {
        self.is_all || self.names.contains(package)
    }

    /// The changed packages, unless all have changed.
    pub(crate) fn names(&self) -> Option<&BTreeSet<PackageName>> {
        (!self.is_all).then_some(&self.names)
    }

    /// The changed packages that exist.
    pub(crate) fn entries<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (&'a PackageName, &'a PackageEntry)> {
        let all = self.is_all.then_some(&state.packages).into_iter().flatten();
        all.chain(self.names.iter().filter_map(|name| state.packages.get_key_value(name)))
    }

    pub(crate) fn add(&mut self, package: &PackageName) {
        if self.names.len() >= NAMES_MAX {
            *self = Self::ALL;
        } else if !self.contains(package) {
            self.names.insert(package.clone());
        }
    }

    fn add_definition(&mut self, package: &PackageName) {
        self.has_definitions = true;
        self.add(package);
    }

    pub(crate) fn merge(&mut self, mut other: Self) {
        if self.is_all || other.is_all {
            *self = Self::ALL;
        } else {
            self.names.append(&mut other.names);
            self.has_definitions |= other.has_definitions;
        }
    }

    /// Adds the packages that a command can change.
    pub(crate) fn record(&mut self, command: &Command) {
        match command {
            Command::Kv(_) | Command::RecordSync { .. } => {}
            Command::Assign { package, .. }
            | Command::ChangeReplication { package, .. }
            | Command::ClearFailure { package, .. }
            | Command::GiveWay { package, .. }
            | Command::MovePackage { package, .. }
            | Command::Release { package, .. }
            | Command::Report { package, .. }
            | Command::ReportChecks { package, .. }
            | Command::ReportContainment { package, .. }
            | Command::ReportHooks { package, .. }
            | Command::ReportReadiness { package, .. }
            | Command::ReportRestarts { package, .. }
            | Command::ReportStop { package, .. }
            | Command::ReportTimer { package, .. }
            | Command::RunPackage { package, .. }
            | Command::ReportLocalHealth { package, .. }
            | Command::StopPackage { package, .. } => self.add(package),
            // A package is halted when it is created or deleted, and nothing depends on it then.
            Command::DefinePackage { definition, replaces: None } => self.add_definition(&definition.name),
            Command::DeletePackage { package, .. } => self.add_definition(package),
            // This is correct for any command, and only slower.
            _ => *self = Self::ALL,
        }
    }

    /// Adds the packages whose duties depend on the changed ones.
    pub(crate) fn with_related(self, state: &State) -> Self {
        if self.is_all || self.names.is_empty() {
            return self;
        }
        // A shutdown and an update depend on the standbys' free capacity, which any package can change.
        if state.ending.values().any(|ending| ending.stops) {
            return Self::ALL;
        }
        let mut related = self.clone();
        for (package, _) in state.rollouts.iter().filter(|(_, rollout)| rollout.progress.is_some()) {
            related.add(package);
        }
        for (_, entry) in self.entries(state) {
            let dependents = dependents(state, entry).into_iter().map(|dependent| dependent.name());
            for package in dependents.chain(entry.definition.constraints.bases()) {
                related.add(package);
            }
        }
        // A package that has lost its owner may have been in the way of a move.
        if self.entries(state).any(|(_, entry)| entry.owner.is_none()) {
            let is_moving = |entry: &PackageEntry| entry.owner.as_ref().is_some_and(|owner| owner.moving_to.is_some());
            for (package, _) in state.packages.iter().filter(|(_, entry)| is_moving(entry)) {
                related.add(package);
            }
        }
        related
    }
}
