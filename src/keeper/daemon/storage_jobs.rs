//! The loop's interface to storage. All work runs on a worker thread, because every operation begins by writing a
//! record and spawning a helper.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

use super::jobs::Jobs;
use super::storages::{StorageOutcome, Storages, StoragesState};
use crate::engine::BootTime;
use crate::keeper::core::StorageEvent;
use crate::keeper::storage::mounted::Losses;
use crate::keeper::storage::{Act, Task};
use crate::keeper_protocol::Place;

/// How long to wait for the worker's state. It has no other jobs at this point, but its disk may hang.
const ANSWER_WITHIN: Duration = Duration::from_millis(150);

/// The handle of the storage thread.
pub(crate) struct StorageJobs {
    jobs: Jobs<Storages, Vec<StorageUpdate>>,
    updates: VecDeque<StorageUpdate>,
    /// The pidfds of running helpers, which the loop polls.
    processes: BTreeMap<u64, OwnedFd>,
    /// The current deadline for starts, which may have moved since one was prepared.
    armed: Option<BootTime>,
    /// Reports mounts that have been removed or changed.
    losses: Losses,
    /// Whether the worker has helpers or monitored LUNs, and so needs deadline updates.
    is_busy: Arc<AtomicBool>,
}

/// A message from the storage thread.
#[derive(Debug)]
pub(crate) enum StorageUpdate {
    /// A helper is ready. The loop adds it to the poll set and then calls [`StorageJobs::begin`].
    Prepared {
        number: u64,
        /// The helper's pidfd.
        process: OwnedFd,
    },
    /// An operation has finished or could not be started.
    Finished(StorageOutcome),
}

impl StorageJobs {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread or its eventfd cannot be created.
    pub fn start(storages: Storages, losses: Losses) -> io::Result<Self> {
        let is_busy = Arc::new(AtomicBool::new(storages.is_busy()));
        let jobs = Jobs::start("pkgctl-storages", storages)?;
        Ok(Self { jobs, updates: VecDeque::new(), processes: BTreeMap::new(), armed: None, losses, is_busy })
    }

    /// The upgrade state, or `None` while an operation is in progress.
    pub fn state(&self) -> Option<StoragesState> {
        if !self.updates.is_empty() {
            return None;
        }
        let (sender, receiver) = channel();
        self.jobs.send(move |storages| {
            // The receiver may have timed out.
            let _ = sender.send(storages.state());
            None
        });
        receiver.recv_timeout(ANSWER_WITHIN).ok()?
    }

    fn send(&self, act: impl FnOnce(&mut Storages) -> Vec<StorageUpdate> + Send + 'static) {
        let is_busy = Arc::clone(&self.is_busy);
        self.jobs.send(move |storages| {
            let updates = act(storages);
            is_busy.store(storages.is_busy(), Ordering::Relaxed);
            (!updates.is_empty()).then_some(updates)
        });
    }

    /// Queues the preparation of an operation.
    pub fn prepare(&self, place: Place, act: Act, task: Task, deadline: Option<BootTime>) {
        self.send(move |storages| {
            let prepared = prepare(storages, place.clone(), act, task, deadline);
            vec![prepared.unwrap_or_else(|why| StorageUpdate::Finished(not_started(place, act, why)))]
        });
    }

    pub(crate) fn next_update(&mut self) -> Option<StorageUpdate> {
        if self.updates.is_empty() {
            self.updates.extend(self.jobs.next_done().into_iter().flatten());
        }
        self.updates.pop_front()
    }

    /// Readable when [`StorageJobs::next_loss`] has something.
    pub fn losses(&self) -> BorrowedFd<'_> {
        self.losses.as_fd()
    }

    /// The next lost mount, with the reason.
    pub(crate) fn next_loss(&self) -> Option<(Place, String)> {
        self.losses.next()
    }

    /// Starts a prepared operation, or abandons it if its helper could not be added to the poll set.
    pub fn begin(&mut self, number: u64, watched: Result<OwnedFd, String>) {
        let armed = self.armed;
        match watched {
            Ok(process) => {
                self.processes.insert(number, process);
                self.send(move |storages| {
                    if let Some(at) = armed {
                        storages.arm(at);
                    }
                    storages.begin(number).map(StorageUpdate::Finished).into_iter().collect()
                });
            }
            Err(why) => self.send(move |storages| {
                storages.abandon_for(number, why).map(StorageUpdate::Finished).into_iter().collect()
            }),
        }
    }

    /// Requests the result of a helper that has exited. Returns its pidfd for removal from the poll set.
    pub fn ended(&mut self, number: u64) -> Option<OwnedFd> {
        self.send(move |storages| storages.take_outcome(number).map(StorageUpdate::Finished).into_iter().collect());
        self.processes.remove(&number)
    }

    /// Moves the deadline of every start.
    pub fn arm(&mut self, at: BootTime) {
        self.armed = Some(at);
        if self.is_busy.load(Ordering::Relaxed) {
            self.send(move |storages| {
                storages.arm(at);
                Vec::new()
            });
        }
    }

    /// Moves the deadline of the LUN monitors to `until`, and starts any that are missing.
    pub fn watch(&self, until: BootTime) {
        if !self.is_busy.load(Ordering::Relaxed) {
            return;
        }
        self.send(move |storages| {
            storages.arm_watches(until);
            let unwatched = storages.unwatched().into_iter();
            let begun = unwatched.filter_map(|(place, task)| {
                match prepare(storages, place.clone(), Act::Watch, task, Some(until)) {
                    Ok(update) => Some(update),
                    Err(why) => {
                        // Retried at the next renewal.
                        tracing::debug!(package = %place.package, "cannot monitor {}: {why}", place.resource);
                        None
                    }
                }
            });
            begun.collect()
        });
    }

    /// Kills the helper of a start.
    pub fn kill(&self, place: &Place) {
        let place = place.clone();
        self.send(move |storages| {
            storages.kill(&place);
            Vec::new()
        });
    }
}

impl AsFd for StorageJobs {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.jobs.as_fd()
    }
}

fn prepare(
    storages: &mut Storages,
    place: Place,
    act: Act,
    task: Task,
    deadline: Option<BootTime>,
) -> Result<StorageUpdate, String> {
    let number = storages.prepare(place.clone(), act, task, deadline)?;
    let process = storages.process(number).inspect_err(|_| storages.abandon(number))?;
    if act == Act::Watch {
        storages.watches(&place, number);
    }
    Ok(StorageUpdate::Prepared { number, process })
}

/// The outcome of an operation that could not be started. The core expects no event for a monitor or an abort.
pub(crate) fn not_started(place: Place, act: Act, why: String) -> StorageOutcome {
    let event = match act {
        Act::Do => Some(StorageEvent::Unbegun { why }),
        Act::Undo => Some(StorageEvent::Stuck { why }),
        Act::Watch | Act::Abort => None,
    };
    StorageOutcome { place, event, note: None }
}
