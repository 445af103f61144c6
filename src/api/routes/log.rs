//! Reads a package's log and its units' journal on any node, optionally waiting for new output.

mod times;

use std::io::SeekFrom;
use std::path::{Path as FilePath, PathBuf};
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use serde::Deserialize;
use tokio::fs::{File, OpenOptions};
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::sync::Semaphore;

use self::times::times_of;
use super::body::{PathName, QueryParams, name};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::journal::{JournalPart, JournalWindow};
use crate::api::types::{LogPart, LogWindow};
use crate::blocking;
use crate::engine::reporting::log_times::{TIMESTAMPS_HEADER, stamp, timed_lines};
use crate::engine::reporting::package_log::{CHUNK_MAX_BYTES, OFFSETS_PER_FILE, ROTATED_COPIES, merge};
use crate::engine::{NodeId, Rejected, WallMillis};
use crate::package::PackageName;

/// Polling interval for a log on this node.
const LOCAL_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Polling interval for a log on another node, or with a journal.
const REMOTE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longest a request may wait, in milliseconds.
const WAIT_MAX_MS: u64 = 30_000;
/// How far a client can be behind at a rotation and still get every line, in milliseconds.
const RECENT_MS: u64 = 300_000;
/// Header with the offset at which to continue reading.
pub(crate) const NEXT_OFFSET: &str = "x-next-offset";
/// Header with the cursor at which to continue reading the journal.
pub(crate) const NEXT_CURSOR: &str = "x-next-cursor";
const CURSOR_MAX_BYTES: usize = 256;

/// `GET /v1/packages/P/log?offset=N&within_ms=M&tail=B&node=N&journal=true&cursor=C&timestamps=true`.
#[derive(Deserialize)]
pub struct LogQuery {
    offset: Option<u64>,
    tail: Option<u64>,
    /// How long to wait for new output.
    #[serde(default)]
    within_ms: u64,
    /// The node whose log is read; this node by default.
    node: Option<String>,
    /// Whether to include the journal of the package's units.
    #[serde(default)]
    journal: bool,
    cursor: Option<String>,
    /// Whether to put its time before each line.
    #[serde(default)]
    timestamps: bool,
}

/// Returns part of the log, with the next offset in the `x-next-offset` header.
pub async fn log<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    QueryParams(wanted): QueryParams<LogQuery>,
) -> Result<(HeaderMap, Vec<u8>), ApiError> {
    let package = name(&given)?;
    let path = backend.log_file(&package);
    let elsewhere = wanted.node.as_deref().map(|node| remote_node(&backend, node)).transpose()?.flatten();
    if elsewhere.is_none() && backend.read(|state| !state.packages.contains_key(&package)) {
        let file = path.clone();
        if !blocking::run("log directory", move || file.exists()).await.map_err(|e| failed(&path, &e))? {
            return Err(Rejected::NoSuchPackage { package }.into());
        }
    }
    let window = LogWindow { offset: wanted.offset, tail: wanted.tail };
    let has_journal = wanted.journal && backend.read(|state| !state.journal_units(&package).is_empty());
    let every = if elsewhere.is_some() || has_journal { REMOTE_POLL_INTERVAL } else { LOCAL_POLL_INTERVAL };
    let mut left = wanted.within_ms.min(WAIT_MAX_MS) / u64::try_from(every.as_millis()).unwrap_or(u64::MAX);
    loop {
        let mut part = read_on(&backend, elsewhere, &package, window).await?;
        // A client that follows the log gets the rest of the rotated copy before the new beginning.
        if let Some(offset) = wanted.offset
            && wanted.within_ms > 0
            && (part.next + 1..OFFSETS_PER_FILE).contains(&offset)
        {
            let rotated = LogWindow { offset: Some(OFFSETS_PER_FILE + offset), tail: None };
            let rest = read_on(&backend, elsewhere, &package, rotated).await?;
            if is_recent(&rest, backend.wall()) {
                part = LogPart { next: offset + rest.bytes.len() as u64, ..rest };
            }
        }
        let journal =
            if has_journal { journal(&backend, elsewhere, &package, &wanted).await? } else { JournalPart::default() };
        if !part.bytes.is_empty() || !journal.entries.is_empty() || left == 0 {
            let mut headers = HeaderMap::new();
            headers.insert(NEXT_OFFSET, HeaderValue::from(part.next));
            if let Some(cursor) = journal.cursor.and_then(|cursor| HeaderValue::try_from(cursor).ok()) {
                headers.insert(NEXT_CURSOR, cursor);
            }
            let lines = merge(&timed_lines(&part.bytes, &part.times), &journal.entries, wanted.offset.is_some());
            if wanted.timestamps {
                headers.insert(TIMESTAMPS_HEADER, HeaderValue::from_static("true"));
                return Ok((headers, stamp(&lines)));
            }
            return Ok((headers, lines.iter().flat_map(|line| line.text).copied().collect()));
        }
        left -= 1;
        tokio::time::sleep(every).await;
    }
}

async fn read_on<D: Backend>(
    backend: &D,
    elsewhere: Option<NodeId>,
    package: &PackageName,
    window: LogWindow,
) -> Result<LogPart, ApiError> {
    match elsewhere {
        Some(node) => Ok(backend.log_of(node, package.clone(), window).await?),
        None => backend.own_log(package, window).await.map_err(|e| failed(&backend.log_file(package), &e)),
    }
}

/// Tells a rotation from a truncation, after which the newest copy is unrelated to the client's offset.
fn is_recent(part: &LogPart, now: WallMillis) -> bool {
    part.times.iter().filter_map(|stretch| stretch.time).any(|time| now.0.saturating_sub(time.0) < RECENT_MS)
}

/// The journal entries for a request. A journal that cannot be read must not hide the log file, so the first response notes the error.
async fn journal<D: Backend>(
    backend: &D,
    elsewhere: Option<NodeId>,
    package: &PackageName,
    wanted: &LogQuery,
) -> Result<JournalPart, ApiError> {
    let is_cursor = |text: &String| {
        text.len() <= CURSOR_MAX_BYTES && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"=;".contains(&byte))
    };
    if !wanted.cursor.iter().all(is_cursor) {
        return Err(ApiError::bad_request(format!("invalid cursor; pass the value of the header {NEXT_CURSOR}")));
    }
    let is_first = wanted.offset.is_none();
    let max_bytes = match wanted.tail {
        Some(tail) if is_first => tail.min(CHUNK_MAX_BYTES),
        _ => CHUNK_MAX_BYTES,
    };
    let window = JournalWindow { after: wanted.cursor.clone(), max_bytes };
    let read = backend.journal(elsewhere.unwrap_or_else(|| backend.local().node), package.clone(), window).await;
    Ok(read.unwrap_or_else(|why| {
        let note = format!("pkgctl: cannot read the journal: {why}; use `journalctl -u UNIT` on that node\n");
        JournalPart { entries: is_first.then_some(note).into_iter().collect(), cursor: None }
    }))
}

/// Resolves a node name; `None` if it names this node.
fn remote_node<D: Backend>(backend: &D, given: &str) -> Result<Option<NodeId>, ApiError> {
    let found =
        backend.read(|state| state.nodes.iter().find(|(_, node)| node.name.as_str() == given).map(|(id, _)| *id));
    let node = found.ok_or_else(|| Rejected::NoSuchNode { node: given.to_owned() })?;
    Ok((node != backend.local().node).then_some(node))
}

/// Reads part of a local log. If the log is shorter than the requested tail, the rest comes from the newest rotated
/// file. The part's times cover all of its bytes.
///
/// # Errors
/// The file cannot be read. A missing file counts as an empty log.
pub(crate) async fn read_log(path: &FilePath, window: LogWindow) -> std::io::Result<LogPart> {
    // The task keeps its permit when a client gives up, so a hung disk cannot fill the blocking pool.
    static READERS: Semaphore = Semaphore::const_new(8);
    let permit = READERS.acquire().await;
    let path = path.to_owned();
    let reader = tokio::spawn(async move {
        let _permit = permit;
        read_window(&path, window).await
    });
    reader.await?
}

async fn read_window(path: &FilePath, window: LogWindow) -> std::io::Result<LogPart> {
    if let Some(offset) = window.offset
        && (1..=u64::from(ROTATED_COPIES)).contains(&(offset / OFFSETS_PER_FILE))
    {
        return read_rotated(path, offset).await;
    }
    let Some(mut log) = open(path).await? else { return Ok(LogPart::default()) };
    let length = log.metadata().await?.len();
    if let Some(offset) = window.offset {
        // A file shorter than the offset was rotated, so read it from the start.
        let offset = if offset > length { 0 } else { offset };
        return read_from(&mut log, path, offset).await;
    }
    let tail = window.tail.unwrap_or(length);
    let mut part = end_of(&mut log, path, length, tail).await?;
    let copy_path = rotated_path(path, 1);
    let missing = tail.saturating_sub(length).min(CHUNK_MAX_BYTES.saturating_sub(length));
    if missing > 0
        && let Some(mut copy) = open(&copy_path).await?
    {
        let length = copy.metadata().await?.len();
        let before = end_of(&mut copy, &copy_path, length, missing).await?;
        part.bytes.splice(..0, before.bytes);
        part.times.splice(..0, before.times);
    }
    Ok(part)
}

/// Reads from a rotated file. An offset beyond its end returns no bytes, and the offset of the end.
async fn read_rotated(path: &FilePath, offset: u64) -> std::io::Result<LogPart> {
    let number = offset / OFFSETS_PER_FILE;
    let start = number * OFFSETS_PER_FILE;
    let path = rotated_path(path, number);
    let Some(mut copy) = open(&path).await? else {
        return Ok(LogPart { next: start, ..LogPart::default() });
    };
    let position = (offset - start).min(copy.metadata().await?.len());
    let part = read_from(&mut copy, &path, position).await?;
    Ok(LogPart { next: start + part.next, ..part })
}

/// Opens a log; `None` if it does not exist, as when the package has never run here.
async fn open(path: &FilePath) -> std::io::Result<Option<File>> {
    // A symlink at this path could expose any file, and a FIFO would block.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    match OpenOptions::new().read(true).custom_flags(flags).open(path).await {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// The path of a file rotated by `daemon::logs`.
fn rotated_path(path: &FilePath, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    name.into()
}

async fn read_from(file: &mut File, path: &FilePath, offset: u64) -> std::io::Result<LogPart> {
    let bytes = read_chunk(file, offset).await?;
    Ok(LogPart { next: offset + bytes.len() as u64, times: times_of(path, offset, &bytes).await, bytes })
}

/// Returns the last `tail` bytes. A partial first line is dropped unless it is the only line.
async fn end_of(file: &mut File, path: &FilePath, length: u64, tail: u64) -> std::io::Result<LogPart> {
    let offset = length.saturating_sub(tail);
    let mut bytes = read_chunk(file, offset).await?;
    let next = offset + bytes.len() as u64;
    let part = bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    if offset > 0 && part < bytes.len() {
        bytes.drain(..part);
    }
    Ok(LogPart { next, times: times_of(path, next - bytes.len() as u64, &bytes).await, bytes })
}

async fn read_chunk(file: &mut File, offset: u64) -> std::io::Result<Vec<u8>> {
    file.seek(SeekFrom::Start(offset)).await?;
    let mut bytes = Vec::new();
    file.take(CHUNK_MAX_BYTES).read_to_end(&mut bytes).await?;
    Ok(bytes)
}

fn failed(path: &FilePath, error: &std::io::Error) -> ApiError {
    let text = format!("cannot read the log {}: {error}", path.display());
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "log_unreadable", text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::reporting::log_times::Stretch;

    async fn end(path: &FilePath, tail: u64) -> (String, u64) {
        let part = read_log(path, LogWindow { offset: None, tail: Some(tail) }).await.unwrap();
        (String::from_utf8(part.bytes).unwrap(), part.next)
    }

    #[test]
    fn a_follower_gets_only_recent_lines_of_a_rotated_copy() {
        let now = WallMillis(2 * RECENT_MS);
        for (time, expected) in [(Some(now), true), (Some(WallMillis(RECENT_MS)), false), (None, false)] {
            let part = LogPart { next: 1, bytes: b"\n".to_vec(), times: vec![Stretch { length: 1, time }] };
            assert_eq!(is_recent(&part, now), expected, "{time:?}");
        }
        assert!(!is_recent(&LogPart::default(), now));
    }

    #[tokio::test]
    async fn rotated_files_have_their_own_offsets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p.log");
        std::fs::write(dir.path().join("p.log.2"), "zero\n").unwrap();
        let start = 2 * OFFSETS_PER_FILE;
        for (offset, text, next) in
            [(start + 1, "ero\n", start + 5), (start + 99, "", start + 5), (start - 1, "", OFFSETS_PER_FILE)]
        {
            let part = read_log(&path, LogWindow { offset: Some(offset), tail: None }).await.unwrap();
            assert_eq!((part.bytes.as_slice(), part.next), (text.as_bytes(), next));
        }
    }

    #[tokio::test]
    async fn tail_of_a_rotated_log_includes_the_newest_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p.log");
        assert_eq!(end(&path, 100).await, (String::new(), 0), "nothing has run here");
        std::fs::write(&path, "").unwrap();
        std::fs::write(dir.path().join("p.log.1"), "one\ntwo\nthree\n").unwrap();
        std::fs::write(dir.path().join("p.log.2"), "zero\n").unwrap();
        assert_eq!(end(&path, 100).await, ("one\ntwo\nthree\n".to_owned(), 0));
        assert_eq!(end(&path, 8).await, ("three\n".to_owned(), 0), "from a whole line on");
        assert_eq!(end(&path, 3).await, ("ee\n".to_owned(), 0), "of a long line what was asked for");
        std::fs::write(&path, "four\n").unwrap();
        assert_eq!(end(&path, 12).await, ("three\nfour\n".to_owned(), 5), "and goes on in the log itself");
        assert_eq!(end(&path, 5).await, ("four\n".to_owned(), 5));
        let on = read_log(&path, LogWindow { offset: Some(0), tail: None }).await.unwrap();
        assert_eq!((on.bytes.as_slice(), on.next), (&b"four\n"[..], 5), "an offset is one of the log itself");
    }
}
