//! What is up, on its way up or on its way down: one item per resource, found by package.

use std::collections::BTreeMap;

use super::address::Address;
use super::program::Program;
use super::snapshot::{Up, UpItem};
use super::storage::Storage;
use crate::engine::HolderTime;
use crate::keeper_protocol::Place;
use crate::package::kind::IpOptions;
use crate::package::{PackageName, ResourceName};

/// Every item.
#[derive(Clone, Debug, Default)]
pub struct Items {
    all: BTreeMap<PackageName, BTreeMap<ResourceName, ResourceItem>>,
    count: usize,
    /// How many of them are programs.
    programs: usize,
}

/// One resource.
#[derive(Clone, Debug)]
pub struct ResourceItem {
    pub place: Place,
    /// Items are numbered in the order of their starts, so that they can be stopped in reverse.
    pub number: u64,
    pub body: Body,
}

/// What it is.
#[derive(Clone, Debug)]
pub enum Body {
    Program(Program),
    Address(Address),
    Storage(Storage),
}

impl Items {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.count
    }

    /// How many programs there are.
    pub fn programs(&self) -> usize {
        self.programs
    }

    /// The item of a resource, whatever ownership it is of.
    pub fn find(&mut self, place: &Place) -> Option<&mut ResourceItem> {
        self.all.get_mut(&place.package).and_then(|of| of.get_mut(&place.resource))
    }

    /// The item of a resource under this very ownership.
    pub fn at(&mut self, place: &Place) -> Option<&mut ResourceItem> {
        self.find(place).filter(|item| item.place == *place)
    }

    /// Adds an item whose resource has none.
    pub fn insert(&mut self, item: ResourceItem) {
        let Place { package, resource, .. } = item.place.clone();
        self.programs += usize::from(item.is_program());
        self.all.entry(package).or_default().insert(resource, item);
        self.count += 1;
    }

    /// Takes the item of a resource away, if there is one.
    pub fn remove(&mut self, place: &Place) {
        self.retain_of(&place.package, |item| item.place.resource != place.resource);
    }

    /// Keeps of a package's items only these.
    pub fn retain_of(&mut self, package: &PackageName, mut keep: impl FnMut(&ResourceItem) -> bool) {
        let Some(of) = self.all.get_mut(package) else { return };
        let programs = |of: &BTreeMap<_, ResourceItem>| of.values().filter(|item| item.is_program()).count();
        let before = of.len();
        self.programs -= programs(of);
        of.retain(|_, item| keep(item));
        self.programs += programs(of);
        self.count -= before - of.len();
        if of.is_empty() {
            self.all.remove(package);
        }
    }

    /// Those of a package.
    pub fn of(&self, package: &PackageName) -> impl Iterator<Item = &ResourceItem> {
        self.all.get(package).into_iter().flat_map(BTreeMap::values)
    }

    /// All, by package and resource.
    pub fn iter(&self) -> impl Iterator<Item = &ResourceItem> {
        self.all.values().flat_map(BTreeMap::values)
    }

    /// The same, to be changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut ResourceItem> {
        self.all.values_mut().flat_map(BTreeMap::values_mut)
    }

    /// The number of a package's item that was started last and is not gone, addresses left out: they stand on no filesystem.
    pub fn last_on_storage(&self, package: &PackageName) -> Option<u64> {
        last(self.of(package).filter(|item| !matches!(item.body, Body::Address(_))))
    }

    /// Of each package the item that was started last and is not gone.
    pub fn last_of_each(&mut self) -> impl Iterator<Item = &mut ResourceItem> {
        self.all.values_mut().filter_map(|of| {
            let number = last(of.values())?;
            of.values_mut().find(|item| item.number == number)
        })
    }
}

fn last<'i>(items: impl Iterator<Item = &'i ResourceItem>) -> Option<u64> {
    items.filter(|item| !item.is_gone()).map(|item| item.number).max()
}

impl ResourceItem {
    /// What it is, if it is plainly up.
    pub fn up(&self) -> Option<UpItem> {
        let what = match &self.body {
            Body::Program(program) => program.up().map(Up::Program),
            Body::Address(address) => address.up(),
            Body::Storage(storage) => storage.up().map(Up::Storage),
        };
        what.map(|what| UpItem { place: self.place.clone(), number: self.number, what })
    }

    fn is_program(&self) -> bool {
        match &self.body {
            Body::Program(_) => true,
            Body::Address(_) | Body::Storage(_) => false,
        }
    }

    /// Whether nothing of it is left but the news of its end.
    pub fn is_gone(&self) -> bool {
        match &self.body {
            Body::Program(program) => program.is_gone(),
            Body::Address(_) | Body::Storage(_) => false,
        }
    }

    /// Whether its start is under way, or waits for its turn.
    pub fn is_starting(&self) -> bool {
        match &self.body {
            Body::Program(program) => program.is_starting(),
            Body::Address(address) => address.is_starting(),
            Body::Storage(storage) => storage.is_armed(),
        }
    }

    /// Whether it is storage that goes down once nothing is left on top of it.
    pub fn is_doomed(&self) -> bool {
        match &self.body {
            Body::Storage(storage) => storage.is_doomed(),
            Body::Program(_) | Body::Address(_) => false,
        }
    }

    /// When something is due for it.
    pub fn wake(&self) -> Option<HolderTime> {
        match &self.body {
            Body::Program(program) => program.wake(),
            Body::Address(address) => address.wake(),
            Body::Storage(storage) => storage.wake(),
        }
    }
}

impl From<UpItem> for ResourceItem {
    fn from(UpItem { place, number, what }: UpItem) -> Self {
        let body = match what {
            Up::Program(pid) => Body::Program(Program::resume(pid)),
            Up::Address(ip) => Body::Address(Address::resume(ip, IpOptions::default())),
            Up::AddressWithOptions(ip, options) => Body::Address(Address::resume(ip, options)),
            Up::Storage(task) => Body::Storage(Storage::resume(task)),
        };
        Self { place, number, body }
    }
}

impl Body {
    /// What it is, in words.
    pub fn word(&self) -> &'static str {
        match self {
            Body::Program(_) => "a program",
            Body::Address(_) => "an address",
            Body::Storage(_) => "storage",
        }
    }
}
