//! Joins the archived events with those that are still in memory.

use std::sync::Arc;

use futures::{StreamExt, stream};

use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::engine::LogIndex;
use crate::engine::reporting::event::Event;
use crate::engine::reporting::recent::HistoryEnd;
use crate::engine::reporting::scan::{EventStream, Scan};

/// The size of a batch from memory.
const BATCH_MAX: usize = 500;

impl<P: Platform> Agent<P> {
    pub(super) fn scan_history(&self, scan: Scan) -> EventStream {
        // Taken first, because events leave the memory while the disk is read.
        let (floor, recent) = self.consensus.with_events(|_, recent| {
            let events = recent.after(scan.after).filter(|event| scan.selects(event)).cloned();
            (recent.floor(), events.collect::<Vec<Arc<Event>>>())
        });
        let needs_disk = scan.after < floor || scan.after == LogIndex(0);
        let archived = if needs_disk { self.platform.history(scan) } else { stream::empty().boxed() };
        let batches = stream::unfold(Some((archived, HistoryEnd::default(), recent)), async |unread| {
            let (mut archived, mut end, mut recent) = unread?;
            let Some(events) = archived.next().await else {
                recent.drain(..end.covered(&recent));
                return Some((stream::iter(recent).map(Arc::unwrap_or_clone).chunks(BATCH_MAX).map(Ok).boxed(), None));
            };
            for event in events.iter().flatten() {
                end.advance(event);
            }
            Some((stream::iter([events]).boxed(), Some((archived, end, recent))))
        });
        batches.flatten().boxed()
    }
}
