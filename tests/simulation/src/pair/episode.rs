//! The failures that a healthy pair goes through, each with what the mode promises meanwhile.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::backend::BackendError;
use pkgctl::engine::LogIndex;
use pkgctl::engine::membership::fence::FenceAction;
use pkgctl::engine::model::state::{Desired, PackageEntry};
use pkgctl::package::{Millis, On};

use super::operator::{self, state_of};
use super::turns::DEFAULT_DELAY;
use super::{MEMBERS, Pair, alongside, next_poll, storm, wait_for};
use crate::MS;
use crate::check::idle::Idle;
use crate::disk::DiskFault;
use crate::machine::Machine;
use crate::machine::power::Part;
use crate::plant::Plant;
use crate::storm::fault::{Direction, Fault, isolate};
use crate::world::{World, now, sleep};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Episode {
    StandbyLoss,
    OwnerLoss,
    /// One node shuts down gracefully.
    Reboot,
    /// The preferred node fences its peer, which then boots during the partition.
    FencedPartition,
    /// An operator powers off the owner and confirms it.
    ConfirmedPartition,
    /// A partition in which neither node has a head start.
    MutualFencing,
    /// The survivor's agent crashes, or its power fails, while it stores the takeover.
    InterruptedTakeover,
    LossOfBoth,
    Freeze,
    /// A partition after the mode was turned off.
    ModeOff,
    Storm,
    /// The standby is off. The owner's agent restarts, the owner stalls, and then its keeper restarts.
    OwnerAlone,
    FullDisk,
    FailedDisk,
    /// One node, or both, lose the first of two networks.
    CablePulled,
    /// A partition that also cuts off the fence devices.
    SwitchReboot,
    /// The owner stalls while the standby is drained.
    DrainedStandby,
    /// `systemctl stop` of both units, on a machine that keeps running.
    UnitsStopped,
    /// The switch port of one node stops forwarding, but keeps its carrier.
    CutOff,
    /// A partition, with devices that need up to 2.5 s per call.
    SlowPartition,
    /// One node hangs, with such devices.
    SlowHang,
}

impl Episode {
    pub const ALL: [Self; 21] = [
        Self::StandbyLoss,
        Self::OwnerLoss,
        Self::Reboot,
        Self::FencedPartition,
        Self::ConfirmedPartition,
        Self::MutualFencing,
        Self::InterruptedTakeover,
        Self::LossOfBoth,
        Self::Freeze,
        Self::ModeOff,
        Self::Storm,
        Self::OwnerAlone,
        Self::FullDisk,
        Self::CablePulled,
        Self::SwitchReboot,
        Self::DrainedStandby,
        Self::UnitsStopped,
        Self::FailedDisk,
        Self::CutOff,
        Self::SlowPartition,
        Self::SlowHang,
    ];
}

/// The roles and settings of one episode.
#[derive(Clone, Copy)]
pub(super) struct Setting<'a> {
    pub victim: &'a Arc<Machine>,
    pub survivor: &'a Arc<Machine>,
    is_automatic: bool,
    action: FenceAction,
    /// The applied index before the failure.
    since: LogIndex,
}

impl Setting<'_> {
    pub(super) fn swapped(self) -> Self {
        Self { victim: self.survivor, survivor: self.victim, ..self }
    }

    fn has_taken_over(self) -> bool {
        let fenced = || state_of(self.survivor)?.fenced.get(&self.victim.node()?).copied();
        fenced() > Some(self.since)
    }

    /// Completes only by being dropped.
    async fn keep_confirming(self, world: &World) {
        loop {
            // The first pause outlasts a lease, so that the survivor depends on P1.
            sleep(2 * world.profile.ttl().duration()).await;
            if !self.is_automatic && !self.has_taken_over() {
                operator::confirm(world, self.survivor, || true).await;
            }
        }
    }
}

impl<'a> Pair<'a> {
    /// Plays an episode, and leaves its faults in place.
    pub(super) async fn play(&mut self, episode: Episode) -> Result<(), String> {
        let setting = self.prepare(episode).await?;
        let world = self.world;
        world.log(format_args!("episode: {episode:?} on {}", setting.victim.name));
        match episode {
            Episode::StandbyLoss | Episode::OwnerLoss => self.power_loss(setting).await?,
            Episode::Reboot => self.reboot(setting).await?,
            Episode::FencedPartition => self.fenced_partition(setting).await?,
            Episode::ConfirmedPartition => self.confirmed_partition(setting).await?,
            Episode::InterruptedTakeover => self.interrupted_takeover(setting).await?,
            Episode::LossOfBoth => self.boots_outdated(setting.victim).await?,
            Episode::ModeOff => self.mode_off(setting).await?,
            Episode::OwnerAlone => self.owner_alone(setting).await?,
            Episode::FullDisk => self.disk_fault(setting, DiskFault::Full).await?,
            Episode::FailedDisk => self.disk_fault(setting, DiskFault::SyncFails).await?,
            Episode::CutOff => self.cut_off(setting).await?,
            Episode::SlowPartition => self.slow_partition(setting).await?,
            Episode::SlowHang => self.slow_hang(setting).await?,
            Episode::CablePulled => self.cable_pulled(setting).await?,
            Episode::SwitchReboot => self.switch_reboot(setting).await?,
            Episode::DrainedStandby => self.drained_standby(setting).await?,
            Episode::UnitsStopped => self.units_stopped(setting).await?,
            Episode::MutualFencing => {
                world.devices.set_unreliable(self.chance.chance(600));
                isolate(world, setting.victim.index, Direction::Both);
                storm::boot_machines(world, now() + self.chance.between(5_000, 18_000) * MS).await;
            }
            Episode::Freeze => {
                world.devices.set_unreliable(self.chance.chance(500));
                let part = [Part::Agent, Part::Keeper, Part::Both][self.chance.index(3)];
                let lasts = Duration::from_millis(self.chance.between(2_000, 22_000));
                world.log(format_args!("frozen for {lasts:?}: {part:?}"));
                let idle = Idle::on(world, setting.survivor.index);
                Fault::Freeze(setting.victim.index, part).inject(world, lasts, u64::MAX).await;
                idle.check(world, "the peer froze")?;
            }
            Episode::Storm => {
                world.devices.set_unreliable(self.chance.chance(600));
                storm::play(world, self.packages).await;
            }
        }
        Ok(())
    }

    /// Turns the mode on with random settings that suit the episode, and chooses the victim.
    async fn prepare(&mut self, episode: Episode) -> Result<Setting<'a>, String> {
        let action = if self.chance.chance(300) { FenceAction::Reboot } else { FenceAction::Off };
        let head_start = Millis(self.chance.between(3_000, 10_000));
        let fence_delay = match episode {
            Episode::ConfirmedPartition | Episode::OwnerAlone | Episode::FullDisk | Episode::FailedDisk => None,
            Episode::CutOff | Episode::SlowPartition | Episode::SlowHang => Some(DEFAULT_DELAY),
            Episode::MutualFencing => Some(Millis(0)),
            Episode::FencedPartition | Episode::Freeze | Episode::SwitchReboot | Episode::DrainedStandby => {
                Some(head_start)
            }
            _ => self.chance.chance(600).then_some(head_start),
        };
        let is_slow = match episode {
            Episode::SlowPartition | Episode::SlowHang => true,
            Episode::CutOff | Episode::SwitchReboot => self.chance.chance(500),
            _ => false,
        };
        if is_slow {
            // At least one device is slower than any that is taken for fast.
            let mut call_ms = [self.chance.between(2_100, 2_500), self.chance.between(50, 2_500)];
            call_ms.rotate_left(self.chance.index(MEMBERS));
            self.world.devices.set_call_times(call_ms);
        }
        self.set_devices(action).await?;
        self.set_mode(true, fence_delay).await?;
        let owner = self.world.acts.now(now()).values().next().ok_or("no package runs")?.machine;
        let at = match episode {
            Episode::OwnerLoss | Episode::ConfirmedPartition | Episode::CablePulled | Episode::DrainedStandby => owner,
            Episode::StandbyLoss | Episode::OwnerAlone => 1 - owner,
            _ => self.chance.index(MEMBERS),
        };
        let victim = &self.members()[at];
        let since = state_of(victim).ok_or("an agent has exited")?.applied;
        Ok(Setting { victim, survivor: &self.members()[1 - at], is_automatic: fence_delay.is_some(), action, since })
    }

    async fn power_loss(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let idle = Idle::on(self.world, setting.survivor.index);
        setting.victim.power_off(self.world);
        self.takes_over(setting).await?;
        idle.check(self.world, "the peer lost power")?;
        if setting.is_automatic && setting.action == FenceAction::Reboot {
            return wait_for("the fenced node to be powered on", || setting.victim.has_power()).await;
        }
        self.second_failure(setting).await
    }

    /// P2.
    async fn reboot(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let idle = Idle::on(self.world, setting.survivor.index);
        if !operator::shut_down(self.world, setting.victim).await {
            return Err("the keeper did not exit".to_owned());
        }
        self.serves(setting.survivor).await?;
        if setting.has_taken_over() {
            return Err("a graceful shutdown ended in fencing".to_owned());
        }
        self.counts.demotions += 1;
        idle.check(self.world, "the peer shut down")?;
        self.second_failure(setting).await
    }

    /// Sometimes cuts the power of the only voter, and boots one of the nodes.
    async fn second_failure(&mut self, setting: Setting<'a>) -> Result<(), String> {
        match self.chance.below(4) {
            0 => {
                self.world.log(format_args!("the only voter is reset"));
                setting.survivor.power_off(self.world);
                setting.survivor.power_on(self.world);
                self.serves(setting.survivor).await
            }
            1 => self.boots_outdated(setting.victim).await,
            _ => {
                let idle = Idle::on(self.world, setting.survivor.index);
                self.recover().await?;
                idle.check(self.world, "the peer rejoined")
            }
        }
    }

    async fn fenced_partition(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let world = self.world;
        let idle = [0, 1].map(|at| Idle::on(world, at));
        isolate(world, setting.victim.index, Direction::Both);
        wait_for("a takeover", || setting.has_taken_over() || setting.swapped().has_taken_over()).await?;
        let setting = if setting.has_taken_over() { setting } else { setting.swapped() };
        setting.victim.power_on(world);
        self.takes_over(setting).await?;
        // Often long enough for the fenced node to fence in turn, if it considered itself current.
        sleep(Duration::from_millis(self.chance.between(3_000, 25_000))).await;
        self.refuses_takeover(setting.victim).await?;
        idle[setting.survivor.index].check(world, "the peer was fenced and booted")
    }

    async fn confirmed_partition(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let world = self.world;
        let idle = Idle::now(world);
        // P5: the peer still responds.
        self.refuses_takeover(setting.survivor).await?;
        let direction = [Direction::Both, Direction::In, Direction::Out][self.chance.index(3)];
        isolate(world, setting.victim.index, direction);
        sleep(Duration::from_millis(self.chance.between(3_000, 20_000))).await;
        idle.check(world, "the nodes were partitioned")?;
        isolate(world, setting.victim.index, Direction::Both);
        if !world.has(Plant::FalseConfirmation) {
            setting.victim.power_off(world);
        }
        self.takes_over(setting).await
    }

    /// P7.
    async fn interrupted_takeover(&mut self, setting: Setting<'a>) -> Result<(), String> {
        let world = self.world;
        let idle = Idle::on(world, setting.survivor.index);
        setting.victim.power_off(world);
        let is_storing = async {
            world.devices.next_probe_timeout().await;
            // Each disk write takes 300 microseconds.
            sleep(world.pause(0, 1_000)).await;
            Ok(())
        };
        let is_storing = alongside(is_storing, sleep(crate::check::live::WITHIN));
        alongside(is_storing, setting.keep_confirming(world)).await?;
        if self.chance.chance(500) {
            world.log(format_args!("the survivor loses power"));
            setting.survivor.power_off(world);
            storm::boot_machines(world, now() + 5_000 * MS).await;
            return Ok(());
        }
        world.log(format_args!("the survivor's agent crashes"));
        setting.survivor.kill(world, Part::Agent);
        self.takes_over(setting).await?;
        idle.check(world, "the agent crashed during a takeover")
    }

    /// P4: both nodes are off, and one boots that was not the only voter.
    async fn boots_outdated(&self, machine: &Arc<Machine>) -> Result<(), String> {
        self.world.log(format_args!("both nodes are off"));
        self.members().iter().for_each(|member| member.power_off(self.world));
        machine.power_on(self.world);
        sleep(self.world.pause(3_000_000, 10_000_000)).await;
        self.refuses_takeover(machine).await?;
        if !self.world.acts.now(now()).is_empty() {
            return Err(format!("{} runs a package although it is not current", machine.name));
        }
        Ok(())
    }

    async fn mode_off(&self, setting: Setting<'a>) -> Result<(), String> {
        let idle = Idle::now(self.world);
        self.set_mode(false, None).await?;
        sleep(self.world.pause(0, 2_000_000)).await;
        idle.check(self.world, "the mode was turned off")?;
        isolate(self.world, setting.victim.index, Direction::Both);
        wait_for("the isolated owners to stop", || self.world.acts.now(now()).is_empty()).await?;
        self.refuses_takeover(setting.survivor).await
    }

    async fn refuses_takeover(&self, machine: &Machine) -> Result<(), String> {
        wait_for("the agent to start", || state_of(machine).is_some()).await?;
        match operator::confirm(self.world, machine, || true).await {
            Some(Err(BackendError::Refused(_))) => Ok(()),
            other => Err(format!("{} did not refuse to take over: {other:?}", machine.name)),
        }
    }

    pub(super) async fn takes_over(&mut self, setting: Setting<'a>) -> Result<(), String> {
        alongside(wait_for("a takeover", || setting.has_taken_over()), setting.keep_confirming(self.world)).await?;
        if setting.is_automatic {
            self.counts.automatic_takeovers += 1;
        } else {
            self.counts.confirmed_takeovers += 1;
        }
        self.serves(setting.survivor).await
    }

    /// Waits until the node accepts a change, every package runs, and the database acknowledges a write.
    pub(super) async fn serves(&mut self, machine: &Machine) -> Result<(), String> {
        let world = self.world;
        let begun = now();
        self.marker = loop {
            match operator::write_marker(machine).await {
                Some(revision) => break Some(revision),
                None => next_poll(begun, "the remaining node to accept a change").await?,
            }
        };
        let is_reachable = |owner: &Arc<Machine>| world.net.is_open(machine.index, owner.index);
        let runs = |entry: &PackageEntry| {
            let owner = entry.owner.as_ref().filter(|owner| world.machine_of(owner.node).is_some_and(is_reachable));
            let mut acts = world.acts.now(now());
            acts.retain(|_, act| act.package == entry.definition.name && Some(act.token) == owner.map(|it| it.token));
            entry.desired == Desired::Halted || acts.len() >= entry.definition.on(On::Owner).count()
        };
        wait_for("every package to run", || state_of(machine).is_some_and(|it| it.packages.values().all(runs))).await?;
        let writes = world.writes.count();
        wait_for("a database write", || self.database.is_none() || world.writes.count() > writes).await?;
        world.log(format_args!("{} serves after {:?}", machine.name, Duration::from_nanos(now() - begun)));
        Ok(())
    }
}
