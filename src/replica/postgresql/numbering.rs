//! Keeps a promotion from reusing the number of a timeline that another server has started.
//!
//! A promotion takes the first number for which it finds no history file. The numbers to skip therefore get one beforehand.
//! If the promotion is interrupted, those files must go again, because a replica tries to follow the highest one.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::FutureExt;
use futures::future::RemoteHandle;
use serde::{Deserialize, Serialize};

use super::archive::{Archive, status_file};
use super::directory::{Directory, remove, replace};
use super::installation::Installation;
use super::locations::WAL;
use super::timeline::lsn;
use super::wal::{Control, Wal, history_name, segment_name};
use super::{Postgresql, in_background};
use crate::engine::BootTime;
use crate::engine::replication::{Content, CopyId, Orders, Warning};
use crate::host::clock::boot_now;

const CHECK_EVERY: Duration = Duration::from_secs(60);
/// In the work directory, until the promotion is complete.
const PENDING: &str = "pending-timeline";

/// A promotion that skips timelines.
#[derive(Serialize, Deserialize)]
struct PendingTimeline {
    copy: Option<CopyId>,
    timeline: u32,
    /// The files in the WAL directory that only prepare this timeline.
    files: Vec<String>,
}

/// Removes the preparations of a promotion, unless it has started its timeline.
pub(super) fn clean_up_promotion(directory: &Directory) -> Result<()> {
    let Some(pending) = directory.note::<PendingTimeline>(PENDING) else { return Ok(()) };
    let wal = directory.data.join(WAL);
    // PostgreSQL writes the history file before any WAL of the new timeline.
    let has_started = wal.join(history_name(pending.timeline)).try_exists()?;
    if pending.copy == directory.id() && !has_started && !Control::read(&directory.data)?.state.is_primary() {
        pending.files.iter().try_for_each(|name| remove(&wal.join(name)))?;
    }
    directory.remove_note(PENDING)
}

/// A primary's search of the archive for timelines above its own.
#[derive(Default)]
pub(super) struct LaterTimelines {
    running: Option<RemoteHandle<Result<Option<u32>>>>,
    /// The recorded timeline at the last search, and when that began.
    searched: Option<(u32, BootTime)>,
    pub warning: Option<Warning>,
}

impl Postgresql {
    /// Makes the next promotion of the running replica start a timeline above `highest`. `archived` has real history files.
    pub(super) async fn skip_timelines(&self, highest: u32, archived: &BTreeMap<u32, Vec<u8>>) -> Result<()> {
        let directory = self.site.directory.data.join(WAL);
        let (wal, tail) = self.scan(0).await?.context("the copy has no WAL")?;
        let own = &wal.history;
        // No server follows a timeline that forks before its own position.
        let ancestors = fs::read_to_string(directory.join(history_name(own.timeline))).unwrap_or_default();
        let unused = format!("{ancestors}\n{}\t{}\tskipped by pkgctl\n", own.timeline, lsn(own.start()));
        let is_missing = |name: &String| !directory.join(name).exists();
        let skipped: Vec<u32> = (own.timeline + 1..=highest).filter(|it| is_missing(&history_name(*it))).collect();
        if !skipped.is_empty() {
            // The promotion first copies the last segment to its new timeline.
            let segment = Some(segment_name(highest + 1, tail.end, wal.segment_size)).filter(is_missing);
            let files = skipped.iter().copied().map(history_name).chain(segment).collect();
            let pending = PendingTimeline { copy: self.site.directory.id(), timeline: highest + 1, files };
            self.site.directory.write_note(PENDING, &pending)?;
        }
        for timeline in skipped {
            let history = archived.get(&timeline).map_or(unused.as_bytes(), Vec::as_slice);
            replace(&directory.join(history_name(timeline)), history)?;
        }
        // The promotion would archive the last segment as `.partial`. An abandoned promotion may have used that name, and a
        // refused duplicate blocks the archiver for ever.
        File::create(status_file(&directory, &segment_name(own.timeline, tail.end, wal.segment_size), "done"))?;
        Ok(())
    }

    pub(super) fn own_timeline(&self) -> Option<u32> {
        Wal::open(&self.site.directory.data).map(|wal| wal.history.timeline)
    }

    /// Has the timeline of a stopped primary recorded, because it may have been promoted by hand.
    pub(super) fn report_stopped_timeline(&self, orders: &Orders, content: Content) {
        let is_ours = content.belongs_to(orders);
        if is_ours
            && self.server.is_none()
            && Control::read(&self.site.directory.data).is_ok_and(|it| it.state.is_primary())
        {
            self.shared.details.borrow_mut().timeline = self.own_timeline();
        }
    }

    /// Warns while restores would follow a timeline that was started by hand.
    pub(super) fn check_later_timelines(&mut self) {
        let recorded = self.guidance().map_or(0, |guidance| guidance.timeline);
        let Some(own) = self.shared.details.borrow().timeline.filter(|own| *own < recorded) else { return };
        let search = &mut self.leadership.later_timelines;
        if let Some(running) = &mut search.running {
            let Some(found) = running.now_or_never() else { return };
            search.running = None;
            search.warning = found.ok().flatten().map(|timeline| later_timeline_warning(&self.package, own, timeline));
            self.survey.repeat();
        }
        if search.is_due(recorded) {
            search.searched = Some((recorded, boot_now()));
            search.running = Some(in_background(first_archived(self.site.clone(), own + 1, recorded)));
        }
    }
}

impl LaterTimelines {
    /// A search is repeated periodically, and as soon as the recorded timeline changes.
    fn is_due(&self, recorded: u32) -> bool {
        self.searched.is_none_or(|(timeline, at)| timeline != recorded || at + CHECK_EVERY <= boot_now())
    }
}

fn later_timeline_warning(package: &impl Display, own: u32, later: u32) -> Warning {
    let what = format!(
        "a server that was promoted outside pkgctl has left {} in the WAL archive, so restores miss the primary's timeline \
         {own}",
        history_name(later)
    );
    let remedy = format!(
        "move the package to a replica, which starts a higher timeline; `pkgctl why {package}` shows whether one can take over"
    );
    Warning::new(true, what, remedy)
}

async fn first_archived(site: Installation, from: u32, to: u32) -> Result<Option<u32>> {
    let archive = Archive::open(site).await?;
    for timeline in from..=to {
        if archive.fetch(&history_name(timeline)).await.is_some() {
            return Ok(Some(timeline));
        }
    }
    Ok(None)
}
