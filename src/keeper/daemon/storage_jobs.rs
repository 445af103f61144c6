//! Storage as the loop sees it: everything about it is a job, because each operation begins with a record on disk and a
//! process that is loaded.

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

/// How long the thread may take to say what there is: nothing else is asked of it then, but its disk may hang.
const ANSWER_WITHIN: Duration = Duration::from_millis(150);

/// The thread with the storages.
pub struct StorageJobs {
    jobs: Jobs<Storages, Vec<Stored>>,
    told: VecDeque<Stored>,
    /// Processes with an operation under way, as the loop watches them.
    processes: BTreeMap<u64, OwnedFd>,
    /// When starts die; newer than what one was prepared with.
    armed: Option<BootTime>,
    /// Mounts that are not as they were made.
    losses: Losses,
    /// Whether there is anything whose deadline matters.
    is_busy: Arc<AtomicBool>,
}

/// What comes back from that thread.
#[derive(Debug)]
pub enum Stored {
    /// An operation is prepared. It begins with [`StorageJobs::go`], once this is watched.
    Prepared {
        /// Its number.
        number: u64,
        /// Its process.
        process: OwnedFd,
    },
    /// An operation has ended, or was never begun.
    Settled(StorageOutcome),
}

impl StorageJobs {
    /// Starts the thread.
    ///
    /// # Errors
    /// No thread or descriptor can be had.
    pub fn start(storages: Storages, losses: Losses) -> io::Result<Self> {
        let is_busy = Arc::new(AtomicBool::new(storages.is_busy()));
        let (jobs, told) = (Jobs::start("pkgctl-storages", storages)?, VecDeque::new());
        Ok(Self { jobs, told, processes: BTreeMap::new(), armed: None, losses, is_busy })
    }

    /// What is taken and mounted; none while anything is under way.
    pub fn state(&self) -> Option<StoragesState> {
        if !self.told.is_empty() {
            return None;
        }
        let (say, heard) = channel();
        self.jobs.send(move |storages| {
            // Nobody waits for it any more if it is late.
            let _ = say.send(storages.state());
            None
        });
        heard.recv_timeout(ANSWER_WITHIN).ok()?
    }

    fn send(&self, act: impl FnOnce(&mut Storages) -> Vec<Stored> + Send + 'static) {
        let is_busy = Arc::clone(&self.is_busy);
        self.jobs.send(move |storages| {
            let told = act(storages);
            is_busy.store(storages.is_busy(), Ordering::Relaxed);
            (!told.is_empty()).then_some(told)
        });
    }

    /// Has an operation prepared.
    pub fn prepare(&self, place: Place, act: Act, task: Task, deadline: Option<BootTime>) {
        self.send(move |storages| {
            let prepared = prepare(storages, place.clone(), act, task, deadline);
            vec![prepared.unwrap_or_else(|why| Stored::Settled(unbegun(place, act, why)))]
        });
    }

    /// The next thing that has come back.
    pub fn next_stored(&mut self) -> Option<Stored> {
        if self.told.is_empty() {
            self.told.extend(self.jobs.next_done().into_iter().flatten());
        }
        self.told.pop_front()
    }

    /// Readable when [`StorageJobs::next_loss`] has something.
    pub fn losses(&self) -> BorrowedFd<'_> {
        self.losses.as_fd()
    }

    /// The next mount that is not as it was made, and why.
    pub fn next_loss(&self) -> Option<(Place, String)> {
        self.losses.next()
    }

    /// Begins an operation that is watched now, or drops it, because it cannot be.
    pub fn go(&mut self, number: u64, watched: Result<OwnedFd, String>) {
        let armed = self.armed;
        match watched {
            Ok(process) => {
                self.processes.insert(number, process);
                self.send(move |storages| {
                    armed.into_iter().for_each(|at| storages.arm(at));
                    storages.go(number).map(Stored::Settled).into_iter().collect()
                });
            }
            Err(why) => {
                self.send(move |storages| storages.abandon_for(number, why).map(Stored::Settled).into_iter().collect())
            }
        }
    }

    /// The process of an operation has ended: what came of it follows. Answers its descriptor, to be watched no more.
    pub fn ended(&mut self, number: u64) -> Option<OwnedFd> {
        self.send(move |storages| storages.settled(number).map(Stored::Settled).into_iter().collect());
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

    /// Has what was taken watched where it is to be, until then.
    pub fn watch(&self, until: BootTime) {
        if !self.is_busy.load(Ordering::Relaxed) {
            return;
        }
        self.send(move |storages| {
            storages.arm_watches(until);
            let unwatched = storages.unwatched().into_iter();
            let begun = unwatched.filter_map(|(place, task)| {
                match prepare(storages, place.clone(), Act::Watch, task, Some(until)) {
                    Ok(stored) => Some(stored),
                    Err(why) => {
                        // It is tried again with the next renewal.
                        tracing::debug!(package = %place.package, "cannot monitor {}: {why}", place.resource);
                        None
                    }
                }
            });
            begun.collect()
        });
    }

    /// Ends a start.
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
) -> Result<Stored, String> {
    let number = storages.prepare(place.clone(), act, task, deadline)?;
    let process = storages.process(number).inspect_err(|_| storages.abandon(number))?;
    if act == Act::Watch {
        storages.watches(&place, number);
    }
    Ok(Stored::Prepared { number, process })
}

/// What there is to tell of an operation that was not begun. Nobody has asked for a watch.
pub fn unbegun(place: Place, act: Act, why: String) -> StorageOutcome {
    let event = match act {
        Act::Do => Some(StorageEvent::Unbegun { why }),
        Act::Undo => Some(StorageEvent::Stuck { why }),
        Act::Watch | Act::Abort => None,
    };
    StorageOutcome { place, event, note: None }
}
