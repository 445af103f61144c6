//! Timeline histories, and the evidence that a copy cannot follow a primary. Pure.

use crate::engine::replication::Branch;

/// A timeline and its ancestors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct History {
    pub timeline: u32,
    /// Each earlier timeline with the position at which it was left, the oldest first.
    ancestors: Vec<(u32, u64)>,
}

/// Why a copy cannot stream from a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the copy has diverged from the primary's timeline")]
    Diverged,
    #[error("the copy and the primary have different WAL on the same timeline")]
    SameTimeline,
    #[error("the primary no longer has the WAL that the copy needs")]
    LacksWal,
    #[error("the copy's WAL is damaged")]
    Damaged,
    #[error("the copy is incomplete")]
    Incomplete,
}

impl History {
    /// `text` is the timeline's history file.
    pub(super) fn parse(timeline: u32, text: &str) -> Self {
        let entry = |line: &str| {
            let mut words = line.split_whitespace();
            Some((words.next()?.parse().ok()?, parse_lsn(words.next()?)?))
        };
        Self { timeline, ancestors: text.lines().filter_map(entry).collect() }
    }

    /// The timeline that wrote the byte at `position`, followed by its descendants.
    pub(super) fn timelines_from(&self, position: u64) -> impl Iterator<Item = u32> {
        let ancestors = self.ancestors.iter().filter(move |(_, end)| position < *end);
        ancestors.map(|(timeline, _)| *timeline).chain([self.timeline])
    }

    /// The timelines whose files a WAL sender opens for the rest of the segment at `position`. It reads the end of a timeline from
    /// the next one's file. With archiving, a promotion renames that file if its timeline also ends in this segment.
    pub(super) fn streamed_timelines(&self, position: u64, segment_size: u64) -> Vec<u32> {
        let last = self.timelines_from(position | (segment_size - 1)).next().unwrap_or(self.timeline);
        let successors = self.timelines_from(position).skip(1).filter(|timeline| *timeline < last);
        successors.chain([last]).collect()
    }

    /// The timelines of a copy whose WAL ends at `end`. Two promotions can choose the same number, so each id includes the start.
    pub(super) fn branches(&self, end: u64) -> Vec<Branch> {
        let mut start: u64 = 0;
        let timelines = self.ancestors.iter().copied().chain([(self.timeline, end)]);
        let branch = |(timeline, left): (u32, u64)| {
            let began = std::mem::replace(&mut start, left);
            Branch { id: began.rotate_left(16) ^ u64::from(timeline), end: left.min(end) }
        };
        timelines.map(branch).collect()
    }

    /// The position at which this timeline began.
    pub(super) fn start(&self) -> u64 {
        self.ancestors.last().map_or(0, |(_, end)| *end)
    }

    /// Whether this history includes all WAL of `timeline` up to `position`, or does not know that timeline.
    pub(super) fn has_not_abandoned(&self, timeline: u32, position: u64) -> bool {
        self.ancestors.iter().all(|(ancestor, left)| *ancestor != timeline || position <= *left)
    }

    /// The position at which two histories part. None if they are the same.
    pub(super) fn fork(&self, other: &Self) -> Option<u64> {
        let steps = |it: &Self| it.ancestors.iter().copied().chain([(it.timeline, u64::MAX)]).collect::<Vec<_>>();
        let mut common = 0;
        for ((timeline, left), (other_timeline, other_left)) in steps(self).into_iter().zip(steps(other)) {
            if timeline != other_timeline {
                return Some(common);
            }
            common = left.min(other_left);
            if left != other_left {
                return Some(common);
            }
        }
        None
    }

    /// Whether `later` descends from this timeline.
    pub(super) fn is_ancestor_of(&self, later: &Self) -> bool {
        later.ancestors.starts_with(&self.ancestors)
            && later.ancestors.get(self.ancestors.len()).is_some_and(|(timeline, _)| *timeline == self.timeline)
    }

    /// Compares a copy whose WAL ends at `end` with a primary that has since flushed up to `flushed`.
    pub(super) fn divergence(&self, end: u64, primary: &Self, flushed: u64) -> Option<Obstacle> {
        let is_related = primary.ancestors.starts_with(&self.ancestors);
        if self.timeline == primary.timeline {
            return (!is_related || end > flushed).then_some(Obstacle::SameTimeline);
        }
        let is_ancestor = primary.ancestors.iter().any(|(timeline, left)| *timeline == self.timeline && end <= *left);
        (!is_related || !is_ancestor).then_some(Obstacle::Diverged)
    }
}

pub(super) fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from_str_radix(high, 16).ok()? << 32 | u64::from_str_radix(low, 16).ok()?)
}

pub(super) fn lsn(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_part_where_the_first_of_them_leaves_a_common_timeline() {
        let history = "1 0/100\n3 0/300";
        let primary = History::parse(4, history);
        for (timeline, text, fork, is_ancestor) in [
            (1, "", Some(0x100), true),
            (3, "1 0/100", Some(0x300), true),
            (2, "1 0/100", Some(0x100), false),
            (2, "1 0/80", Some(0x80), false),
            (4, "1 0/100\n3 0/400", Some(0x300), false),
            (5, "1 0/100\n3 0/300\n4 0/500", Some(0x500), false),
            (4, history, None, false),
        ] {
            let own = History::parse(timeline, text);
            assert_eq!((own.fork(&primary), own.is_ancestor_of(&primary)), (fork, is_ancestor), "{timeline} {text}");
        }
    }

    #[test]
    fn a_segment_with_several_switches_is_streamed_from_the_file_of_each_later_timeline() {
        let history = History::parse(5, "1 0/120\n2 0/140\n4 0/320");
        for (position, timelines) in [(0x10, &[1][..]), (0x100, &[2, 4]), (0x120, &[4]), (0x200, &[4]), (0x300, &[5])] {
            assert_eq!(history.streamed_timelines(position, 0x100), timelines, "{position:x}");
        }
    }

    #[test]
    fn only_wal_outside_the_history_of_the_primary_is_divergence() {
        let history = "1\t0/100\tno recovery target specified\n\n3\t0/300\tbefore 2026-01-01\n";
        let primary = History::parse(4, history);
        for (timeline, text, end, expected) in [
            (1, "", 0x100, None),
            (1, "", 0x108, Some(Obstacle::Diverged)),
            (2, "1 0/100", 0x108, Some(Obstacle::Diverged)),
            (3, "1 0/100", 0x200, None),
            (3, "1 0/108", 0x200, Some(Obstacle::Diverged)),
            (4, history, 0x400, None),
            (4, history, 0x408, Some(Obstacle::SameTimeline)),
            (4, "1 0/108", 0x400, Some(Obstacle::SameTimeline)),
        ] {
            assert_eq!(History::parse(timeline, text).divergence(end, &primary, 0x400), expected, "{timeline} {end:x}");
        }
    }
}
