//! Each package's index of the packages that name it: `needed_by` for dependencies, and `avoided_by` for `apart_from`. Without
//! them, every move and release would have to read all packages.
//!
//! `avoided_by` is not stored, and is built again when the state is decoded.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

use super::state::PackageEntry;
use crate::package::PackageName;

type Packages = BTreeMap<PackageName, PackageEntry>;

/// Adds a package, and indexes its references.
pub(in crate::engine) fn insert(packages: &mut Packages, mut entry: PackageEntry) {
    let name = entry.name().clone();
    // `apart_from` may have named the package before it existed.
    let avoiding = packages.values().chain([&entry]).filter(|it| it.definition.constraints.apart_from.contains(&name));
    entry.avoided_by = avoiding.map(|it| it.name().clone()).collect();
    let constraints = &entry.definition.constraints;
    for base in constraints.bases() {
        if let Some(base) = packages.get_mut(base) {
            base.needed_by.insert(name.clone());
        }
    }
    for avoided in &constraints.apart_from {
        if let Some(avoided) = packages.get_mut(avoided) {
            avoided.avoided_by.insert(name.clone());
        }
    }
    packages.insert(name, entry);
}

/// Removes a package, and its references from the indexes of the others.
pub(in crate::engine) fn remove(packages: &mut Packages, name: &PackageName) -> Option<PackageEntry> {
    let entry = packages.remove(name)?;
    let constraints = &entry.definition.constraints;
    for named in constraints.bases().chain(&constraints.apart_from) {
        if let Some(named) = packages.get_mut(named) {
            named.needed_by.remove(name);
            named.avoided_by.remove(name);
        }
    }
    Some(entry)
}

/// Sets every package's `avoided_by`.
pub fn index_separations(packages: &mut Packages) {
    let mut pairs = Vec::new();
    for (name, entry) in packages.iter_mut() {
        entry.avoided_by.clear();
        pairs.extend(entry.definition.constraints.apart_from.iter().map(|avoided| (name.clone(), avoided.clone())));
    }
    for (name, avoided) in pairs {
        if let Some(entry) = packages.get_mut(&avoided) {
            entry.avoided_by.insert(name);
        }
    }
}

pub(super) fn deserialize_packages<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Packages, D::Error> {
    let mut packages = Packages::deserialize(deserializer)?;
    index_separations(&mut packages);
    Ok(packages)
}

#[cfg(test)]
mod tests {
    use crate::engine::apply::apply;
    use crate::engine::base::codec;
    use crate::engine::model::command::Entry;
    use crate::engine::scheduling::fixtures::{cluster, package};
    use crate::engine::{Command, Level, LogIndex, Reply, State, WallMillis};
    use crate::package::{Constraints, PackageName};

    fn name(number: usize) -> PackageName {
        PackageName::new(format!("p{number}")).unwrap()
    }

    fn submit(state: &mut State, command: Command) {
        let index = LogIndex(state.applied.0 + 1);
        let reply = apply(state, index, &Entry { wall: WallMillis(0), by: "root".to_owned(), command }).reply;
        assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
    }

    fn define(state: &mut State, number: usize, apart_from: &[usize]) {
        let constraints =
            Constraints { apart_from: apart_from.iter().copied().map(name).collect(), ..Constraints::default() };
        let replaces = state.packages.get(&name(number)).map(|entry| entry.revision);
        submit(state, Command::DefinePackage { definition: package(number, 3, constraints), replaces });
    }

    /// The packages that avoid p0, which a decoded copy of the state must know too.
    fn avoiding_p0(state: &State) -> Vec<PackageName> {
        let decoded: State = codec::decode(&codec::encode(state)).unwrap();
        assert_eq!(decoded.packages, state.packages);
        state.packages[&name(0)].avoided_by.iter().cloned().collect()
    }

    #[test]
    fn the_index_follows_the_definitions_and_survives_a_snapshot() {
        let mut state = cluster(Level::PROGRAM, &[1, 1, 1]);
        define(&mut state, 1, &[0]);
        define(&mut state, 0, &[]);
        define(&mut state, 2, &[0]);
        assert_eq!(avoiding_p0(&state), [name(1), name(2)]);

        define(&mut state, 1, &[]);
        assert_eq!(avoiding_p0(&state), [name(2)]);

        let revision = state.packages[&name(2)].revision;
        submit(&mut state, Command::DeletePackage { package: name(2), revision });
        assert_eq!(avoiding_p0(&state), []);
    }
}
