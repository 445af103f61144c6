//! The sources and the line format of a package's log, as clients see it.

use std::time::{Duration, UNIX_EPOCH};

use super::log_times::TimedLine;
use crate::engine::{State, WallMillis};
use crate::package::{Package, PackageName};

/// The length of a timestamp such as `2027-01-03T05:32:19.123Z`. Such timestamps sort like their text.
const TIMESTAMP_BYTES: usize = 24;
/// Maximum size of one response from a log file. Clients that read backwards rely on this exact value.
pub(crate) const CHUNK_MAX_BYTES: u64 = 256 << 10;
/// Number of rotated files per log. `P.log.1` is the newest.
pub(crate) const ROTATED_COPIES: u32 = 3;
/// The offsets of the rotated file `P.log.N` begin at N times this value. As they are ordinary offsets, agents of any release
/// forward them. An agent that does not know them answers with an offset of `P.log`.
pub(crate) const OFFSETS_PER_FILE: u64 = 1 << 48;

impl State {
    /// The units whose journal belongs to a package's log. A container writes to the log file instead.
    pub(crate) fn journal_units(&self, package: &PackageName) -> Vec<String> {
        let Some(entry) = self.packages.get(package) else { return Vec::new() };
        let replaced = self.rollout_progress(package).map(|progress| &progress.from);
        // After a rollback, the cause is in the journal of the definition that failed.
        let was_restored = self.rollouts.get(package).is_some_and(|rollout| rollout.restored);
        let failed =
            if was_restored { self.revisions.of(package).last().map(|revision| &revision.definition) } else { None };
        // The caller may have no access to a package that has taken a unit over.
        let is_unused =
            |unit: &&str| !self.packages.values().any(|other| units(&other.definition).any(|it| it == *unit));
        let earlier = replaced.into_iter().chain(failed).flat_map(units).filter(is_unused);
        units(&entry.definition).chain(earlier).map(str::to_owned).collect()
    }
}

fn units(definition: &Package) -> impl Iterator<Item = &str> {
    let services = definition.resources.iter().filter(|resource| resource.kind.container().is_none());
    services.filter_map(|resource| resource.hold().unit())
}

/// Formats a time for a log line. Lines are merged and cut by comparing this text.
pub(crate) fn format_timestamp(time: WallMillis) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time.0)).to_string()
}

/// The timestamp of an agent's line or a journal entry.
pub(crate) fn timestamp(line: &[u8]) -> Option<&[u8]> {
    line.get(..TIMESTAMP_BYTES).filter(|text| text[10] == b'T' && text.ends_with(b"Z"))
}

/// The time with which a line begins, in the log's format.
pub(crate) fn time_of(line: &[u8]) -> Option<WallMillis> {
    let time = humantime::parse_rfc3339(std::str::from_utf8(timestamp(line)?).ok()?).ok()?;
    u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok().map(WallMillis)
}

/// The timestamp of a line that an agent wrote, as opposed to a service's output.
pub(crate) fn own_timestamp(line: &[u8]) -> Option<&[u8]> {
    let timestamp = timestamp(line)?;
    line[TIMESTAMP_BYTES..].starts_with(b" pkgctl: ").then_some(timestamp)
}

/// Inserts journal entries among the lines by time. Output without a time stays with the line before it. If `may_continue_line`, the
/// first line may be the rest of one that the client has received in part.
pub(crate) fn merge<'a>(log: &[TimedLine<'a>], journal: &'a [String], may_continue_line: bool) -> Vec<TimedLine<'a>> {
    let mut entries = journal.iter().map(|entry| (time_of(entry.as_bytes()), entry.as_bytes())).peekable();
    let mut merged = Vec::new();
    for (number, line) in log.iter().enumerate() {
        let own_time = own_timestamp(line.text).and_then(time_of);
        let line_time = if number == 0 && may_continue_line { own_time } else { line.time.or(own_time) };
        // The next part continues an incomplete last line.
        let is_open = !line.text.ends_with(b"\n");
        while let Some((time, entry)) = entries.next_if(|(time, _)| is_open || (time.is_some() && *time < line_time)) {
            merged.extend(lines_of_entry(time, entry));
        }
        merged.push(*line);
    }
    for (time, entry) in entries {
        merged.extend(lines_of_entry(time, entry));
    }
    merged
}

fn lines_of_entry(time: Option<WallMillis>, entry: &[u8]) -> impl Iterator<Item = TimedLine<'_>> {
    entry.split_inclusive(|byte| *byte == b'\n').map(move |text| TimedLine { time, text })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::reporting::log_times::{Stretch, timed_lines};

    fn merged(log: &str, times: &[Stretch], journal: &[String], may_continue_line: bool) -> String {
        let lines = merge(&timed_lines(log.as_bytes(), times), journal, may_continue_line);
        lines.iter().map(|line| std::str::from_utf8(line.text).unwrap()).collect()
    }

    #[test]
    fn journal_entries_are_merged_by_time_and_split_no_line() {
        let line = |second: u32, text: &str| format!("2027-01-03T05:32:0{second}.000Z {text}\n");
        let [starting, failed] = [line(2, "pkgctl: starting"), line(4, "pkgctl: failed")];
        let journal = [line(1, "a[1]: old"), line(3, "a[2]: crash"), line(5, "a[3]: new")];
        let [old, crash, new] = &journal;
        for end in ["", "incomplete"] {
            let merged = merged(&format!("{starting}output\n{failed}{end}"), &[], &journal, false);
            assert_eq!(merged, format!("{old}{starting}output\n{crash}{failed}{new}{end}"));
        }
        let times = [Stretch { length: 4, time: time_of(failed.as_bytes()) }];
        assert_eq!(merged("a\nb\n", &times, &journal, false), format!("{old}{crash}a\nb\n{new}"));
        assert_eq!(merged("a\nb\n", &times, &journal, true), format!("a\n{old}{crash}b\n{new}"));
    }
}
