//! I5: running resources are not interrupted by an agent restart or upgrade, the loss of the leader, a membership
//! change, or a change to another package.

use std::collections::BTreeMap;

use crate::acts::{Activity, ActivityId};
use crate::world::{World, now};

/// A snapshot of the running resources, taken before an operation that must not interrupt them.
pub struct Idle(BTreeMap<ActivityId, Activity>);

impl Idle {
    pub fn now(world: &World) -> Self {
        Self(world.acts.now(now()))
    }

    /// A snapshot of one machine's resources.
    pub fn on(world: &World, machine: usize) -> Self {
        Self(world.acts.now(now()).into_iter().filter(|(_, act)| act.machine == machine).collect())
    }

    /// Fails if any resource in the snapshot has stopped or restarted since.
    pub fn check(&self, world: &World, what: &str) -> Result<(), String> {
        let now = world.acts.now(now());
        match self.0.iter().find(|(id, _)| !now.contains_key(id)) {
            None => Ok(()),
            Some((_, act)) => Err(format!(
                "I5 does not hold: {what}, and {}/{} on n{} was disturbed",
                act.package,
                act.resource,
                act.machine + 1
            )),
        }
    }
}
