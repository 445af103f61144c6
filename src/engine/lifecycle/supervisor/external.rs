//! Starts and stops of a systemd unit that pkgctl did not request.
//!
//! Every start gets the start timeout for its first successful check. A unit that a package manager has stopped is left
//! alone for a while, with its leash open as during maintenance, because its files are being replaced.

use std::time::Duration;

use super::health::Health;
use super::{Busy, CheckResult, Ended, Opening, Phase, ResourceState, Slot, Supervisor, Work};
use crate::engine::reporting::marker::Marker;
use crate::engine::{Token, VoterTime};
use crate::package::{Millis, ResourceName};

/// The longest wait for a package manager.
pub(super) const UPGRADE_WAIT_MAX: Duration = Duration::from_secs(600);
/// After this much of a wait, the package no longer counts as running.
pub(super) const UPGRADE_GRACE: Duration = Duration::from_secs(60);
/// How often further starts may extend a start period. With `Restart=`, a crash loop would extend it forever.
const EXTENSIONS_MAX: u8 = 3;
/// Start times are computed from ages, so two observations of one start differ a little.
const SAME_START_WITHIN: Duration = Duration::from_secs(1);

/// What systemd is doing with a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnitActivity {
    /// The unit is starting or running.
    Started {
        ago: Duration,
        /// The beginning of the start, on the clock of [`UnitCheck::began_us`].
        began_us: u64,
        /// The unit's own start timeout, unless it is infinite.
        timeout: Option<Millis>,
    },
    /// A requested stop or restart is in progress.
    Stopping { ago: Duration },
    /// The unit was stopped in an orderly way, and this package manager is working.
    Upgrading { manager: &'static str },
    /// The unit is down for any other reason.
    Stopped,
}

/// A health check of a unit.
#[derive(Clone, Debug)]
pub(crate) struct UnitCheck {
    pub finding: CheckResult,
    /// When it began, on systemd's clock.
    pub began_us: u64,
    /// None if the check has passed, or systemd has not answered.
    pub activity: Option<UnitActivity>,
}

/// What is known about one unit's external starts and stops.
#[derive(Clone, Debug, Default)]
pub(super) struct External {
    /// An exit whose cause is being determined.
    exit: Option<Ended>,
    upgrade: Option<Upgrade>,
    /// The unit's own start timeout.
    timeout: Option<Millis>,
    /// When the latest successful check began.
    passed_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Upgrade {
    manager: &'static str,
    since: VoterTime,
}

impl External {
    pub(super) fn has_pending_exit(&self) -> bool {
        self.exit.is_some()
    }

    pub(super) fn awaits_upgrade(&self) -> bool {
        self.upgrade.is_some()
    }

    /// The detail to report during a wait.
    pub(super) fn detail(&self) -> Option<String> {
        let manager = self.upgrade?.manager;
        let minutes = UPGRADE_WAIT_MAX.as_secs() / 60;
        Some(format!("{}; waiting up to {minutes} min for {manager} to finish", Marker::PackageUpgrade))
    }
}

impl Slot {
    /// The resource's start timeout, or its unit's if that applies.
    pub(super) fn start_timeout(&self) -> Millis {
        self.resource.start_timeout_with(self.external.timeout)
    }

    /// Only a health check can end the wait, and no package's scripts stop a container.
    fn may_await_upgrade(&self) -> bool {
        let resource = &self.resource;
        resource.hold().unit().is_some() && resource.kind.container().is_none() && resource.check.is_some()
    }
}

impl Supervisor {
    fn monitored_slot(&mut self, name: &ResourceName, token: Token) -> Option<(&mut Work, usize)> {
        self.monitored_work()?;
        let work = self.work.as_mut().filter(|work| work.token == token)?;
        let index = work.slots.iter().position(|slot| slot.resource.name == *name)?;
        Some((work, index))
    }

    /// Whether the resource is waiting for a package manager.
    pub(crate) fn awaits_upgrade(&self, name: &ResourceName) -> bool {
        let mut slots = self.work.iter().flat_map(|work| &work.slots);
        slots.any(|slot| slot.resource.name == *name && slot.external.awaits_upgrade())
    }

    /// Applies the unit's own start timeout to the start in progress.
    pub(crate) fn extend_start(&mut self, name: &ResourceName, token: Token, timeout: Millis) {
        let Some((work, index)) = self.monitored_slot(name, token) else { return };
        let slot = &mut work.slots[index];
        let before = slot.start_timeout().duration();
        slot.external.timeout = Some(timeout);
        let added = slot.start_timeout().duration().saturating_sub(before);
        if let Some(Busy::Starting { name: starting, until }) = &mut self.busy
            && starting == name
        {
            *until = *until + added;
        }
    }

    /// Holds back a unit's exit until [`Self::resolve_exit`], and returns the unit. Otherwise the caller must deliver the exit.
    pub(crate) fn defer_exit(&mut self, name: &ResourceName, token: Token, ended: &Ended) -> Option<String> {
        if self.is_starting(name) {
            return None;
        }
        let (work, index) = self.monitored_slot(name, token)?;
        let slot = &mut work.slots[index];
        if work.is_in_maintenance || !slot.may_await_upgrade() || slot.state == ResourceState::Stopping {
            return None;
        }
        slot.external.exit = Some(ended.clone());
        slot.resource.hold().unit().map(str::to_owned)
    }

    /// Replaces the description of a deferred exit with a more exact one.
    pub(crate) fn describe_exit(&mut self, name: &ResourceName, token: Token, how: String) {
        if let Some((work, index)) = self.monitored_slot(name, token)
            && let Some(ended) = &mut work.slots[index].external.exit
        {
            ended.how = how;
        }
    }

    /// Handles a deferred exit, unless the resource has been stopped since. Returns true if the exit was no failure.
    pub(crate) fn resolve_exit(
        &mut self,
        name: &ResourceName,
        token: Token,
        activity: Option<UnitActivity>,
        now: VoterTime,
    ) -> bool {
        let work = self.work.as_mut().filter(|work| work.token == token);
        let slot = work.and_then(|work| work.slots.iter_mut().find(|slot| slot.resource.name == *name));
        let Some(ended) = slot.and_then(|slot| slot.external.exit.take()) else { return false };
        if let Some(UnitActivity::Upgrading { manager }) = activity
            && self.await_upgrade(name, token, manager, now)
        {
            return true;
        }
        self.exited(name, token, ended, None, now);
        false
    }

    fn await_upgrade(&mut self, name: &ResourceName, token: Token, manager: &'static str, now: VoterTime) -> bool {
        let Some((work, index)) = self.monitored_slot(name, token) else { return false };
        let slot = &mut work.slots[index];
        if work.is_in_maintenance || !slot.may_await_upgrade() {
            return false;
        }
        slot.external.upgrade.get_or_insert(Upgrade { manager, since: now });
        slot.state = ResourceState::Starting;
        slot.opening = Some(Opening::Due);
        slot.is_manual = true;
        slot.health = Health::default();
        let note = format!("{}: {}", slot.resource.label(), slot.shown());
        work.mark_unstable();
        let report = work.report(note);
        self.reports.push(report);
        true
    }

    /// Processes a check together with the unit's activity. Returns true if the unit has just gone down without failing.
    pub(crate) fn checked_unit(&mut self, name: &ResourceName, token: Token, check: UnitCheck, now: VoterTime) -> bool {
        let UnitCheck { finding, began_us, activity } = check;
        let Some((work, index)) = self.monitored_slot(name, token) else {
            self.checked(name, token, finding, now);
            return false;
        };
        let slot = &mut work.slots[index];
        if !slot.health.is_in_flight() {
            return false;
        }
        let was_up = slot.is_up();
        let mut note = None;
        let finding = match activity {
            _ if slot.external.has_pending_exit() => CheckResult::Unknown { why: "the unit has exited".to_owned() },
            _ if slot.external.awaits_upgrade() => {
                note = work.continue_upgrade(index, activity, now);
                CheckResult::Unknown { why: "the unit is being upgraded".to_owned() }
            }
            _ if finding == CheckResult::Healthy => {
                slot.external.passed_us = began_us;
                finding
            }
            _ if work.is_in_maintenance => finding,
            Some(UnitActivity::Started { ago, began_us, timeout }) => {
                slot.external.timeout = timeout;
                if began_us > slot.external.passed_us {
                    note = slot.grant_start_period(ago, now);
                }
                finding
            }
            Some(UnitActivity::Stopping { ago }) if ago < slot.resource.stop_timeout.duration() => {
                CheckResult::Unknown { why: "systemd is stopping the unit".to_owned() }
            }
            // The leash is still open if the agent has restarted during the wait, or if a timer's job is running.
            Some(UnitActivity::Upgrading { manager }) if slot.may_await_upgrade() => {
                return self.await_upgrade(name, token, manager, now);
            }
            Some(UnitActivity::Stopping { .. } | UnitActivity::Upgrading { .. } | UnitActivity::Stopped) | None => {
                finding
            }
        };
        let has_gone_down = was_up && !work.slots[index].is_up();
        if has_gone_down {
            work.mark_unstable();
        }
        let report = note.map(|note| work.report(note));
        self.reports.extend(report);
        self.checked(name, token, finding, now);
        has_gone_down
    }
}

impl Work {
    /// Ends the wait once there is no more reason for it. Returns the note to report.
    fn continue_upgrade(&mut self, index: usize, activity: Option<UnitActivity>, now: VoterTime) -> Option<String> {
        let slot = &mut self.slots[index];
        let name = slot.resource.label();
        let Upgrade { manager, since } = slot.external.upgrade?;
        let waited = now.since(since);
        slot.detail = Marker::PackageUpgrade.to_string();
        let why = match activity {
            Some(UnitActivity::Started { timeout, .. }) => {
                slot.external.timeout = timeout;
                slot.is_manual = self.is_in_maintenance;
                "active".clone_into(&mut slot.detail);
                slot.health.await_first_check_again(now + slot.open_timeout());
                "the unit was started during the package upgrade".to_owned()
            }
            Some(UnitActivity::Stopped) => "the wait for the package upgrade is over".to_owned(),
            _ if waited >= UPGRADE_WAIT_MAX => format!("{manager} has not finished in time, so the wait is over"),
            _ if waited >= UPGRADE_GRACE && self.phase == Phase::Running => {
                self.phase = Phase::Starting;
                self.is_up_reported = false;
                return Some(format!("{name}: {}", slot.shown()));
            }
            // systemd does not answer for a moment while the upgrade reloads it.
            Some(UnitActivity::Upgrading { .. } | UnitActivity::Stopping { .. }) | None => return None,
        };
        // If the unit is still under manual control, `update_manual_control` now has it started.
        slot.external.upgrade = None;
        Some(format!("{name}: {why}"))
    }
}

impl Slot {
    /// Called when pkgctl itself starts or stops the resource, or finds it down.
    pub(super) fn end_external_control(&mut self) {
        self.external.exit = None;
        self.external.upgrade = None;
    }

    /// Forgets the unit's timeout before a start, which reads it again.
    pub(super) fn prepare_start(&mut self) {
        self.external = External::default();
    }

    /// Waits for the first check of a start that began `ago`. Returns the note to report.
    fn grant_start_period(&mut self, ago: Duration, now: VoterTime) -> Option<String> {
        let timeout = self.start_timeout();
        let deadline = now + timeout.duration().checked_sub(ago)?;
        if let Some(current) = self.health.first_check_deadline {
            if deadline > current + SAME_START_WITHIN && self.health.extensions < EXTENSIONS_MAX {
                self.health.extensions += 1;
                self.health.first_check_deadline = Some(deadline);
            }
            return None;
        }
        if !self.is_up() || self.health.is_unhealthy {
            return None;
        }
        self.state = ResourceState::Starting;
        self.health.await_first_check_again(deadline);
        Some(format!("{} was restarted outside pkgctl, and has {timeout} to become healthy", self.resource.label()))
    }
}
