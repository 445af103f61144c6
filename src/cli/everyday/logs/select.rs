//! Selects the lines for `-n` and `--since` from a log that is read backwards, in bounded memory.

use itertools::Itertools;

use crate::engine::WallMillis;
use crate::engine::reporting::log_times::{Stretch, timed_lines};
use crate::engine::reporting::package_log::{own_timestamp, time_of};

/// Limits on what is kept of one node's log.
const LINES_MAX: usize = 200_000;
const BYTES_MAX: usize = 16 << 20;
const LINE_MAX_BYTES: usize = BYTES_MAX;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Selection {
    pub lines: Option<usize>,
    pub since: Option<WallMillis>,
    /// Whether each line needs a time, because it will be merged with others or shown with it.
    pub needs_times: bool,
}

impl Selection {
    /// Whether `--since` admits a line with this time.
    pub(super) fn admits(&self, time: Option<WallMillis>) -> bool {
        time >= self.since
    }
}

#[derive(Debug)]
pub(super) struct Line {
    /// When the line was captured. If that is not known, the time with which it begins, or else that of the preceding line.
    pub time: Option<WallMillis>,
    /// Without the line feed.
    pub text: Vec<u8>,
    /// Whether the line is the last one and has no line feed yet.
    pub is_open: bool,
}

/// The result of a [`Collector`].
pub(super) struct Selected {
    /// Oldest first.
    pub lines: Vec<Line>,
    /// What the limits have left out.
    pub gaps: Vec<String>,
    /// Whether `--since` excludes the last line only because of the time of an earlier one.
    pub omits_latest_output: bool,
}

/// Receives the chunks of a log, newest first.
#[derive(Default)]
pub(super) struct Collector {
    selection: Selection,
    /// The end of a line that begins in an earlier chunk.
    fragment: Vec<u8>,
    /// When the end of that line was captured.
    fragment_time: Option<WallMillis>,
    has_seen_line_feed: bool,
    /// Newest first.
    lines: Vec<Line>,
    /// The number of lines whose time is known. The others wait for a preceding line with a timestamp.
    timed: usize,
    bytes: usize,
    /// Whether a line was dropped for lack of room.
    has_overflowed: bool,
    /// Whether the log's last line has a timestamp; `None` until it has been seen.
    ends_with_timestamp: Option<bool>,
    /// The timestamp nearest to the beginning of the log so far.
    first_time: Option<WallMillis>,
    is_done: bool,
}

impl Collector {
    pub(super) fn new(selection: Selection) -> Self {
        Self { selection, ..Self::default() }
    }

    /// Whether earlier chunks cannot change the result.
    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Adds the chunk that precedes all those added so far.
    pub(super) fn prepend(&mut self, chunk: &[u8], times: &[Stretch]) {
        for line in timed_lines(chunk, times).into_iter().rev() {
            let complete = line.text.strip_suffix(b"\n");
            if complete.is_some() && !self.is_done {
                self.complete_line();
                self.has_seen_line_feed = true;
            }
            if self.is_done {
                return;
            }
            self.fragment = [complete.unwrap_or(line.text), &self.fragment[..]].concat();
            self.fragment.truncate(LINE_MAX_BYTES);
            self.fragment_time = self.fragment_time.or(line.time);
        }
    }

    /// Treats the oldest byte so far as the beginning of the log.
    pub(super) fn finish(mut self) -> Selected {
        if !self.is_done {
            self.complete_line();
            // A program can write before the agent does. Such lines take the first time that follows.
            self.assign_time(self.first_time);
        }
        let mut gaps = Vec::new();
        if self.has_overflowed && Some(self.lines.len()) != self.selection.lines {
            let kept = self.lines.len();
            gaps.push(format!("the log is cut to its last {kept} lines; the rest is in /var/log/pkgctl/packages"));
        }
        if self.lines.iter().any(|line| line.text.len() == LINE_MAX_BYTES) {
            gaps.push(format!("long lines are cut to {} MiB", LINE_MAX_BYTES >> 20));
        }
        let omits_latest_output =
            self.lines.is_empty() && self.selection.lines != Some(0) && self.ends_with_timestamp == Some(false);
        self.lines.reverse();
        Selected { lines: self.lines, gaps, omits_latest_output }
    }

    fn complete_line(&mut self) {
        let text = std::mem::take(&mut self.fragment);
        let captured = self.fragment_time.take();
        let is_open = !self.has_seen_line_feed;
        if is_open && text.is_empty() {
            return;
        }
        let time = captured.or_else(|| time_of(&text));
        let is_from_pkgctl = captured.is_some() || own_timestamp(&text).is_some();
        self.ends_with_timestamp.get_or_insert(time.is_some());
        if self.has_room() {
            self.bytes += text.len();
            self.lines.push(Line { time: None, text, is_open });
        } else {
            self.has_overflowed = true;
        }
        if time.is_some() {
            self.first_time = time;
            self.assign_time(time);
            // A program may print any time, so only one from pkgctl proves that the rest is older.
            let is_past_since = is_from_pkgctl && !self.selection.admits(time);
            self.is_done = is_past_since || self.has_overflowed;
        } else {
            let needs_time = self.selection.needs_times || self.selection.since.is_some();
            self.is_done = self.has_overflowed && !needs_time;
        }
    }

    fn has_room(&self) -> bool {
        self.lines.len() < self.selection.lines.unwrap_or(LINES_MAX).min(LINES_MAX) && self.bytes < BYTES_MAX
    }

    /// Gives the waiting lines their time, or discards them if it is too early.
    fn assign_time(&mut self, time: Option<WallMillis>) {
        if self.selection.admits(time) {
            for line in &mut self.lines[self.timed..] {
                line.time = time;
            }
            self.timed = self.lines.len();
        } else {
            self.bytes -= self.lines.drain(self.timed..).map(|line| line.text.len()).sum::<usize>();
            self.has_overflowed = false;
        }
    }
}

/// Merges two logs. Each keeps its order, even if its clock was set back.
pub(super) fn merge_by_time<T>(first: Vec<T>, second: Vec<T>, time: impl Fn(&T) -> Option<WallMillis>) -> Vec<T> {
    first.into_iter().merge_by(second, |left, right| time(left) <= time(right)).collect()
}

pub(super) fn keep_last<T>(lines: &mut Vec<T>, count: Option<usize>) {
    if let Some(count) = count {
        lines.drain(..lines.len().saturating_sub(count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "1970-01-01T00:00:01.000Z pkgctl: one\na\n1970-01-01T00:00:03.000Z pkgctl: three\nb\n\nc";

    fn select(log: &str, chunk_bytes: usize, selection: Selection) -> Selected {
        let mut collector = Collector::new(selection);
        log.as_bytes().rchunks(chunk_bytes).for_each(|chunk| collector.prepend(chunk, &[]));
        collector.finish()
    }

    fn texts(selected: &Selected) -> Vec<&str> {
        selected.lines.iter().map(|line| std::str::from_utf8(&line.text).unwrap()).collect()
    }

    fn since(millis: u64) -> Selection {
        Selection { since: Some(WallMillis(millis)), ..Selection::default() }
    }

    #[test]
    fn the_last_lines_take_their_time_from_a_line_that_is_not_selected() {
        for chunk_bytes in 1..=LOG.len() {
            let selected = select(LOG, chunk_bytes, Selection { lines: Some(2), since: None, needs_times: true });
            assert_eq!(texts(&selected), ["", "c"]);
            assert!(selected.lines.iter().all(|line| line.time == Some(WallMillis(3000))));
            assert!(selected.lines[1].is_open && !selected.lines[0].is_open && selected.gaps.is_empty());
        }
    }

    #[test]
    fn since_selects_output_by_the_time_of_the_preceding_line() {
        assert_eq!(texts(&select(LOG, 7, since(2000))), ["1970-01-01T00:00:03.000Z pkgctl: three", "b", "", "c"]);
        assert_eq!(select(LOG, 7, since(1000)).lines.len(), 6);
        let too_late = select(LOG, 7, since(3001));
        assert!(too_late.lines.is_empty() && too_late.omits_latest_output);
    }

    #[test]
    fn output_before_the_first_timestamp_takes_that_time() {
        let selected = select(&format!("early\n{LOG}"), 7, since(1000));
        assert_eq!((texts(&selected)[0], selected.lines[0].time), ("early", Some(WallMillis(1000))));
    }

    #[test]
    fn an_old_time_in_program_output_does_not_end_the_search() {
        let log = "1970-01-01T00:00:03.000Z pkgctl: three\n1970-01-01T00:00:01.000Z replayed\n";
        assert_eq!(texts(&select(log, 7, since(2000))), ["1970-01-01T00:00:03.000Z pkgctl: three"]);
    }

    #[test]
    fn the_time_of_capture_overrides_what_a_line_says_and_ends_the_search() {
        let at = |millis, length| [Stretch { length, time: Some(WallMillis(millis)) }];
        let mut collector = Collector::new(since(5000));
        collector.prepend(b"replayed\n", &at(6000, 9));
        collector.prepend(b"1970-01-01T00:00:01.000Z ", &at(4000, 25));
        collector.prepend(b"older\nold\n", &at(4000, 10));
        assert!(collector.is_done());
        assert_eq!(texts(&collector.finish()), ["1970-01-01T00:00:01.000Z replayed"]);
    }

    #[test]
    fn a_cut_is_reported_only_if_it_drops_selected_lines() {
        let log = format!("{LOG}{}", "x\n".repeat(LINES_MAX));
        let cut = select(&log, 4096, since(2000));
        assert_eq!((cut.lines.len(), cut.gaps.len()), (LINES_MAX, 1));
        assert!(select(&log, 4096, since(4000)).gaps.is_empty());
    }
}
