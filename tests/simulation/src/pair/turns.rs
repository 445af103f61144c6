//! Episodes with the default fence delay, in which the right node must be fenced in its peer's first turn.

use std::cmp::Reverse;
use std::time::Duration;

use pkgctl::package::Millis;

use super::episode::Setting;
use super::operator::state_of;
use super::{Pair, wait_for};
use crate::machine::Machine;
use crate::machine::power::Part;
use crate::storm::fault::{Direction, Fault, isolate};
use crate::world::{now, sleep};

pub(super) const DEFAULT_DELAY: Millis = Millis::from_secs(10);
/// Covers noticing the silence, the silence of 5 s, a status query and the power-off.
const FIRST_TURN_WITHIN: Duration = Duration::from_secs(13);

/// A slow power-off in an earlier episode lengthens it.
fn fence_delay(machine: &Machine) -> Result<Duration, String> {
    Ok(state_of(machine).and_then(|state| state.fence_delay()).ok_or("the fence delay is not known")?.duration())
}

impl<'a> Pair<'a> {
    /// Whether the machine has the head start: it owns more packages, or as many and joined first.
    fn goes_first(&self, machine: &Machine, peer: &Machine) -> Result<bool, String> {
        let state = state_of(machine).ok_or("an agent has exited")?;
        let owners = || state.packages.values().filter_map(|entry| entry.owner.as_ref());
        let rank = |it: &Machine| (owners().filter(|owner| Some(owner.node) == it.node()).count(), Reverse(it.node()));
        Ok(rank(machine) > rank(peer))
    }

    /// Waits until a node is powered off, which must be the victim.
    async fn fences_in_turn(&self, Setting { victim, survivor, .. }: Setting<'a>) -> Result<(), String> {
        let wait = if self.goes_first(survivor, victim)? { Duration::ZERO } else { fence_delay(survivor)? };
        let (begun, limit) = (now(), FIRST_TURN_WITHIN + self.world.profile.ttl().duration() + wait);
        wait_for("a power-off", || !victim.has_power() || !survivor.has_power()).await?;
        match Duration::from_nanos(now() - begun) {
            _ if !survivor.has_power() => Err(format!("{} was powered off instead of {}", survivor.name, victim.name)),
            took if took > limit => Err(format!("{} was powered off only after {took:?}", victim.name)),
            _ => Ok(()),
        }
    }

    pub(super) async fn cut_off(&mut self, setting: Setting<'a>) -> Result<(), String> {
        // The gateway must have answered since automatic fencing was turned on.
        sleep(Duration::from_secs(6)).await;
        setting.victim.set_unplugged(true);
        isolate(self.world, setting.victim.index, Direction::Both);
        // A switch reboots, and the survivor's port returns before its turn.
        if !self.goes_first(setting.survivor, setting.victim)? {
            setting.survivor.set_unplugged(true);
            sleep(Duration::from_secs(11)).await;
            setting.survivor.set_unplugged(false);
        }
        let result = self.fences_in_turn(setting).await;
        setting.victim.set_unplugged(false);
        result?;
        self.takes_over(setting).await
    }

    pub(super) async fn slow_partition(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let setting = if self.goes_first(setting.survivor, setting.victim)? { setting } else { setting.swapped() };
        isolate(self.world, setting.victim.index, Direction::Both);
        self.fences_in_turn(setting).await?;
        self.takes_over(setting).await
    }

    pub(super) async fn slow_hang(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let hang = Fault::Freeze(setting.victim.index, Part::Both);
        let hang = hang.inject(self.world, 4 * fence_delay(setting.survivor)?, u64::MAX);
        super::alongside(self.fences_in_turn(setting), hang).await?;
        self.takes_over(setting).await
    }
}
