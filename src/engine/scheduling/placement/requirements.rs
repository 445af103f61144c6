//! What a node must check to know whether it could start a package.

use std::net::IpAddr;

use crate::engine::model::state::PackageEntry;
use crate::engine::scheduling::dependencies::colocated_bases;
use crate::engine::{NodeId, State};
use crate::package::probe::{Listener, NodeRole, Probe, probes};
use crate::package::{Occasion, Package, Prerequisite, Requirement, Resource, ResourceName, needs};

/// The addresses, mounts and ports that a node's own packages hold. They are no obstacle there.
#[derive(Default)]
pub(crate) struct Held {
    addresses: Vec<IpAddr>,
    others: Vec<Prerequisite>,
}

impl Held {
    /// A request counts a mount or port only once its resource has started, so that it can say why that start fails. The
    /// background check must not mistake a start in progress for a conflict.
    pub(crate) fn by(state: &State, node: NodeId, occasion: Occasion) -> Self {
        Self::among(state.packages.values(), node, occasion)
    }

    /// The part of [`Held::by`] that matters to a request about this definition. A stored one conflicts with no other package.
    pub(crate) fn against(state: &State, definition: &Package, node: NodeId) -> Self {
        match state.entry_with(definition) {
            Some(entry) => Self::among([entry].into_iter(), node, Occasion::Request),
            None => Self::by(state, node, Occasion::Request),
        }
    }

    fn among<'s>(entries: impl Iterator<Item = &'s PackageEntry>, node: NodeId, occasion: Occasion) -> Self {
        let mut held = Self::default();
        for entry in entries.filter(|entry| entry.is_owned_by(node)) {
            for resource in &entry.definition.resources {
                held.add(resource, || occasion != Occasion::Request || has_started(entry, &resource.name));
            }
        }
        held
    }

    fn add(&mut self, resource: &Resource, is_in_use: impl Fn() -> bool) {
        for (_, need) in resource.needs() {
            match need {
                Prerequisite::FreeAddress(address) | Prerequisite::FreeLinkLocal(address, _) => {
                    self.addresses.push(address);
                }
                Prerequisite::Unmounted(_) | Prerequisite::FreePort(_) if is_in_use() => self.others.push(need),
                _ => {}
            }
        }
    }

    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address)
    }

    fn explains(&self, requirement: &Requirement) -> bool {
        match requirement.prerequisite() {
            Some(Prerequisite::FreeAddress(address) | Prerequisite::FreeLinkLocal(address, _)) => {
                self.has_address(*address)
            }
            Some(other) => self.others.contains(other),
            None => false,
        }
    }
}

fn has_started(entry: &PackageEntry, resource: &ResourceName) -> bool {
    let mut reports = entry.report.iter().flat_map(|report| &report.resources);
    reports.any(|report| report.name == *resource && report.state.is_up_or_failed())
}

impl State {
    /// The package's entry, if it has exactly this definition.
    pub(crate) fn entry_with(&self, definition: &Package) -> Option<&PackageEntry> {
        self.packages.get(&definition.name).filter(|entry| entry.definition == *definition)
    }

    /// The lookups and then the probes of a definition, which need not be the stored one.
    pub(crate) fn requirements(&self, definition: &Package, node: NodeId, held: &Held) -> Vec<Requirement> {
        let mut all = needs(definition);
        all.retain(|requirement| !held.explains(requirement));
        all.extend(self.probes(definition, node));
        all
    }

    fn probes(&self, definition: &Package, node: NodeId) -> Vec<Requirement> {
        let Some(member) = self.nodes.get(&node) else { return Vec::new() };
        let entry = self.packages.get(&definition.name);
        let role = match entry.and_then(|entry| Some((entry.owner.as_ref()?, &entry.definition))) {
            Some((owner, stored)) if owner.node == node => NodeRole::Owner(stored),
            Some(_) => NodeRole::Standby,
            None => NodeRole::Idle,
        };
        let mut all = probes(definition, &self.bases_of(definition), &member.name, role);
        if role == NodeRole::Standby
            && let Some(entry) = self.entry_with(definition)
        {
            all.extend(self.listener_probes(entry, node).into_iter().flatten());
        }
        all
    }

    /// The mount points that a definition can use on its owner.
    pub(crate) fn mount_points(&self, definition: &Package) -> Vec<String> {
        let packages = self.bases_of(definition).into_iter().chain([definition]);
        packages.flat_map(Package::mount_points).map(str::to_owned).collect()
    }

    fn bases_of(&self, definition: &Package) -> Vec<&Package> {
        let direct = definition.constraints.with.iter().filter_map(|name| self.packages.get(name));
        let bases = direct.flat_map(|base| colocated_bases(self, base).into_iter().chain([base]));
        bases.map(|base| &base.definition).collect()
    }

    /// Tests a standby for the ports that the owner has reported.
    fn listener_probes(&self, entry: &PackageEntry, standby: NodeId) -> Option<Vec<Requirement>> {
        let package = &entry.definition;
        let owner = entry.owner.as_ref()?.node;
        let probed = self.probed(&package.name, owner).filter(|it| it.revision == entry.revision)?;
        // Packages that never share a node may use the same ports.
        let mut separated = entry.separated().filter_map(|name| self.packages.get(name));
        let may_be_freed = separated.any(|other| other.is_owned_by(standby));
        let owners_address = self.nodes.get(&owner)?.address.ip();
        let own_address = self.nodes.get(&standby)?.address.ip();
        let probe = |(resource, mut listener): (ResourceName, Listener)| {
            if listener.address.ip() == owners_address {
                listener.address.set_ip(own_address);
            }
            Requirement::probe(resource, "kind", Probe::Listener { wanted: listener, may_be_freed })
        };
        Some(probed.listeners.iter().cloned().map(probe).collect())
    }
}
