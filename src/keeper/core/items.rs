//! The inventory's items, one per resource, indexed by package.

use std::collections::BTreeMap;

use super::address::Address;
use super::program::Program;
use super::snapshot::{Up, UpItem};
use super::storage::Storage;
use crate::engine::HolderTime;
use crate::keeper_protocol::Place;
use crate::package::kind::IpOptions;
use crate::package::{PackageName, ResourceName};

#[derive(Clone, Debug, Default)]
pub(crate) struct Items {
    all: BTreeMap<PackageName, BTreeMap<ResourceName, ResourceItem>>,
    count: usize,
    /// The number of items that are programs.
    programs: usize,
}

#[derive(Clone, Debug)]
pub struct ResourceItem {
    pub place: Place,
    /// Items are numbered in the order of their starts, so that they can be stopped in reverse.
    pub number: u64,
    pub body: Body,
}

#[derive(Clone, Debug)]
pub enum Body {
    Program(Program),
    Address(Address),
    Storage(Storage),
}

impl Items {
    pub fn len(&self) -> usize {
        self.count
    }

    /// The number of programs.
    pub fn programs(&self) -> usize {
        self.programs
    }

    /// Looks up a resource by name, ignoring token and session.
    pub fn find(&mut self, place: &Place) -> Option<&mut ResourceItem> {
        self.all.get_mut(&place.package).and_then(|of| of.get_mut(&place.resource))
    }

    /// Looks up a resource whose token and session also match.
    pub fn at(&mut self, place: &Place) -> Option<&mut ResourceItem> {
        self.find(place).filter(|item| item.place == *place)
    }

    /// The resource must not have an item yet.
    pub fn insert(&mut self, item: ResourceItem) {
        let Place { package, resource, .. } = item.place.clone();
        self.programs += usize::from(item.is_program());
        self.all.entry(package).or_default().insert(resource, item);
        self.count += 1;
    }

    pub fn remove(&mut self, place: &Place) {
        self.retain_of(&place.package, |item| item.place.resource != place.resource);
    }

    /// Removes the package's items for which `keep` returns false.
    pub(crate) fn retain_of(&mut self, package: &PackageName, mut keep: impl FnMut(&ResourceItem) -> bool) {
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

    /// The items of a package.
    pub fn of(&self, package: &PackageName) -> impl Iterator<Item = &ResourceItem> {
        self.all.get(package).into_iter().flat_map(BTreeMap::values)
    }

    /// All items, ordered by package and resource name.
    pub fn iter(&self) -> impl Iterator<Item = &ResourceItem> {
        self.all.values().flat_map(BTreeMap::values)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut ResourceItem> {
        self.all.values_mut().flat_map(BTreeMap::values_mut)
    }

    /// The number of the package's most recently started active item, excluding addresses, which do not depend on
    /// storage.
    pub(crate) fn last_on_storage(&self, package: &PackageName) -> Option<u64> {
        last(self.of(package).filter(|item| !matches!(item.body, Body::Address(_))))
    }

    /// The most recently started active item of each package.
    pub(crate) fn last_of_each(&mut self) -> impl Iterator<Item = &mut ResourceItem> {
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
    /// The snapshot entry, if the resource is fully up.
    pub fn snapshot(&self) -> Option<UpItem> {
        let what = match &self.body {
            Body::Program(program) => program.snapshot().map(Up::Program),
            Body::Address(address) => address.snapshot(),
            Body::Storage(storage) => storage.snapshot().map(Up::Storage),
        };
        what.map(|what| UpItem { place: self.place.clone(), number: self.number, what })
    }

    fn is_program(&self) -> bool {
        match &self.body {
            Body::Program(_) => true,
            Body::Address(_) | Body::Storage(_) => false,
        }
    }

    /// Whether the item only records an unreported exit.
    pub(crate) fn is_gone(&self) -> bool {
        match &self.body {
            Body::Program(program) => program.is_gone(),
            Body::Address(_) | Body::Storage(_) => false,
        }
    }

    /// Whether the start is queued or in progress.
    pub(crate) fn is_starting(&self) -> bool {
        match &self.body {
            Body::Program(program) => program.is_starting(),
            Body::Address(address) => address.is_starting(),
            Body::Storage(storage) => storage.is_armed(),
        }
    }

    /// Whether this is storage to be released once its dependents are gone.
    pub(crate) fn awaits_dependents(&self) -> bool {
        match &self.body {
            Body::Storage(storage) => storage.awaits_dependents(),
            Body::Program(_) | Body::Address(_) => false,
        }
    }

    /// When the item's next timer expires.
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
    /// The kind of resource, for messages.
    pub(crate) fn kind_name(&self) -> &'static str {
        match self {
            Body::Program(_) => "a program",
            Body::Address(_) => "an address",
            Body::Storage(_) => "storage",
        }
    }
}
