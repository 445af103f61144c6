//! Recognizes an update that points a package at another database, as from the cluster `15/main` to `17/main`.
//!
//! A rollout would restart the replicas on that other data, where they cannot follow the primary. The definition does not tell the
//! version behind `bin`, which may be a minor upgrade, so each node's inspector compares that.

use super::PostgresqlResource;
use crate::package::Package;
use crate::package::kind::Replicated;

/// The guide that the refusals name.
pub(crate) const UPGRADE_GUIDE: &str = "docs/guides/postgresql-upgrade.md";

/// Why `new` cannot replace `old` while its database runs.
pub(crate) fn database_replacement(old: &Package, new: &Package) -> Option<String> {
    let (Some((_, Replicated::Postgresql(before))), Some((_, Replicated::Postgresql(after)))) =
        (old.replicated(), new.replicated())
    else {
        return None;
    };
    if location(before) == location(after) {
        return None;
    }
    let name = &new.name;
    let [from, to] = [before, after].map(|it| it.cluster.as_ref().or(it.data.as_ref()).cloned().unwrap_or_default());
    Some(format!(
        "cannot change the database of '{name}' from {from} to {to} while it runs: a replica needs the primary's data and \
         major version; for a major upgrade, follow {UPGRADE_GUIDE}, and otherwise run `pkgctl halt {name}` first"
    ))
}

/// A cluster counts as being in Debian's default place, so that `cluster` can be replaced with the equivalent paths.
fn location(database: &PostgresqlResource) -> Option<String> {
    database.data.clone().or_else(|| Some(format!("/var/lib/postgresql/{}", database.cluster.as_ref()?)))
}
