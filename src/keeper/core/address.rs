//! The state machine of one floating address, from takeover to removal. The address worker does the I/O and reports the
//! results.

use super::limits::{STUCK_RETRY, WAITERS_MAX};
use super::outbox::Outbox;
use super::ports::{AddressEvent, Effect};
use super::snapshot::Up;
use super::waiter::Waiter;
use crate::engine::HolderTime;
use crate::keeper_protocol::{FromKeeper, OperationOutcome, Place, RunningKind};
use crate::package::IpResource;
use crate::package::kind::IpOptions;

const REMOVED_BY_PREVIOUS_AGENT: &str = "a previous agent process removed the address";

#[derive(Clone, Debug)]
pub struct Address {
    ip: IpResource,
    options: IpOptions,
    phase: Phase,
    /// Operations waiting for the address to be configured.
    sets: Vec<Waiter>,
    /// Operations waiting for the address to be reachable.
    starts: Vec<Waiter>,
    /// Operations waiting for its removal.
    stops: Vec<Waiter>,
    /// The reason, if the keeper is removing the address on its own initiative.
    lapsed: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    /// Configured but blocked by the guard, while the network is probed for duplicates.
    Set,
    Up,
    Stopping,
    /// Removal failed. The keeper retries only if `lapsed` is set; otherwise retrying is up to the agent.
    Stuck {
        retry_at: HolderTime,
    },
}

/// The stage at which a start is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// The address is configured, but still blocked by the guard.
    Set,
    /// The address is reachable.
    Up,
}

/// The state of a resource after an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemState {
    /// Still present.
    Present,
    /// Removed, and the agent needs no further report.
    Gone,
    /// Removed without a request from the current agent, which must be notified.
    Lapsed(String),
}

impl Address {
    pub fn starting(ip: IpResource, options: IpOptions, until: Until, waiter: Waiter) -> Self {
        let mut address = Self { phase: Phase::Starting, ..Self::resume(ip, options) };
        address.waiting(until).push(waiter);
        address
    }

    /// Restores an active address after an in-place upgrade.
    pub fn resume(ip: IpResource, options: IpOptions) -> Self {
        Self { ip, options, phase: Phase::Up, sets: Vec::new(), starts: Vec::new(), stops: Vec::new(), lapsed: None }
    }

    /// The snapshot entry, unless the address is starting or stopping.
    pub fn snapshot(&self) -> Option<Up> {
        (self.phase == Phase::Up).then(|| {
            if self.options.is_default() {
                Up::Address(self.ip.clone())
            } else {
                Up::AddressWithOptions(self.ip.clone(), self.options.clone())
            }
        })
    }

    fn waiting(&mut self, until: Until) -> &mut Vec<Waiter> {
        match until {
            Until::Set => &mut self.sets,
            Until::Up => &mut self.starts,
        }
    }

    /// Handles a repeated start. Returns the outcome, or `None` if the request joins the start in progress.
    pub(crate) fn start_again(&mut self, until: Until, waiter: Waiter) -> Option<OperationOutcome> {
        match (self.phase, until) {
            (Phase::Up, Until::Set | Until::Up) | (Phase::Set, Until::Set) => Some(OperationOutcome::Ok),
            (Phase::Starting, Until::Set | Until::Up) | (Phase::Set, Until::Up) => {
                let waiting = self.waiting(until);
                if waiting.len() >= WAITERS_MAX {
                    return Some(OperationOutcome::Refused {
                        why: "too many operations are waiting for this resource to start".to_owned(),
                    });
                }
                waiting.push(waiter);
                None
            }
            (Phase::Stopping | Phase::Stuck { .. }, Until::Set | Until::Up) => Some(OperationOutcome::Failed {
                why: "the address is still being removed; retry when that has finished".to_owned(),
            }),
        }
    }

    /// Removes the address for the agent. Returns an outcome only if the request is refused.
    pub fn stop(&mut self, place: &Place, waiter: Waiter, out: &mut Outbox) -> Option<OperationOutcome> {
        if self.stops.len() >= WAITERS_MAX {
            return Some(OperationOutcome::Refused {
                why: "too many operations are waiting for this resource to stop".to_owned(),
            });
        }
        self.stops.push(waiter);
        match self.phase {
            Phase::Starting | Phase::Set | Phase::Up | Phase::Stuck { .. } => self.begin_stop(place, out),
            Phase::Stopping => {}
        }
        None
    }

    /// Removes the address on the keeper's initiative. Also takes over an agent's failed removal, because that agent
    /// may no longer be there to retry.
    pub fn give_up(&mut self, place: &Place, why: &str, out: &mut Outbox) {
        let is_first = self.lapsed.is_none();
        if is_first {
            self.lapsed = Some(why.to_owned());
        }
        match self.phase {
            Phase::Starting | Phase::Set | Phase::Up => self.begin_stop(place, out),
            Phase::Stuck { .. } if is_first => self.begin_stop(place, out),
            // `tick` retries a failed removal.
            Phase::Stopping | Phase::Stuck { .. } => {}
        }
    }

    /// Takes over a removal that the previous agent began. The next agent adopts the address as running. If the
    /// stop has been cancelled meanwhile, that agent would neither retry the removal nor learn that the address no
    /// longer answers.
    pub(super) fn take_over_removal(&mut self) {
        match self.phase {
            Phase::Stopping | Phase::Stuck { .. } => {
                self.lapsed.get_or_insert_with(|| REMOVED_BY_PREVIOUS_AGENT.to_owned());
            }
            Phase::Starting | Phase::Set | Phase::Up => {}
        }
    }

    fn begin_stop(&mut self, place: &Place, out: &mut Outbox) {
        self.phase = Phase::Stopping;
        out.push(Effect::StopAddress { place: place.clone() });
    }

    /// Handles an event from the address worker.
    pub fn event(&mut self, place: &Place, event: AddressEvent, now: HolderTime, out: &mut Outbox) -> ItemState {
        match event {
            AddressEvent::Set => {
                if self.phase == Phase::Starting {
                    self.phase = Phase::Set;
                }
                out.answer_all(std::mem::take(&mut self.sets), &OperationOutcome::Ok);
                ItemState::Present
            }
            AddressEvent::Up => {
                if self.is_starting() {
                    self.phase = Phase::Up;
                }
                self.answer_starts(&OperationOutcome::Ok, out);
                ItemState::Present
            }
            AddressEvent::Failed { why } => {
                self.answer_starts(&OperationOutcome::Failed { why }, out);
                // If a stop is in progress, the worker will still report its result.
                if self.is_starting() { ItemState::Gone } else { ItemState::Present }
            }
            // A late reply to a repeated stop, from before this start.
            AddressEvent::Down if self.phase == Phase::Starting => ItemState::Present,
            AddressEvent::Down => self.down(out),
            AddressEvent::Stuck { why } => {
                if self.phase == Phase::Up {
                    out.send_to_agent(FromKeeper::Lapsed { place: place.clone(), why: why.clone() });
                }
                if self.phase == Phase::Up || self.is_starting() {
                    // No agent requested this removal, so the keeper retries it.
                    self.lapsed = Some(why.clone());
                }
                self.answer_starts(&OperationOutcome::Failed { why: why.clone() }, out);
                out.answer_all(std::mem::take(&mut self.stops), &OperationOutcome::Failed { why });
                self.phase = Phase::Stuck { retry_at: now + STUCK_RETRY };
                ItemState::Present
            }
            AddressEvent::Lapsed { why } => match self.phase {
                // The worker will still report the result of the stop.
                Phase::Stopping => ItemState::Present,
                Phase::Starting | Phase::Set | Phase::Up | Phase::Stuck { .. } => {
                    self.answer_starts(&OperationOutcome::Refused { why: why.clone() }, out);
                    ItemState::Lapsed(why)
                }
            },
        }
    }

    fn down(&mut self, out: &mut Outbox) -> ItemState {
        let stops = std::mem::take(&mut self.stops);
        let answered = stops.iter().any(|waiter| out.is_current(*waiter));
        self.answer_starts(
            &OperationOutcome::Failed { why: "the address was removed while it was starting".to_owned() },
            out,
        );
        out.answer_all(stops, &OperationOutcome::Ok);
        match self.lapsed.take() {
            _ if answered => ItemState::Gone,
            Some(why) => ItemState::Lapsed(why),
            None => ItemState::Lapsed(REMOVED_BY_PREVIOUS_AGENT.to_owned()),
        }
    }

    fn answer_starts(&mut self, outcome: &OperationOutcome, out: &mut Outbox) {
        out.answer_all(std::mem::take(&mut self.sets), outcome);
        out.answer_all(std::mem::take(&mut self.starts), outcome);
    }

    /// Retries a failed removal.
    pub fn tick(&mut self, place: &Place, now: HolderTime, out: &mut Outbox) {
        if self.wake().is_some_and(|at| at <= now) {
            self.begin_stop(place, out);
        }
    }

    /// When [`Self::tick`] is next due.
    pub fn wake(&self) -> Option<HolderTime> {
        match self.phase {
            Phase::Stuck { retry_at } if self.lapsed.is_some() => Some(retry_at),
            Phase::Starting | Phase::Set | Phase::Up | Phase::Stopping | Phase::Stuck { .. } => None,
        }
    }

    pub(crate) fn is_starting(&self) -> bool {
        match self.phase {
            Phase::Starting | Phase::Set => true,
            Phase::Up | Phase::Stopping | Phase::Stuck { .. } => false,
        }
    }

    /// The entry for the `Welcome` message. A start in progress is omitted: the agent repeats the start and thereby
    /// joins it.
    pub(crate) fn running_kind(&self) -> Option<RunningKind> {
        (!self.is_starting()).then(|| RunningKind::Ip(self.ip.clone()))
    }
}
