//! Everyday events, after which a pair must serve without powering off a node.

use std::collections::BTreeMap;
use std::time::Duration;

use pkgctl::engine::Command;
use pkgctl::engine::model::state::PackageEntry;
use pkgctl::keeper::core::Input;

use super::episode::Setting;
use super::operator::{self, state_of};
use super::{Pair, wait_for};
use crate::check::idle::Idle;
use crate::disk::DiskFault;
use crate::keeper::Inbox;
use crate::machine::Machine;
use crate::machine::power::Part;
use crate::setup;
use crate::storm::fault::{Direction, Fault, isolate, reconnect};
use crate::world::{now, sleep};

/// Longer than `agent_grace` and a lease, and than any fence delay.
const LONG: Duration = Duration::from_secs(21);
/// The limit of P8, less a margin.
const RESUMES_WITHIN: Duration = Duration::from_secs(4);

impl<'a> Pair<'a> {
    fn active_on(&self, machine: &Machine) -> usize {
        self.world.acts.now(now()).values().filter(|act| act.machine == machine.index).count()
    }

    fn all_have_power(&self, event: &str) -> Result<(), String> {
        let is_whole = self.members().iter().all(|machine| machine.has_power());
        is_whole.ok_or_else(|| format!("a node was powered off, although {event}"))
    }

    pub(super) async fn owner_alone(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let world = self.world;
        let owner = setting.survivor;
        let idle = Idle::on(world, owner.index);
        let active = self.active_on(owner);
        setting.victim.power_off(world);
        sleep(world.pause(0, 3_000_000)).await;
        owner.kill(world, Part::Agent);
        sleep(Duration::from_secs(5)).await;
        idle.check(world, "the agent restarted without its peer")?;

        // A primary is promoted only with quorum, and a long lease outlasts the limit of P8.
        let stall = world.profile.ttl().duration() + world.pause(0, 1_000_000);
        let stalled_at = now();
        Fault::Freeze(owner.index, Part::Both).inject(world, stall, u64::MAX).await;
        if self.database.is_none() && stall < RESUMES_WITHIN {
            // A program that is slow to die also counts towards that limit.
            let is_too_late = || owner.kernel().last_reaped_at > stalled_at + RESUMES_WITHIN.as_nanos() as u64;
            wait_for("the packages to resume after a stall", || self.active_on(owner) == active || is_too_late())
                .await?;
        }

        owner.kill(world, [Part::Keeper, Part::Both][self.chance.index(2)]);
        sleep(3 * world.profile.ttl().duration()).await;
        if self.active_on(owner) > 0 {
            return Err("a restarted keeper runs a package without its peer".to_owned());
        }
        self.takes_over(setting).await
    }

    pub(super) async fn units_stopped(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let world = self.world;
        let idle = Idle::on(world, setting.survivor.index);
        let is_keeper_first = self.chance.chance(500);
        operator::stop_units(world, setting.victim, is_keeper_first).await?;
        self.serves(setting.survivor).await?;
        sleep(LONG).await;
        self.all_have_power("it had handed over")?;
        self.counts.demotions += 1;
        setting.victim.set_units_stopped(false);
        idle.check(world, "the peer's units were stopped")
    }

    pub(super) async fn disk_fault(&self, setting: Setting<'a>, fault: DiskFault) -> Result<(), String> {
        let idle = Idle::now(self.world);
        setting.victim.disk.set_trouble(fault);
        operator::write_marker(setting.survivor).await;
        sleep(LONG).await;
        setting.victim.repair();
        sleep(LONG).await;
        idle.check(self.world, "a disk was full or had failed")
    }

    /// The simulation has one network, which stands for `links`. The keepers are told that the first has failed.
    pub(super) async fn cable_pulled(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let idle = Idle::now(self.world);
        let is_alone = self.chance.chance(600);
        setting.victim.set_unplugged(true);
        setting.survivor.set_unplugged(!is_alone);
        self.report_first_network(false).await;
        let result = if is_alone {
            let is_away = |entry: &PackageEntry| {
                let is_movable = entry.definition.nodes.contains(&setting.survivor.name);
                !is_movable || entry.owner.as_ref().is_none_or(|owner| Some(owner.node) != setting.victim.node())
            };
            let has_moved = || state_of(setting.survivor).is_some_and(|state| state.packages.values().all(is_away));
            wait_for("the packages to leave the unplugged node", has_moved).await
        } else {
            sleep(Duration::from_secs(6)).await;
            Ok(())
        };
        for machine in self.members() {
            machine.set_unplugged(false);
        }
        self.report_first_network(true).await;
        result?;
        if is_alone {
            self.all_have_power("the second network worked")
        } else {
            idle.check(self.world, "both lost a network")
        }
    }

    async fn report_first_network(&self, works: bool) {
        for (machine, other) in self.members().iter().zip(self.members().iter().rev()) {
            let missed = other.node().filter(|_| !works).map(|node| (node, machine.times().holder));
            if let Some(keeper) = machine.keeper() {
                let _ = keeper.inbox.try_send(Inbox::Input(Input::Apart(BTreeMap::from_iter(missed))));
            }
            sleep(self.world.pause(0, 300_000)).await;
        }
    }

    pub(super) async fn switch_reboot(&self, setting: Setting<'a>) -> Result<(), String> {
        let world = self.world;
        let idle = Idle::now(world);
        world.devices.set_unreachable(true);
        isolate(world, setting.victim.index, Direction::Both);
        sleep(world.pause(9_000_000, 40_000_000)).await;
        world.devices.set_unreachable(false);
        reconnect(world, setting.victim.index);
        sleep(LONG).await;
        self.all_have_power("the network had returned")?;
        idle.check(world, "a switch rebooted")
    }

    pub(super) async fn drained_standby(&self, setting: Setting<'a>) -> Result<(), String> {
        let world = self.world;
        let node = setting.survivor.name.clone();
        self.submit(Command::DrainNode { node: node.clone(), until: None }).await?;
        let is_drained = || {
            let state = state_of(setting.survivor)?;
            let owners = || state.packages.values().filter_map(|entry| entry.owner.as_ref());
            Some(!state.drained.is_empty() && owners().all(|owner| Some(owner.node) == setting.victim.node()))
        };
        sleep(Duration::from_secs(5)).await;
        // A package that only the standby can run stays there, and may then be worth a takeover.
        if is_drained() == Some(true) && self.active_on(setting.victim) > 0 {
            Fault::Freeze(setting.victim.index, Part::Both).inject(world, LONG, u64::MAX).await;
            self.all_have_power("the standby was drained")?;
        }
        // With retries, because a node that has just thawed may not know the leader.
        setup::submit(world, Command::UndrainNode { node }).await
    }
}
