//! Opens a store, reading and verifying all its contents. A store that has lost acknowledged data is refused.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::Table;
use super::disk::Disk;
use super::fault::Health;
use super::identity::{IDENTITY_FILE, Identity, STORE_DIR, StoreLock};
use super::key::{self, KeyMeaning};
use super::level::{self, UnsupportedLevel};
use super::log::{Held, LogStore};
use super::snapshot::{Snapshot, SnapshotFiles};
use super::tail::{Tail, TailFile};
use super::writer::{Purged, Writer};
use crate::engine::base::codec;
use crate::raft::record::{LogMark, LogRecord, Vote};

const REJOIN: &str = "Any other voters still hold every committed write. Do not reuse this node's ID with an empty \
     store. To rejoin as a new node, stop the agent and keeper here, move the state directory away, run `pkgctl \
     cluster remove` for this node on another member, then start pkgctl here and run `pkgctl cluster join` with a \
     token from that member. If this was the only member, restore the directory from a backup";

/// A failure to open a store. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An I/O error.
    #[error("{}: {doing} failed: {why}. Nothing was changed; fix the problem and start the agent again", .path.display())]
    Io {
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
        why: String,
    },
    /// Another process holds the lock.
    #[error("{} is locked: another pkgctl agent is using this state directory; stop it first", .path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// This node is not in a cluster.
    #[error(
        "{} contains no node state: {IDENTITY_FILE} is missing. Run `pkgctl cluster init` for a new cluster or \
         `pkgctl cluster join` for an existing one", .dir.display()
    )]
    NoNode {
        /// The state directory.
        dir: PathBuf,
    },
    /// The directory already belongs to a node.
    #[error("{} exists: the state directory already belongs to a node; rename the directory to create a new node", .path.display())]
    Exists {
        /// The existing file or directory.
        path: PathBuf,
    },
    /// `node.json` exists, but the store is missing.
    #[error("{}: {IDENTITY_FILE} exists but the node's store is missing: {what}. {REJOIN}", .dir.display())]
    Lost {
        /// The state directory.
        dir: PathBuf,
        /// What is missing.
        what: String,
    },
    /// The store is corrupt or inconsistent.
    #[error("the store in {} is damaged: {what}. {REJOIN}", .dir.display())]
    Damaged {
        /// The state directory.
        dir: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The store was created with a different storage engine.
    #[error(
        "the store in {} was created with the storage engine {made_by}, but this program was built with {this}. \
         Nothing was changed; install the build that created it", .dir.display()
    )]
    Engine {
        /// The state directory.
        dir: PathBuf,
        /// The store's engine.
        made_by: String,
        /// This build's engine.
        this: &'static str,
    },
    /// The store is intact, but this binary has been downgraded.
    #[error(
        "the store in {} was written by a later release: {cause}. Nothing was changed; install the release that the \
         other members run, or that this node ran before", .dir.display()
    )]
    Newer {
        /// The state directory.
        dir: PathBuf,
        cause: UnsupportedLevel,
    },
}

impl OpenError {
    /// Wraps an I/O error.
    pub fn io(path: &Path, doing: &'static str, error: &io::Error) -> Self {
        Self::Io { path: path.into(), doing, why: error.to_string() }
    }
}

/// An open store.
pub struct OpenStore<T> {
    pub identity: Identity,
    /// Log, vote, marks.
    pub log: LogStore,
    /// Must be run for anything to be written.
    pub writer: Writer<T>,
    pub snapshots: SnapshotFiles,
    pub newest: Option<Snapshot>,
    pub health: Health,
}

/// Opens and verifies the store of the node that `node.json` names.
///
/// # Errors
/// When the store is missing, damaged or locked, or belongs to another node or a later release.
pub fn open<T: Table>(dir: &Path, disk: Arc<dyn Disk>) -> Result<OpenStore<T>, OpenError> {
    if !dir.is_dir() {
        return Err(OpenError::NoNode { dir: dir.into() });
    }
    let lock = StoreLock::take(dir)?;
    let identity = Identity::read::<T>(dir)?.ok_or_else(|| OpenError::NoNode { dir: dir.into() })?;
    let store = dir.join(STORE_DIR);
    let health = Health::new(dir);
    let because = |part: &'static str| move |e: io::Error| explain(dir, part, &e);
    if !store.is_dir() {
        return Err(OpenError::Lost { dir: dir.into(), what: format!("{} is missing", store.display()) });
    }
    let (snapshots, newest) =
        SnapshotFiles::open(&store, disk.clone(), health.clone()).map_err(because("the snapshots"))?;
    let (tail_file, tail) = TailFile::open(&store, disk.clone()).map_err(because("the end-of-log marker"))?;
    let table = T::open(&store, disk).map_err(because("the log"))?;

    let covered = newest.as_ref().and_then(|snapshot| snapshot.head.last);
    let mut gathered = RawContents::default();
    table.scan(&mut |key, value| gathered.take(key, value)).map_err(because("the log"))?;
    let mut loaded = gathered.verify(identity, covered, tail).map_err(|refusal| match refusal {
        Refusal::Damaged(what) => OpenError::Damaged { dir: dir.into(), what },
        Refusal::Newer(cause) => OpenError::Newer { dir: dir.into(), cause },
    })?;

    let (writer, queue) = Writer::new(table, tail_file, health.clone(), lock);
    queue
        .purge(std::mem::take(&mut loaded.leftovers))
        .map_err(|e| OpenError::io(dir, "clearing purged entries", &e))?;
    let log = LogStore::new(loaded, queue, health.clone());
    Ok(OpenStore { identity, log, writer, snapshots, newest, health })
}

fn explain(dir: &Path, part: &'static str, error: &io::Error) -> OpenError {
    if let Some(cause) = UnsupportedLevel::of(error) {
        return OpenError::Newer { dir: dir.into(), cause };
    }
    match error.kind() {
        io::ErrorKind::NotFound => OpenError::Lost { dir: dir.into(), what: format!("{part}: {error}") },
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            OpenError::Damaged { dir: dir.into(), what: format!("{part}: {error}") }
        }
        // Engines report some corruption without an error kind. Only a real I/O failure has an OS error number.
        _ if error.raw_os_error().is_none() => OpenError::Damaged { dir: dir.into(), what: format!("{part}: {error}") },
        _ => OpenError::io(dir, "reading the store", error),
    }
}

/// The verified contents of a table.
pub struct Loaded {
    /// The log after the purge mark, without gaps.
    pub entries: Vec<Held>,
    pub vote: Option<Vote>,
    /// The commit mark.
    pub committed: Option<LogMark>,
    /// The purge mark.
    pub purged: Option<LogMark>,
    /// Values of entries at or below the purge mark whose deletion was not finished.
    pub leftovers: Vec<Purged>,
}

/// Why the contents of a table are refused.
enum Refusal {
    Damaged(String),
    Newer(UnsupportedLevel),
}

impl From<String> for Refusal {
    fn from(what: String) -> Self {
        Self::Damaged(what)
    }
}

/// The raw, unverified contents of a table.
#[derive(Default)]
struct RawContents {
    about: Option<Vec<u8>>,
    vote: Option<Vec<u8>>,
    committed: Option<Vec<u8>>,
    purged: Option<Vec<u8>>,
    /// Parts of entries, each with its number.
    entries: BTreeMap<u64, Vec<(u16, Vec<u8>)>>,
    unknown: Option<String>,
}

impl RawContents {
    fn take(&mut self, key: &[u8], value: &[u8]) {
        match key::place(key) {
            Some(KeyMeaning::About) => self.about = Some(value.to_vec()),
            Some(KeyMeaning::Vote) => self.vote = Some(value.to_vec()),
            Some(KeyMeaning::Committed) => self.committed = Some(value.to_vec()),
            Some(KeyMeaning::Purged) => self.purged = Some(value.to_vec()),
            Some(KeyMeaning::Entry { index, part }) => {
                self.entries.entry(index).or_default().push((part, value.to_vec()))
            }
            None => self.unknown = Some(String::from_utf8_lossy(key).into_owned()),
        }
    }

    fn verify(mut self, identity: Identity, covered: Option<LogMark>, tail: Tail) -> Result<Loaded, Refusal> {
        if let Some(key) = self.unknown {
            return Err(format!("it holds an unknown key {key:?}").into());
        }
        let about: Option<Identity> = unseal("the store's metadata", self.about.as_deref())?;
        match about {
            None => return Err("its metadata is missing".to_owned().into()),
            Some(about) if about != identity => {
                return Err(format!(
                    "it was created for node {} of cluster {}, but {IDENTITY_FILE} names node {} of cluster {}",
                    about.node, about.cluster, identity.node, identity.cluster
                )
                .into());
            }
            Some(_) => {}
        }
        let vote: Option<Vote> = unseal("the vote", self.vote.as_deref())?;
        let committed: Option<LogMark> = unseal("the commit mark", self.committed.as_deref())?;
        let purged: Option<LogMark> = unseal("the purge mark", self.purged.as_deref())?;
        let first = purged.map_or(0, |mark| mark.index + 1);
        let kept = self.entries.split_off(&first);
        let leftover =
            |index, (part, bytes): (u16, Vec<u8>)| Purged { key: key::entry(index, part), bytes: bytes.len() };
        let half_deleted = self.entries.into_iter();
        let leftovers =
            half_deleted.flat_map(|(index, parts)| parts.into_iter().map(move |part| leftover(index, part)));
        let leftovers = leftovers.collect();
        let entries = decode_entries(purged, kept)?;
        let last = entries.last().map(|held| held.record.mark).or(purged);
        check_consistency(vote, committed, purged, last, covered)?;
        check_tail_mark(tail, vote, last, &entries, covered)?;
        Ok(Loaded { entries, vote, committed, purged, leftovers })
    }
}

fn unseal<V: DeserializeOwned>(what: &str, bytes: Option<&[u8]>) -> Result<Option<V>, String> {
    bytes.map(codec::open).transpose().map_err(|e| format!("{what}: {e}"))
}

/// Reassembles entries from their parts and checks that they are consecutive.
fn decode_entries(purged: Option<LogMark>, kept: BTreeMap<u64, Vec<(u16, Vec<u8>)>>) -> Result<Vec<Held>, Refusal> {
    let mut entries: Vec<Held> = Vec::with_capacity(kept.len());
    let mut before = purged;
    for (index, parts) in kept {
        let expected = before.map_or(0, |mark| mark.index + 1);
        if index != expected {
            return Err(format!("entries {expected} to {} are missing from its log", index - 1).into());
        }
        let count = parts.len();
        if parts.iter().map(|(part, _)| usize::from(*part)).ne(0..count) {
            return Err(format!("entry {index} is incomplete").into());
        }
        let bytes: Vec<u8> = parts.into_iter().flat_map(|(_, bytes)| bytes).collect();
        let record: LogRecord = codec::open(&bytes).map_err(|e| format!("entry {index}: {e}"))?;
        if record.mark.index != index {
            return Err(format!("entry {index} is labelled as entry {}", record.mark).into());
        }
        if before.is_some_and(|mark| record.mark.term < mark.term) {
            return Err(format!("entry {index} has a lower term than the previous entry").into());
        }
        // The entries after such a one may not decode, and must not be reported as damage.
        level::check_entry(&record).map_err(Refusal::Newer)?;
        before = Some(record.mark);
        let parts = u16::try_from(count).map_err(|_| format!("entry {index} has too many parts"))?;
        let before = entries.last().map_or(0, |held| held.upto_bytes);
        entries.push(Held::new(record, parts, bytes.len(), before));
    }
    Ok(entries)
}

/// Checks that vote, marks, log and snapshot fit together.
fn check_consistency(
    vote: Option<Vote>,
    committed: Option<LogMark>,
    purged: Option<LogMark>,
    last: Option<LogMark>,
    covered: Option<LogMark>,
) -> Result<(), String> {
    let voted = vote.map_or(0, |vote| vote.term);
    let written = last.map_or(0, |mark| mark.term);
    if voted < written {
        return Err(format!("its vote is for term {voted}, but its log was written up to term {written}"));
    }
    if let Some(purged) = purged
        && covered.is_none_or(|covered| covered.index < purged.index)
    {
        return Err(format!("its log begins after entry {purged}, and no snapshot covers the earlier entries"));
    }
    let reach = last.max(covered).map(|mark| mark.index).max(covered.map(|mark| mark.index));
    if let Some(committed) = committed
        && reach < Some(committed.index)
    {
        return Err(format!("committed entry {committed} is missing"));
    }
    Ok(())
}

/// Checks the table against the tail mark, because engines recover from damage by dropping the latest writes.
fn check_tail_mark(
    tail: Tail,
    vote: Option<Vote>,
    last: Option<LogMark>,
    entries: &[Held],
    covered: Option<LogMark>,
) -> Result<(), String> {
    if let Some(seen) = tail.vote {
        let kept = vote.is_some_and(|vote| {
            let rank = |vote: Vote| (vote.term, vote.committed);
            rank(vote) >= rank(seen) && (vote.term > seen.term || vote.node == seen.node || vote.committed)
        });
        if !kept {
            return Err(format!("a vote that this node cast ({seen}) is missing"));
        }
    }
    let Some(seen) = tail.last else { return Ok(()) };
    if covered.is_some_and(|covered| covered.index >= seen.index) {
        return Ok(());
    }
    if last.is_none_or(|last| last.index < seen.index) {
        let last = last.map_or("none".to_owned(), |mark| mark.to_string());
        return Err(format!("log entries are missing: the last entry was {seen} and is now {last}"));
    }
    let there = entries.iter().rev().find(|held| held.record.mark.index == seen.index);
    if there.is_some_and(|held| held.record.mark != seen) {
        return Err(format!("entry {seen} has been replaced by a different entry"));
    }
    Ok(())
}
