//! Archives the ledger's events on this node's disk for the configured retention period.
//!
//! Events are JSON lines, in files named after their first log index. Whole files are deleted when they exceed the age
//! or size limit. The cluster does not depend on the history, so lost or damaged lines are skipped.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::event_log;
use crate::api::figures::Figures;
use crate::blocking;
use crate::engine::event::Event;
use crate::engine::incident::Incidents;
use crate::engine::{LogIndex, State, WallMillis};
use crate::host::clock::wall_now;
use crate::host::own_files;
use crate::maps::CollectMap;
use crate::raft::{Changes, Consensus, Peers};

/// Relative to the state directory.
pub(super) const HISTORY_DIR: &str = "history";
const MODE: u32 = 0o700;
/// A new file is started once the current one reaches this size.
const FILE_MAX_BYTES: u64 = 2 << 20;
/// The longest line that is read. Real events are far shorter.
const LINE_MAX_BYTES: u64 = 1 << 20;
/// Events within this window are written as one batch.
const BATCH_WINDOW: Duration = Duration::from_millis(200);

/// Limits on the age and total size of the history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    pub(super) age: Duration,
    pub(super) bytes: u64,
}

/// Logs new ledger events and appends them to the history until Raft shuts down.
pub(super) async fn follow<Rt, P>(consensus: Consensus<Rt, P>, directory: PathBuf, keep: Retention, figures: Figures)
where
    Rt: openraft::AsyncRuntime,
    P: Peers,
{
    let mut changes: Changes = consensus.changes();
    let mut is_recorded = true;
    let mut last = match run_blocking(directory.clone(), newest).await {
        Ok(last) => last,
        Err(error) => {
            warn_not_recorded(&directory, &error);
            is_recorded = false;
            consensus.read(|state| state.applied)
        }
    };
    let mut has_warned = false;
    // A node's ID is the index at which it joined. Earlier events are in the logs of the other members.
    let joined = LogIndex(consensus.identity().node.0);
    let mut incidents = Incidents::default();
    // Replay archived events to learn the previous owners, but discard their incidents, which an earlier agent counted.
    consensus
        .read(|state| state.events.iter().filter(|event| event.index <= last).for_each(|event| incidents.read(event)));
    incidents.take_over();
    let mut counted = last;
    while changes.next().await.is_some() {
        tokio::time::sleep(BATCH_WINDOW).await;
        while changes.take().is_some() {}
        let events = consensus.read(|state| after(state, last));
        let Some(newest) = events.last().map(|event| event.index) else { continue };
        if counted < newest {
            events.iter().filter(|event| event.index > counted).for_each(|event| incidents.read(event));
            incidents.take_over().iter().for_each(|incident| figures.count(incident));
            let unlogged = events.iter().filter(|event| event.index > counted && event.index >= joined);
            event_log::log(&unlogged.collect::<Vec<_>>()).await;
            counted = newest;
        }
        if !is_recorded {
            last = newest;
            continue;
        }
        match run_blocking(directory.clone(), move |directory| write(directory, &events, keep)).await {
            Ok(()) => (last, has_warned) = (newest, false),
            Err(error) if !has_warned => {
                warn_not_recorded(&directory, &error);
                has_warned = true;
            }
            // Already logged. The events are retried with the next batch.
            Err(_) => {}
        }
    }
}

fn warn_not_recorded(directory: &Path, error: &io::Error) {
    tracing::warn!(path = %directory.display(), "cannot record events, so `pkgctl history` on this node will be incomplete: {error}");
}

async fn run_blocking<T: Send + 'static>(
    directory: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    blocking::run("history", move || work(&directory)).await?
}

fn after(state: &State, last: LogIndex) -> Vec<Event> {
    let new = state.events.iter().rev().take_while(|event| event.index > last);
    let mut events: Vec<Event> = new.cloned().collect();
    events.reverse();
    events
}

/// The history files, keyed by their first log index.
fn files(directory: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let found = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        found => found?,
    };
    let numbered = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.strip_suffix(".jsonl")?;
        Some((name.parse().ok()?, path))
    };
    Ok(found.filter_map(|entry| numbered(entry.ok()?.path())).collect_map())
}

/// The log index of the last archived event. Creates the directory if necessary.
fn newest(directory: &Path) -> io::Result<LogIndex> {
    own_files::dir(directory, MODE)?;
    for path in files(directory)?.into_values().rev() {
        if let Some(event) = read_file(&path)?.last() {
            return Ok(event.index);
        }
    }
    Ok(LogIndex(0))
}

fn write(directory: &Path, events: &[Event], keep: Retention) -> io::Result<()> {
    let Some(first) = events.first() else { return Ok(()) };
    let files = files(directory)?;
    let open = files.last_key_value().filter(|(_, path)| length(path) < FILE_MAX_BYTES);
    let path = open.map_or_else(|| directory.join(format!("{:020}.jsonl", first.index.0)), |(_, path)| path.clone());
    let mut lines = Vec::new();
    if !ends_with_newline(&path) {
        lines.push(b'\n');
    }
    for event in events {
        serde_json::to_writer(&mut lines, event)?;
        lines.push(b'\n');
    }
    own_files::append(&path)?.write_all(&lines)?;
    prune(files, keep)
}

fn length(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.len())
}

/// A power failure may have truncated the last line.
fn ends_with_newline(path: &Path) -> bool {
    let Ok(mut file) = fs::File::open(path) else { return true };
    let mut last = *b"\n";
    let _ = file.seek(SeekFrom::End(-1)).and_then(|_| file.read(&mut last));
    last == *b"\n"
}

fn is_older(path: &Path, than: Duration) -> bool {
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(wall_now().0);
    let written = fs::metadata(path).and_then(|metadata| metadata.modified());
    written.is_ok_and(|at| now.duration_since(at).is_ok_and(|age| age > than))
}

/// Deletes files, oldest first, until the retention limits are met.
fn prune(files: BTreeMap<u64, PathBuf>, keep: Retention) -> io::Result<()> {
    let mut bytes: u64 = files.values().map(|path| length(path)).sum();
    for path in files.into_values() {
        if bytes <= keep.bytes && !is_older(&path, keep.age) {
            break;
        }
        bytes -= length(&path).min(bytes);
        fs::remove_file(path)?;
    }
    Ok(())
}

/// The events since the given time, in log order. Earlier events may be included.
fn read(directory: &Path, since: WallMillis) -> io::Result<Vec<Event>> {
    let mut events = Vec::new();
    let since = SystemTime::UNIX_EPOCH + Duration::from_millis(since.0);
    for path in files(directory)?.into_values() {
        // A file's modification time is the time of its last event.
        if fs::metadata(&path).and_then(|metadata| metadata.modified()).is_ok_and(|at| at >= since) {
            events.extend(read_file(&path)?);
        }
    }
    Ok(events)
}

fn read_file(path: &Path) -> io::Result<Vec<Event>> {
    let mut from = BufReader::new(fs::File::open(path)?);
    let mut events = Vec::new();
    let mut line = Vec::new();
    loop {
        line.clear();
        if (&mut from).take(LINE_MAX_BYTES).read_until(b'\n', &mut line)? == 0 {
            return Ok(events);
        }
        events.extend(serde_json::from_slice::<Event>(&line));
    }
}

/// Reads the history on a blocking thread. On failure, logs the error and returns no events.
pub(super) async fn since(directory: PathBuf, since: WallMillis) -> Vec<Event> {
    run_blocking(directory, move |directory| read(directory, since)).await.unwrap_or_else(|error| {
        tracing::warn!("the history cannot be read: {error}");
        Vec::new()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(index: u64) -> Event {
        let text = format!(
            r#"{{"index":{index},"wall":{index},"package":"p","what":"run","why":"{}","by":"me"}}"#,
            "x".repeat(300)
        );
        serde_json::from_str(&text).unwrap()
    }

    const KEEP: Retention = Retention { age: Duration::from_secs(3600), bytes: 5 << 20 };

    #[test]
    fn events_are_read_in_order_and_the_oldest_files_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("history");
        assert_eq!(newest(&directory).unwrap(), LogIndex(0));
        for batch in 0..30u64 {
            let events: Vec<Event> = (1..=1000).map(|at| event(batch * 1000 + at)).collect();
            write(&directory, &events, KEEP).unwrap();
        }
        assert_eq!(newest(&directory).unwrap(), LogIndex(30_000));
        let kept = read(&directory, WallMillis(0)).unwrap();
        assert!(kept.windows(2).all(|pair| pair[0].index.0 + 1 == pair[1].index.0), "no gap");
        assert!((10_000..20_000).contains(&kept.len()), "{}", kept.len());
        assert!(files(&directory).unwrap().values().map(|path| length(path)).sum::<u64>() < 8 << 20);
    }

    #[test]
    fn truncated_line_does_not_affect_other_events() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("history");
        newest(&directory).unwrap();
        write(&directory, &[event(1), event(2)], KEEP).unwrap();
        let path = files(&directory).unwrap().into_values().next().unwrap();
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() - 9]).unwrap();
        assert_eq!(newest(&directory).unwrap(), LogIndex(1));
        write(&directory, &[event(2), event(3)], KEEP).unwrap();
        let read: Vec<u64> = read(&directory, WallMillis(0)).unwrap().iter().map(|event| event.index.0).collect();
        assert_eq!(read, [1, 2, 3]);
    }
}
