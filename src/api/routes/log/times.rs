//! Looks up the times of a part of a log in its index (`engine::reporting::log_times`).

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use crate::engine::reporting::log_times::{Record, Stretch, index_path, stretches_of};

const RECORD_BYTES: u64 = Record::BYTES as u64;

/// The times of `bytes`, which begin at `offset` in the log. A missing or damaged index must not hide the log, so it gives no times.
pub(super) async fn times_of(log: &Path, offset: u64, bytes: &[u8]) -> Vec<Stretch> {
    if bytes.is_empty() {
        return Vec::new();
    }
    let log = log.to_owned();
    let range = offset..offset + bytes.len() as u64;
    let records = tokio::task::spawn_blocking(move || records(&log, &range).unwrap_or_default()).await;
    stretches_of(bytes, offset, &records.unwrap_or_default())
}

/// The records that overlap a range of the log.
fn records(log: &Path, range: &Range<u64>) -> io::Result<Vec<Record>> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let index = OpenOptions::new().read(true).custom_flags(flags).open(index_path(log))?;
    let count = index.metadata()?.len() / RECORD_BYTES;
    // An index that reaches beyond the log describes one that has been truncated or replaced.
    if count == 0 || record_at(&index, count - 1)?.end() > log.metadata()?.len() {
        return Ok(Vec::new());
    }
    let first = partition_point(&index, 0..count, &|record| record.end() <= range.start)?;
    let end = partition_point(&index, first..count, &|record| record.offset < range.end)?;
    // Each record covers at least one byte, unless the index is damaged.
    let wanted = (end - first).min(range.end - range.start);
    let mut bytes = vec![0; usize::try_from(wanted * RECORD_BYTES).map_err(io::Error::other)?];
    index.read_exact_at(&mut bytes, first * RECORD_BYTES)?;
    Ok(bytes.as_chunks().0.iter().map(Record::decode).collect())
}

/// The number of the first record for which `is_before` is false.
fn partition_point(index: &File, mut numbers: Range<u64>, is_before: &dyn Fn(Record) -> bool) -> io::Result<u64> {
    while !numbers.is_empty() {
        let middle = numbers.start.midpoint(numbers.end);
        if is_before(record_at(index, middle)?) {
            numbers.start = middle + 1;
        } else {
            numbers.end = middle;
        }
    }
    Ok(numbers.start)
}

fn record_at(index: &File, number: u64) -> io::Result<Record> {
    let mut bytes = [0; Record::BYTES];
    index.read_exact_at(&mut bytes, number * RECORD_BYTES)?;
    Ok(Record::decode(&bytes))
}
