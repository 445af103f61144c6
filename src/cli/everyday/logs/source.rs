//! Fetches a package's log on one node: the file, its rotated copies and the journal.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::select::{Collector, Line, Selected, Selection, keep_last, merge_by_time};
use crate::api::route::Route;
use crate::api::routes::{NEXT_CURSOR, NEXT_OFFSET};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::engine::reporting::log_times::{Stretch, TIMESTAMPS_HEADER, unstamp};
use crate::engine::reporting::package_log::{CHUNK_MAX_BYTES, OFFSETS_PER_FILE, ROTATED_COPIES};
use crate::package::{NodeName, PackageName};

/// Timeout of one long poll for more output.
const WITHIN_MS: u64 = 2_000;
/// A longer journal is taken to be cut. Masking can shrink a full response.
const JOURNAL_FULL_BYTES: u64 = CHUNK_MAX_BYTES / 8 * 7;

pub(super) struct Source<'a> {
    pub client: &'a Client,
    pub package: &'a PackageName,
    /// `None` for the node that the client connects to.
    pub node: Option<&'a NodeName>,
}

/// Where a log continues.
pub(super) struct Position {
    pub offset: u64,
    /// `None` if the journal had no entry.
    pub cursor: Option<String>,
}

/// One response.
pub(super) struct Part {
    pub bytes: Vec<u8>,
    pub times: Vec<Stretch>,
    pub next: Position,
}

/// The selected lines of the file and the journal.
pub(super) struct Excerpt {
    pub lines: Vec<Line>,
    pub end: Position,
    /// Why selected lines are or may be missing.
    pub gaps: Vec<String>,
    /// See [`Selected::omits_latest_output`].
    pub omits_latest_output: bool,
}

impl Excerpt {
    /// Removes the line that later output will continue.
    pub(super) fn take_open_line(&mut self) -> Option<Line> {
        let at = self.lines.iter().rposition(|line| line.is_open)?;
        Some(self.lines.remove(at))
    }
}

impl Source<'_> {
    pub(super) async fn is_empty(&self) -> Result<bool, Failed> {
        let part = self.tail(1).await?;
        Ok(part.bytes.is_empty() && part.next.offset == 0)
    }

    /// The first part of the last `bytes` of the file, merged with the journal.
    pub(super) async fn tail(&self, bytes: u64) -> Result<Part, Failed> {
        self.get(&format!("tail={bytes}&journal=true")).await
    }

    pub(super) async fn file_from(&self, offset: u64) -> Result<Part, Failed> {
        self.get(&format!("offset={offset}")).await
    }

    pub(super) async fn wait_for_more(&self, position: &Position) -> Result<Part, Failed> {
        let mut query = format!("offset={}&within_ms={WITHIN_MS}&journal=true", position.offset);
        if let Some(cursor) = &position.cursor {
            query.push_str("&cursor=");
            query.extend(utf8_percent_encode(cursor, NON_ALPHANUMERIC));
        }
        self.get(&query).await
    }

    pub(super) async fn excerpt(&self, mut selection: Selection) -> Result<Excerpt, Failed> {
        let mut gaps = Vec::new();
        let length = self.length().await?;
        let journal = self.journal(length, &mut gaps).await?;
        selection.needs_times |= !journal.bytes.is_empty();

        let (file, offset) = self.select_from_files(length, selection).await?;
        gaps.extend(file.gaps);

        let mut entries = Collector::new(Selection { lines: None, since: None, needs_times: true });
        entries.prepend(&journal.bytes, &[]);
        let mut entries = entries.finish().lines;
        let oldest_entry = entries.first().and_then(|entry| entry.time);
        entries.retain(|entry| selection.admits(entry.time));

        let mut lines = merge_by_time(file.lines, entries, |line| line.time);
        keep_last(&mut lines, selection.lines);
        let is_filled_by_later_lines =
            Some(lines.len()) == selection.lines && lines.first().is_none_or(|line| line.time >= oldest_entry);
        let needs_older_entries = selection.admits(oldest_entry) && !is_filled_by_later_lines;
        if needs_older_entries && journal.bytes.len() as u64 >= JOURNAL_FULL_BYTES {
            let limit = CHUNK_MAX_BYTES >> 10;
            gaps.push(format!("the journal is cut to its last {limit} KiB; use `journalctl -u UNIT` on that node"));
        }
        let end = Position { offset, cursor: journal.next.cursor };
        Ok(Excerpt { lines, end, gaps, omits_latest_output: file.omits_latest_output })
    }

    /// The newest entries of the journal, without the file, whose length was `length`.
    async fn journal(&self, length: u64, gaps: &mut Vec<String>) -> Result<Part, Failed> {
        let mut part = self.get(&format!("offset={length}&journal=true")).await?;
        if part.next.cursor.is_none() {
            // Only the response to a tail says why a journal cannot be read.
            let reason = self.tail(0).await?;
            if reason.next.offset == length && !reason.bytes.is_empty() {
                gaps.push(String::from_utf8_lossy(&reason.bytes).trim_end().to_owned());
            }
            part.bytes.clear();
        } else if part.next.offset != length {
            part.bytes = without_lines_of(&part.bytes, &self.file_from(length).await?.bytes);
        }
        Ok(part)
    }

    /// Reads the file and then its rotated copies, as far back as needed. Also returns the offset of the file's end.
    async fn select_from_files(&self, length: u64, selection: Selection) -> Result<(Selected, u64), Failed> {
        let mut collector = Collector::new(selection);
        let end = self.read_backwards(0, length, &mut collector).await?;
        for copy in 1..=u64::from(ROTATED_COPIES) {
            if collector.is_done() {
                break;
            }
            let start = copy * OFFSETS_PER_FILE;
            let copy_end = self.file_from(start + OFFSETS_PER_FILE - 1).await?.next.offset;
            if copy_end <= start {
                break;
            }
            self.read_backwards(start, copy_end, &mut collector).await?;
        }
        if self.length().await? < end {
            return Err(rotated_meanwhile());
        }
        Ok((collector.finish(), end))
    }

    /// Passes a file to the collector, from the chunk that contains `end` back to `start`. Returns the offset after the last
    /// byte, which exceeds `end` if the file has grown.
    async fn read_backwards(&self, start: u64, end: u64, collector: &mut Collector) -> Result<u64, Failed> {
        // Masking changes lengths, so a response cannot be trimmed. Aligned chunks never overlap.
        let mut offset = end - (end - start) % CHUNK_MAX_BYTES;
        let last = self.file_from(offset).await?;
        if last.next.offset < end {
            return Err(rotated_meanwhile());
        }
        collector.prepend(&last.bytes, &last.times);
        while offset > start && !collector.is_done() {
            let part = self.file_from(offset - CHUNK_MAX_BYTES).await?;
            if part.next.offset != offset {
                return Err(rotated_meanwhile());
            }
            collector.prepend(&part.bytes, &part.times);
            offset -= CHUNK_MAX_BYTES;
        }
        Ok(last.next.offset)
    }

    async fn length(&self) -> Result<u64, Failed> {
        Ok(self.get("tail=0").await?.next.offset)
    }

    async fn get(&self, query: &str) -> Result<Part, Failed> {
        let node = self.node.map_or_default(|node| format!("&node={node}"));
        let target = Route::PackageLog.of(self.package).query(&format!("{query}{node}&timestamps=true"));
        let answer = self.client.get_raw(target).await?;
        let Some(offset) = answer.header(NEXT_OFFSET).and_then(|text| text.parse().ok()) else {
            return Err(Failed::outcome("the agent's response does not include the next log offset".to_owned()));
        };
        let cursor = answer.header(NEXT_CURSOR).map(str::to_owned);
        // An agent of 0.7.0 ignores the request for timestamps.
        let is_stamped = answer.header(TIMESTAMPS_HEADER).is_some();
        let (bytes, times) = if is_stamped { unstamp(&answer.body) } else { (answer.body, Vec::new()) };
        Ok(Part { bytes, times, next: Position { offset, cursor } })
    }
}

fn rotated_meanwhile() -> Failed {
    Failed::outcome("cannot read the log: it was rotated meanwhile; repeat the command".to_owned())
}

/// Removes the file's lines from a response that merges them with the journal. `file` may continue beyond that response.
fn without_lines_of(merged: &[u8], mut file: &[u8]) -> Vec<u8> {
    let mut journal = Vec::new();
    for line in merged.split_inclusive(|byte| *byte == b'\n') {
        match file.strip_prefix(line) {
            Some(rest) => file = rest,
            None => journal.extend(line),
        }
    }
    journal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_journal_is_separated_from_output_written_meanwhile() {
        assert_eq!(without_lines_of(b"entry 1\none\nentry 2\ntw", b"one\ntwo\nthree\n"), b"entry 1\nentry 2\n");
    }
}
