//! Reports the loss of quorum. No leader exists then and nothing can be recorded, so each node reports for itself.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::cluster_name;
use super::delivery::{RETRY_FOR, RetryDelay, deliver};
use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::api::backend::Backend;
use crate::blocking;
use crate::config::notify::Target;
use crate::daemon::platform::HostPlatform;
use crate::engine::notice::{Alert, Notice, Severity};
use crate::engine::state::Desired;
use crate::engine::tolerance::Tolerance;
use crate::engine::{LogIndex, State, WallMillis};
use crate::package::{Millis, PackageName};

const PROBE_EVERY: Duration = Duration::from_secs(2);
/// How long quorum must be missing, in addition to a lease time, which bounds an election.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// How long it must be back, so that a flapping link is reported once.
const RESTORED_AFTER: Duration = Duration::from_secs(5);

const PEER_LOST: &str = "the other node of the pair does not respond. No package can fail over, and synchronously \
     replicated writes may wait, until that node returns, is fenced or is confirmed off";

/// Whether this node has quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quorum {
    Unknown,
    Present,
    Lost { cause: &'static str, at: WallMillis },
}

/// Publishes each lasting change.
pub(super) async fn watch(agent: &Agent<HostPlatform>, quorum: watch::Sender<Quorum>) {
    let (mut was_missing, mut since) = (false, agent.platform.now());
    loop {
        let cause = missing(agent).await;
        if cause.is_some() != was_missing {
            (was_missing, since) = (cause.is_some(), agent.platform.now());
        }
        let lasted = agent.platform.now().since(since);
        let lease = agent.read(|state| state.cluster.as_ref().map(|cluster| cluster.profile.ttl().duration()));
        let current = *quorum.borrow();
        match (cause, current) {
            (Some(cause), Quorum::Unknown | Quorum::Present) if lasted >= LOST_AFTER + lease.unwrap_or_default() => {
                quorum.send_replace(Quorum::Lost { cause, at: agent.wall() });
            }
            (None, Quorum::Unknown | Quorum::Lost { .. }) if lasted >= RESTORED_AFTER => {
                quorum.send_replace(Quorum::Present);
            }
            _ => {}
        }
        sleep(PROBE_EVERY).await;
    }
}

async fn missing(agent: &Agent<HostPlatform>) -> Option<&'static str> {
    let is_pair = agent.read(|state| state.peer_of(agent.me).is_some());
    if agent.linearize().await.is_err() {
        return Some(match agent.read(|state| state.coverage.is_on()) {
            _ if is_pair => PEER_LOST,
            true => "it cannot reach a majority of the voters; packages keep running because of `--keep-running`",
            false => {
                "it cannot reach a majority of the voters; without a majority, packages stop when their leases expire"
            }
        });
    }
    let silent = agent.local().silent;
    let is_lost = |state: &State, peer| {
        let both_vote = state.lease_sets.values().any(|set| set.contains(&peer) && set.contains(&agent.me));
        both_vote && !state.present(&silent).contains(&peer)
    };
    if agent.read(|state| state.peer_of(agent.me).is_some_and(|peer| is_lost(state, peer))) {
        return Some(PEER_LOST);
    }
    if agent.read(|state| Tolerance::of(state, state.present(&silent)).lacks_only_lease_quorum()) {
        return Some("a voter failed during a change of voters, and no package can fail over until it returns");
    }
    // If most keepers are down, including this one, its session cannot expire and the state shows its packages as running.
    let lease = agent.local().lease;
    let owns = agent.read(|state| {
        state.packages.values().filter_map(|entry| entry.owner.as_ref()).any(|owner| owner.node == agent.me)
    });
    (owns && (!lease.is_live() || lease.left == Millis(0))).then_some(
        "its keeper cannot renew its lease, so its packages have stopped, and no other node has taken them over",
    )
}

/// Sends a target one notification for each loss and one for each recovery.
pub(super) async fn report(
    agent: &Agent<HostPlatform>,
    target: &Target,
    state_dir: &Path,
    mut quorum: watch::Receiver<Quorum>,
) {
    // The recovery must be reported even if the node restarts first.
    let marker = state_dir.join(format!("quorum-lost-{:08x}", crc32fast::hash(target.name.as_bytes())));
    let mut is_open = on_disk(&marker, |path| path.exists()).await;
    while quorum.changed().await.is_ok() {
        let current = *quorum.borrow_and_update();
        let is_lost = matches!(current, Quorum::Lost { .. });
        let Some(alert) = alert(agent, target, current).filter(|_| is_lost != is_open) else { continue };
        let (mut backoff, began) = (RetryDelay::new(), agent.platform.now());
        let is_delivered = loop {
            let Err(failure) = deliver(&target.way, &cluster_name(agent), &alert).await else { break true };
            // The fault that cost the quorum may also block the target, for any length of time.
            let is_due = agent.platform.now().since(began) < RETRY_FOR || (is_lost && *quorum.borrow() == current);
            match backoff.pause(&target.name, &failure).filter(|_| is_due) {
                Some(pause) => sleep(pause).await,
                None => break false,
            }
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

fn alert(agent: &Agent<HostPlatform>, target: &Target, quorum: Quorum) -> Option<Alert> {
    let node = agent.node_name();
    let (event, at, sentence) = match quorum {
        Quorum::Unknown => return None,
        Quorum::Present => ("quorum_restored", agent.wall(), format!("{node} has quorum again")),
        Quorum::Lost { cause, at } => {
            ("quorum_lost", at, format!("{node} has lost quorum: {cause}. Run `pkgctl status` on {node}"))
        }
    };
    let severity: Severity = target.choice.takes_kind(event)?;
    let is_chosen = |name: &PackageName| target.choice.packages.is_empty() || target.choice.packages.contains(name);
    let packages: BTreeSet<PackageName> = agent.read(|state| {
        let wanted = state.packages.iter().filter(|(name, entry)| entry.desired == Desired::Running && is_chosen(name));
        wanted.map(|(name, _)| name.clone()).collect()
    });
    let key = format!("quorum/{node}");
    // There is no log entry, and receivers may drop a notification whose id they have seen.
    let (id, events, nodes) = (LogIndex(at.0), [event.to_owned()].into(), [node].into());
    let notice = Notice { id, at, events, severity, packages, nodes, sentence };
    Some(Alert { notice, key, resolves: quorum == Quorum::Present })
}
