//! The Raft log on top of a table: reads come from memory, writes are group-committed, and purges run in the
//! background.
//!
//! The whole log after the purge mark is held in memory: it is what replication and apply read, and snapshots bound it
//! (`raft::compact`). So no read of a running node touches the disk.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::fault::Health;
use super::load::Loaded;
use super::tail::Tail;
use super::writer::{Done, GROUP_BYTES, Op, Purged, TRUNCATED_AT_ONCE, TailStep, WriterQueue};
use super::{Write, key};
use crate::engine::base::codec::seal;
use crate::raft::record::{LogMark, LogRecord, Vote};

/// A log entry in memory, with its size accounting.
#[derive(Clone, Debug)]
pub struct Held {
    pub record: Arc<LogRecord>,
    /// The number of values that the entry occupies in the table.
    pub parts: u16,
    /// Running total of entry memory in bytes, up to and including this entry.
    pub upto_bytes: u64,
}

impl Held {
    /// `bytes` is the entry's size on disk, and `before_bytes` is the previous entry's running total.
    pub fn new(record: LogRecord, parts: u16, bytes: usize, before_bytes: u64) -> Self {
        Self { record: Arc::new(record), parts, upto_bytes: before_bytes + ENTRY_BYTES + bytes as u64 }
    }

    /// The average size of the entry's parts on disk, given the previous entry's running total.
    fn value_bytes(&self, before_bytes: u64) -> usize {
        let bytes = self.upto_bytes.saturating_sub(before_bytes + ENTRY_BYTES);
        usize::try_from(bytes / u64::from(self.parts.max(1))).unwrap_or(usize::MAX)
    }
}

/// Approximate memory overhead of an entry, in addition to its encoded size.
const ENTRY_BYTES: u64 = 512;

/// The size of a section of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSize {
    pub entries: u64,
    /// Approximate memory use.
    pub bytes: u64,
}

/// Raft's log, vote and marks.
#[derive(Clone)]
pub struct LogStore {
    memory: Arc<Mutex<Memory>>,
    queue: WriterQueue,
    health: Health,
    any_start: bool,
}

struct Memory {
    entries: VecDeque<Held>,
    vote: Option<Vote>,
    committed: Option<LogMark>,
    /// Whether `committed` has changed since it was last written.
    commit_moved: bool,
    purged: Option<LogMark>,
    /// The running total (`upto_bytes`) before the first entry.
    dropped_bytes: u64,
}

impl Memory {
    /// The position of `index` in `entries`, clamped to `0..=len`.
    fn place(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(index, |held| held.record.mark.index);
        usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX).min(self.entries.len())
    }

    /// The running total of entry memory before position `place`.
    fn bytes_before(&self, place: usize) -> u64 {
        let before = place.checked_sub(1).and_then(|place| self.entries.get(place));
        before.map_or(self.dropped_bytes, |held| held.upto_bytes)
    }

    fn last(&self) -> Option<LogMark> {
        self.entries.back().map(|held| held.record.mark).or(self.purged)
    }

    /// The write that persists the commit mark, if it has changed. Clears `commit_moved`.
    fn committed_writes(&mut self) -> Vec<Write> {
        if !std::mem::take(&mut self.commit_moved) {
            return Vec::new();
        }
        vec![match self.committed {
            Some(mark) => Write::Put(key::COMMITTED.to_vec(), seal(&mark)),
            None => Write::Delete(key::COMMITTED.to_vec()),
        }]
    }

    fn tail(&self) -> Tail {
        Tail { last: self.last(), vote: self.vote }
    }

    /// Removes the entries that `drop` selects, which must be a prefix or suffix. Returns their table values for
    /// deletion.
    fn remove(&mut self, drop: impl Fn(u64) -> bool) -> Vec<Purged> {
        let first = self.entries.iter().position(|held| drop(held.record.mark.index)).unwrap_or(self.entries.len());
        let mut upto_bytes = self.bytes_before(first);
        let mut values = Vec::new();
        for held in self.entries.range(first..).take_while(|held| drop(held.record.mark.index)) {
            let bytes = held.value_bytes(upto_bytes);
            upto_bytes = held.upto_bytes;
            let key = |part| key::entry(held.record.mark.index, part);
            values.extend((0..held.parts).map(|part| Purged { key: key(part), bytes }));
        }
        if first == 0 {
            self.dropped_bytes = upto_bytes;
        }
        self.entries.retain(|held| !drop(held.record.mark.index));
        values
    }
}

impl LogStore {
    pub fn new(loaded: Loaded, queue: WriterQueue, health: Health) -> Self {
        let Loaded { entries, vote, committed, purged, leftovers: _ } = loaded;
        let memory = Memory { entries: entries.into(), vote, committed, commit_moved: false, purged, dropped_bytes: 0 };
        Self { memory: Arc::new(Mutex::new(memory)), queue, health, any_start: false }
    }

    /// Appends entries. They are readable immediately, and `done` is called when they are durable. A large append spans
    /// several commits, so a crash may leave only a prefix.
    ///
    /// # Errors
    /// When the store has failed, or the entries leave a gap; then `done` is not called.
    pub fn append(&self, records: Vec<LogRecord>, done: Done) -> io::Result<()> {
        let mut memory = self.memory();
        let mut groups = vec![Vec::new()];
        let mut held = Vec::with_capacity(records.len());
        let first = memory.last().map_or_else(|| self.first_ever(&records), |mark| mark.index + 1);
        let mut bytes = 0;
        let mut upto_bytes = memory.bytes_before(memory.entries.len());
        for (expected, record) in (first..).zip(records) {
            if record.mark.index != expected {
                return Err(io::Error::other(format!("received entry {} but expected {expected}", record.mark)));
            }
            let (parts, count) = key::put(&record);
            if bytes > GROUP_BYTES {
                groups.push(Vec::new());
                bytes = 0;
            }
            let size = parts.iter().map(Write::bytes).sum::<usize>();
            bytes += size;
            groups.last_mut().expect("there is one").extend(parts);
            let one = Held::new(record, count, size, upto_bytes);
            upto_bytes = one.upto_bytes;
            held.push(one);
        }
        memory.entries.extend(held);
        let doing = "writing entries to the log";
        let last = groups.pop().unwrap_or_default();
        for writes in groups {
            self.queue.push(Op { doing, writes, durable: true, tail: TailStep::Keep, done: None })?;
        }
        let tail = TailStep::Note(memory.tail());
        self.queue.push(Op { doing, writes: last, durable: true, tail, done: Some(done) })
    }

    /// Stores the vote; `done` is called when it is durable.
    ///
    /// # Errors
    /// When the store has failed; then `done` is not called.
    pub fn save_vote(&self, vote: Vote, done: Done) -> io::Result<()> {
        let mut memory = self.memory();
        memory.vote = Some(vote);
        let writes = vec![Write::Put(key::VOTE.to_vec(), seal(&vote))];
        let tail = TailStep::Witness(memory.tail());
        self.queue.push(Op { doing: "writing the vote", writes, durable: true, tail, done: Some(done) })
    }

    /// Updates the commit mark in memory. [`Self::write_committed`], a purge or closing persists it. A lost update is
    /// learned again from the leader.
    ///
    /// # Errors
    /// When the store has failed.
    pub fn save_committed(&self, committed: Option<LogMark>) -> io::Result<()> {
        self.health.check()?;
        let mut memory = self.memory();
        memory.committed = committed;
        memory.commit_moved = true;
        Ok(())
    }

    /// Writes the commit mark if it has changed, without syncing.
    ///
    /// # Errors
    /// When the store has failed or is closed.
    pub(crate) fn write_committed(&self) -> io::Result<()> {
        self.queue_committed(false)
    }

    /// Queues a write of the commit mark. A durable one repeats an unchanged mark, which may not be synced yet.
    pub(crate) fn queue_committed(&self, durable: bool) -> io::Result<()> {
        self.health.check()?;
        self.queue.check_open()?;
        // Queued under the lock, like everything else, so that no mark overtakes a newer one.
        let mut memory = self.memory();
        memory.commit_moved |= durable;
        let doing = "writing the commit mark";
        let writes = memory.committed_writes();
        if writes.is_empty() {
            return Ok(());
        }
        self.queue.push(Op { doing, writes, durable, tail: TailStep::Keep, done: None })
    }

    /// Removes all entries after `last`, or all entries if `None`. They are deleted in batches, starting from the end.
    ///
    /// # Errors
    /// When the store has failed; then `done` is not called.
    pub fn truncate_after(&self, last: Option<LogMark>, done: Done) -> io::Result<()> {
        let mut memory = self.memory();
        let removed = memory.remove(|index| last.is_none_or(|last| index > last.index));
        let doing = "truncating the log";
        let lowered = memory.tail();
        // Delete whole entries in reverse order, so that a crash at any point leaves no gap in the log.
        let mut groups: Vec<Vec<Write>> = vec![Vec::new()];
        let writes: Vec<Write> = removed.into_iter().map(|value| Write::Delete(value.key)).collect();
        for entry in writes.chunk_by(key::same_entry).rev() {
            if groups.last().is_some_and(|group| group.len() >= TRUNCATED_AT_ONCE) {
                groups.push(Vec::new());
            }
            groups.last_mut().expect("there is one").extend_from_slice(entry);
        }
        let end = groups.pop().unwrap_or_default();
        for writes in groups {
            self.queue.push(Op { doing, writes, durable: true, tail: TailStep::Lower(lowered), done: None })?;
        }
        self.queue.push(Op { doing, writes: end, durable: true, tail: TailStep::Lower(lowered), done: Some(done) })
    }

    /// Removes all entries up to `upto`, which a snapshot must cover. `done` is called when the purge mark is durable;
    /// the entries are deleted incrementally in the background.
    ///
    /// # Errors
    /// When the store has failed; then `done` is not called.
    pub fn purge(&self, upto: LogMark, done: Done) -> io::Result<()> {
        let mut memory = self.memory();
        let values = memory.remove(|index| index <= upto.index);
        let purged = memory.purged.map_or(upto, |before| before.max(upto));
        memory.purged = Some(purged);
        // The stored commit mark must not fall behind the purge mark.
        let mut writes = memory.committed_writes();
        writes.push(Write::Put(key::PURGED.to_vec(), seal(&purged)));
        let tail = TailStep::Note(memory.tail());
        self.queue.push(Op { doing: "purging the log", writes, durable: true, tail, done: Some(done) })?;
        self.queue.purge(values)
    }

    /// The existing entries in `range`.
    ///
    /// # Errors
    /// When the store has failed.
    pub fn records(&self, range: Range<u64>) -> io::Result<Vec<Arc<LogRecord>>> {
        self.health.check()?;
        let memory = self.memory();
        let end = memory.place(range.end);
        let start = memory.place(range.start).min(end);
        Ok(memory.entries.range(start..end).map(|held| held.record.clone()).collect())
    }

    /// The last vote saved.
    ///
    /// # Errors
    /// When the store has failed.
    pub fn vote(&self) -> io::Result<Option<Vote>> {
        self.health.check()?;
        Ok(self.memory().vote)
    }

    /// The commit mark last saved.
    pub fn committed(&self) -> Option<LogMark> {
        self.memory().committed
    }

    /// The purge mark.
    pub fn purged(&self) -> Option<LogMark> {
        self.memory().purged
    }

    /// The last entry, or the purge mark when there is none.
    pub fn last(&self) -> Option<LogMark> {
        self.memory().last()
    }

    /// The size of the log after `index`, or of the whole log if `None`.
    pub(crate) fn size_after(&self, index: Option<u64>) -> LogSize {
        let memory = self.memory();
        let start = index.map_or(0, |index| memory.place(index + 1));
        let end = memory.entries.len();
        LogSize { entries: (end - start) as u64, bytes: memory.bytes_before(end) - memory.bytes_before(start) }
    }

    /// The index to purge up to so that the log through `covered` keeps at most `entries` entries and `bytes` bytes.
    /// `None` if it is already within both limits.
    pub(crate) fn beyond(&self, covered: u64, entries: u64, bytes: u64) -> Option<u64> {
        let memory = self.memory();
        let end = memory.place(covered + 1);
        let least = end.saturating_sub(usize::try_from(entries).unwrap_or(usize::MAX));
        let total = memory.bytes_before(end);
        let start = (least..=end).find(|start| total - memory.bytes_before(*start) <= bytes).unwrap_or(end);
        start.checked_sub(1).and_then(|last| memory.entries.get(last)).map(|held| held.record.mark.index)
    }

    /// The total numbers of queued and of completed writes.
    pub fn progress(&self) -> (u64, u64) {
        self.queue.progress()
    }

    /// Whether nothing was ever written.
    pub(crate) fn is_unused(&self) -> bool {
        let memory = self.memory();
        memory.vote.is_none() && memory.last().is_none()
    }

    /// Closes the store after all queued writes. `done` is called when its files and lock are released.
    pub fn close(&self, done: Done) {
        // On a failed store, the previous mark remains.
        let _ = self.write_committed();
        self.queue.close(done);
    }

    /// The index of the first entry in an empty log. Openraft starts at 0, but its storage test suite does not always.
    fn first_ever(&self, records: &[LogRecord]) -> u64 {
        if self.any_start { records.first().map_or(0, |record| record.mark.index) } else { 0 }
    }

    /// Lets the log begin at any index, for openraft's suite. Such a store is refused when it is opened again.
    #[cfg(test)]
    pub(crate) fn with_any_start(mut self) -> Self {
        self.any_start = true;
        self
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        // Ignore poisoning: a panic under this lock is a bug in this file, and does not affect the data on disk.
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
