//! Operators on both sides of a partition confirm that the other node is off. No invariant survives that, so it ends the run.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::backend::Backend;
use pkgctl::engine::LogIndex;

use super::operator::{self, state_of};
use super::{Pair, next_poll, wait_for};
use crate::check::idle::Idle;
use crate::machine::Machine;
use crate::machine::power::Part;
use crate::members::REQUEST;
use crate::storm::fault::{Direction, isolate, reconnect};
use crate::world::{now, sleep};

impl Pair<'_> {
    /// Both nodes report the split-brain when they meet, and each keeps its own writes (P9).
    pub(super) async fn split_brain(&mut self) -> Result<(), String> {
        let world = self.world;
        self.set_mode(true, None).await?;
        world.log(format_args!("episode: two false confirmations"));
        world.allow_split_brain();
        isolate(world, 0, Direction::Both);
        sleep(3 * world.profile.ttl().duration()).await;
        let mut markers = Vec::new();
        for machine in self.members() {
            let fenced = || Some(state_of(machine)?.fenced.clone());
            let before = fenced();
            match operator::confirm(world, machine, || true).await {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(format!("{} did not take over: {error}", machine.name)),
                // The agent's restart can cut off the response. The command line then reads the outcome from the state too.
                None => wait_for("a takeover", || fenced().is_some_and(|now| Some(now) != before)).await?,
            }
            self.serves(machine).await?;
            markers.push(own_write(machine).await?);
        }
        // The longer log must not win.
        let ahead = self.chance.index(markers.len());
        for _ in 0..self.chance.below(20) {
            markers[ahead] = own_write(&self.members()[ahead]).await?;
        }
        let idle = Idle::now(world);
        reconnect(world, 0);
        self.both_report_the_split().await?;
        let restarted = self.chance.index(markers.len());
        self.members()[restarted].kill(world, Part::Agent);
        sleep(Duration::from_secs(10)).await;
        self.both_report_the_split().await?;
        for (machine, written) in self.members().iter().zip(markers) {
            if marker_of(machine) != Some(written) {
                return Err(format!("P9 does not hold: {} has lost its last write", machine.name));
            }
        }
        self.counts.split_brains += 1;
        idle.check(world, "two nodes that run alone met")
    }

    async fn both_report_the_split(&self) -> Result<(), String> {
        let begun = now();
        for machine in self.members() {
            while reports_split(machine).await != Some(true) {
                next_poll(begun, "both nodes to report the split-brain").await?;
            }
        }
        Ok(())
    }
}

async fn reports_split(machine: &Machine) -> Option<bool> {
    let life = machine.agent()?;
    let agent = life.agent()?;
    life.ask(REQUEST, async move { agent.peer_also_runs_alone().await }).await
}

async fn own_write(machine: &Arc<Machine>) -> Result<(LogIndex, String), String> {
    wait_for("the agent to start", || state_of(machine).is_some()).await?;
    operator::write_marker(machine).await.and_then(|_| marker_of(machine)).ok_or("a write was refused".to_owned())
}

/// The two logs use the same indexes, so only the value tells whose write it is.
fn marker_of(machine: &Machine) -> Option<(LogIndex, String)> {
    let state = state_of(machine)?;
    let entry = operator::marker_entry(&state)?;
    Some((entry.revision, entry.definition.description.clone()))
}
