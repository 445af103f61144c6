//! Decides when to pet the machine's watchdog.
//!
//! A dead or frozen keeper cannot pet it. A running keeper deliberately stops petting it if a resource outlives the
//! lease, so that the machine resets and only one node remains active.

use std::time::Duration;

use super::Core;
use super::limits::{WATCHDOG_GRACE, WATCHDOG_TTLS};
use super::outbox::Outbox;
use super::ports::{Effect, Now, WatchdogEvent, WatchdogOrder};
use crate::engine::HolderTime;
use crate::engine::model::state;
use crate::package::Millis;

/// Pets per timeout: four of them in a row may be lost.
const PETS_PER_TIMEOUT: u32 = 5;

#[derive(Clone, Debug, Default)]
pub struct Watchdog {
    stage: Stage,
    /// The lease duration, once configured.
    ttl: Option<Millis>,
    /// When resources were first found active after the session ended.
    overdue: Option<HolderTime>,
}

#[derive(Clone, Debug, Default)]
enum Stage {
    /// No watchdog is configured, or the daemon has not yet reported the result of opening it.
    #[default]
    None,
    Unusable(String),
    Armed {
        timeout: Millis,
        /// The timeout was explicitly requested, so it is not extended.
        is_chosen: bool,
        pet_at: HolderTime,
    },
    /// Deliberately not petted.
    Starved {
        timeout: Millis,
        is_chosen: bool,
        why: String,
    },
}

impl Watchdog {
    fn event(&mut self, event: WatchdogEvent, now: HolderTime, out: &mut Outbox) {
        match event {
            WatchdogEvent::Opened { timeout, is_chosen } => {
                self.stage = match std::mem::take(&mut self.stage) {
                    // A resource outlived the lease while the timeout was being extended.
                    Stage::Starved { why, .. } => Stage::Starved { timeout, is_chosen, why },
                    Stage::None | Stage::Unusable(_) | Stage::Armed { .. } => {
                        Stage::Armed { timeout, is_chosen, pet_at: now }
                    }
                };
                self.check_length(now, out);
            }
            WatchdogEvent::Unusable { why } => {
                out.note(None, format!("{why}. This node continues without a watchdog"));
                self.stage = Stage::Unusable(why);
            }
        }
    }

    /// The minimum timeout.
    fn min_timeout(&self) -> Option<Millis> {
        self.ttl.map(|ttl| Millis(ttl.0 * u64::from(WATCHDOG_TTLS)))
    }

    /// A stall that the lease survives must not reset the machine. A default timeout that is too short is therefore
    /// extended at the next pet; an explicit one disables the watchdog.
    fn check_length(&mut self, now: HolderTime, out: &mut Outbox) {
        let Some(min_timeout) = self.min_timeout() else { return };
        let Stage::Armed { timeout, is_chosen, pet_at } = &mut self.stage else { return };
        if *timeout >= min_timeout {
            return;
        }
        if !*is_chosen {
            *pet_at = now;
        } else {
            let why = format!(
                "the watchdog timeout of {timeout} is shorter than {min_timeout} ({WATCHDOG_TTLS} times the lease \
                 duration); set watchdog_timeout = \"{min_timeout}\" or more"
            );
            out.push(Effect::Watchdog(WatchdogOrder::Disarm));
            out.note(None, format!("{why}. The watchdog is disarmed, and this node continues without it"));
            self.stage = Stage::Unusable(why);
        }
    }

    fn set_ttl(&mut self, ttl: Millis, now: HolderTime, out: &mut Outbox) {
        self.ttl = Some(ttl);
        self.check_length(now, out);
    }

    /// Pets the watchdog when due, unless the resources described by `left` have outlived the grace period. Returns
    /// whether the reported state changed.
    fn tick(&mut self, left: Option<String>, now: HolderTime, out: &mut Outbox) -> bool {
        self.overdue = left.as_ref().map(|_| self.overdue.unwrap_or(now));
        let starve = left.filter(|_| self.starves_at().is_some_and(|at| at <= now));
        let min_timeout = self.min_timeout();
        match (&mut self.stage, starve) {
            (Stage::Armed { timeout, is_chosen, .. }, Some(left)) => {
                let (timeout, is_chosen, grace) = (*timeout, *is_chosen, Millis::from(WATCHDOG_GRACE));
                let why = format!("the lease expired more than {grace} ago, but resources are still active: {left}");
                out.note(
                    None,
                    format!(
                        "watchdog keepalives stopped: {why}. This machine will reset within {timeout} unless those \
                         resources stop first"
                    ),
                );
                self.stage = Stage::Starved { timeout, is_chosen, why };
                true
            }
            (Stage::Starved { timeout, is_chosen, .. }, None) => {
                out.note(None, "the remaining resources have stopped; resuming watchdog keepalives".to_owned());
                out.push(Effect::Watchdog(WatchdogOrder::Pet));
                let (timeout, is_chosen) = (*timeout, *is_chosen);
                self.stage = Stage::Armed { timeout, is_chosen, pet_at: now + pet_interval(timeout) };
                true
            }
            (Stage::Armed { timeout, is_chosen, pet_at }, None) => {
                if *pet_at <= now {
                    // Repeated until it is confirmed, because a busy watchdog thread drops orders.
                    let longer = min_timeout.filter(|min_timeout| !*is_chosen && *timeout < *min_timeout);
                    let order = longer.map_or(WatchdogOrder::Pet, |timeout| WatchdogOrder::Stretch { timeout });
                    out.push(Effect::Watchdog(order));
                    *pet_at = now + pet_interval(*timeout);
                }
                false
            }
            (Stage::Starved { .. }, Some(_)) | (Stage::None | Stage::Unusable(_), _) => false,
        }
    }

    fn starves_at(&self) -> Option<HolderTime> {
        self.overdue.map(|since| since + WATCHDOG_GRACE)
    }

    /// When [`Self::tick`] is next due.
    pub(super) fn wake(&self) -> Option<HolderTime> {
        match &self.stage {
            Stage::Armed { pet_at, .. } => Some(self.starves_at().map_or(*pet_at, |at| at.min(*pet_at))),
            Stage::None | Stage::Unusable(_) | Stage::Starved { .. } => None,
        }
    }

    /// The state reported to the agent.
    pub(super) fn view(&self) -> Option<state::Watchdog> {
        match &self.stage {
            Stage::None => None,
            Stage::Unusable(why) => Some(state::Watchdog::Unusable { why: why.clone() }),
            Stage::Armed { timeout, .. } => Some(state::Watchdog::Armed { timeout: *timeout }),
            Stage::Starved { why, .. } => Some(state::Watchdog::Starved { why: why.clone() }),
        }
    }

    /// Disarms the watchdog for a graceful exit, after all resources have stopped.
    pub(super) fn end(&mut self, out: &mut Outbox) {
        match std::mem::take(&mut self.stage) {
            Stage::Armed { .. } | Stage::Starved { .. } => out.push(Effect::Watchdog(WatchdogOrder::Disarm)),
            Stage::None | Stage::Unusable(_) => {}
        }
    }
}

fn pet_interval(timeout: Millis) -> Duration {
    timeout.duration() / PETS_PER_TIMEOUT
}

impl Core {
    pub(super) fn watchdog_event(&mut self, event: WatchdogEvent, now: Now) {
        self.watchdog.event(event, now.holder, &mut self.out);
        self.report_lease(now);
    }

    pub(super) fn watchdog_ttl(&mut self, ttl: Millis, now: Now) {
        self.watchdog.set_ttl(ttl, now.holder, &mut self.out);
    }

    /// Only the resources of a session that has ended can starve the watchdog.
    pub(super) fn poll_watchdog(&mut self, now: Now) {
        let left = self.own_session.is_terminating().then(|| self.holdings.leased.describe_active()).flatten();
        if self.watchdog.tick(left, now.holder, &mut self.out) {
            self.report_lease(now);
        }
    }
}
