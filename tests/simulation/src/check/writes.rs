//! I7: a promoted copy has every acknowledged write, and no other copy can acknowledge one.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::machine::Machine;
use crate::replicated::server::{self, Record};
use crate::world::World;

/// The writes that clients have seen acknowledged, each with its position in the log.
#[derive(Default)]
pub struct Writes(Mutex<Vec<(usize, Record)>>);

impl Writes {
    fn lock(&self) -> MutexGuard<'_, Vec<(usize, Record)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an acknowledgement.
    pub fn acknowledge(&self, position: usize, record: Record) {
        self.lock().push((position, record));
    }

    /// The number of acknowledgements.
    pub fn count(&self) -> usize {
        self.lock().len()
    }
}

/// Checks a copy at the moment before it accepts writes.
///
/// # Errors
/// Fails if the copy lacks a write, or if another copy is still a primary.
pub fn check_promotion(world: &World, machine: &Machine) -> Result<(), String> {
    let (name, data) = (&machine.name, machine.data());
    let lost = world.writes.lock().iter().filter(|(at, record)| data.log.get(at - 1) != Some(record)).count();
    if lost > 0 {
        return Err(format!("I7 does not hold: {name} is promoted without {lost} acknowledged writes"));
    }
    match world.machines().iter().find(|other| server::of(other).is_some_and(|it| it.lock().is_primary)) {
        Some(other) => Err(format!("two primaries: {name} is promoted while {} accepts writes", other.name)),
        None => Ok(()),
    }
}
