//! Finds the newest and the last page of the files that are older than the available WAL, by reading each once.

use std::cmp::Reverse;
use std::io;
use std::time::Duration;

use super::last_changes::{Change, LastChanges, Segment};
use super::pages::Files;
use super::wal::field;
use super::wal_effects::page_lsn;
use crate::host::clock::boot_now;

/// Limits both the load on the disk and the delay of a promotion.
const TIME_PER_CALL: Duration = Duration::from_millis(250);
const BLOCKS_PER_READ: u32 = 128;
/// Offsets in a page: `pd_lower`, which is the end of the line pointers, and the first two of them.
const LOWER: usize = 12;
const FIRST_POINTER: usize = 24;
const SECOND_POINTER: usize = 28;

/// The remaining files. The smallest is last, and is read first.
pub(super) struct Baseline(Vec<Scan>);

struct Scan {
    file: Segment,
    next_block: u32,
    /// An older version of the file lacks the newest page, and an interrupted copy lacks the last.
    newest: Option<Change>,
    last: Option<Change>,
}

impl Baseline {
    /// Must precede the first read of the WAL.
    pub(super) fn plan(files: &Files, changes: &mut LastChanges) -> Self {
        let listed = files.list();
        changes.request_samples(&listed);
        let mut baseline = Self(Vec::new());
        baseline.enqueue(files, listed);
        baseline
    }

    fn enqueue(&mut self, files: &Files, mut listed: Vec<Segment>) {
        listed.sort_by_cached_key(|file| Reverse(files.blocks(*file).ok()));
        self.0.extend(listed.into_iter().map(|file| Scan { file, next_block: 0, newest: None, last: None }));
    }

    /// Returns whether it has added a sample. The copy must be consistent, and its WAL must have been applied to `changes`.
    pub(super) fn advance(&mut self, files: &Files, changes: &mut LastChanges, redo: u64) -> bool {
        let deadline = boot_now() + TIME_PER_CALL;
        self.enqueue(files, changes.request_copied(redo, || files.list()));
        let mut is_added = false;
        while let Some(scan) = self.0.last_mut().filter(|_| boot_now() < deadline) {
            // The WAL has shown a recent page, so only the end is of interest.
            if changes.is_tracked(scan.file) {
                let end = files.blocks(scan.file).unwrap_or_default();
                scan.next_block = scan.next_block.max(end.saturating_sub(BLOCKS_PER_READ));
            }
            // The pages before a read error are still valid samples.
            if !changes.needs_sample(scan.file) || !scan.read_more(files, redo).unwrap_or(false) {
                is_added |= changes.add_samples(scan.file, scan.newest, scan.last, files.layout);
                self.0.pop();
            }
        }
        is_added
    }
}

impl Scan {
    /// Returns whether the file may continue.
    fn read_more(&mut self, files: &Files, redo: u64) -> io::Result<bool> {
        let first_block = match self.file {
            Segment::Commits(segment) => {
                self.newest = files.last_commit(segment)?.map(|xid| Change::new(0, xid));
                return Ok(false);
            }
            Segment::Relation(_, segment) => segment * files.layout.blocks_per_file,
        };
        let end = self.next_block + BLOCKS_PER_READ;
        for page in files.read_blocks(self.file, self.next_block..end)?.chunks_exact(files.block_size as usize) {
            self.add_page(page, first_block + self.next_block, redo);
            self.next_block += 1;
        }
        Ok(self.next_block == end)
    }

    /// A power failure or recovery could still undo a page that is newer than `redo`.
    fn add_page(&mut self, page: &[u8], block: u32, redo: u64) {
        let lsn = page_lsn(page);
        if (1..=redo).contains(&lsn) {
            self.last = Some(Change::sample(block, lsn, is_empty(page)));
            self.newest = self.newest.into_iter().chain(self.last).max_by_key(|change| change.lsn);
        }
    }
}

/// Whether an insertion would initialize the page. Vacuum may leave one unused line pointer.
fn is_empty(page: &[u8]) -> bool {
    let lower = usize::from(u16::from_ne_bytes(field(page, LOWER)));
    lower < SECOND_POINTER || (lower == SECOND_POINTER && field(page, FIRST_POINTER) == [0; 4])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_and_the_last_durable_page_are_sampled() {
        let mut scan = Scan { file: Segment::Commits(0), next_block: 0, newest: None, last: None };
        for (block, lsn) in (0..).zip([20_u32, 50, 10, 51, 0]) {
            scan.add_page([0, lsn, 0, 0, 0, 0, 0].map(u32::to_ne_bytes).as_flattened(), block, 50);
        }
        assert_eq!([scan.newest, scan.last].map(|change| change.unwrap().block), [1, 2]);
    }
}
