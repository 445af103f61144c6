//! A worker thread that runs blocking jobs in order and signals their results through an eventfd. It keeps a hung disk
//! or a slow exec from delaying renewals.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Builder;

use nix::sys::eventfd::{EfdFlags, EventFd};

type Job<S, D> = Box<dyn FnOnce(&mut S) -> Option<D> + Send>;

/// The handle of a worker with state `S` and results `D`. The thread lives as long as the process, so its children do
/// too.
pub(crate) struct Jobs<S, D> {
    orders: Sender<Job<S, D>>,
    done: Receiver<D>,
    wakeup: Arc<EventFd>,
}

impl<S: Send + 'static, D: Send + 'static> Jobs<S, D> {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread or its eventfd cannot be created.
    pub fn start(name: &str, mut state: S) -> io::Result<Self> {
        let (orders, to_do) = channel::<Job<S, D>>();
        let (sender, done) = channel();
        let wakeup = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let worker_wakeup = Arc::clone(&wakeup);
        Builder::new().name(name.into()).spawn(move || {
            for job in to_do {
                if let Some(outcome) = job(&mut state) {
                    // Fails only while the process is exiting.
                    let _ = sender.send(outcome);
                    // A full counter is readable anyway.
                    let _ = worker_wakeup.write(1);
                }
            }
        })?;
        Ok(Self { orders, done, wakeup })
    }

    /// Queues a job. [`Self::next_done`] returns its result, if it has one.
    pub fn send(&self, job: impl FnOnce(&mut S) -> Option<D> + Send + 'static) {
        // The thread runs until `self` is dropped.
        let _ = self.orders.send(Box::new(job));
    }

    /// The next result. Call this until it returns `None`.
    pub(crate) fn next_done(&self) -> Option<D> {
        self.done.try_recv().ok().or_else(|| {
            // Reset the eventfd before the final check, so that no wakeup is lost.
            let _ = self.wakeup.read();
            self.done.try_recv().ok()
        })
    }
}

impl<S, D> AsFd for Jobs<S, D> {
    /// Readable when a result is available.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wakeup.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    use super::*;

    #[test]
    fn jobs_run_in_order_without_blocking_the_sender() {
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
