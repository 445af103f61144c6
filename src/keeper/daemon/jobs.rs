//! What may wait for a disk or for another process, done on a thread of its own, in order. The loop hands a job over and
//! hears by a descriptor what came of it: neither a log on a disk that hangs nor a program that is being loaded keeps a
//! renewal waiting.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Builder;

use nix::sys::eventfd::{EfdFlags, EventFd};

type Job<S, D> = Box<dyn FnOnce(&mut S) -> Option<D> + Send>;

/// A thread with what it works on, `S`, as the loop sees it. It lives as long as the process, and so does what it starts.
pub struct Jobs<S, D> {
    orders: Sender<Job<S, D>>,
    done: Receiver<D>,
    bell: Arc<EventFd>,
}

impl<S: Send + 'static, D: Send + 'static> Jobs<S, D> {
    /// Starts the thread.
    ///
    /// # Errors
    /// No thread or descriptor can be had.
    pub fn start(name: &str, mut state: S) -> io::Result<Self> {
        let (orders, to_do) = channel::<Job<S, D>>();
        let (say, done) = channel();
        let bell = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let ring = Arc::clone(&bell);
        Builder::new().name(name.into()).spawn(move || {
            for job in to_do {
                if let Some(outcome) = job(&mut state) {
                    // The loop ends first, and then the process.
                    let _ = say.send(outcome);
                    // A full counter is readable anyway.
                    let _ = ring.write(1);
                }
            }
        })?;
        Ok(Self { orders, done, bell })
    }

    /// Hands a job over; what it answers comes back.
    pub fn send(&self, job: impl FnOnce(&mut S) -> Option<D> + Send + 'static) {
        // The thread ends with this value.
        let _ = self.orders.send(Box::new(job));
    }

    /// What came of a job, if there is something new. To be asked until there is nothing.
    pub fn next_done(&self) -> Option<D> {
        self.done.try_recv().ok().or_else(|| {
            // Cleared before the last look, so that what comes meanwhile rings again.
            let _ = self.bell.read();
            self.done.try_recv().ok()
        })
    }
}

impl<S, D> AsFd for Jobs<S, D> {
    /// Readable when something came of a job.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    use super::*;

    #[test]
    fn jobs_are_done_in_order_and_the_one_who_sent_them_waits_for_none() {
        let jobs = Jobs::start("jobs", Vec::new()).unwrap();
        let (go, gate) = channel::<()>();
        jobs.send(move |done: &mut Vec<u32>| {
            gate.recv().unwrap();
            done.push(1);
            None
        });
        jobs.send(|done| {
            done.push(2);
            Some(done.clone())
        });
        assert_eq!(jobs.next_done(), None);
        go.send(()).unwrap();
        let mut watched = [PollFd::new(jobs.as_fd(), PollFlags::POLLIN)];
        assert_eq!(poll(&mut watched, PollTimeout::NONE), Ok(1));
        assert_eq!(jobs.next_done(), Some(vec![1, 2]));
        assert_eq!(jobs.next_done(), None);
        assert_eq!(poll(&mut watched, PollTimeout::ZERO), Ok(0));
    }
}
