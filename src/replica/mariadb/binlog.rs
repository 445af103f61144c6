//! Turns the files and offsets of a primary's binary log into positions in one stream of bytes.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::sql::{Link, column};

/// The position of the first known file. It leaves room for earlier ones.
const ORIGIN: u64 = 1 << 56;

pub(super) struct Binlog {
    /// The path without a file's number.
    base: PathBuf,
    /// The position at which each known file begins. The last one is being written.
    starts: BTreeMap<u32, u64>,
    latest_end: u64,
}

impl Binlog {
    /// It blocks while commits wait for a replica.
    pub(super) async fn open(link: &mut Link) -> Result<Self> {
        let base: String = link.one("SELECT @@global.log_bin_basename").await?;
        let file: String = column(&link.one("SHOW MASTER STATUS").await?, "File")?;
        let number = number_of(&file).context("the binary log has no number")?;
        Ok(Self { base: base.into(), starts: BTreeMap::from([(number, ORIGIN)]), latest_end: 0 })
    }

    /// The end of everything that has been written. None if the log has been reset.
    pub(super) fn end(&mut self) -> Option<u64> {
        loop {
            let (&number, &start) = self.starts.last_key_value()?;
            // The size is final only if it is read after the next file has appeared.
            let has_next = self.size(number + 1).is_some();
            let size = self.size(number);
            if !has_next {
                let end = start + size?;
                self.latest_end = self.latest_end.max(end);
                return (end == self.latest_end).then_some(end);
            }
            self.starts.insert(number + 1, start + size.unwrap_or_default());
        }
    }

    /// None for a file that this log does not have yet.
    pub(super) fn position(&mut self, (file, offset): &(String, u64)) -> Option<u64> {
        let number = number_of(file)?;
        while let Some((&first, &start)) = self.starts.first_key_value().filter(|(first, _)| **first > number) {
            // A replica can still be applying a file that has been purged.
            self.starts.insert(first - 1, start - self.size(first - 1).unwrap_or(*offset + 1));
        }
        Some(self.starts.get(&number)? + offset)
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

    #[test]
    fn positions_count_bytes_across_files() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, size| fs::write(directory.path().join(name), vec![0; size]).unwrap();
        write("bin.000001", 500);
        write("bin.000002", 300);
        let mut log =
            Binlog { base: directory.path().join("bin"), starts: BTreeMap::from([(2, ORIGIN)]), latest_end: 0 };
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
