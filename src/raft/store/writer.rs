//! Group commit: the writer batches queued operations, commits them with one sync and completes their callbacks.
//!
//! The first error fails the store permanently, and all queued and later operations fail with it. The writer runs as a
//! thread, or as a task in simulations, whose virtual time cannot account for threads.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_channel::{Receiver, Sender, TryRecvError};
use futures::FutureExt;
use openraft::AsyncRuntime;

use super::fault::Health;
use super::identity::StoreLock;
use super::tail::{Tail, TailFile};
use super::{Table, Write};

/// Maximum number of queued operations. Exceeding it indicates a hung disk and fails the store.
pub(crate) const QUEUE_MAX: usize = 65_536;
/// Maximum size of a group, excluding its last operation; see `sled::SEGMENT_BYTES`.
pub(crate) const GROUP_BYTES: usize = 128 << 10;
/// Deletions per step of a truncation.
pub(crate) const TRUNCATED_AT_ONCE: usize = 64;
/// The size charged to a group for one deletion of a truncation, which makes the engine rewrite a page.
const DELETE_COST_BYTES: usize = GROUP_BYTES / TRUNCATED_AT_ONCE;
/// Bytes of purged values that every group may delete; small, so that purging barely delays a commit. A larger group
/// deletes as much as it writes, so purging keeps pace with appends.
const PURGED_BYTES: usize = GROUP_BYTES / 8;

/// Called once with the outcome.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// How an operation updates the tail mark.
pub enum TailStep {
    /// Leaves the mark unchanged.
    Keep,
    /// Advances the mark once the operation is durable.
    Note(Tail),
    /// Advances and syncs the mark before the operation completes. Used for votes.
    Witness(Tail),
    /// Moves the mark back and syncs it before the operation starts. Used for truncation.
    Lower(Tail),
}

/// A queued write operation.
pub struct Op {
    /// A description for error messages.
    pub doing: &'static str,
    /// Applied atomically.
    pub writes: Vec<Write>,
    /// Whether the writes must be synced before the operation completes.
    pub durable: bool,
    pub tail: TailStep,
    /// The completion callback.
    pub done: Option<Done>,
}

/// A purged value that awaits deletion.
#[derive(Debug)]
pub struct Purged {
    pub key: Vec<u8>,
    /// The value's approximate size.
    pub bytes: usize,
}

enum Message {
    Op(Op),
    Purged(Vec<Purged>),
    Close(Done),
}

/// The queue to a writer.
#[derive(Clone)]
pub struct WriterQueue {
    messages: Sender<Message>,
    health: Health,
    progress: Arc<Progress>,
}

/// The total numbers of queued and of completed operations.
#[derive(Default)]
struct Progress {
    queued: AtomicU64,
    answered: AtomicU64,
}

impl WriterQueue {
    /// Queues an operation. Its callback is called even if the store fails later.
    ///
    /// # Errors
    /// When the store has failed or is closed. The callback is then not called.
    pub fn push(&self, op: Op) -> io::Result<()> {
        self.health.check()?;
        self.progress.queued.fetch_add(1, Ordering::Relaxed);
        self.send(Message::Op(op))
    }

    /// Whether anything can still be queued.
    ///
    /// # Errors
    /// When the store is closed.
    pub(crate) fn check_open(&self) -> io::Result<()> {
        if self.messages.is_closed() { Err(closed()) } else { Ok(()) }
    }

    /// The total numbers of queued and of completed operations.
    pub fn progress(&self) -> (u64, u64) {
        let answered = self.progress.answered.load(Ordering::Relaxed);
        (self.progress.queued.load(Ordering::Relaxed), answered)
    }

    /// Queues purged values for deletion. Some are deleted with each group, and the rest while the writer is idle.
    ///
    /// # Errors
    /// When the store has failed or is closed.
    pub fn purge(&self, purged: Vec<Purged>) -> io::Result<()> {
        self.health.check()?;
        self.send(Message::Purged(purged))
    }

    /// Closes the store after all queued operations. `done` is called when its files and lock are released.
    pub fn close(&self, done: Done) {
        if let Err(e) = self.messages.try_send(Message::Close(done))
            && let Message::Close(done) = e.into_inner()
        {
            done(Ok(()));
        }
    }

    fn send(&self, message: Message) -> io::Result<()> {
        if self.messages.len() >= QUEUE_MAX {
            let waiting = format!("{QUEUE_MAX} writes are waiting: the disk is unresponsive");
            return Err(self.health.fail("queueing a write", &io::Error::other(waiting)).into());
        }
        self.messages.try_send(message).map_err(|_| closed())
    }
}

fn closed() -> io::Error {
    io::Error::other("the store is closed")
}

/// The writer of one store.
pub struct Writer<T> {
    table: T,
    tail: TailFile,
    messages: Receiver<Message>,
    health: Health,
    progress: Arc<Progress>,
    purged: VecDeque<Purged>,
    /// A dequeued message that could not join the previous group.
    held: Option<Message>,
    _lock: StoreLock,
}

enum Next {
    Message(Message),
    Purge,
    Wait,
    End,
}

impl<T: Table> Writer<T> {
    /// A writer and its queue.
    pub fn new(table: T, tail: TailFile, health: Health, lock: StoreLock) -> (Self, WriterQueue) {
        // A bounded channel would preallocate its full capacity of 9 MB.
        let (sender, messages) = async_channel::unbounded();
        let progress = Arc::<Progress>::default();
        let queue = WriterQueue { messages: sender, health: health.clone(), progress: progress.clone() };
        (Self { table, tail, messages, health, progress, purged: VecDeque::new(), held: None, _lock: lock }, queue)
    }

    /// Runs the writer on its own thread until it is closed.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn spawn_thread(self) -> io::Result<()> {
        let run = move || {
            let mut writer = self;
            loop {
                let message = match writer.next() {
                    Next::Message(message) => message,
                    Next::Purge => {
                        writer.purge();
                        continue;
                    }
                    Next::Wait => match writer.messages.recv_blocking() {
                        Ok(message) => message,
                        Err(_) => return,
                    },
                    Next::End => return,
                };
                let Some(on) = writer.take(message) else { return };
                writer = on;
            }
        };
        std::thread::Builder::new().name("pkgctl-log".into()).spawn(run).map(drop)
    }

    /// Runs the writer as a task, with a simulated `latency` per commit.
    pub(crate) fn spawn_task<Rt: AsyncRuntime>(self, latency: Duration) {
        let run = async move {
            let mut writer = self;
            loop {
                let message = match writer.next() {
                    Next::Message(message) => message,
                    Next::Purge => {
                        writer.purge();
                        continue;
                    }
                    Next::Wait => match writer.messages.recv().await {
                        Ok(message) => message,
                        Err(_) => return,
                    },
                    Next::End => return,
                };
                // Operations that arrive meanwhile join the group. A crash here loses only unacknowledged operations.
                Rt::sleep(latency).await;
                let Some(on) = writer.take(message) else { return };
                writer = on;
            }
        };
        drop(Rt::spawn(run.boxed()));
    }

    fn next(&mut self) -> Next {
        if let Some(held) = self.held.take() {
            return Next::Message(held);
        }
        match self.messages.try_recv() {
            Ok(message) => Next::Message(message),
            Err(TryRecvError::Closed) => Next::End,
            Err(TryRecvError::Empty) if self.purged.is_empty() => Next::Wait,
            Err(TryRecvError::Empty) => Next::Purge,
        }
    }

    /// Handles a message. Returns `None` if it closed the writer.
    fn take(mut self, message: Message) -> Option<Self> {
        match message {
            Message::Op(op) => self.commit_group(op),
            Message::Purged(some) => self.purged.extend(some),
            Message::Close(done) => {
                self.messages.close();
                // Release the lock last.
                let Self { table, tail, _lock: lock, .. } = self;
                drop((table, tail));
                drop(lock);
                done(Ok(()));
                return None;
            }
        }
        Some(self)
    }

    /// Dequeues the deletions for about `bytes` of purged values.
    fn deletions(&mut self, mut bytes: usize) -> Vec<Write> {
        let mut deletions = Vec::new();
        while bytes > 0
            && let Some(next) = self.purged.pop_front()
        {
            bytes = bytes.saturating_sub(next.bytes);
            deletions.push(Write::Delete(next.key));
        }
        deletions
    }

    fn purge(&mut self) {
        let deletions = self.deletions(PURGED_BYTES);
        if self.health.check().is_ok()
            // No caller waits for these, but the pages that the engine rewrites must not accumulate unsynced.
            && let Err(e) = self.table.commit(&deletions, true)
        {
            self.health.fail("removing purged entries", &e);
        }
    }

    /// Commits `first` with as many following operations as fit, and completes them all.
    fn commit_group(&mut self, first: Op) {
        let mut group = vec![first];
        let mut bytes = size(&group[0]);
        while bytes < GROUP_BYTES && self.held.is_none() {
            match self.messages.try_recv() {
                Ok(Message::Op(op)) if !matches!(op.tail, TailStep::Lower(_)) => {
                    bytes += size(&op);
                    group.push(op);
                }
                Ok(Message::Purged(some)) => self.purged.extend(some),
                Ok(other @ (Message::Op(_) | Message::Close(_))) => self.held = Some(other),
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        let outcome = self.health.check().and_then(|()| {
            let doing = group[0].doing;
            self.write_group(&mut group, bytes).map_err(|e| self.health.fail(doing, &e))
        });
        for op in group {
            self.progress.answered.fetch_add(1, Ordering::Relaxed);
            if let Some(done) = op.done {
                done(outcome.clone().map_err(io::Error::from));
            }
        }
    }

    fn write_group(&mut self, group: &mut [Op], bytes: usize) -> io::Result<()> {
        if let TailStep::Lower(tail) = &group[0].tail {
            self.tail.note(*tail)?;
            self.tail.sync()?;
        }
        let durable = group.iter().any(|op| op.durable);
        let mut writes: Vec<Write> = group.iter_mut().flat_map(|op| std::mem::take(&mut op.writes)).collect();
        if durable {
            writes.extend(self.deletions(bytes.max(PURGED_BYTES)));
        }
        self.table.commit(&writes, durable)?;
        let newest = group.iter().rev().find_map(|op| match op.tail {
            TailStep::Note(tail) | TailStep::Witness(tail) | TailStep::Lower(tail) => Some(tail),
            TailStep::Keep => None,
        });
        if let Some(tail) = newest {
            self.tail.note(tail)?;
        }
        if group.iter().any(|op| matches!(op.tail, TailStep::Witness(_))) {
            self.tail.sync()?;
        }
        Ok(())
    }
}

fn size(op: &Op) -> usize {
    let cost = |write: &Write| match write {
        Write::Put(..) => write.bytes(),
        Write::Delete(_) => DELETE_COST_BYTES,
    };
    op.writes.iter().map(cost).sum()
}

#[cfg(test)]
mod tests;
