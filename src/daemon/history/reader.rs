//! Streams the archived events, so that a query holds only a small part of the history at a time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use futures::{StreamExt, stream};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::files;
use crate::blocking;
use crate::engine::reporting::event::Event;
use crate::engine::reporting::scan::{EventStream, Packages, Scan, Unreadable};

/// A batch ends once it has this many bytes of selected lines, or at the end of a file.
const BATCH_BYTES: usize = 128 << 10;
/// A hung disk must not hold up notifications for longer.
const BATCH_WITHIN: Duration = Duration::from_secs(10);
/// Precedes an event's package. Within a text, the quotes would be escaped.
const PACKAGE_KEY: &str = r#""package":""#;

/// Readers take turns in the order of their arrival, so that the time limit measures the disk and not other queries.
static TURN: Mutex<()> = Mutex::const_new(());

/// The selected events, up to the first error.
pub(in crate::daemon) fn scan(directory: PathBuf, scan: Scan) -> EventStream {
    let reader = Reader { directory, scan, unread: None, file: None };
    let batches = stream::try_unfold(reader, async |mut reader| {
        let _turn = TURN.lock().await;
        let read = blocking::run("history reader", move || reader.next_batch().map(|batch| (batch, reader)));
        match timeout(BATCH_WITHIN, read).await.map_err(io::Error::from).flatten().flatten() {
            Ok((batch, reader)) => Ok(batch.map(|events| (events, reader))),
            Err(error) => Err(Unreadable { why: error.to_string() }),
        }
    });
    batches.boxed()
}

struct Reader {
    directory: PathBuf,
    scan: Scan,
    /// `None` until the directory has been listed.
    unread: Option<VecDeque<PathBuf>>,
    file: Option<BufReader<File>>,
}

impl Reader {
    /// `None` after the last file.
    fn next_batch(&mut self) -> io::Result<Option<Vec<Event>>> {
        if self.file.is_none() {
            self.file = self.next_file()?;
        }
        let Some(file) = &mut self.file else { return Ok(None) };
        let mut events = Vec::new();
        let mut line = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            if !files::read_line(file, &mut line)? {
                self.file = None;
                break;
            }
            if may_select(&self.scan.packages, &line) {
                bytes += line.len();
                events.extend(serde_json::from_slice(&line).ok().filter(|event| self.scan.selects(event)));
            }
        }
        Ok(Some(events))
    }

    fn next_file(&mut self) -> io::Result<Option<BufReader<File>>> {
        if self.unread.is_none() {
            let all = files::list(&self.directory)?;
            let first = all.range(..=self.scan.after.0).next_back().map_or(0, |(index, _)| *index);
            self.unread = Some(all.range(first..).map(|(_, path)| path.clone()).collect());
        }
        let since = SystemTime::UNIX_EPOCH + Duration::from_millis(self.scan.since.0);
        while let Some(path) = self.unread.as_mut().and_then(VecDeque::pop_front) {
            let file = match File::open(path) {
                // It has exceeded the retention meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            // A file's modification time is the time of its last event.
            if file.metadata()?.modified()? >= since {
                return Ok(Some(BufReader::new(file)));
            }
        }
        Ok(None)
    }
}

/// Spares the parsing of other packages' events, which takes most of a query's time.
fn may_select(packages: &Packages, line: &[u8]) -> bool {
    let package = str::from_utf8(line).ok().and_then(|line| line.split_once(PACKAGE_KEY)?.1.split_once('"'));
    match (packages, package) {
        (Packages::All, _) | (_, None) => true,
        (Packages::One(wanted), Some((name, _))) => wanted.as_str() == name,
        (Packages::None, Some(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;

    use futures::TryStreamExt;

    use super::*;
    use crate::daemon::history::Retention;
    use crate::engine::LogIndex;
    use crate::engine::reporting::recent::HistoryEnd;

    const KEEP: Retention = Retention { age: Duration::from_secs(3600), bytes: 5 << 20 };

    /// Even entries concern the package `p0`, and odd ones `p1`.
    fn event(index: u64) -> Arc<Event> {
        let json = serde_json::json!({"index": index, "wall": index, "package": format!("p{}", index % 2), "what": "run",
                                      "why": format!("{PACKAGE_KEY}p0\" {}", "x".repeat(280)), "by": "me"});
        Arc::new(serde_json::from_value(json).unwrap())
    }

    async fn indexes(directory: &Path, wanted: Scan) -> Vec<u64> {
        let batches: Vec<Vec<Event>> = scan(directory.to_owned(), wanted).try_collect().await.unwrap();
        assert!(batches.iter().all(|batch| batch.len() < 500));
        batches.concat().iter().map(|event| event.index.0).collect()
    }

    #[tokio::test]
    async fn events_are_read_in_order_and_the_oldest_files_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("history");
        assert_eq!(files::open(&directory).unwrap(), HistoryEnd::default());
        for batch in 0..30u64 {
            let events: Vec<_> = (1..=1000).map(|at| event(batch * 1000 + at)).collect();
            files::append(&directory, &events, KEEP).unwrap();
        }
        assert_eq!(files::open(&directory).unwrap().index, LogIndex(30_000));
        let kept = indexes(&directory, Scan::default()).await;
        assert!(kept.windows(2).all(|pair| pair[0] + 1 == pair[1]), "no gap");
        assert!((10_000..20_000).contains(&kept.len()), "{}", kept.len());
        let sizes = files::list(&directory).unwrap().into_values().map(|path| fs::metadata(path).unwrap().len());
        assert!(sizes.sum::<u64>() < 8 << 20);

        let packages = Packages::One("p1".parse().unwrap());
        let later = indexes(&directory, Scan { after: LogIndex(22_000), packages, ..Scan::default() }).await;
        assert!(later.into_iter().eq((22_001..30_000).step_by(2)));
    }

    #[tokio::test]
    async fn truncated_line_does_not_affect_other_events() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("history");
        files::open(&directory).unwrap();
        files::append(&directory, &[event(1), event(2)], KEEP).unwrap();
        let path = files::list(&directory).unwrap().into_values().next().unwrap();
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() - 9]).unwrap();
        assert_eq!(files::open(&directory).unwrap().index, LogIndex(1));
        files::append(&directory, &[event(2), event(3)], KEEP).unwrap();
        assert_eq!(indexes(&directory, Scan::default()).await, [1, 2, 3]);
    }

    #[tokio::test]
    async fn an_unreadable_history_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = scan(file.path().to_owned(), Scan::default()).try_concat().await.unwrap_err();
        assert!(error.to_string().contains("Not a directory"), "{error}");
    }
}
