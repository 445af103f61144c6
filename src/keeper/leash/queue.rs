//! The bounded queue between the copier's reader and writer threads. It drops output if the disk stalls.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::engine::WallMillis;

/// Capacity in bytes.
const BYTES_MAX: usize = 8 << 20;
/// If a full queue makes no progress for this long, new jobs are dropped without waiting until it does.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub enum WriterJob {
    /// Append to a log.
    Bytes {
        log: Arc<Path>,
        /// The number of bytes dropped before these.
        lost: u64,
        bytes: Vec<u8>,
        /// When the bytes left the pipe.
        time: WallMillis,
    },
    /// A program's pipe has closed, so its log can be closed.
    Ended { log: Arc<Path> },
}

#[derive(Debug)]
pub(crate) struct Queue {
    inner: Mutex<Waiting>,
    /// Signalled when a job is added or the queue is closed.
    work: Condvar,
    not_full: Condvar,
    bytes_max: usize,
    stall_timeout: Duration,
}

#[derive(Debug, Default)]
struct Waiting {
    jobs: VecDeque<WriterJob>,
    bytes: usize,
    /// The number of jobs dequeued so far.
    dequeued: u64,
    /// The value of `dequeued` when the writer was found to be stalled.
    stuck_at: Option<u64>,
    is_closed: bool,
}

impl Default for Queue {
    fn default() -> Self {
        Self::with(BYTES_MAX, STALL_TIMEOUT)
    }
}

impl Queue {
    fn with(bytes_max: usize, stall_timeout: Duration) -> Self {
        Self { inner: Mutex::default(), work: Condvar::new(), not_full: Condvar::new(), bytes_max, stall_timeout }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a job. Returns false if it was dropped because the writer is stalled.
    pub(crate) fn offer(&self, job: WriterJob) -> bool {
        let mut waiting = self.waiting();
        while waiting.bytes >= self.bytes_max {
            let dequeued = waiting.dequeued;
            if waiting.stuck_at == Some(dequeued) {
                return false;
            }
            let waited =
                self.not_full.wait_timeout(waiting, self.stall_timeout).unwrap_or_else(PoisonError::into_inner);
            waiting = waited.0;
            if waited.1.timed_out() && waiting.dequeued == dequeued {
                waiting.stuck_at = Some(dequeued);
            }
        }
        waiting.bytes += job.bytes();
        waiting.jobs.push_back(job);
        self.work.notify_one();
        true
    }

    /// Waits for the next job. Returns `None` once the queue is closed and empty.
    pub fn next(&self) -> Option<WriterJob> {
        let mut waiting = self.waiting();
        loop {
            if let Some(job) = waiting.jobs.pop_front() {
                waiting.bytes -= job.bytes();
                waiting.dequeued += 1;
                self.not_full.notify_one();
                return Some(job);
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

    fn job(bytes: usize) -> WriterJob {
        WriterJob::Bytes { log: Path::new("/p.log").into(), lost: 0, bytes: vec![0; bytes], time: WallMillis(0) }
    }

    #[test]
    fn jobs_are_dropped_while_the_writer_is_stalled() {
        let queue = Queue::with(10, Duration::from_millis(5));
        assert!(queue.offer(job(9)) && queue.offer(job(9)), "the limit is looked at before");
        assert!(!queue.offer(job(1)), "nothing was taken for so long");
        assert!(!queue.offer(job(1)));
        assert_eq!(queue.next(), Some(job(9)));
        assert!(queue.offer(job(1)));
        queue.close();
        assert_eq!([queue.next(), queue.next(), queue.next()], [Some(job(9)), Some(job(1)), None]);
    }

    #[test]
    fn a_blocked_producer_resumes_when_there_is_capacity() {
        let queue = Queue::with(10, Duration::from_secs(3600));
        assert!(queue.offer(job(10)));
        std::thread::scope(|scope| {
            let added = scope.spawn(|| queue.offer(job(2)));
            assert_eq!(queue.next(), Some(job(10)));
            assert_eq!(queue.next(), Some(job(2)));
            assert!(added.join().unwrap());
        });
    }
}
