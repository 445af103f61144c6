//! Tracks the resources that are starting, running or stopping on this node. Concurrent starts are limited so that they
//! do not starve running resources.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::address::{Address, ItemState, Until};
use super::alarms::Alarms;
use super::items::{Body, Items, ResourceItem};
use super::limits::{ENDED_PER_MS, ITEMS_MAX, SIGTERM, START_HOLDS_PLACE, STARTS_MAX, TEARDOWN_GRACE};
use super::outbox::Outbox;
use super::ports::{AddressEvent, Effect, ProgramEvent, StorageEvent};
use super::program::{End, Program, Requester};
use super::snapshot::UpItem;
use super::storage::Storage;
use super::waiter::Waiter;
use crate::engine::HolderTime;
use crate::engine::base::lane::Lane;
use crate::keeper::storage::Task;
use crate::keeper_protocol::AddressStep;
use crate::keeper_protocol::{FromKeeper, OperationOutcome, Place, ProgramSpec, Running};
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};

#[derive(Clone, Debug)]
pub struct Inventory {
    items: Items,
    last_number: u64,
    alarms: Alarms,
    /// Storage to be released once its dependents are gone.
    awaiting_dependents: BTreeSet<Place>,
    /// Starts in progress.
    start_limiter: Lane<Place, HolderTime>,
    /// Queued starts, oldest first.
    waiting: VecDeque<(Place, Start)>,
}

/// The parameters of a queued start.
#[derive(Clone, Debug)]
enum Start {
    Program(ProgramSpec),
    Address { ip: IpResource, options: IpOptions, vacated: bool },
    Storage(Task),
}

impl Default for Inventory {
    fn default() -> Self {
        Self {
            items: Items::default(),
            last_number: 0,
            alarms: Alarms::default(),
            awaiting_dependents: BTreeSet::new(),
            start_limiter: Lane::new(STARTS_MAX, START_HOLDS_PLACE),
            waiting: VecDeque::new(),
        }
    }
}

impl Inventory {
    /// Restores the active resources after an in-place upgrade.
    pub fn resume(up: Vec<UpItem>) -> Self {
        let mut new = Self { last_number: up.iter().map(|item| item.number).max().unwrap_or(0), ..Self::default() };
        for item in up {
            new.items.insert(item.into());
        }
        new
    }

    /// The snapshot entries, or `None` if any resource is not fully up.
    pub fn snapshot(&self) -> Option<Vec<UpItem>> {
        self.waiting.is_empty().then(|| self.items.iter().map(ResourceItem::snapshot).collect()).flatten()
    }

    /// Starts a program (idempotent). The caller has checked that the start is permitted.
    pub(crate) fn start_program(&mut self, place: Place, program: ProgramSpec, waiter: Waiter, out: &mut Outbox) {
        if let Some(here) = self.occupied(&place) {
            let answer = match &mut here.body {
                Body::Program(program) => program.start_again(waiter),
                other @ (Body::Address(_) | Body::Storage(_)) => Some(kind_mismatch(&place, other)),
            };
            if let Some(outcome) = answer {
                out.answer(waiter, outcome);
            }
            return;
        }
        if self.add(&place, Body::Program(Program::starting(waiter)), waiter, out) {
            self.waiting.push_back((place, Start::Program(program)));
        }
    }

    /// Whether a program is running at `place` and has not been asked to stop.
    pub(crate) fn has_program(&mut self, place: &Place) -> bool {
        let item = self.items.at(place);
        item.is_some_and(|item| matches!(&item.body, Body::Program(program) if program.is_up()))
    }

    /// Takes over an address (idempotent). The caller has checked that the start is permitted.
    pub(crate) fn start_address(
        &mut self,
        place: Place,
        ip: IpResource,
        options: IpOptions,
        step: AddressStep,
        waiter: Waiter,
        out: &mut Outbox,
    ) {
        let (until, vacated) = match step {
            AddressStep::Set { vacated } => (Until::Set, vacated),
            AddressStep::Open => (Until::Up, false),
        };
        if let Some(here) = self.occupied(&place) {
            let answer = match &mut here.body {
                Body::Address(address) => address.start_again(until, waiter),
                other @ (Body::Program(_) | Body::Storage(_)) => Some(kind_mismatch(&place, other)),
            };
            if let Some(outcome) = answer {
                out.answer(waiter, outcome);
            }
            return;
        }
        if self.add(&place, Body::Address(Address::starting(ip.clone(), options.clone(), until, waiter)), waiter, out) {
            self.waiting.push_back((place, Start::Address { ip, options, vacated }));
        }
    }

    /// Acquires a LUN or mounts a filesystem (idempotent). The caller has checked that the start is permitted.
    pub(crate) fn start_storage(&mut self, place: Place, task: Task, waiter: Waiter, out: &mut Outbox) {
        if let Some(here) = self.occupied(&place) {
            let answer = match &mut here.body {
                Body::Storage(storage) => storage.start_again(waiter),
                other @ (Body::Program(_) | Body::Address(_)) => Some(kind_mismatch(&place, other)),
            };
            if let Some(outcome) = answer {
                out.answer(waiter, outcome);
            }
            return;
        }
        if self.add(&place, Body::Storage(Storage::starting(task.clone(), waiter)), waiter, out) {
            self.waiting.push_back((place, Start::Storage(task)));
        }
    }

    /// Begins queued starts, up to the concurrency limit. Their processes are killed at `deadline`, if there is one.
    pub(crate) fn begin_starts(&mut self, deadline: Option<HolderTime>, now: HolderTime, out: &mut Outbox) {
        while self.start_limiter.has_room(now)
            && let Some((place, start)) = self.waiting.pop_front()
        {
            self.start_limiter.enter(place.clone(), now);
            if let Start::Address { options, .. } = &start
                && !options.is_default()
            {
                out.push(Effect::ConfigureAddress { place: place.clone(), options: options.clone() });
            }
            out.push(match start {
                Start::Program(program) => Effect::Spawn { place, program, deadline },
                Start::Address { ip, vacated, .. } => Effect::StartAddress { place, ip, vacated },
                Start::Storage(task) => Effect::StartStorage { place, task, deadline },
            });
        }
    }

    /// Dequeues cancelled starts, for one resource or for all. They never began, so there is nothing to undo.
    fn drop_cancelled_starts(&mut self, only: Option<&Place>, now: HolderTime, out: &mut Outbox) {
        let (items, mut dropped) = (&mut self.items, Vec::new());
        self.waiting.retain(|(place, _)| {
            let ended =
                only.is_none_or(|only| only == place) && !items.at(place).is_some_and(|item| item.is_starting());
            if ended {
                dropped.push(place.clone());
            }
            !ended
        });
        for place in dropped {
            match self.items.at(&place).map(|item| &item.body) {
                Some(Body::Program(_)) => {
                    self.program_event(&place, ProgramEvent::Gone { by_deadline: false }, false, out);
                }
                Some(Body::Storage(_)) => {
                    let why = "the start was cancelled before it began".to_owned();
                    self.storage_event(&place, StorageEvent::Unbegun { why }, now, out);
                }
                // The worker still receives the stop, and reports the address as down.
                Some(Body::Address(_)) | None => {}
            }
        }
    }

    /// Refuses a start while storage of the same package is stopping, because the resource would find an empty mount
    /// point.
    ///
    /// # Errors
    /// The message names the storage resource.
    pub fn admit(&self, place: &Place) -> Result<(), String> {
        let others = self.items.of(&place.package).filter(|item| item.place.resource != place.resource);
        let stopping = others.into_iter().find(|item| match &item.body {
            Body::Storage(storage) => !storage.is_wanted(),
            Body::Program(_) | Body::Address(_) => false,
        });
        match stopping {
            None => Ok(()),
            Some(item) => Err(format!(
                "resource '{}' is stopping, so resources that depend on it cannot start",
                item.place.resource
            )),
        }
    }

    /// The existing item with the same ownership. First discards an item that only records an unreported exit.
    fn occupied(&mut self, place: &Place) -> Option<&mut ResourceItem> {
        if self.items.find(place).is_some_and(|item| item.is_gone()) {
            self.remove(place);
        }
        self.items.at(place)
    }

    fn add(&mut self, place: &Place, body: Body, waiter: Waiter, out: &mut Outbox) -> bool {
        if let Some(other) = self.items.find(place) {
            out.answer(
                waiter,
                refused(format!(
                    "the resource has not stopped since an earlier assignment to this node (fencing token {})",
                    other.place.token
                )),
            );
            return false;
        }
        if self.items.len() >= ITEMS_MAX {
            out.answer(waiter, refused(format!("this node has reached the limit of {ITEMS_MAX} active resources")));
            return false;
        }
        self.last_number += 1;
        self.items.insert(ResourceItem { place: place.clone(), number: self.last_number, body });
        true
    }

    fn remove(&mut self, place: &Place) {
        if let Some(item) = self.items.find(place) {
            let place = item.place.clone();
            self.alarms.set(&place, None);
            self.awaiting_dependents.remove(&place);
            self.items.remove(&place);
        }
    }

    /// Updates `alarms` and `awaiting_dependents` after an item has changed.
    fn reschedule(&mut self, place: &Place) {
        let Some(item) = self.items.at(place) else { return };
        self.alarms.set(place, item.wake());
        if item.awaits_dependents() {
            self.awaiting_dependents.insert(place.clone());
        } else {
            self.awaiting_dependents.remove(place);
        }
    }

    fn reschedule_each(&mut self, changed: &[Place]) {
        for place in changed {
            self.reschedule(place);
        }
    }

    /// Stops a program gracefully. Succeeds if the program is absent.
    pub(crate) fn stop_program(
        &mut self,
        place: &Place,
        signal: i32,
        grace: Millis,
        waiter: Waiter,
        now: HolderTime,
        out: &mut Outbox,
    ) {
        let Some(item) = self.stoppable(place, waiter, out) else { return };
        let answer = match &mut item.body {
            Body::Program(program) => program.stop(place, signal, grace, Requester::Agent(waiter), now, out),
            other @ (Body::Address(_) | Body::Storage(_)) => Some(kind_mismatch(place, other)),
        };
        self.after_stop(place, waiter, answer, now, out);
    }

    pub(super) fn stop_grace(&mut self, place: &Place) -> Option<Millis> {
        let Body::Program(program) = &self.items.at(place)?.body else { return None };
        program.stop_grace()
    }

    /// Removes an address. Succeeds if the address is absent.
    pub(crate) fn stop_address(&mut self, place: &Place, waiter: Waiter, now: HolderTime, out: &mut Outbox) {
        let Some(item) = self.stoppable(place, waiter, out) else { return };
        let answer = match &mut item.body {
            Body::Address(address) => address.stop(place, waiter, out),
            other @ (Body::Program(_) | Body::Storage(_)) => Some(kind_mismatch(place, other)),
        };
        self.after_stop(place, waiter, answer, now, out);
    }

    /// Unmounts or releases storage. Succeeds if the storage is absent.
    pub(crate) fn stop_storage(
        &mut self,
        place: &Place,
        within: Millis,
        waiter: Waiter,
        now: HolderTime,
        out: &mut Outbox,
    ) {
        let Some(item) = self.stoppable(place, waiter, out) else { return };
        let answer = match &mut item.body {
            Body::Storage(storage) => storage.stop(place, within, Requester::Agent(waiter), now, out),
            other @ (Body::Program(_) | Body::Address(_)) => Some(kind_mismatch(place, other)),
        };
        self.after_stop(place, waiter, answer, now, out);
    }

    fn after_stop(
        &mut self,
        place: &Place,
        waiter: Waiter,
        answer: Option<OperationOutcome>,
        now: HolderTime,
        out: &mut Outbox,
    ) {
        if let Some(outcome) = answer {
            out.answer(waiter, outcome);
        }
        self.reschedule(place);
        self.drop_cancelled_starts(Some(place), now, out);
    }

    /// The item to stop. If it is absent or belongs to another ownership, answers `waiter` and returns `None`.
    fn stoppable(&mut self, place: &Place, waiter: Waiter, out: &mut Outbox) -> Option<&mut ResourceItem> {
        if self.items.at(place).is_some_and(|item| item.is_gone()) {
            self.remove(place);
        }
        let Some(item) = self.items.find(place) else {
            out.answer(waiter, OperationOutcome::Ok);
            return None;
        };
        if item.place != *place {
            let why = format!(
                "the request is for a different assignment of the package: the resource is active on this node with \
                 fencing token {}, not {}",
                item.place.token, place.token
            );
            out.answer(waiter, refused(why));
            return None;
        }
        Some(item)
    }

    /// Whether any resource of the package is still active.
    pub(crate) fn has_any_of(&self, package: &PackageName) -> bool {
        self.items.of(package).any(|item| !item.is_gone())
    }

    /// Whether no resource is active. Unreported exits do not count.
    pub fn is_empty(&self) -> bool {
        self.items.iter().all(ResourceItem::is_gone)
    }

    /// Describes the resources that are still active.
    pub(crate) fn describe_active(&self) -> Option<String> {
        let mut left = self.items.iter().filter(|item| !item.is_gone());
        let first = left.next()?;
        let what = match &first.body {
            Body::Program(_) => "program",
            Body::Address(_) => "address",
            Body::Storage(_) => "storage",
        };
        let of = format!("{what} '{}' of package '{}'", first.place.resource, first.place.package);
        match left.count() {
            0 => Some(of),
            others => Some(format!("{of}, and {others} more")),
        }
    }

    /// Discards the unreported exits of a released package.
    pub(crate) fn discard_exits(&mut self, package: &PackageName) {
        self.items.retain_of(package, |item| !item.is_gone());
    }

    pub(crate) fn program_event(
        &mut self,
        place: &Place,
        event: ProgramEvent,
        deadline_passed: bool,
        out: &mut Outbox,
    ) {
        self.start_limiter.leave(place);
        let Some(item) = self.items.at(place) else { return };
        let Body::Program(program) = &mut item.body else { return };
        let ProgramEvent::Gone { by_deadline } = event else {
            program.event(place, event, out);
            return self.reschedule(place);
        };
        let told = place.clone();
        match program.gone(by_deadline || deadline_passed, out) {
            End::Exited { exit, .. } if !out.is_attached() => {
                program.keep_unreported(exit);
                return self.reschedule(place);
            }
            End::Exited { exit, left_others } => {
                out.send_to_agent(FromKeeper::Exited { place: told, exit, left_others })
            }
            End::Lapsed(why) => out.send_to_agent(FromKeeper::Lapsed { place: told, why }),
            End::Answered => {}
        }
        self.remove(place);
    }

    pub(crate) fn address_event(&mut self, place: &Place, event: AddressEvent, now: HolderTime, out: &mut Outbox) {
        self.start_limiter.leave(place);
        let Some(item) = self.items.at(place) else { return };
        let Body::Address(address) = &mut item.body else { return };
        let step = address.event(place, event, now, out);
        self.apply_state(place, step, out);
    }

    /// Handles the result of a storage operation, or the loss of the storage.
    pub(crate) fn storage_event(&mut self, place: &Place, event: StorageEvent, now: HolderTime, out: &mut Outbox) {
        if let StorageEvent::Lost { why } = &event {
            return self.lose(place, why, out);
        }
        self.start_limiter.leave(place);
        let Some(item) = self.items.at(place) else { return };
        let Body::Storage(storage) = &mut item.body else { return };
        let step = storage.event(place, event, now, out);
        self.apply_state(place, step, out);
    }

    /// Immediately terminates the dependents of lost storage, which would otherwise use the directory beneath the mount
    /// point.
    fn lose(&mut self, place: &Place, why: &str, out: &mut Outbox) {
        let Some(item) = self.items.at(place) else { return };
        let (Body::Storage(storage), number) = (&mut item.body, item.number) else { return };
        if !storage.lose(why) {
            return;
        }
        out.send_to_agent(FromKeeper::Lapsed { place: place.clone(), why: why.to_owned() });
        let later = self.items.iter_mut().filter(|item| item.place.package == place.package && item.number > number);
        let changed = update_each(later, |item| match &mut item.body {
            Body::Program(program) => program.lapse(&item.place, why, out),
            Body::Storage(storage) => storage.lapse(&item.place, why, out),
            Body::Address(_) => {}
        });
        self.reschedule(place);
        self.reschedule_each(&changed);
    }

    fn apply_state(&mut self, place: &Place, step: ItemState, out: &mut Outbox) {
        match step {
            ItemState::Present => self.reschedule(place),
            ItemState::Gone => self.remove(place),
            ItemState::Lapsed(why) => {
                self.remove(place);
                out.send_to_agent(FromKeeper::Lapsed { place: place.clone(), why });
            }
        }
    }

    /// The additional time that the kernel needs to kill all programs instead of one (rule 22).
    pub(crate) fn extra_kill_time(&self) -> Duration {
        Duration::from_millis((self.items.programs() / ENDED_PER_MS) as u64)
    }

    /// Whether any leash or storage helper is subject to the deadline.
    pub(crate) fn has_armed(&self) -> bool {
        self.items.iter().any(|item| match &item.body {
            Body::Program(program) => program.is_armed(),
            Body::Storage(storage) => storage.is_armed(),
            Body::Address(_) => false,
        })
    }

    /// Kills leashes and starting storage helpers after the deadline, as a backstop for the kernel's timers. The guard
    /// blocks addresses independently.
    pub(crate) fn lapse_programs(&mut self, why: &str, now: HolderTime, out: &mut Outbox) {
        let changed = update_each(self.items.iter_mut(), |item| match &mut item.body {
            Body::Program(program) => program.lapse(&item.place, why, out),
            Body::Storage(storage) if storage.is_armed() => storage.lapse(&item.place, why, out),
            Body::Storage(_) | Body::Address(_) => {}
        });
        self.reschedule_each(&changed);
        self.drop_cancelled_starts(None, now, out);
    }

    /// Terminates all resources immediately because the session has ended.
    pub(crate) fn lapse_all(&mut self, why: &str, now: HolderTime, out: &mut Outbox) {
        let changed = update_each(self.items.iter_mut(), |item| match &mut item.body {
            Body::Program(program) => program.lapse(&item.place, why, out),
            Body::Address(address) => address.give_up(&item.place, why, out),
            // Storage is released once its dependents are gone.
            Body::Storage(storage) => storage.lapse(&item.place, why, out),
        });
        self.reschedule_each(&changed);
        self.drop_cancelled_starts(None, now, out);
    }

    /// Gracefully stops the most recently started resource of each package. Call again whenever a resource has stopped.
    pub(crate) fn tear_down(&mut self, why: &str, now: HolderTime, out: &mut Outbox) {
        let (grace, requester) = (Millis::from(TEARDOWN_GRACE), Requester::Keeper { why });
        let changed = update_each(self.items.last_of_each(), |item| match &mut item.body {
            Body::Program(program) if program.is_wanted() => {
                drop(program.stop(&item.place, SIGTERM, grace, requester, now, out));
            }
            Body::Address(address) => address.give_up(&item.place, why, out),
            Body::Storage(storage) if storage.is_wanted() => {
                drop(storage.stop(&item.place, grace, requester, now, out));
            }
            Body::Program(_) | Body::Storage(_) => {}
        });
        self.reschedule_each(&changed);
        self.drop_cancelled_starts(None, now, out);
    }

    /// Runs expired timers, and releases lapsed storage that has no dependents left.
    pub fn tick(&mut self, now: HolderTime, out: &mut Outbox) {
        let due = self.alarms.take_due(now);
        for place in due.into_iter().chain(self.awaiting_dependents.clone()) {
            // Addresses do not depend on storage.
            let last = self.items.last_on_storage(&place.package);
            let Some(item) = self.items.at(&place) else { continue };
            let nothing_on_top = last == Some(item.number);
            match &mut item.body {
                Body::Storage(storage) => storage.tick(&place, nothing_on_top, now, out),
                Body::Program(program) => program.tick(&place, now, out),
                Body::Address(address) => address.tick(&place, now, out),
            }
            self.reschedule(&place);
        }
    }

    /// When [`Self::tick`] or [`Self::begin_starts`] is next due.
    pub fn wake(&self) -> Option<HolderTime> {
        let next_slot = self.start_limiter.wake().filter(|_| !self.waiting.is_empty());
        self.alarms.next().into_iter().chain(next_slot).min()
    }

    /// Lists the resources for a newly attached agent. Unreported exits are included and then discarded.
    pub(crate) fn hand_over(&mut self) -> Vec<Running> {
        let changed = update_each(self.items.iter_mut(), |item| match &mut item.body {
            Body::Address(address) => address.take_over_removal(),
            Body::Program(_) | Body::Storage(_) => {}
        });
        self.reschedule_each(&changed);
        let shown = self.items.iter().filter_map(|item| {
            let what = match &item.body {
                Body::Program(program) => program.running_kind(),
                Body::Address(address) => address.running_kind(),
                Body::Storage(storage) => storage.running_kind(),
            };
            what.map(|what| Running { place: item.place.clone(), what })
        });
        let shown = shown.collect();
        let told: Vec<Place> = self.items.iter().filter(|item| item.is_gone()).map(|item| item.place.clone()).collect();
        for place in &told {
            self.remove(place);
        }
        shown
    }
}

/// Applies `act` to each item, and returns those that must be rescheduled.
fn update_each<'i>(
    items: impl Iterator<Item = &'i mut ResourceItem>,
    mut act: impl FnMut(&mut ResourceItem),
) -> Vec<Place> {
    let changed = items.filter_map(|item| {
        let before = (item.wake(), item.awaits_dependents());
        act(item);
        ((item.wake(), item.awaits_dependents()) != before).then(|| item.place.clone())
    });
    changed.collect()
}

fn kind_mismatch(place: &Place, body: &Body) -> OperationOutcome {
    refused(format!(
        "resource '{}' is active on this node as a different kind of resource ({})",
        place.resource,
        body.kind_name()
    ))
}

fn refused(why: String) -> OperationOutcome {
    OperationOutcome::Refused { why }
}
