//! Records where and when each package's resources are active, in true time, to check I1 and I2.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pkgctl::engine::check::{ActivityPeriod, one_actor};
use pkgctl::engine::{NodeId, Token};
use pkgctl::package::PackageName;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActivityId(u64);

/// A period in which one resource is active on one machine.
#[derive(Clone, Debug)]
pub struct Activity {
    pub package: PackageName,
    pub resource: String,
    pub machine: usize,
    pub token: Token,
    /// The start, in nanoseconds of true time.
    pub from: u64,
    /// The latest possible end.
    pub until: u64,
}

/// All activity of a run.
#[derive(Default)]
pub struct Activities(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    last_id: u64,
    open: BTreeMap<ActivityId, Activity>,
    done: Vec<ActivityPeriod>,
    /// The highest token under which each package has been active.
    largest: BTreeMap<PackageName, Token>,
    /// The released token that each machine's keeper has recorded.
    released: BTreeMap<(usize, PackageName), Token>,
    broken: Option<String>,
}

impl Activities {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the start of an activity and checks it against I1 and I2.
    pub fn begin(&self, act: Activity) -> ActivityId {
        let mut inner = self.lock();
        inner.last_id += 1;
        let id = ActivityId(inner.last_id);
        inner.judge(&act);
        let largest = inner.largest.entry(act.package.clone()).or_default();
        *largest = act.token.max(*largest);
        inner.open.insert(id, act);
        id
    }

    /// Moves an activity's deadline, unless it has already passed.
    pub fn prolong(&self, id: ActivityId, now: u64, until: u64) {
        if let Some(act) = self.lock().open.get_mut(&id).filter(|act| act.until > now) {
            act.until = until;
        }
    }

    /// Ends an activity now, or at its deadline if that was earlier.
    pub fn end(&self, id: ActivityId, now: u64) -> Option<Activity> {
        let mut inner = self.lock();
        let mut act = inner.open.remove(&id)?;
        act.until = act.until.min(now);
        inner.done.push(period(&act, act.until));
        Some(act)
    }

    /// Notes that a machine's keeper has recorded a token as released.
    pub fn released(&self, machine: usize, package: &PackageName, token: Token) {
        self.lock().released.insert((machine, package.clone()), token);
    }

    /// The highest token that a machine's keeper has recorded as released.
    pub fn largest_released(&self, machine: usize, package: &PackageName) -> Token {
        self.lock().released.get(&(machine, package.clone())).copied().unwrap_or_default()
    }

    /// The activities that are in progress.
    pub fn now(&self, now: u64) -> BTreeMap<ActivityId, Activity> {
        let inner = self.lock();
        inner.open.iter().filter(|(_, act)| act.until > now).map(|(id, act)| (*id, act.clone())).collect()
    }

    /// Returns the first violation of I1 or I2 as an error.
    pub fn check(&self, now: u64) -> Result<(), String> {
        let inner = self.lock();
        if let Some(broken) = &inner.broken {
            return Err(broken.clone());
        }
        let open = inner.open.values().map(|act| period(act, act.until.min(now)));
        let periods: Vec<ActivityPeriod> = inner.done.iter().cloned().chain(open).collect();
        one_actor(&periods).map_err(|violation| violation.to_string())
    }

    /// The tokens under which each package has been active.
    pub fn tokens(&self) -> BTreeMap<PackageName, BTreeSet<Token>> {
        let inner = self.lock();
        let open = inner.open.values().map(|act| (&act.package, act.token));
        let mut all: BTreeMap<PackageName, BTreeSet<Token>> = BTreeMap::new();
        for (package, token) in inner.done.iter().map(|period| (&period.package, period.token)).chain(open) {
            all.entry(package.clone()).or_default().insert(token);
        }
        all
    }

    /// The number of activities started so far.
    pub fn count(&self) -> u64 {
        self.lock().last_id
    }
}

impl Inner {
    fn judge(&mut self, act: &Activity) {
        let Activity { package, machine, token, from, .. } = act;
        let rival = self.open.values().find(|of| of.package == *package && of.machine != *machine && of.until > *from);
        let largest = self.largest.get(package).copied().unwrap_or_default();
        let released = self.released.get(&(*machine, package.clone())).copied().unwrap_or_default();
        let broken = if let Some(of) = rival {
            format!(
                "I1 does not hold: n{} begins to act for '{package}' ({}, token {token}) while n{} acts ({}, token {}) \
                 until {:.3} ms",
                machine + 1,
                act.resource,
                of.machine + 1,
                of.resource,
                of.token,
                of.until as f64 / 1e6
            )
        } else if *token < largest {
            format!("I2 does not hold: n{} acts for '{package}' under token {token} after {largest}", machine + 1)
        } else if *token <= released {
            format!("I2 does not hold: n{} acts for '{package}' under {token}, which it released", machine + 1)
        } else {
            return;
        };
        self.broken.get_or_insert(broken);
    }
}

fn period(act: &Activity, until: u64) -> ActivityPeriod {
    let node = NodeId(act.machine as u64 + 1);
    ActivityPeriod { package: act.package.clone(), node, token: act.token, from_ns: act.from, until_ns: until }
}
