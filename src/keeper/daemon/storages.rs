//! Manages the storage helper processes, and cleans up storage left by a previous keeper.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signalfd::SignalFd;
use serde::{Deserialize, Serialize};

use super::inits::{InitEntry, Inits};
use super::leashes::OWN_EXE;
use super::startup_status::StartupStatus;
use super::storage_jobs::not_started;
use super::{KeeperError, start};
use crate::engine::BootTime;
use crate::host::clock::boot_now;
use crate::keeper::core::StorageEvent;
use crate::keeper::storage::child::Child;
use crate::keeper::storage::claims::{Others, StorageClaim};
use crate::keeper::storage::mounted::{Mark, MountWatch};
use crate::keeper::storage::record::Record;
use crate::keeper::storage::{Act, Order, Task, TaskReport};
use crate::keeper_protocol::Place;
use crate::package::PackageName;

/// Retry interval of the cleanup.
const CLEAN_RETRY: Duration = Duration::from_secs(1);
/// How long an upgrade waits for the LUN monitors to exit.
const WATCHES_END_WITHIN: Duration = Duration::from_millis(50);
/// Interval between warnings while a cleanup helper is blocked.
const CLEAN_WARN_INTERVAL: Duration = Duration::from_secs(10);

/// The state of the storage thread. A helper's number is its key in the poll set and is never reused.
#[derive(Debug)]
pub struct Storages {
    inits: Inits,
    record: Record,
    /// Active and starting storage, in start order.
    claims: Vec<StorageClaim>,
    /// pkgctl's own directories.
    own: Vec<PathBuf>,
    live: BTreeMap<u64, Live>,
    mounts: MountWatch,
    /// The LUNs to monitor, each with the number of its monitor helper if one is running.
    watched: Vec<(Place, Task, Option<u64>)>,
    /// Killed helpers that have not been reaped yet.
    discarded: Vec<Child>,
    last_number: u64,
}

/// The upgrade state of [`Storages`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoragesState {
    claims: Vec<StorageClaim>,
    mounts: Vec<(Place, Mark)>,
    watched: Vec<(Place, Task)>,
}

#[derive(Debug)]
struct Live {
    child: Child,
    place: Place,
    order: Order,
    /// `None` if the helper could not be recorded.
    entry: Option<InitEntry>,
}

/// The result of an operation.
#[derive(Debug)]
pub struct StorageOutcome {
    pub place: Place,
    /// `None` for a monitor or an abort.
    pub event: Option<StorageEvent>,
    /// An additional message for the operator.
    pub note: Option<String>,
}

impl Storages {
    pub fn new(inits: Inits, record: Record, own: Vec<PathBuf>, mounts: MountWatch) -> Self {
        Self {
            inits,
            record,
            claims: Vec::new(),
            own,
            live: BTreeMap::new(),
            mounts,
            watched: Vec::new(),
            discarded: Vec::new(),
            last_number: 0,
        }
    }

    /// The state for [`Storages::resume`], or `None` while an operation is in progress. Kills the LUN monitors, because
    /// the new binary starts its own.
    pub fn state(&mut self) -> Option<StoragesState> {
        if self.live.values().any(|live| live.order.act != Act::Watch) {
            return None;
        }
        let watching: Vec<u64> = self.live.keys().copied().collect();
        for number in watching {
            self.abandon(number);
        }
        let begun = boot_now();
        while !self.discarded.is_empty() && boot_now().since(begun) < WATCHES_END_WITHIN {
            let mut ends = [PollFd::new(self.discarded[0].as_fd(), PollFlags::POLLIN)];
            // A helper that exits too late is left unreaped.
            let _ = poll(&mut ends, PollTimeout::try_from(WATCHES_END_WITHIN).unwrap_or(PollTimeout::ZERO));
            self.discarded.retain(|child| child.ended().is_none());
        }
        let watched = self.watched.iter().map(|(place, task, _)| (place.clone(), task.clone())).collect();
        Some(StoragesState { claims: self.claims.clone(), mounts: self.mounts.marks(), watched })
    }

    /// Restores claims and monitoring after an in-place upgrade.
    pub fn resume(self, state: StoragesState) -> Self {
        let StoragesState { claims, mounts, watched } = state;
        let watched = watched.into_iter().map(|(place, task)| (place, task, None)).collect();
        let mut new = Self { claims, watched, ..self };
        for (place, mark) in mounts {
            if let Err(why) = new.mounts.add(place.clone(), mark) {
                tracing::warn!(package = %place.package, "cannot monitor whether {} stays mounted: {why}", place.resource);
            }
        }
        new
    }

    /// Spawns a helper that waits for [`Storages::begin`], and returns its number.
    ///
    /// # Errors
    /// The operation cannot be prepared. Nothing is left behind.
    pub fn prepare(&mut self, place: Place, act: Act, task: Task, deadline: Option<BootTime>) -> Result<u64, String> {
        self.discarded.retain(|child| child.ended().is_none());
        let after = if act == Act::Undo { self.end_watch(&place) } else { None };
        if act == Act::Abort && !self.record.lists(&task) {
            return Err("it is already unmounted".to_owned());
        }
        let mark = if matches!(act, Act::Undo | Act::Abort) { self.mounts.give_up(&place) } else { None };
        let others = self.others(&place.package, &task);
        let was_recorded = self.record.lists(&task);
        // Record task and helper first: the next keeper waits for the helper and undoes the task (rule 5).
        let is_there = act == Act::Do && !was_recorded && task.is_there();
        self.record.add(&task, is_there).map_err(|e| unrecorded(&e))?;
        let prepared = self.spawn(act, task.name(), deadline);
        let (child, entry) = prepared.inspect_err(|_| {
            if !was_recorded {
                self.remove_from_record(&task);
            }
        })?;
        let claim = StorageClaim { package: place.package.clone(), task: task.clone() };
        if act == Act::Do && !self.claims.contains(&claim) {
            self.claims.push(claim);
        }
        self.last_number += 1;
        let was_found = self.record.was_found(&task);
        let live = Live { child, place, order: Order { act, task, others, after, mark, was_found }, entry };
        self.live.insert(self.last_number, live);
        Ok(self.last_number)
    }

    /// The claims that precede this task's. Of two conflicting claims the first wins, even while the second is being
    /// undone.
    fn others(&self, package: &PackageName, task: &Task) -> Others {
        let is_own = |claim: &&StorageClaim| claim.package == *package && claim.task == *task;
        let before = self.claims.iter().take_while(|claim| !is_own(claim)).cloned();
        let (ours, earlier) = before.partition::<Vec<_>, _>(|claim| claim.package == *package);
        Others { earlier, ours: ours.into_iter().map(|claim| claim.task).collect(), own: self.own.clone() }
    }

    fn spawn(
        &mut self,
        act: Act,
        what: &str,
        deadline: Option<BootTime>,
    ) -> Result<(Child, Option<InitEntry>), String> {
        let child = Child::spawn(Path::new(OWN_EXE), what, deadline)?;
        match (self.inits.add(child.as_fd()), act) {
            (Ok(entry), _) => Ok((child, Some(entry))),
            // A full disk must not keep storage mounted. This helper only releases storage, as the next keeper would.
            (Err(why), Act::Undo | Act::Abort) => {
                tracing::warn!("cannot record the helper process that releases storage: {why}");
                Ok((child, None))
            }
            (Err(why), Act::Do | Act::Watch) => {
                self.discard(child);
                Err(unrecorded(&why))
            }
        }
    }

    /// Sends a prepared helper its order. Returns the outcome if the helper has already died.
    pub fn begin(&mut self, number: u64) -> Option<StorageOutcome> {
        let live = self.live.get(&number)?;
        let why = live.child.begin(&live.order).err()?;
        self.abandon_for(number, why)
    }

    /// Abandons a prepared operation and returns its failure.
    pub(crate) fn abandon_for(&mut self, number: u64, why: String) -> Option<StorageOutcome> {
        let live = self.live.get(&number)?;
        let settled = not_started(live.place.clone(), live.order.act, why);
        self.abandon(number);
        Some(settled)
    }

    /// Abandons a prepared operation or a monitor.
    pub(crate) fn abandon(&mut self, number: u64) {
        let Some(Live { child, place, order, entry }) = self.live.remove(&number) else { return };
        if let Some(entry) = &entry {
            self.inits.remove(entry);
        }
        self.discard(child);
        for watched in self.watched.iter_mut().filter(|watched| watched.2 == Some(number)) {
            watched.2 = None;
        }
        if order.act == Act::Do {
            self.remove_from_record(&order.task);
            self.remove_claim(&place, &order.task);
        }
    }

    /// Kills a helper that has no order yet, or a monitor. A later call of `prepare` reaps it.
    fn discard(&mut self, child: Child) {
        child.kill();
        self.discarded.push(child);
    }

    fn remove_claim(&mut self, place: &Place, task: &Task) {
        self.claims.retain(|claim| claim.package != place.package || claim.task != *task);
    }

    fn remove_from_record(&mut self, task: &Task) {
        if let Err(why) = self.record.remove(task) {
            tracing::warn!(
                "cannot write the storage record: {why}; free space in the runtime directory (normally /run/pkgctl)"
            );
        }
    }

    /// Kills a LUN's monitor before the release. Returns its PID, because it may still have a command in flight.
    fn end_watch(&mut self, place: &Place) -> Option<i32> {
        let at = self.watched.iter().position(|(watched, ..)| watched == place)?;
        let (.., number) = self.watched.swap_remove(at);
        let Live { child, entry, .. } = self.live.remove(&number?)?;
        if let Some(entry) = &entry {
            self.inits.remove(entry);
        }
        let pid = child.pid();
        self.discard(child);
        Some(pid)
    }

    /// The LUNs that need a monitor and have none.
    pub(crate) fn unwatched(&self) -> Vec<(Place, Task)> {
        let without = self.watched.iter().filter(|(.., number)| number.is_none());
        without.map(|(place, task, _)| (place.clone(), task.clone())).collect()
    }

    /// Records the helper that monitors a LUN.
    pub fn watches(&mut self, place: &Place, by: u64) {
        let watched = self.watched.iter_mut().find(|(watched, ..)| watched == place);
        if let Some((.., number)) = watched {
            *number = Some(by);
        }
    }

    /// Moves the monitors' deadline. They must not act after the lease has expired.
    pub(crate) fn arm_watches(&self, at: BootTime) {
        for live in self.live.values().filter(|live| live.order.act == Act::Watch) {
            live.child.arm(at);
        }
    }

    /// A duplicate of a helper's pidfd, for the loop to poll.
    ///
    /// # Errors
    /// The helper is gone, or its pidfd cannot be duplicated.
    pub fn process(&self, number: u64) -> Result<OwnedFd, String> {
        let live = self.live.get(&number).ok_or("the storage helper process has exited")?;
        live.child.as_fd().try_clone_to_owned().map_err(|e| format!("cannot monitor the storage helper process: {e}"))
    }

    /// Whether any helper is running or any LUN needs monitoring.
    pub fn is_busy(&self) -> bool {
        !self.live.is_empty() || !self.watched.is_empty()
    }

    /// Moves the deadline of every start.
    pub fn arm(&self, at: BootTime) {
        for live in self.starts() {
            live.child.arm(at);
        }
    }

    /// Kills the helper of a start.
    pub fn kill(&self, place: &Place) {
        for live in self.starts().filter(|live| live.place == *place) {
            live.child.kill();
        }
    }

    fn starts(&self) -> impl Iterator<Item = &Live> {
        self.live.values().filter(|live| live.order.act == Act::Do)
    }

    /// Removes a helper that has exited and returns its result.
    pub(crate) fn take_outcome(&mut self, number: u64) -> Option<StorageOutcome> {
        let Some(live) = self.live.get(&number) else {
            // A discarded helper. Its pidfd stays readable until it is closed.
            self.discarded.retain(|child| child.ended().is_none());
            return None;
        };
        let answer = live.child.ended()?;
        let Live { place, order, entry, .. } = self.live.remove(&number)?;
        if let Some(entry) = &entry {
            self.inits.remove(entry);
        }
        let TaskReport { outcome, note, is_watched, mark } = answer;
        let event = match (order.act, outcome) {
            (Act::Do, Ok(())) => {
                if let Err(why) = self.record.succeeded(&order.task) {
                    tracing::warn!(
                        "cannot write the storage record: {why}; free space in the runtime directory (normally \
                         /run/pkgctl)"
                    );
                }
                if let Some(mark) = mark
                    && let Err(why) = self.mounts.add(place.clone(), mark)
                {
                    tracing::warn!("cannot monitor whether {} stays mounted: {why}", order.task.name());
                }
                if is_watched {
                    self.watched.push((place.clone(), order.task, None));
                }
                StorageEvent::Up
            }
            (Act::Do, Err(why)) => StorageEvent::Failed { why },
            (Act::Undo, Ok(())) => {
                self.remove_from_record(&order.task);
                self.remove_claim(&place, &order.task);
                self.mounts.forget(&place);
                StorageEvent::Down
            }
            (Act::Undo, Err(why)) => StorageEvent::Stuck { why },
            (Act::Abort, outcome) => return Some(StorageOutcome { place, event: None, note: outcome.err() }),
            (Act::Watch, outcome) => {
                // A monitor that has reported or reached its deadline is replaced while the node has a lease.
                if is_watched {
                    for watched in self.watched.iter_mut().filter(|w| w.2 == Some(number)) {
                        watched.2 = None;
                    }
                    return Some(StorageOutcome { place, event: None, note });
                }
                self.watched.retain(|w| w.2 != Some(number));
                return Some(StorageOutcome { place, event: None, note: note.or(outcome.err()) });
            }
        };
        Some(StorageOutcome { place, event: Some(event), note })
    }
}

fn unrecorded(why: &std::io::Error) -> String {
    format!(
        "cannot write the storage record: {why}. The storage was not acquired; free space in the runtime directory \
         (normally /run/pkgctl)"
    )
}

/// Undoes the previous keeper's storage in reverse order, after its processes are gone. Retries indefinitely, because
/// the node must not be reported as clean before then.
///
/// # Errors
/// The record cannot be read or written, or a signal aborted the startup.
pub fn clean(run_dir: &Path, signals: &SignalFd, status: &StartupStatus<'_>) -> Result<Record, KeeperError> {
    let mut record = Record::open(run_dir).map_err(super::file("read the storage record in", run_dir))?;
    for task in record.left() {
        let what = format!("{}, left by a previous keeper", task.name());
        status.set(&format!("unmounting or releasing {what}"));
        let was_found = record.was_found(&task);
        let order = Order { act: Act::Undo, task, others: Others::default(), after: None, mark: None, was_found };
        loop {
            let answer = undo(&order, signals, &what)?;
            if let Some(note) = &answer.note {
                tracing::warn!("{note}");
            }
            match answer.outcome {
                Ok(()) => break,
                Err(why) if was_found => {
                    tracing::warn!("{why}");
                    break;
                }
                Err(why) => {
                    let text = format!("{what}: {why}");
                    tracing::error!(
                        "{text}; retrying. Nothing can start on this node until this cleanup succeeds; if it keeps \
                         failing, unmount or release that storage manually"
                    );
                    status.set(&text);
                    start::wait(signals, signals, CLEAN_RETRY, &text)?;
                }
            }
        }
        if !was_found {
            tracing::warn!("{what}, was unmounted or released");
        }
        record.remove(&order.task).map_err(super::file("write the storage record in", run_dir))?;
    }
    Ok(record)
}

fn undo(order: &Order, signals: &SignalFd, what: &str) -> Result<TaskReport, KeeperError> {
    let begun =
        Child::spawn(Path::new(OWN_EXE), order.task.name(), None).and_then(|child| child.begin(order).map(|()| child));
    let child = match begun {
        Ok(child) => child,
        Err(why) => return Ok(Err(why).into()),
    };
    loop {
        start::wait(&child, signals, CLEAN_WARN_INTERVAL, what)?;
        match child.ended() {
            Some(answer) => return Ok(answer),
            None => tracing::warn!("waiting for the kernel to release {what}"),
        }
    }
}
