//! The rules that hold only for PostgreSQL.
//!
//! - `adoption`: copies that were moved to another disk, and standbys that pkgctl has not made.
//! - `files`: the configuration files that are not cloned.

pub(super) mod adoption;
pub(super) mod files;

use super::Group;
use crate::package::kind::{PostgresqlResource, Replicated};

impl<'s> Group<'s> {
    fn database(self) -> Option<&'s PostgresqlResource> {
        match self.service {
            Replicated::Postgresql(database) => Some(database),
            Replicated::Drbd(_)
            | Replicated::Script(..)
            | Replicated::Agent(_)
            | Replicated::Redis(_)
            | Replicated::Mariadb(_) => None,
        }
    }

    /// The current definition, for the keys that change without a restart.
    pub(super) fn postgresql_guidance(self) -> Option<PostgresqlResource> {
        self.database().cloned()
    }
}
