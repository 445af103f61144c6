//! Reads a copy's lineage from its running server, or else from its files.

use std::fs;
use std::path::{Path, PathBuf};

use super::append_only::is_snapshot_newer;
use super::config::Config;
use super::connection::Connection;
use super::other_servers::{configured_connection, read_server, search};
use super::reading::{Reading, history_of};
use super::snapshot::{self, Header};
use super::takeover::is_own_file;
use crate::engine::replication::{Branch, Lineage, ServerSearch};
use crate::package::Package;
use crate::package::kind::RedisResource;

/// None if the configuration file cannot be read.
pub(in crate::replica) fn lineage(redis: &RedisResource, package: &Package) -> Option<Lineage> {
    let mut config = Config::read(Path::new(&redis.config)).ok()?;
    config.separate_append_only_files();
    let running = match search(redis, &config) {
        Ok(ServerSearch::Found { address, .. }) => read_server(Connection::new(config.endpoint_at(address))).ok(),
        Ok(ServerSearch::Nothing | ServerSearch::Pending | ServerSearch::Ambiguous(_)) | Err(_) => {
            let reading = configured_connection(&config, package).and_then(read_server);
            reading.ok().filter(|reading| is_own_file(redis, &reading.config_file))
        }
    };
    Some(running.filter(|it| !it.is_loading).map_or_else(|| of_files(&config), |reading| of_server(&reading)))
}

fn of_server(reading: &Reading) -> Lineage {
    let current = Branch { id: reading.history, end: reading.offset };
    Lineage {
        database: None,
        has_writes: reading.keys > 0,
        branches: reading.previous_history.into_iter().chain([current]).collect(),
        last_write: reading.offset,
    }
}

fn of_files(config: &Config) -> Lineage {
    let path = config.snapshot();
    // Append-only files record no position.
    if config.has_append_only_files() && !is_snapshot_newer(config) {
        return Lineage { has_writes: append_only_files(config).any(|file| has_writes(&file)), ..Lineage::default() };
    }
    let replicated = Header::read(&path).ok().and_then(|header| {
        let id = history_of(header.fields.get("repl-id")?)?;
        Some(Branch { id, end: header.fields.get("repl-offset")?.parse().ok()? })
    });
    // Without a position, only an identical snapshot has the same writes.
    let branch = replicated.or_else(|| Some(Branch { id: snapshot::checksum(&path)?, end: 0 }));
    Lineage {
        database: None,
        has_writes: has_writes(&path),
        branches: Vec::from_iter(branch),
        last_write: branch.map_or(0, |branch| branch.end),
    }
}

fn append_only_files(config: &Config) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(config.append_only_directory()).into_iter().flatten().flatten();
    let parts = entries.map(|entry| entry.path()).filter(|path| path.extension().is_none_or(|it| it != "manifest"));
    parts.chain([config.single_append_only_file()])
}

/// Anything counts, except an empty file and an empty snapshot.
fn has_writes(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.len() > 0) && !Header::read(path).is_ok_and(|header| !header.has_writes)
}
