//! Archives the events that this node applies, and writes them to the agent's log.
//!
//! - `files`: the format and the retention. `reader`: streams the archived events.

mod files;
mod reader;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(super) use self::files::{Retention, is_older};
pub(super) use self::reader::scan;
use super::event_log;
use super::warnings::{Topic, Warnings};
use crate::api::figures::Figures;
use crate::blocking;
use crate::engine::LogIndex;
use crate::engine::reporting::event::Event;
use crate::engine::reporting::incident::Incidents;
use crate::engine::reporting::recent::HistoryEnd;
use crate::raft::{Changes, Consensus, Peers};

/// Relative to the state directory.
pub(super) const HISTORY_DIR: &str = "history";
/// Events within this window are written as one batch.
const BATCH_WINDOW: Duration = Duration::from_millis(200);

/// Logs new events and appends them to the history until Raft shuts down.
pub(super) async fn follow<Rt, P>(
    consensus: Consensus<Rt, P>,
    directory: PathBuf,
    keep: Retention,
    figures: Figures,
    warnings: Warnings,
) where
    Rt: openraft::AsyncRuntime,
    P: Peers,
{
    let mut changes: Changes = consensus.changes();
    let unarchived = |end| consensus.with_events(|_, recent| recent.unarchived(end));
    let mut archive = Archive { directory, keep, end: None, warnings };
    let mut logged = HistoryEnd::default();
    match archive.end().await {
        Some(end) => logged = end,
        // An earlier agent has probably logged these.
        None => unarchived(logged).iter().for_each(|event| logged.advance(event)),
    }
    // A node's ID is the index at which it joined. Earlier events are in the logs of the other members.
    let joined = LogIndex(consensus.identity().node.0);
    let mut incidents = Incidents::default();
    // Earlier events name the present owners. An earlier agent has counted their incidents.
    consensus.read(|state| state.events.iter().filter(|it| it.index <= logged.index).for_each(|it| incidents.read(it)));
    incidents.take_over();
    while changes.next().await.is_some() {
        tokio::time::sleep(BATCH_WINDOW).await;
        while changes.take().is_some() {}
        let events = unarchived(logged);
        for event in &events {
            logged.advance(event);
            incidents.read(event);
        }
        incidents.take_over().iter().for_each(|incident| figures.count(incident));
        event_log::log(&events.iter().map(Arc::as_ref).filter(|event| event.index >= joined).collect::<Vec<_>>()).await;
        if let Some(end) = archive.end().await
            && let Some(end) = archive.append(end, unarchived(end)).await
        {
            consensus.with_events(|_, recent| recent.release(end));
        }
    }
}

/// The history files, as their writer sees them.
struct Archive {
    directory: PathBuf,
    keep: Retention,
    /// Unknown after a failure, which may have written a part of its events.
    end: Option<HistoryEnd>,
    warnings: Warnings,
}

impl Archive {
    async fn end(&mut self) -> Option<HistoryEnd> {
        if self.end.is_none() {
            self.end = self.on_disk(files::open).await;
        }
        self.end
    }

    /// Returns the new end. After a failure, the next batch has these events again.
    async fn append(&mut self, mut end: HistoryEnd, events: Vec<Arc<Event>>) -> Option<HistoryEnd> {
        if events.is_empty() {
            return Some(end);
        }
        for event in &events {
            end.advance(event);
        }
        let keep = self.keep;
        self.end = self.on_disk(move |directory| files::append(directory, &events, keep)).await.map(|()| end);
        if self.end.is_some() {
            self.warnings.set(Topic::History, None);
        }
        self.end
    }

    async fn on_disk<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Path) -> std::io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let directory = self.directory.clone();
        match blocking::run("history", move || work(&directory)).await.flatten() {
            Ok(done) => Some(done),
            Err(error) => {
                let path = self.directory.display();
                let warning = format!(
                    "cannot record events in {path}, so `pkgctl history` on this node will be incomplete: {error}"
                );
                self.warnings.set(Topic::History, Some(warning));
                None
            }
        }
    }
}
