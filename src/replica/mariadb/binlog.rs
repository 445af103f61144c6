//! Turns the files and offsets of a primary's binary log into positions in one stream of bytes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::sql::{Link, column};

/// The position of the first known file. It leaves room for earlier ones.
const ORIGIN: u64 = 1 << 56;

pub(super) struct Binlog {
    /// The path without a file's number.
    base: PathBuf,
    /// The server's list of the files that it has not purged.
    index: PathBuf,
    /// The position at which each known file begins. The last one is being written.
    starts: BTreeMap<u32, u64>,
    latest_end: u64,
}

impl Binlog {
    /// It blocks while commits wait for a replica.
    pub(super) async fn open(link: &mut Link) -> Result<Self> {
        let (base, index): (String, String) =
            link.one("SELECT @@global.log_bin_basename, @@global.log_bin_index").await?;
        let file: String = column(&link.one("SHOW MASTER STATUS").await?, "File")?;
        let number = number_of(&file).context("the binary log has no number")?;
        Ok(Self { base: base.into(), index: index.into(), starts: BTreeMap::from([(number, ORIGIN)]), latest_end: 0 })
    }

    /// The end of everything that has been written. None if the last known file has been purged, or the log has been reset.
    pub(super) fn end(&mut self) -> Option<u64> {
        loop {
            let (&number, &start) = self.starts.last_key_value()?;
            // The size is final only if it is read after the next file has appeared.
            let has_next = self.size(number + 1).is_some();
            let end = start + self.size(number)?;
            if !has_next {
                self.latest_end = self.latest_end.max(end);
                return (end == self.latest_end).then_some(end);
            }
            self.starts.insert(number + 1, end);
        }
    }

    /// The name and number of the server's first file, if all known files precede it.
    pub(super) fn first_after_gap(&self) -> Option<(String, u32)> {
        let index = fs::read_to_string(&self.index).ok()?;
        let name = Path::new(index.lines().next()?).file_name()?.to_str()?;
        let number = number_of(name)?;
        (number > *self.starts.last_key_value()?.0).then(|| (name.to_owned(), number))
    }

    /// Continues with a later file. The purged bytes that were never seen get no positions.
    pub(super) fn skip_to(&mut self, next: u32) {
        let Some((&last, &start)) = self.starts.last_key_value() else { return };
        let end = self.latest_end.max(start);
        self.starts.extend((last + 1..=next).map(|number| (number, end)));
    }

    /// None for a file that this log does not have yet.
    pub(super) fn position(&mut self, (file, offset): &(String, u64)) -> Option<u64> {
        let number = number_of(file)?;
        while let Some((&first, &start)) = self.starts.first_key_value().filter(|(first, _)| **first > number) {
            // A replica can still be applying a file that has been purged.
            self.starts.insert(first - 1, start - self.size(first - 1).unwrap_or(*offset + 1));
        }
        let position = self.starts.get(&number)? + offset;
        // The size of a purged file may be unknown, and a replica in that file has nothing of the next one.
        Some(self.starts.get(&(number + 1)).map_or(position, |&next| position.min(next)))
    }

    fn size(&self, number: u32) -> Option<u64> {
        Some(fs::metadata(self.base.with_added_extension(format!("{number:06}"))).ok()?.len())
    }
}

fn number_of(file: &str) -> Option<u32> {
    file.rsplit_once('.')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_second_file(directory: &Path) -> Binlog {
        let starts = BTreeMap::from([(2, ORIGIN)]);
        Binlog { base: directory.join("bin"), index: directory.join("bin.index"), starts, latest_end: 0 }
    }

    #[test]
    fn positions_keep_their_order_across_purged_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("bin.000002"), [0; 300]).unwrap();
        let mut log = at_second_file(directory.path());
        assert_eq!(log.end(), Some(ORIGIN + 300));

        fs::remove_file(path("bin.000002")).unwrap();
        fs::write(path("bin.index"), "./bin.000001\n").unwrap();
        assert_eq!((log.end(), log.first_after_gap()), (None, None), "a reset");

        fs::write(path("bin.000004"), [0; 70]).unwrap();
        fs::write(path("bin.index"), "./bin.000004\n").unwrap();
        log.skip_to(log.first_after_gap().unwrap().1);
        assert_eq!(log.end(), Some(ORIGIN + 370));
        let read = [("bin.000002", 299), ("bin.000002", 900), ("bin.000003", 900), ("bin.000004", 4)];
        let positions = read.map(|(file, offset)| log.position(&(file.to_owned(), offset)).unwrap() - ORIGIN);
        assert_eq!(positions, [299, 300, 300, 304]);
    }

    #[test]
    fn positions_count_bytes_across_files() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, size| fs::write(directory.path().join(name), vec![0; size]).unwrap();
        write("bin.000001", 500);
        write("bin.000002", 300);
        let mut log = at_second_file(directory.path());
        assert_eq!(log.end(), Some(ORIGIN + 300));
        assert_eq!(log.position(&("bin.000003".to_owned(), 4)), None);
        write("bin.000003", 70);
        assert_eq!(log.end(), Some(ORIGIN + 370));
        assert_eq!(log.position(&("bin.000003".to_owned(), 4)), Some(ORIGIN + 304));
        assert_eq!(log.position(&("bin.000001".to_owned(), 100)), Some(ORIGIN - 400));
        assert_eq!(log.position(&(String::new(), 4)), None);
        write("bin.000003", 60);
        assert_eq!(log.end(), None);
        fs::remove_file(directory.path().join("bin.000003")).unwrap();
        assert_eq!(log.end(), None);
    }
}
