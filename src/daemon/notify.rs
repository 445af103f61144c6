//! Sends notifications. The leader delivers each event once, and then records its progress in the log.
//!
//! The leader confirms its leadership before each notification, so that two nodes never send the same one. If it fails
//! between a delivery and the log entry, the notification is sent again with the same ID. An agent that stops waits for both.
//!
//! Every node reads the events from its history, so that it knows the open problems when it becomes the leader.
//!
//! - `delivery`: attempts and retries. `formats`: the request for each service.
//! - `quorum`: notifications that each node sends independently when there is no leader. `pair`: their contents in two-node mode.

mod delivery;
mod formats;
mod pair;
mod quorum;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use tokio::sync::{RwLock, RwLockWriteGuard, watch};
use tokio::time::{sleep, timeout};

use self::delivery::{PAUSE_MAX, RETRY_FOR, RetryDelay, deliver};
use self::quorum::{Condition, Topic};
use super::platform::HostPlatform;
use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::api::backend::Backend;
use crate::api::types::NotifyOutcome;
use crate::config::notify::Target;
use crate::engine::model::command::Command;
use crate::engine::reporting::marker::Author;
use crate::engine::reporting::notice::{Alert, Notice, Outbox, Severity};
use crate::engine::reporting::scan::Scan;
use crate::engine::{LogIndex, Reply, State, WallMillis};
use crate::package::NodeName;

/// How often a node with an undelivered notification checks whether it still leads.
const DETECT_EVERY: Duration = Duration::from_secs(1);
/// Events within this time of the first one are processed together.
const BATCH_WINDOW: Duration = Duration::from_millis(200);
/// How often an idle node checks whether it has become the leader.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// How long an agent that stops waits for a notification in progress.
const DELIVERIES_END_WITHIN: Duration = Duration::from_secs(5);

/// Held for reading from a delivery until it is recorded. An agent that stops takes it for writing.
pub(super) type Deliveries = Arc<RwLock<()>>;

/// Waits a while for the deliveries in progress. No other begins until the result is dropped.
pub(super) async fn pause(deliveries: &Deliveries) -> Option<RwLockWriteGuard<'_, ()>> {
    if let Ok(paused) = deliveries.try_write() {
        return Some(paused);
    }
    tracing::info!("waiting for a notification to be delivered, for up to {DELIVERIES_END_WITHIN:?}");
    timeout(DELIVERIES_END_WITHIN, deliveries.write()).await.ok()
}

/// Sends notifications to all targets until the future is dropped.
pub(super) async fn follow(
    agent: Agent<HostPlatform>,
    targets: Arc<[Target]>,
    state_dir: PathBuf,
    deliveries: Deliveries,
) {
    if targets.is_empty() {
        return;
    }
    let (publishers, conditions): (Vec<_>, Vec<_>) =
        Topic::ALL.map(|_| watch::channel(Condition::Unknown)).into_iter().unzip();
    let events = join_all(targets.iter().map(|target| notify_target(&agent, target, &deliveries)));
    let mut reports = Vec::new();
    for (topic, condition) in Topic::ALL.into_iter().zip(conditions) {
        reports
            .extend(targets.iter().map(|target| quorum::report(&agent, target, &state_dir, topic, condition.clone())));
    }
    tokio::join!(events, join_all(reports), quorum::watch(&agent, publishers));
}

fn cluster_name(agent: &Agent<HostPlatform>) -> String {
    agent.read(|state| state.cluster.as_ref().map(|cluster| cluster.name.clone())).unwrap_or_default()
}

async fn notify_target(agent: &Agent<HostPlatform>, target: &Target, deliveries: &Deliveries) {
    let choice = target.choice.clone();
    let mut outbox =
        if target.way.tracks_incidents() { Outbox::of_incidents(choice) } else { Outbox::of_notices(choice) };
    let mut applied = LogIndex(0);
    let mut read = LogIndex(0);
    loop {
        applied = agent.applied_after(applied, POLL_INTERVAL).await;
        sleep(BATCH_WINDOW).await;
        loop {
            read = read_events(agent, target, &mut outbox, read).await;
            let Some((up_to, alerts)) = next(agent, target, &mut outbox).await else { break };
            let _delivering = deliveries.read().await;
            // A deposed leader may not know it yet, and must not duplicate its successor's notifications.
            if agent.linearize().await.is_err() || !agent.raft().is_leader() {
                break;
            }
            // A new leader may only now have applied its predecessor's last record.
            if agent.read(|state| told(state, target)) >= alerts.first().map(|alert| alert.notice.id) {
                continue;
            }
            let lost = deliver_with_retries(agent, target, &alerts).await;
            if !agent.raft().is_leader() && lost.is_some() {
                break;
            }
            // Also kept locally, so that this node does not repeat a notification whose log entry is lost.
            outbox.delivered(up_to);
            record_progress(agent, target, up_to, lost).await;
        }
    }
}

/// The last entry whose notifications the target has received, if any leader has had that target.
fn told(state: &State, target: &Target) -> Option<LogIndex> {
    state.told.get(&target.name).map(|told| told.up_to)
}

/// Passes the events after the entry `after` to the outbox, and returns the last entry that was read.
async fn read_events(agent: &Agent<HostPlatform>, target: &Target, outbox: &mut Outbox, after: LogIndex) -> LogIndex {
    // A new target receives no past events.
    let (applied, told) = agent.read(|state| (state.applied, told(state, target)));
    outbox.delivered(told.unwrap_or(applied));
    let mut batches = agent.history(Scan { after, up_to: Some(applied), ..Scan::default() });
    while let Some(events) = batches.next().await {
        match events {
            Ok(events) => events.iter().for_each(|event| outbox.read(event)),
            // A failed disk must not prevent the notification of new events.
            Err(error) => tracing::warn!(target = %target.name, "earlier events may not be notified: {error}"),
        }
    }
    applied
}

/// The next alerts for a target, and the log index that they cover. `None` on a follower, or if nothing is pending.
async fn next(agent: &Agent<HostPlatform>, target: &Target, outbox: &mut Outbox) -> Option<(LogIndex, Vec<Alert>)> {
    if !agent.raft().is_leader() {
        return None;
    }
    if agent.read(|state| told(state, target)).is_none() {
        record_progress(agent, target, agent.read(|state| state.applied), None).await;
        return None;
    }
    let mut alerts = outbox.pending();
    if !target.way.tracks_incidents() {
        alerts.truncate(1);
    }
    Some((alerts.last()?.notice.id, alerts))
}

async fn record_progress(agent: &Agent<HostPlatform>, target: &Target, up_to: LogIndex, lost: Option<String>) {
    let command = Command::ReportDelivery { target: target.name.clone(), up_to, lost };
    let by = Author::Notifier.on(agent.node_name());
    let why = match agent.submit(command, by).await {
        Ok((_, Reply::Rejected(rejected))) => rejected.to_string(),
        Ok(_) => return,
        Err(error) => error.to_string(),
    };
    tracing::warn!(
        target = %target.name,
        "cannot record that a notification was delivered, so another node may send it again: {why}"
    );
    // A rejection is itself a log entry that wakes the caller, so pause to avoid a busy loop.
    sleep(PAUSE_MAX).await;
}

/// Delivers the alerts in order, with retries. Returns the error if one of them was dropped.
async fn deliver_with_retries(agent: &Agent<HostPlatform>, target: &Target, alerts: &[Alert]) -> Option<String> {
    let cluster = cluster_name(agent);
    let began = agent.platform.now();
    let mut dropped = None;
    for alert in alerts {
        let mut backoff = RetryDelay::new();
        while let Err(failure) = deliver(&target.way, &cluster, alert).await {
            let Some(mut pause) = backoff.pause(&target.name, &failure) else {
                dropped = Some(failure.why);
                break;
            };
            // Another node may lead by now, and then delivers it.
            loop {
                if agent.platform.now().since(began) >= RETRY_FOR || !agent.raft().is_leader() {
                    return Some(failure.why);
                }
                sleep(pause).await;
                if agent.linearize().await.is_ok() && agent.raft().is_leader() {
                    break;
                }
                pause = DETECT_EVERY;
            }
        }
    }
    dropped
}

/// Sends a test notification to every target, without retries.
pub(super) async fn test(targets: &[Target], cluster: &str, node: &NodeName, at: WallMillis) -> Vec<NotifyOutcome> {
    let notice = Notice {
        id: LogIndex(0),
        at,
        events: ["test".to_owned()].into(),
        severity: Severity::Info,
        packages: [].into(),
        nodes: [node.clone()].into(),
        sentence: format!("this is a test notification from pkgctl, sent by {node}; no action is needed"),
    };
    let trigger = Alert { notice, key: format!("test/{node}"), resolves: false };
    let resolve = Alert { resolves: true, ..trigger.clone() };
    let tried = targets.iter().map(async |target| {
        let mut result = deliver(&target.way, cluster, &trigger).await;
        if result.is_ok() && target.way.tracks_incidents() {
            result = deliver(&target.way, cluster, &resolve).await;
        }
        NotifyOutcome { target: target.name.clone(), failed: result.err().map(|failure| failure.why) }
    });
    join_all(tried).await
}
