//! An in-memory LUN with SCSI persistent reservation semantics (SPC). Each path has its own registration, preempting an
//! unregistered key is a conflict, and an unregistered path cannot write to a reserved LUN.

use std::collections::{BTreeMap, BTreeSet};

use super::{Abort, Gated, PrFault, Reservation, ReservationKey, ReservationKind, Reservations};

/// The path of one node to one LUN; SCSI calls it an I_T nexus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Nexus(pub u8);

/// A simulated LUN.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemoryLun {
    registered: BTreeMap<Nexus, ReservationKey>,
    holder: Option<(Nexus, ReservationKind)>,
    /// Paths that have failed.
    dead: BTreeSet<Nexus>,
    /// Paths on which their node has blocked I/O.
    blocked: BTreeSet<Nexus>,
}

/// One node's access to a simulated LUN.
#[derive(Debug)]
pub struct Port<'l> {
    lun: &'l mut MemoryLun,
    paths: Vec<Nexus>,
}

impl MemoryLun {
    /// A LUN without registrations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Accesses the LUN over one path.
    pub fn port(&mut self, nexus: Nexus) -> Port<'_> {
        self.ports(&[nexus])
    }

    /// Accesses the LUN over several paths.
    pub fn ports(&mut self, paths: &[Nexus]) -> Port<'_> {
        Port { lun: self, paths: paths.to_vec() }
    }

    /// Adds a foreign registration and, optionally, its reservation.
    pub fn occupy(&mut self, nexus: Nexus, key: ReservationKey, reserved: Option<ReservationKind>) {
        self.registered.insert(nexus, key);
        self.holder = reserved.map(|kind| (nexus, kind)).or(self.holder);
    }

    /// Fails or restores a path. Its registration is not affected.
    pub(crate) fn set_dead(&mut self, nexus: Nexus, dead: bool) {
        if dead {
            self.dead.insert(nexus)
        } else {
            self.dead.remove(&nexus)
        };
    }

    /// Whether the path is in use and the LUN would accept a write over it.
    pub(crate) fn may_write(&self, nexus: Nexus) -> bool {
        if self.dead.contains(&nexus) || self.blocked.contains(&nexus) {
            return false;
        }
        match self.holder {
            None => true,
            Some((holder, ReservationKind::WriteExclusive | ReservationKind::ExclusiveAccess)) => holder == nexus,
            Some((
                _,
                ReservationKind::WriteExclusiveRegistrantsOnly
                | ReservationKind::ExclusiveAccessRegistrantsOnly
                | ReservationKind::WriteExclusiveAllRegistrants
                | ReservationKind::ExclusiveAccessAllRegistrants,
            )) => self.registered.contains_key(&nexus),
        }
    }

    /// Whether a path is registered.
    pub fn is_registered(&self, nexus: Nexus) -> bool {
        self.registered.contains_key(&nexus)
    }

    /// Whether a node uses a path.
    pub(crate) fn is_used(&self, nexus: Nexus) -> bool {
        !self.dead.contains(&nexus) && !self.blocked.contains(&nexus)
    }

    fn drop_registration(&mut self, nexus: Nexus) {
        self.registered.remove(&nexus);
        if self.holder.is_some_and(|(holder, _)| holder == nexus) {
            self.holder = None;
        }
    }
}

fn dead(what: &'static str) -> PrFault {
    PrFault::Failed { what, why: "the path is dead".to_owned() }
}

impl Port<'_> {
    fn path(&self, path: usize, what: &'static str) -> Result<Nexus, PrFault> {
        let nexus = self.paths.get(path).copied().ok_or_else(|| dead(what))?;
        if self.lun.dead.contains(&nexus) { Err(dead(what)) } else { Ok(nexus) }
    }

    /// A working path that is registered with the key, preferably the reservation holder.
    fn registered_under(&self, key: ReservationKey, what: &'static str) -> Result<Nexus, PrFault> {
        let answering = || self.paths.iter().copied().filter(|nexus| !self.lun.dead.contains(nexus));
        let mut registered = answering().filter(|nexus| self.lun.registered.get(nexus) == Some(&key));
        let holder = self.lun.holder.map(|(holder, _)| holder);
        let first = registered.clone().find(|nexus| Some(*nexus) == holder).or_else(|| registered.next());
        first.ok_or_else(|| if answering().next().is_none() { dead(what) } else { PrFault::Conflict { what } })
    }

    fn answers(&self, what: &'static str) -> Result<(), PrFault> {
        let answers = self.paths.iter().any(|nexus| !self.lun.dead.contains(nexus));
        if answers { Ok(()) } else { Err(dead(what)) }
    }
}

impl Reservations for Port<'_> {
    fn paths(&self) -> usize {
        self.paths.len()
    }

    fn register(&mut self, path: usize, key: ReservationKey) -> Result<(), PrFault> {
        let nexus = self.path(path, "register")?;
        self.lun.registered.insert(nexus, key);
        Ok(())
    }

    fn unregister(&mut self, path: usize, key: ReservationKey) -> Result<(), PrFault> {
        let nexus = self.path(path, "unregister")?;
        if self.lun.registered.get(&nexus) != Some(&key) {
            return Err(PrFault::Conflict { what: "unregister" });
        }
        self.lun.drop_registration(nexus);
        Ok(())
    }

    fn reserve(&mut self, key: ReservationKey) -> Result<(), PrFault> {
        let nexus = self.registered_under(key, "reserve")?;
        let wanted = (nexus, ReservationKind::WriteExclusiveRegistrantsOnly);
        if self.lun.holder.is_some_and(|held| held != wanted) {
            return Err(PrFault::Conflict { what: "reserve" });
        }
        self.lun.holder = Some(wanted);
        Ok(())
    }

    fn preempt(&mut self, own: ReservationKey, victim: ReservationKey, _: Abort) -> Result<(), PrFault> {
        let asking = self.registered_under(own, "preempt")?;
        let victims: Vec<Nexus> =
            self.lun.registered.iter().filter(|(_, key)| **key == victim).map(|(nexus, _)| *nexus).collect();
        if victims.is_empty() {
            return Err(PrFault::Conflict { what: "preempt" });
        }
        let held = self.lun.holder.is_some_and(|(holder, _)| victims.contains(&holder));
        // A path that preempts its own key is unregistered too, unless it takes over the reservation.
        for nexus in victims.into_iter().filter(|nexus| !held || *nexus != asking) {
            self.lun.drop_registration(nexus);
        }
        if held {
            self.lun.holder = Some((asking, ReservationKind::WriteExclusiveRegistrantsOnly));
        }
        Ok(())
    }

    fn clear(&mut self, key: ReservationKey) -> Result<(), PrFault> {
        self.registered_under(key, "clear")?;
        self.lun.registered.clear();
        self.lun.holder = None;
        Ok(())
    }

    fn keys(&mut self) -> Result<Vec<ReservationKey>, PrFault> {
        self.answers("read the keys")?;
        Ok(self.lun.registered.values().copied().collect())
    }

    fn reservation(&mut self) -> Result<Option<Reservation>, PrFault> {
        self.answers("read the reservation")?;
        let held = self.lun.holder.map(|(nexus, kind)| {
            let key = self.lun.registered.get(&nexus).copied().unwrap_or(ReservationKey(0));
            Reservation { key, kind }
        });
        Ok(held)
    }
}

impl Gated for Port<'_> {
    fn bar(&mut self, path: usize) -> Result<(), PrFault> {
        self.lun.blocked.insert(self.paths[path]);
        Ok(())
    }

    fn admit(&mut self, path: usize) -> Result<(), PrFault> {
        self.lun.blocked.remove(&self.paths[path]);
        Ok(())
    }
}
