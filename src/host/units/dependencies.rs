//! Finds the services that start together with a unit. They run in their own cgroups, outside that unit's lease.

use std::collections::BTreeSet;

use super::bond;
use super::bus::{Bus, Loaded, UnitResult, systemd_error};
use crate::resource::launch::can_start_service;

/// Limit on the units visited from one root.
const VISITED_MAX: usize = 64;

/// A service that starts together with another unit.
pub(super) struct Dependency {
    pub name: String,
    pub loaded: Loaded,
    /// It also stops with that unit (`PartOf=`, `BindsTo=`), as the instances of Debian's postgresql.service do.
    pub is_part: bool,
}

/// The services that `root` pulls in for itself. This excludes services that belong to a package, and system services:
/// those that are enabled, socket-activated, or required by an unrelated unit.
pub(super) async fn private_services(bus: &Bus, root: &str) -> UnitResult<Vec<Dependency>> {
    let mut family = BTreeSet::from([root.to_owned()]);
    let (mut pending, mut found) = (vec![bus.peek(root).await?.unit], Vec::new());
    while let Some(unit) = pending.pop().filter(|_| family.len() < VISITED_MAX) {
        let (wants, requires, binds_to, triggers) =
            futures::try_join!(unit.wants(), unit.requires(), unit.binds_to(), unit.triggers())
                .map_err(systemd_error)?;
        for name in [wants, requires, binds_to, triggers].concat().into_iter().filter(|name| may_be_private(name)) {
            let loaded = bus.peek(&name).await?;
            let of = &loaded.unit;
            let (part_of, binds_to, wanted_by, required_by, triggered_by) =
                futures::try_join!(of.part_of(), of.binds_to(), of.wanted_by(), of.required_by(), of.triggered_by())
                    .map_err(systemd_error)?;
            let is_part = part_of.iter().chain(&binds_to).any(|other| family.contains(other));
            let is_shared = [wanted_by, required_by, triggered_by].concat().iter().any(|other| !family.contains(other));
            if binds_to.contains(&bond::lease_of(&name)) || (is_shared && !is_part) || !family.insert(name.clone()) {
                continue;
            }
            pending.push(loaded.unit.clone());
            if name.ends_with(".service") {
                found.push(Dependency { name, loaded, is_part });
            }
        }
    }
    Ok(found)
}

fn may_be_private(name: &str) -> bool {
    let is_standard = name.starts_with("pkgctl-") || matches!(name, "sysinit.target" | "network-online.target");
    can_start_service(name) && !is_standard
}
