//! When the lines of a package's log were captured.
//!
//! The times are in a hidden index beside the log, and not in the log itself. The log therefore has exactly the bytes that programs
//! wrote, for log shippers and for earlier releases alike. The index is a sequence of [`Record`]s, ordered by offset. Bytes that no
//! record covers have no known time.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::package_log::{format_timestamp, time_of};
use crate::engine::WallMillis;

/// The response header that announces the format of [`stamp`].
pub(crate) const TIMESTAMPS_HEADER: &str = "x-timestamps";
/// Stands for a time that is not known.
const UNKNOWN: &str = "-";

/// The index of a log or of a rotated copy: `.P.log.times` for `P.log`.
pub(crate) fn index_path(log: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(log.file_name().unwrap_or_default());
    name.push(".times");
    log.with_file_name(name)
}

/// The bytes of a log that were captured within one millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub offset: u64,
    pub length: u32,
    pub time: WallMillis,
}

impl Record {
    pub(crate) const BYTES: usize = 20;

    pub(crate) fn end(self) -> u64 {
        self.offset.saturating_add(u64::from(self.length))
    }

    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.offset.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.length.to_le_bytes());
        bytes[12..].copy_from_slice(&self.time.0.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        // The last time that a timestamp can express. A damaged index may have any other.
        const TIME_MAX: u64 = 253_402_300_799_999;
        let offset = u64::from_le_bytes(std::array::from_fn(|at| bytes[at]));
        let length = u32::from_le_bytes(std::array::from_fn(|at| bytes[8 + at]));
        let time = u64::from_le_bytes(std::array::from_fn(|at| bytes[12 + at]));
        Self { offset, length, time: WallMillis(time.min(TIME_MAX)) }
    }
}

/// Consecutive lines with the same time. A list of these describes a part of a log from its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stretch {
    /// In bytes.
    pub length: usize,
    pub time: Option<WallMillis>,
}

/// A line with its line feed. The first and last in a part of a log may be incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimedLine<'a> {
    /// When the line was captured.
    pub time: Option<WallMillis>,
    pub text: &'a [u8],
}

/// Splits bytes into lines. Those beyond the last stretch have no time.
pub(crate) fn timed_lines<'a>(bytes: &'a [u8], stretches: &[Stretch]) -> Vec<TimedLine<'a>> {
    let mut stretches = stretches.iter();
    let mut lines = Vec::new();
    let mut time = None;
    let mut line_end = 0;
    let mut stretch_end = 0_usize;
    for text in bytes.split_inclusive(|byte| *byte == b'\n') {
        line_end += text.len();
        while stretch_end < line_end {
            let stretch = stretches.next().copied().unwrap_or(Stretch { length: usize::MAX, time: None });
            stretch_end = stretch_end.saturating_add(stretch.length);
            time = stretch.time;
        }
        lines.push(TimedLine { time, text });
    }
    lines
}

/// The times of the bytes that begin at `offset`. A line has the time of its last byte, because buffered output completes it later.
pub(crate) fn stretches_of(bytes: &[u8], offset: u64, records: &[Record]) -> Vec<Stretch> {
    let mut records = records.iter().peekable();
    let mut stretches: Vec<Stretch> = Vec::new();
    let mut line_end = offset;
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        line_end += line.len() as u64;
        while records.next_if(|record| record.end() < line_end).is_some() {}
        let time = records.peek().filter(|record| record.offset < line_end).map(|record| record.time);
        match stretches.last_mut() {
            Some(last) if last.time == time => last.length += line.len(),
            Some(_) | None => stretches.push(Stretch { length: line.len(), time }),
        }
    }
    stretches
}

/// What precedes a line that is shown with its time.
pub(crate) fn prefix(time: Option<WallMillis>) -> String {
    format!("{} ", time.map_or_else(|| UNKNOWN.to_owned(), format_timestamp))
}

/// Joins lines, each after its [`prefix`].
pub(crate) fn stamp(lines: &[TimedLine<'_>]) -> Vec<u8> {
    let mut stamped = Vec::new();
    for same_time in lines.chunk_by(|one, other| one.time == other.time) {
        let prefix = prefix(same_time[0].time);
        for line in same_time {
            stamped.extend_from_slice(prefix.as_bytes());
            stamped.extend_from_slice(line.text);
        }
    }
    stamped
}

/// Reverses [`stamp`].
pub(crate) fn unstamp(stamped: &[u8]) -> (Vec<u8>, Vec<Stretch>) {
    let mut bytes = Vec::new();
    let mut stretches: Vec<Stretch> = Vec::new();
    let mut previous_prefix: &[u8] = &[];
    for line in stamped.split_inclusive(|byte| *byte == b'\n') {
        let (prefix, text) = line.split_at(line.iter().position(|byte| *byte == b' ').map_or(0, |space| space + 1));
        bytes.extend_from_slice(text);
        match stretches.last_mut() {
            Some(last) if prefix == previous_prefix => last.length += text.len(),
            Some(_) | None => stretches.push(Stretch { length: text.len(), time: time_of(prefix) }),
        }
        previous_prefix = prefix;
    }
    (bytes, stretches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_time_of_its_last_byte_and_survives_stamping() {
        let log = b"old\nsplit line\n\n\xff- \x00\nunrecorded\nopen";
        let record = |offset, length, time| Record { offset, length, time: WallMillis(time) };
        let records = [record(104, 6, 1), record(110, 6, 2), record(116, 5, 3), record(132, 9, 4)];
        assert_eq!(Record::decode(&records[0].encode()), records[0]);
        let stretches = stretches_of(log, 100, &records);
        let lines = timed_lines(log, &stretches);
        let times: Vec<_> = lines.iter().map(|line| line.time.map(|time| time.0)).collect();
        assert_eq!(times, [None, Some(2), Some(2), Some(3), None, Some(4)]);
        let stamped = stamp(&lines);
        assert!(stamped.starts_with(b"- old\n1970-01-01T00:00:00.002Z split line\n"));
        assert_eq!(unstamp(&stamped), (log.to_vec(), stretches));
    }
}
