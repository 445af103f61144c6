//! Reads a copy's lineage from its control file and its WAL, whether or not a server runs on them.

use super::become_user;
use super::directory::Directory;
use super::wal::{Control, Wal, system_identifier};
use crate::engine::replication::Lineage;
use crate::package::kind::PostgresqlResource;

/// None if there is no database, or no readable WAL. The process becomes the database's user.
pub(in crate::replica) fn lineage(database: &PostgresqlResource) -> Option<Lineage> {
    become_user(&crate::host::users::lookup(&database.user).ok()?).ok()?;
    let data = Directory::locate(database).ok()?.data;
    let redo = Control::read(&data).ok()?.redo;
    let mut wal = Wal::open(&data)?;
    let end = wal.scan(redo, 0).end;
    // An idle server writes WAL too.
    let has_commits = wal.activity(redo, end).is_none_or(|activity| activity.has_commits);
    Some(Lineage {
        database: Some(system_identifier(&data)?),
        has_writes: true,
        branches: wal.history.branches(end),
        last_write: if has_commits { end } else { redo },
    })
}
