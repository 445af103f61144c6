//! What a server that is no cache does to protect its data: it reports gaps (R22), records whether its append-only files are
//! current (R23), and keeps its files before they are overwritten (R24).

use std::time::Duration;

use anyhow::{Context, Result};

use super::append_only::{RunNote, has_space};
use super::connection::Failure;
use super::reading::{AppendOnlyFile, Reading};
use super::{COMMAND_WITHIN, NO_PRIMARY, Phase, Redis, kept};
use crate::engine::replication::{Gap, Upstream};
use crate::engine::{BootTime, LogIndex};
use crate::host::clock::{boot_now, wall_now};
use crate::replica::driver::log;

/// The pause after a rewrite that has failed, usually because the disk is still nearly full.
const REWRITE_RETRY: Duration = Duration::from_secs(10);

/// The state that a server's readings add up to.
pub(super) struct Protection {
    pub note: RunNote,
    /// The note that is known to be on disk.
    recorded: Option<RunNote>,
    /// The disk lacked the space for an append-only file at the start.
    awaits_space: bool,
    pub gap: Option<Gap>,
    pub repair: Repair,
    previous: Option<Reading>,
    /// The latest claim for which the files have been kept, or did not have to be.
    examined: Option<LogIndex>,
}

/// After a partial write to a full disk, Redis truncates its append-only file, and continues at the old offset. That can leave a hole
/// which prevents the next start, until the file is rewritten.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repair {
    Unneeded,
    Due,
    Requested(BootTime),
}

impl Protection {
    pub(super) fn new(note: RunNote) -> Self {
        Self {
            note,
            recorded: None,
            awaits_space: !note.is_current,
            gap: None,
            repair: Repair::Unneeded,
            previous: None,
            examined: None,
        }
    }

    /// A promoted copy is the source of the data, whatever it lacks.
    pub(super) fn promoted(&mut self) {
        self.gap = None;
    }

    fn advance(&mut self, reading: &Reading) {
        let previous = self.previous.replace(reading.clone());
        let previous = previous.as_ref().unwrap_or(reading);
        let is_replica = previous.upstream.is_some() && reading.upstream.is_some();
        if is_replica && has_begun_resynchronization(previous, reading) {
            self.gap = Some(Gap::Resynchronization);
        } else if is_replica && reading.rejected_commands > previous.rejected_commands {
            self.gap = Some(Gap::SkippedCommand);
        } else if reading.is_linked() && self.gap == Some(Gap::Resynchronization) {
            self.gap = None;
        }
        self.repair = match (reading.append_only_file, self.repair) {
            (AppendOnlyFile::Off, _) | (AppendOnlyFile::Current, Repair::Requested(_)) => Repair::Unneeded,
            _ if reading.has_failed_to_append => Repair::Due,
            (_, repair) => repair,
        };
        self.note.is_current = match reading.append_only_file {
            AppendOnlyFile::Off => false,
            // A file that is complete stays so during a routine rewrite, but not during the one after a resynchronization.
            AppendOnlyFile::Rewriting | AppendOnlyFile::Failing => {
                let has_connected = reading.is_linked() && !previous.is_linked();
                self.note.is_current && !has_connected
            }
            AppendOnlyFile::Current => true,
        };
    }
}

fn has_begun_resynchronization(previous: &Reading, reading: &Reading) -> bool {
    if reading.is_linked() {
        return false;
    }
    // One that fails at once can fall between two readings. Redis frees its backlog when it discards its data.
    let has_failed = !reading.has_backlog && reading.received_bytes > previous.received_bytes;
    has_failed || reading.is_loading || reading.upstream.is_some_and(|upstream| upstream.is_resynchronizing)
}

impl Redis {
    /// Evaluates a reading, and reports the result.
    pub(super) fn protect(&mut self, reading: &Reading) -> Result<()> {
        let claim = self.claim;
        let server = self.server()?;
        let Some(protection) = &mut server.protection else { return Ok(()) };
        let followed = protection.note.followed;
        protection.advance(reading);
        protection.note.followed = match reading.upstream {
            // The promotion's claim has outdated the earlier one, and a write of the note would delay the switchover.
            None if server.phase == Phase::Primary => followed,
            None => None,
            Some(_) if reading.is_linked() && !reading.is_replica_of(NO_PRIMARY) => claim.or(followed),
            Some(_) => followed,
        };
        let gap = protection.gap;
        // A write that has failed on a full disk is repeated.
        if protection.recorded != Some(protection.note) {
            let is_written = protection.note.write(&server.config).unwrap_or_else(|error| {
                log(&format!("cannot record whether the append-only file is in use: {error}"));
                false
            });
            protection.recorded = is_written.then_some(protection.note);
        }
        let kept = kept::list(&server.config);
        let mut details = self.shared.details.borrow_mut();
        details.kept_files = kept.iter().map(|set| set.display().to_string()).collect();
        let redis = details.redis.get_or_insert_default();
        redis.appends = Some(reading.append_only_file != AppendOnlyFile::Off);
        redis.gap = gap;
        Ok(())
    }

    /// Turns on the append-only file of a server that has started without it, once there is space.
    pub(super) async fn begin_append_only_file(&mut self) -> Result<()> {
        let server = self.server()?;
        let Some(protection) = server.protection.as_mut().filter(|protection| protection.awaits_space) else {
            return Ok(());
        };
        if !has_space(&server.config).unwrap_or(false) {
            return Ok(());
        }
        match server.connection.run(&["CONFIG", "SET", "appendonly", "yes"], COMMAND_WITHIN).await {
            Ok(()) => log("turned on the append-only file, because there is space for it now"),
            Err(failure @ Failure::Rejected(_)) => log(&format!("cannot turn on the append-only file: {failure}")),
            // The next check tries again.
            Err(_) => return Ok(()),
        }
        protection.awaits_space = false;
        Ok(())
    }

    /// Has the append-only file rewritten once Redis can write to it again.
    pub(super) async fn repair_append_only_file(&mut self, reading: &Reading) -> Result<()> {
        let server = self.server()?;
        let Some(protection) = &mut server.protection else { return Ok(()) };
        let is_due = match protection.repair {
            Repair::Unneeded => false,
            Repair::Due => true,
            Repair::Requested(at) => boot_now().since(at) >= REWRITE_RETRY,
        };
        if !is_due || reading.has_failed_to_append || reading.append_only_file == AppendOnlyFile::Rewriting {
            return Ok(());
        }
        protection.repair = Repair::Requested(boot_now());
        match server.connection.run(&["BGREWRITEAOF"], COMMAND_WITHIN).await {
            Ok(()) => log("rewriting the append-only file, because a write to it has failed"),
            Err(failure) => log(&format!("cannot rewrite the append-only file after a failed write: {failure}")),
        }
        Ok(())
    }

    /// Keeps the files once for each primary that may lack some of their data. After an error, the copy must not follow it.
    pub(super) async fn keep_files(&mut self, reading: &Reading, upstream: &Upstream) -> Result<()> {
        let is_covered = self.is_covered_by(reading, upstream);
        let limit = self.shared.timeout.get();
        let server = self.server()?;
        let Some(protection) = &mut server.protection else { return Ok(()) };
        if protection.examined == Some(upstream.claim) {
            return Ok(());
        }
        if !is_covered && protection.note.followed != Some(upstream.claim) && reading.keys > 0 {
            let why = format!("{} may lack some of this copy's data, which cannot be kept", upstream.node);
            let is_current = reading.append_only_file == AppendOnlyFile::Current;
            if !is_current {
                server.connection.run(&["SAVE"], limit).await.with_context(|| why.clone())?;
            }
            let set = kept::keep(&server.config, is_current, wall_now()).context(why)?;
            log(&format!("{} may lack some of this copy's data, which is kept in {}", upstream.node, set.display()));
        }
        protection.examined = Some(upstream.claim);
        Ok(())
    }

    /// Whether the primary had all of this copy's data when it was promoted, or has sent it since.
    fn is_covered_by(&self, reading: &Reading, upstream: &Upstream) -> bool {
        let Some(own) = self.stream_end(reading) else { return false };
        let promotion = self.guidance().and_then(|guidance| guidance.redis.as_ref()?.promotion);
        own.claim == upstream.claim || promotion.is_some_and(|(claim, end)| claim == upstream.claim && end.covers(own))
    }
}

#[cfg(test)]
mod tests {
    use super::super::reading::tests::reading;
    use super::*;

    const LINKED: &str = "master_link_status:up\nmaster_last_io_seconds_ago:0\nrepl_backlog_active:1";
    const BROKEN: &str = "master_link_status:down\nrepl_backlog_active:1";

    /// The state of a replica after these readings.
    fn after(readings: &[&str]) -> Protection {
        let mut protection = Protection::new(RunNote { is_current: true, followed: None });
        for lines in readings {
            protection.advance(&reading(&format!("role:slave\nconnected_slaves:0\naof_enabled:1\n{lines}")));
        }
        protection
    }

    #[test]
    fn a_resynchronization_leaves_a_gap_until_it_has_succeeded() {
        let receiving = format!("{BROKEN}\nmaster_sync_in_progress:1");
        assert_eq!(after(&[LINKED, &format!("{BROKEN}\ntotal_net_repl_input_bytes:9")]).gap, None);
        assert_eq!(after(&[LINKED, &receiving, BROKEN]).gap, Some(Gap::Resynchronization));
        assert_eq!(after(&[LINKED, &receiving, LINKED]).gap, None);
        let emptied = "master_link_status:down\nrepl_backlog_active:0\ntotal_net_repl_input_bytes:9";
        assert_eq!(after(&[LINKED, emptied, emptied]).gap, Some(Gap::Resynchronization));
    }

    #[test]
    fn only_a_resynchronization_makes_up_for_a_skipped_command() {
        let skipped = format!("{LINKED}\nunexpected_error_replies:1");
        assert_eq!(after(&[&skipped]).gap, None, "the error may stem from loading the files");
        assert_eq!(after(&[LINKED, &skipped, BROKEN, LINKED]).gap, Some(Gap::SkippedCommand));
        assert_eq!(after(&[LINKED, &skipped, &format!("{BROKEN}\nloading:1"), LINKED]).gap, None);
    }

    #[test]
    fn the_files_are_outdated_only_during_the_rewrite_after_a_resynchronization() {
        let rewriting = format!("{LINKED}\naof_rewrite_in_progress:1");
        assert!(after(&[LINKED, &rewriting]).note.is_current);
        assert!(!after(&[BROKEN, &rewriting, &rewriting]).note.is_current);
        assert!(after(&[BROKEN, &rewriting, LINKED]).note.is_current);
    }
}
