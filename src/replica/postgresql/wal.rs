//! Reads the control file and the WAL without a server.
//!
//! `pg_waldump` follows no timeline switch, and tells an incomplete record from a damaged one only in a message. The layouts
//! used here are those of `pg_control.h`, `xlog_internal.h` and `xlogrecord.h` on 64-bit machines.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::directory::{CONTROL, names};
use super::timeline::{History, parse_lsn};

const SEGMENT_HEADER: u64 = 40;
const PAGE_HEADER: u64 = 24;
const RECORD_HEADER: u64 = 24;
const ALIGNMENT: u64 = 8;
/// Page flags: the page continues a record, or replaces the rest of a record that a crash left incomplete.
const CONTINUES: u16 = 1;
const OVERWRITES: u16 = 8;
/// Resource managers, and the types of their records. A switch ends a segment early.
const RM_XLOG: u8 = 0;
const XLOG_CHECKPOINT_SHUTDOWN: u8 = 0x00;
const XLOG_SWITCH: u8 = 0x40;
const XLOG_END_OF_RECOVERY: u8 = 0x90;
const RM_XACT: u8 = 1;
const XACT_TYPE_MASK: u8 = 0x70;
/// `COMMIT`, `PREPARE TRANSACTION` and `COMMIT PREPARED`.
const XACT_COMMITS: [u8; 3] = [0x00, 0x10, 0x30];

/// The state of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ControlState {
    /// Running or crashed.
    Primary,
    /// Writing its shutdown checkpoint.
    StoppingPrimary,
    StoppedPrimary,
    /// Running or crashed.
    Replica,
    StoppedReplica,
    /// A base backup or a rewound copy that has not started yet.
    Backup,
}

impl ControlState {
    pub(super) fn is_primary(self) -> bool {
        matches!(self, Self::Primary | Self::StoppingPrimary | Self::StoppedPrimary)
    }

    pub(super) fn is_stopped(self) -> bool {
        matches!(self, Self::StoppedPrimary | Self::StoppedReplica)
    }
}

pub(super) struct Control {
    pub state: ControlState,
    /// The record at which recovery begins.
    pub redo: u64,
}

impl Control {
    pub(super) fn read(data: &Path) -> Result<Self> {
        let label = fs::read(data.join("backup_label")).unwrap_or_default();
        if let Some(redo) = String::from_utf8_lossy(&label).split_whitespace().find_map(parse_lsn) {
            return Ok(Self { state: ControlState::Backup, redo });
        }
        let path = data.join(CONTROL);
        let bytes = read_at(&path, 0, 48).with_context(|| format!("cannot read {}", path.display()))?;
        let state = match u32::from_ne_bytes(field(&bytes, 16)) {
            1 => ControlState::StoppedPrimary,
            2 => ControlState::StoppedReplica,
            3 => ControlState::StoppingPrimary,
            5 => ControlState::Replica,
            _ => ControlState::Primary,
        };
        Ok(Self { state, redo: u64::from_ne_bytes(field(&bytes, 40)) })
    }
}

/// The number that `initdb` has given the database, and that all of its copies share.
pub(super) fn system_identifier(data: &Path) -> Option<u64> {
    Some(u64::from_ne_bytes(field(&read_at(&data.join(CONTROL), 0, 8)?, 0)))
}

/// The WAL directory of a copy.
pub(super) struct Wal {
    directory: PathBuf,
    /// The timeline history of the newest segment.
    pub history: History,
    /// The start of the newest segment. All earlier WAL was flushed before it was written.
    pub last_segment: u64,
    pub segment_size: u64,
    page_size: u64,
    /// The page that was read last, and its position.
    page: Option<(u64, Vec<u8>)>,
}

/// The end of the readable WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tail {
    /// The end of the last valid record.
    pub end: u64,
    /// How far the next record can have been written while still being incomplete. WAL beyond it proves damage.
    pub reach: u64,
}

/// A summary of some WAL. Every run of a primary begins with a restart: a shutdown checkpoint or the end of a recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Activity {
    pub has_commits: bool,
    pub has_restart: bool,
    pub has_commits_after_restart: bool,
}

struct Record {
    start: u64,
    previous: u64,
    end: u64,
    manager: u8,
    kind: u8,
}

impl Record {
    fn is_commit(&self) -> bool {
        self.manager == RM_XACT && XACT_COMMITS.contains(&(self.kind & XACT_TYPE_MASK))
    }

    fn is_restart(&self) -> bool {
        self.manager == RM_XLOG && [XLOG_CHECKPOINT_SHUTDOWN, XLOG_END_OF_RECOVERY].contains(&self.kind)
    }
}

impl Wal {
    /// None if there is no valid segment.
    pub(super) fn open(data: &Path) -> Option<Self> {
        let directory = data.join("pg_wal");
        let (timeline, header) = names(&directory)
            .iter()
            .rev()
            .find_map(|name| Some((timeline_of(name)?, segment_header(&directory, name)?)))?;
        let history = fs::read(directory.join(history_name(timeline))).unwrap_or_default();
        let history = History::parse(timeline, &String::from_utf8_lossy(&history));
        Some(Self {
            directory,
            history,
            last_segment: header.start,
            segment_size: header.size,
            page_size: header.page_size,
            page: None,
        })
    }

    /// Reads to the end, from `known` (the end of a valid record) or, if that is later, from the start of recovery.
    pub(super) fn scan(&mut self, redo: u64, known: u64) -> Tail {
        let mut end = known.max(redo);
        let mut previous = None;
        loop {
            let record = match self.record(end) {
                Ok(record) => record,
                Err(reach) => return Tail { end, reach },
            };
            // A recycled segment has old records with valid checksums behind the new ones.
            let is_linked = match previous {
                Some(start) => record.previous == start,
                None => end == redo || self.record(record.previous).is_ok_and(|it| it.end == end),
            };
            if !is_linked {
                return Tail { end, reach: end };
            }
            (previous, end) = (Some(record.start), record.end);
        }
    }

    /// Summarizes the WAL between two record boundaries, and a restart just before it. None if part of it is unreadable.
    pub(super) fn activity(&mut self, from: u64, end: u64) -> Option<Activity> {
        let mut activity = Activity::default();
        let mut position = from;
        while position < end {
            let record = self.record(position).ok()?;
            if position == from {
                activity.has_restart = self.record(record.previous).is_ok_and(|previous| previous.is_restart());
            }
            activity.has_restart |= record.is_restart();
            activity.has_commits |= record.is_commit();
            activity.has_commits_after_restart |= record.is_commit() && activity.has_restart;
            position = record.end;
        }
        Some(activity)
    }

    /// Whether the newest segment has a valid page after `position`.
    pub(super) fn continues_after(&mut self, position: u64) -> bool {
        let pages = position / self.page_size + 1..(self.last_segment + self.segment_size) / self.page_size;
        pages.into_iter().any(|number| self.page(number * self.page_size).is_some())
    }

    /// The record at `position`, or else the [`Tail::reach`].
    fn record(&mut self, mut position: u64) -> Result<Record, u64> {
        let page_size = self.page_size;
        let segment_size = self.segment_size;
        let mut bytes = Vec::new();
        let mut start = position;
        let mut missing = 0;
        loop {
            let page_start = position - position % page_size;
            let page = self.page(page_start).ok_or(position)?;
            if position == page_start {
                let flags = u16::from_ne_bytes(field(page, 2));
                let continued = if flags & CONTINUES == 0 { 0 } else { u32::from_ne_bytes(field(page, 16)) };
                if flags & OVERWRITES != 0 {
                    bytes.clear();
                } else if u64::from(continued) != missing {
                    return Err(position);
                }
                position += if position.is_multiple_of(segment_size) { SEGMENT_HEADER } else { PAGE_HEADER };
            }
            let rest = &page[index(position - page_start)..];
            if bytes.is_empty() {
                (start, missing) = (position, u32::from_ne_bytes(field(rest, 0)).into());
                if missing < RECORD_HEADER {
                    return Err(position);
                }
            }
            let length = missing.min(rest.len() as u64);
            bytes.extend(&rest[..index(length)]);
            position += length;
            missing -= length;
            if missing == 0 {
                break;
            }
        }
        let (header, body) = bytes.split_at(index(RECORD_HEADER));
        if crc32c::crc32c_append(crc32c::crc32c(body), &header[..20]) != u32::from_ne_bytes(field(header, 20)) {
            return Err(position - 1);
        }
        let kind = header[16] & 0xf0;
        let manager = header[17];
        let is_switch = manager == RM_XLOG && kind == XLOG_SWITCH;
        let end = position.next_multiple_of(if is_switch { segment_size } else { ALIGNMENT });
        Ok(Record { start, previous: u64::from_ne_bytes(field(header, 8)), end, manager, kind })
    }

    /// A new timeline begins with a copy of the unfinished segment, so a page can be in several files.
    fn page(&mut self, start: u64) -> Option<&[u8]> {
        if self.page.as_ref().is_none_or(|(cached, _)| *cached != start) {
            let page = self.history.timelines_from(start + self.page_size - 1).find_map(|timeline| {
                let path = self.directory.join(segment_name(timeline, start, self.segment_size));
                read_at(&path, start % self.segment_size, self.page_size)
                    .filter(|page| u64::from_ne_bytes(field(page, 8)) == start)
            })?;
            self.page = Some((start, page));
        }
        self.page.as_ref().map(|(_, page)| page.as_slice())
    }
}

pub(super) struct SegmentHeader {
    pub start: u64,
    pub size: u64,
    page_size: u64,
}

/// None for a file that is not a segment, or that is only preallocated or recycled.
pub(super) fn segment_header(directory: &Path, name: &str) -> Option<SegmentHeader> {
    let timeline = timeline_of(name)?;
    let bytes = read_at(&directory.join(name), 0, SEGMENT_HEADER)?;
    let start = u64::from_ne_bytes(field(&bytes, 8));
    let [size, page_size] = [32, 36].map(|at| u64::from(u32::from_ne_bytes(field(&bytes, at))));
    let is_valid = page_size > SEGMENT_HEADER && size > page_size && segment_name(timeline, start, size) == name;
    is_valid.then_some(SegmentHeader { start, size, page_size })
}

pub(super) fn segment_name(timeline: u32, position: u64, segment_size: u64) -> String {
    format!("{timeline:08X}{:08X}{:08X}", position >> 32, (position & 0xffff_ffff) / segment_size)
}

pub(super) fn history_name(timeline: u32) -> String {
    format!("{timeline:08X}.history")
}

pub(super) fn is_segment_name(name: &str) -> bool {
    name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The timeline in the name of a segment or a history file.
pub(super) fn timeline_of(name: &str) -> Option<u32> {
    u32::from_str_radix(name.get(..8)?, 16).ok()
}

fn read_at(path: &Path, offset: u64, length: u64) -> Option<Vec<u8>> {
    let mut bytes = vec![0; index(length)];
    File::open(path).and_then(|file| file.read_exact_at(&mut bytes, offset)).ok().map(|()| bytes)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

fn index(within_page: u64) -> usize {
    usize::try_from(within_page).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1 << 20;

    /// A segment with pages of 1024 bytes and three records, which end at 144, 2192 and 2296.
    fn segment() -> Vec<u8> {
        let mut wal: Vec<u8> = Vec::new();
        let mut previous = 0_u64;
        for (start, length) in [(40, 104_u32), (144, 2000), (2192, 104)] {
            let body = vec![7; length as usize - 24];
            let header = [&length.to_ne_bytes()[..], &[0; 4], &previous.to_ne_bytes(), &[0; 4]].concat();
            let crc = crc32c::crc32c_append(crc32c::crc32c(&body), &header);
            for (done, byte) in (0..).zip([&header[..], &crc.to_ne_bytes(), &body].concat()) {
                if wal.len().is_multiple_of(1024) {
                    let address = (START + wal.len() as u64).to_ne_bytes();
                    wal.extend(
                        [
                            &[0; 2][..],
                            &u16::from(done > 0).to_ne_bytes(),
                            &[0; 4],
                            &address,
                            &(length - done).to_ne_bytes(),
                            &[0; 4],
                        ]
                        .concat(),
                    );
                }
                if wal.len() == 24 {
                    wal.extend([0, 0, 1_u32 << 20, 1024].map(u32::to_ne_bytes).concat());
                }
                wal.push(byte);
            }
            previous = START + start;
        }
        wal.resize(4096, 0);
        wal
    }

    fn scan(known: u64, change: impl FnOnce(&mut [u8])) -> (u64, u64) {
        let data = tempfile::tempdir().unwrap();
        let mut bytes = segment();
        change(&mut bytes);
        fs::create_dir(data.path().join("pg_wal")).unwrap();
        // The second file is recycled.
        for name in ["000000010000000000000001", "000000010000000000000002"] {
            fs::write(data.path().join("pg_wal").join(name), &bytes).unwrap();
        }
        let tail = Wal::open(data.path()).unwrap().scan(START + 40, START + known);
        (tail.end - START, tail.reach - START)
    }

    #[test]
    fn scan_distinguishes_incomplete_damaged_and_recycled_records() {
        assert_eq!(scan(0, |_| ()), (2296, 2296));
        assert_eq!(scan(144, |_| ()), (2296, 2296));
        assert_eq!(scan(0, |wal| wal[2048..].fill(0)), (144, 2048));
        assert_eq!(scan(0, |wal| wal[500] ^= 1), (144, 2191));
        assert_eq!(scan(2296, |wal| wal.copy_within(2192..2296, 2296)), (2296, 2296));
    }
}
