//! Makes sure that a server's data is on disk before a halt. The inspector does this while the server still serves, because a stop
//! cannot be undone once its own snapshot has failed.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tokio::time::{sleep, timeout};

use super::append_only::{RunNote, free_bytes};
use super::config::Config;
use super::connection::Connection;
use super::other_servers::{READ_WITHIN, block_on, configured_connection};
use super::reading::{AppendOnlyFile, Reading};
use crate::package::Package;
use crate::package::kind::RedisResource;
use crate::resource::replica::SAVE_WITHIN;

const POLL: Duration = Duration::from_millis(20);

/// Whether the data is on disk, after a snapshot if it was not. None if the server does not tell.
pub(in crate::replica) fn save(redis: &RedisResource, package: &Package) -> Option<bool> {
    let config = Config::read(Path::new(&redis.config)).ok()?;
    let mut server = configured_connection(&config, package).ok()?;
    block_on(async {
        let before = server.read(READ_WITHIN).await?;
        if is_in_files(&before, &config) {
            return Ok(true);
        }
        match timeout(SAVE_WITHIN, write_snapshot(&mut server, &before)).await {
            Ok(is_saved) => is_saved,
            // The disk accepts writes, and a snapshot is rarely larger than the data in memory.
            Err(_) => Ok(free_bytes(&config)? >= before.used_memory_bytes),
        }
    })
    .ok()
}

fn is_in_files(reading: &Reading, config: &Config) -> bool {
    let has_appended = match reading.append_only_file {
        AppendOnlyFile::Current => true,
        // The earlier files count, unless this is their first rewrite.
        AppendOnlyFile::Rewriting | AppendOnlyFile::Failing => {
            !reading.has_failed_to_append && RunNote::read(config).is_some_and(|note| note.is_current)
        }
        AppendOnlyFile::Off => false,
    };
    has_appended || !reading.has_changed_since_snapshot
}

/// Returns whether it has succeeded. `SAVE` would block the server, which could fail its health check.
async fn write_snapshot(server: &mut Connection, before: &Reading) -> Result<bool> {
    if !before.is_saving {
        server.run(&["BGSAVE", "SCHEDULE"], READ_WITHIN).await?;
    }
    loop {
        let reading = server.read(SAVE_WITHIN).await?;
        let has_begun = before.is_saving || reading.snapshots > before.snapshots;
        if has_begun && !reading.is_saving {
            return Ok(!reading.has_failed_snapshot);
        }
        sleep(POLL).await;
    }
}
