//! Reports the loss of quorum and its effects. No leader exists then and nothing can be recorded, so each node reports for itself.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::delivery::{RETRY_FOR, RetryDelay, deliver};
use super::{cluster_name, pair};
use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::api::backend::Backend;
use crate::blocking;
use crate::config::notify::Target;
use crate::daemon::platform::HostPlatform;
use crate::engine::membership::tolerance::Tolerance;
use crate::engine::model::state::Desired;
use crate::engine::reporting::event::EventKind;
use crate::engine::reporting::notice::{Alert, Notice, Severity, own_report};
use crate::engine::reporting::outage::reboot::SETTLES_WITHIN;
use crate::engine::{LogIndex, NodeId, State, WallMillis};
use crate::package::{Millis, PackageName};

const PROBE_EVERY: Duration = Duration::from_secs(2);
/// How long quorum must be missing, in addition to a lease time, which bounds an election.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// How long it must be back, so that a flapping link is reported once.
const RESTORED_AFTER: Duration = Duration::from_secs(5);

/// A problem that a node reports by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    Quorum,
    /// Packages of a pair that has no quorum are down.
    Outage,
    SplitBrain,
}

impl Topic {
    pub(super) const ALL: [Self; 3] = [Self::Quorum, Self::Outage, Self::SplitBrain];

    /// The name in keys and file names.
    fn name(self) -> &'static str {
        own_report(self.events().0)
    }

    /// The events for the problem and for its end.
    fn events(self) -> (EventKind, EventKind) {
        match self {
            Self::Quorum => (EventKind::QuorumLost, EventKind::QuorumRestored),
            Self::Outage => (EventKind::Unavailable, EventKind::Available),
            Self::SplitBrain => (EventKind::SplitBrain, EventKind::SplitBrainEnded),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub message: String,
    /// The affected packages; all if empty.
    pub packages: BTreeSet<PackageName>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Unknown,
    Fine,
    Faulty { problem: Problem, at: WallMillis },
}

/// Publishes each lasting change. `conditions` has the order of [`Topic::ALL`].
pub(super) async fn watch(agent: &Agent<HostPlatform>, conditions: Vec<watch::Sender<Condition>>) {
    let mut seen = Topic::ALL.map(|_| (false, agent.platform.now()));
    loop {
        let cause = missing(agent).await;
        let node = agent.node_name();
        let everywhere = |message| Problem { message, packages: BTreeSet::new() };
        let lease = agent.read(|state| state.cluster.as_ref().map(|cluster| cluster.profile.ttl().duration()));
        let grace = agent.read(|state| lost_after(state, agent.me));
        for ((topic, condition), (was_faulty, since)) in Topic::ALL.into_iter().zip(&conditions).zip(&mut seen) {
            let problem = match topic {
                Topic::Quorum => cause
                    .as_ref()
                    .map(|cause| everywhere(format!("{node} has lost quorum: {cause}. Run `pkgctl status` on {node}"))),
                Topic::Outage => cause.as_ref().and_then(|_| pair::outage(agent)),
                Topic::SplitBrain => pair::split_brain(agent).map(everywhere),
            };
            let now = agent.platform.now();
            // Quorum alone does not end an outage.
            let is_unresolved =
                topic == Topic::Outage && problem.is_none() && cause.is_none() && agent.read(pair::lacks_service);
            if problem.is_some() != *was_faulty || is_unresolved {
                (*was_faulty, *since) = (problem.is_some(), now);
            }
            let lasted = now.since(*since);
            let is_certain = topic == Topic::SplitBrain
                || lasted.max(agent.without_quorum_for()) >= grace + lease.unwrap_or_default();
            let current = condition.borrow().clone();
            match (problem, current) {
                (Some(problem), Condition::Unknown | Condition::Fine) if is_certain => {
                    condition.send_replace(Condition::Faulty { problem, at: agent.wall() });
                }
                (None, Condition::Unknown | Condition::Faulty { .. }) if lasted >= RESTORED_AFTER => {
                    condition.send_replace(Condition::Fine);
                }
                _ => {}
            }
        }
        sleep(PROBE_EVERY).await;
    }
}

/// The agent may run without a network at the end of a shutdown and at the beginning of the next boot.
fn lost_after(state: &State, me: NodeId) -> Duration {
    if state.is_expected_down(me) { SETTLES_WITHIN.duration() } else { LOST_AFTER }
}

async fn missing(agent: &Agent<HostPlatform>) -> Option<String> {
    if agent.linearize().await.is_err() {
        let general = if agent.read(|state| state.coverage.is_on()) {
            "it cannot reach a majority of the voters; packages keep running because of `--keep-running`"
        } else {
            "it cannot reach a majority of the voters; without a majority, packages stop when their leases expire"
        };
        return pair::peer_lost(agent).or(Some(general.to_owned()));
    }
    let silent = agent.local().silent;
    let is_lost = |state: &State, peer| {
        let both_vote = state.lease_sets.values().any(|set| set.contains(&peer) && set.contains(&agent.me));
        both_vote && !state.present(&silent).contains(&peer)
    };
    if agent.read(|state| state.peer_of(agent.me).is_some_and(|peer| is_lost(state, peer))) {
        return pair::peer_lost(agent);
    }
    if agent.read(|state| Tolerance::of(state, state.present(&silent)).lacks_only_lease_quorum()) {
        return Some(
            "a voter failed during a change of voters, and no package can fail over until it returns".to_owned(),
        );
    }
    // If most keepers are down, including this one, its session cannot expire and the state shows its packages as running.
    let lease = agent.local().lease;
    let owns = agent.read(|state| {
        state.packages.values().filter_map(|entry| entry.owner.as_ref()).any(|owner| owner.node == agent.me)
    });
    (owns && (!lease.is_live() || lease.left == Millis(0))).then(|| {
        "its keeper cannot renew its lease, so its packages have stopped, and no other node has taken them over"
            .to_owned()
    })
}

/// Sends a target one notification for each loss and one for each recovery.
pub(super) async fn report(
    agent: &Agent<HostPlatform>,
    target: &Target,
    state_dir: &Path,
    topic: Topic,
    mut condition: watch::Receiver<Condition>,
) {
    // The recovery must be reported even if the node restarts first.
    let marker = state_dir.join(format!("{}-lost-{:08x}", topic.name(), crc32fast::hash(target.name.as_bytes())));
    let mut is_open = on_disk(&marker, |path| path.exists()).await;
    while condition.changed().await.is_ok() {
        let current = condition.borrow_and_update().clone();
        let is_lost = matches!(current, Condition::Faulty { .. });
        if is_lost == is_open {
            continue;
        }
        let Some(alert) = alert(agent, target, topic, &current) else { continue };
        let mut backoff = RetryDelay::new();
        let began = agent.platform.now();
        let is_delivered = loop {
            let Err(failure) = deliver(&target.way, &cluster_name(agent), &alert).await else { break true };
            // The fault that cost the quorum may also block the target, for any length of time.
            let is_due = agent.platform.now().since(began) < RETRY_FOR || (is_lost && *condition.borrow() == current);
            let Some(pause) = backoff.pause(&target.name, &failure) else { break false };
            if !is_due {
                break false;
            }
            sleep(pause).await;
        };
        is_open = is_lost && is_delivered;
        on_disk(&marker, move |path| if is_open { fs::write(path, "") } else { fs::remove_file(path) }.is_ok()).await;
    }
}

/// A failed disk must not prevent notifications.
async fn on_disk(path: &Path, call: impl FnOnce(PathBuf) -> bool + Send + 'static) -> bool {
    let path = path.to_owned();
    let call = blocking::run("quorum marker", move || call(path));
    matches!(tokio::time::timeout(PROBE_EVERY, call).await, Ok(Ok(true)))
}

fn alert(agent: &Agent<HostPlatform>, target: &Target, topic: Topic, condition: &Condition) -> Option<Alert> {
    let node = agent.node_name();
    let (begins, ends) = topic.events();
    let (event, at, Problem { message, packages: affected }) = match condition {
        Condition::Unknown => return None,
        Condition::Faulty { problem, at } => (begins, *at, problem.clone()),
        Condition::Fine => {
            let message = match topic {
                Topic::Quorum => format!("{node} has quorum again"),
                Topic::Outage => format!("the outage that {node} reported has ended"),
                Topic::SplitBrain => format!("{node} no longer detects a split-brain"),
            };
            (ends, agent.wall(), Problem { message, packages: BTreeSet::new() })
        }
    };
    let severity: Severity = target.choice.takes_kind(event)?;
    let is_chosen = |name: &PackageName| {
        [&target.choice.packages, &affected].iter().all(|names| names.is_empty() || names.contains(name))
    };
    let packages: BTreeSet<PackageName> = agent.read(|state| {
        let wanted = state.packages.iter().filter(|(name, entry)| entry.desired == Desired::Running && is_chosen(name));
        wanted.map(|(name, _)| name.clone()).collect()
    });
    if packages.is_empty() && !affected.is_empty() {
        return None;
    }
    let key = format!("{}/{node}", topic.name());
    // There is no log entry, and receivers may drop a notification whose id they have seen.
    let id = LogIndex(at.0 + topic as u64);
    let events = [event.word().to_owned()].into();
    let nodes = [node].into();
    let notice = Notice { id, at, events, severity, packages, nodes, sentence: message };
    Some(Alert { notice, key, resolves: *condition == Condition::Fine })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Command;
    use crate::engine::apply::tests::Log;

    #[test]
    fn only_a_node_that_has_announced_a_shutdown_may_lack_quorum_for_a_minute() {
        let mut log = Log::three();
        log.say(Command::ReportShutdown { session: log.sessions[0], ends: true, stops: true });
        assert_eq!([0, 1].map(|at| lost_after(&log.state, log.nodes[at]).as_secs()), [60, 10]);
    }
}
