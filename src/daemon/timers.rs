//! Reports the timers of this node's packages whenever their state differs from the log.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use super::platform::HostPlatform;
use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::api::backend::Backend;
use crate::engine::lifecycle::jobs::{RunResult, TimerReading, timers};
use crate::engine::model::state::Phase;
use crate::engine::reporting::marker::Author;
use crate::engine::{Command, Feature, NodeId, State, Token, WallMillis};
use crate::package::{PackageName, ResourceName};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A timer that waits is read this often, which shows a run that was started by hand.
const WAITING_INTERVAL_MS: u64 = 10_000;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    package: PackageName,
    token: Token,
    resource: ResourceName,
    unit: String,
}

pub(super) async fn follow(agent: Agent<HostPlatform>) {
    let mut next_readings: BTreeMap<Timer, WallMillis> = BTreeMap::new();
    loop {
        let (applied, owned) = agent.read(|state| (state.applied, owned_timers(state, agent.me)));
        let mut before = std::mem::take(&mut next_readings);
        for timer in owned {
            let now = agent.wall();
            let is_recorded = agent.read(|state| stored(state, &timer).is_some_and(|reading| reading.is_active));
            // The clock may have been set back.
            let next = match before
                .remove(&timer)
                .filter(|next| is_recorded && (now.0..=now.0 + WAITING_INTERVAL_MS).contains(&next.0))
            {
                Some(next) => next,
                None => report(&agent, &timer).await.map_or(now, |reading| next_reading(&reading, now)),
            };
            next_readings.insert(timer, next);
        }
        if next_readings.is_empty() {
            agent.entry_after(applied).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn owned_timers(state: &State, me: NodeId) -> Vec<Timer> {
    let mut all = Vec::new();
    if !state.supports(Feature::JobRecords) {
        return all;
    }
    for (package, entry) in &state.packages {
        // The stop reports a run that it interrupts, which would otherwise look like a failure or a success.
        let is_stopping = entry.report.as_ref().is_some_and(|report| report.phase == Phase::Stopping);
        let Some(owner) = entry.owner.as_ref().filter(|owner| owner.node == me && !is_stopping) else { continue };
        let timer = |(resource, unit): (&ResourceName, &str)| Timer {
            package: package.clone(),
            token: owner.token,
            resource: resource.clone(),
            unit: unit.to_owned(),
        };
        all.extend(timers(entry).map(timer));
    }
    all
}

fn stored<'s>(state: &'s State, timer: &Timer) -> Option<&'s TimerReading> {
    state
        .job(&timer.package, &timer.resource, &timer.unit)
        .filter(|record| record.token == timer.token)?
        .reading
        .as_ref()
}

/// Returns the reading once the log has it.
async fn report(agent: &Agent<HostPlatform>, timer: &Timer) -> Option<TimerReading> {
    let Timer { package, token, resource, unit } = timer;
    let reading = agent.platform.read_timer(unit).await.filter(|reading| reading.is_active)?;
    if agent.read(|state| stored(state, timer) != Some(&reading)) {
        let command = Command::ReportTimer {
            package: package.clone(),
            token: *token,
            resource: resource.clone(),
            reading: reading.clone(),
        };
        agent.submit(command, Author::Agent.on(agent.node_name())).await.ok()?;
    }
    Some(reading)
}

fn next_reading(reading: &TimerReading, now: WallMillis) -> WallMillis {
    if reading.run.as_ref().is_some_and(|run| run.result == RunResult::Running) {
        return now;
    }
    let regular = WallMillis(now.0 + WAITING_INTERVAL_MS);
    reading.next.map_or(regular, |next| next.min(regular))
}
