//! Refuses the snapshots and log entries of a higher cluster level than this binary supports. Decoding would silently drop
//! the fields that it does not know, and `apply` would follow outdated rules.

use std::fs::File;
use std::io;

use serde::Deserialize;

use super::sealed;
use super::snapshot::Snapshot;
use crate::engine::model::level::program_version;
use crate::engine::{Command, Level};
use crate::raft::record::{LogRecord, Payload};

/// The cluster has reached a level that this binary does not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has reached level {level}, but pkgctl {} supports only level {}",
    program_version(),
    Level::PROGRAM
)]
pub struct UnsupportedLevel {
    pub level: Level,
}

impl UnsupportedLevel {
    /// The refusal that an error of [`read_snapshot`] carries, if any.
    pub(in crate::raft) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

fn check(level: Level) -> Result<(), UnsupportedLevel> {
    if level > Level::PROGRAM { Err(UnsupportedLevel { level }) } else { Ok(()) }
}

/// Refuses an entry that raises the level too far. It precedes every entry that this binary could misread.
pub(in crate::raft) fn check_entry(record: &LogRecord) -> Result<(), UnsupportedLevel> {
    if let Payload::Command(entry) = &record.payload
        && let Command::RaiseLevel { to } = entry.command
    {
        return check(to);
    }
    Ok(())
}

/// The part of a snapshot that every release can decode.
#[derive(Deserialize)]
struct SnapshotLevel {
    state: StateLevel,
}

#[derive(Deserialize)]
struct StateLevel {
    #[serde(default)]
    level: Level,
}

/// Reads a snapshot file.
///
/// # Errors
/// `Unsupported`, with an [`UnsupportedLevel`], if its level is too high. Otherwise as for [`sealed::read`].
pub(super) fn read_snapshot(file: &File) -> io::Result<Snapshot> {
    let snapshot = sealed::read::<Snapshot>(file);
    let level = match &snapshot {
        Ok(snapshot) => snapshot.state.level,
        // A later release may have stored an unknown variant. That is no damage, and has another remedy.
        Err(_) => sealed::read::<SnapshotLevel>(file)?.state.level,
    };
    check(level).map_err(|refusal| io::Error::new(io::ErrorKind::Unsupported, refusal))?;
    snapshot
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::disk::RealDisk;
    use super::*;

    fn read_undecodable(level: Level) -> io::Error {
        let file = tempfile::tempfile().unwrap();
        let snapshot = json!({ "head": "another form", "state": { "packages": ["another form"], "level": level } });
        sealed::write(&snapshot, &file, &RealDisk).unwrap();
        read_snapshot(&file).unwrap_err()
    }

    #[test]
    fn an_undecodable_snapshot_is_damaged_only_if_its_level_is_supported() {
        assert_eq!(read_undecodable(Level::PROGRAM).kind(), io::ErrorKind::InvalidData);
        let level = Level(Level::PROGRAM.0 + 1);
        assert_eq!(UnsupportedLevel::of(&read_undecodable(level)), Some(UnsupportedLevel { level }));
    }
}
