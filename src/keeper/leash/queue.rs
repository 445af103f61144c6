//! The bounded queue between the copier's reader and writer threads. It drops output if the disk stalls.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Capacity in bytes.
const BYTES_MAX: usize = 8 << 20;
/// If a full queue makes no progress for this long, new jobs are dropped without waiting until it does.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub enum WriterJob {
    /// Append to a log.
    Bytes {
        log: Arc<Path>,
        /// The number of bytes dropped before these.
        lost: u64,
        bytes: Vec<u8>,
    },
    /// A program's pipe has closed, so its log can be closed.
    Ended { log: Arc<Path> },
}

#[derive(Debug)]
pub struct Queue {
    inner: Mutex<Waiting>,
    /// Signalled when a job is added or the queue is closed.
    work: Condvar,
    room: Condvar,
    bytes_max: usize,
    patience: Duration,
}

#[derive(Debug, Default)]
struct Waiting {
    words: VecDeque<WriterJob>,
    bytes: usize,
    /// The number of jobs dequeued so far.
    taken: u64,
    /// The value of `taken` when the writer was found to be stalled.
    stuck_at: Option<u64>,
    is_closed: bool,
}

impl Default for Queue {
    fn default() -> Self {
        Self::with(BYTES_MAX, PATIENCE)
    }
}

impl Queue {
    fn with(bytes_max: usize, patience: Duration) -> Self {
        let (inner, work, room) = (Mutex::default(), Condvar::new(), Condvar::new());
        Self { inner, work, room, bytes_max, patience }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a job. Returns false if it was dropped because the writer is stalled.
    pub fn offer(&self, word: WriterJob) -> bool {
        let mut waiting = self.waiting();
        while waiting.bytes >= self.bytes_max {
            let taken = waiting.taken;
            if waiting.stuck_at == Some(taken) {
                return false;
            }
            let waited = self.room.wait_timeout(waiting, self.patience).unwrap_or_else(PoisonError::into_inner);
            waiting = waited.0;
            if waited.1.timed_out() && waiting.taken == taken {
                waiting.stuck_at = Some(taken);
            }
        }
        waiting.bytes += word.bytes();
        waiting.words.push_back(word);
        self.work.notify_one();
        true
    }

    /// Waits for the next job. Returns `None` once the queue is closed and empty.
    pub fn next(&self) -> Option<WriterJob> {
        let mut waiting = self.waiting();
        loop {
            if let Some(word) = waiting.words.pop_front() {
                waiting.bytes -= word.bytes();
                waiting.taken += 1;
                self.room.notify_one();
                return Some(word);
            }
            if waiting.is_closed {
                return None;
            }
            waiting = self.work.wait(waiting).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Marks the end of input.
    pub fn close(&self) {
        self.waiting().is_closed = true;
        self.work.notify_one();
    }
}

impl WriterJob {
    fn bytes(&self) -> usize {
        match self {
            WriterJob::Bytes { bytes, .. } => bytes.len(),
            WriterJob::Ended { .. } => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn word(bytes: usize) -> WriterJob {
        WriterJob::Bytes { log: Path::new("/p.log").into(), lost: 0, bytes: vec![0; bytes] }
    }

    #[test]
    fn nobody_waits_for_a_disk_that_does_not_answer_until_it_does() {
        let queue = Queue::with(10, Duration::from_millis(5));
        assert!(queue.offer(word(9)) && queue.offer(word(9)), "the limit is looked at before");
        assert!(!queue.offer(word(1)), "nothing was taken for so long");
        assert!(!queue.offer(word(1)));
        assert_eq!(queue.next(), Some(word(9)));
        assert!(queue.offer(word(1)));
        queue.close();
        assert_eq!([queue.next(), queue.next(), queue.next()], [Some(word(9)), Some(word(1)), None]);
    }

    #[test]
    fn whoever_finds_no_room_goes_on_as_soon_as_there_is() {
        let queue = Queue::with(10, Duration::from_secs(3600));
        assert!(queue.offer(word(10)));
        std::thread::scope(|scope| {
            let added = scope.spawn(|| queue.offer(word(2)));
            assert_eq!(queue.next(), Some(word(10)));
            assert_eq!(queue.next(), Some(word(2)));
            assert!(added.join().unwrap());
        });
    }
}
