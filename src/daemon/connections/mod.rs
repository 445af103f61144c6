//! Samples the connections of floating addresses, shares them with the standbys, and sends tickles after a takeover.
//!
//! This task only reads the state, and neither the keeper nor the agent's event loop waits for it. It therefore cannot
//! block a renewal or a takeover. `engine::network::connections` makes the decisions.

mod sharing;
mod tickles;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::sync::mpsc::{self, Receiver, UnboundedSender};
use tokio::task::block_in_place;
use tokio::time::sleep;

pub(super) use self::sharing::Inbox;
use self::sharing::Standbys;
use super::platform::HostPlatform;
use super::warnings::Topic;
use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::api::backend::Backend;
use crate::engine::model::state::Ownership;
use crate::engine::network::connections::{CONNECTIONS_MAX, List, Owned, Round, Sample, Tracker};
use crate::engine::{NodeId, SessionId, State, Token, VoterTime};
use crate::host::netlink::sock_diag::each_connection;
use crate::net::peers::TlsPeers;
use crate::package::{Millis, PackageName};

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Limits the work while the log changes rapidly.
const CHECK_PAUSE: Duration = Duration::from_millis(10);

/// Runs until it is cancelled.
pub(super) async fn track(agent: Agent<HostPlatform>, peers: TlsPeers, received: Arc<Mutex<Receiver<Vec<List>>>>) {
    let mut received = received.lock().await;
    let (rounds, due) = mpsc::unbounded_channel();
    let mut tracker = Tracker::default();
    let mut standbys = Standbys::new(peers);
    let sampling = async {
        let mut share_at = agent.platform.now();
        loop {
            let deadline = tracker.next_round().map_or(share_at, |round| round.min(share_at));
            wait(&agent, &mut tracker, &mut standbys, &mut received, deadline).await;
            let now = agent.platform.now();
            update(&agent, &mut tracker, &rounds);
            if now >= share_at {
                share_at = now + SAMPLE_EVERY;
                agent.read(|state| standbys.share(state, agent.me, &tracker));
                agent.platform.warnings.set(Topic::Limit, agent.read(|state| limit_warning(state, agent.me, &tracker)));
            }
        }
    };
    tokio::join!(sampling, tickles::send(&agent, due));
}

/// Stores other owners' lists until the deadline, or until a package with connections starts or stops serving here.
async fn wait(
    agent: &Agent<HostPlatform>,
    tracker: &mut Tracker,
    standbys: &mut Standbys,
    received: &mut Receiver<Vec<List>>,
    deadline: VoterTime,
) {
    loop {
        sleep(CHECK_PAUSE).await;
        let lease = leased_session(agent);
        let (applied, is_outdated) = agent.read(|state| {
            standbys.share_with_new_owners(state, agent.me, tracker);
            (state.applied, tracker.is_outdated(|package| serving_token(state, agent.me, lease, package)))
        });
        let left = deadline.since(agent.platform.now());
        if is_outdated || left.is_zero() {
            return;
        }
        let has_connections = tracker.lists().any(|list| !list.packed.is_empty());
        tokio::select! {
            () = sleep(left) => return,
            _ = agent.applied_after(applied, left), if has_connections => {}
            Some(lists) = received.recv() => for list in lists {
                tracing::debug!("received the connections of {} ({})", list.address, list.connections().len());
                tracker.receive(list);
            },
        }
    }
}

fn update(agent: &Agent<HostPlatform>, tracker: &mut Tracker, rounds: &UnboundedSender<Round>) {
    let owned = || {
        let lease = leased_session(agent);
        agent.read(|state| Owned::all(state, agent.me, lease))
    };
    agent.read(|state| tracker.prune(state));
    let addresses = owned();
    if addresses.is_empty() {
        agent.platform.warnings.set(Topic::Sampling, None);
        tracker.update(&addresses, Sample::new([]), agent.platform.now());
        return;
    }
    block_in_place(|| {
        let mut sample = Sample::new(addresses.into_keys());
        let warning = each_connection(|local, client| sample.add(local, client)).err().map(|error| {
            format!(
                "this node cannot track its clients' connections, so they may hang after a failover: {error}; load the \
                 kernel module tcp_diag, or set tickle = false for its addresses"
            )
        });
        agent.platform.warnings.set(Topic::Sampling, warning);
        for round in tracker.update(&owned(), sample, agent.platform.now()) {
            // The receiver belongs to the same task.
            let _ = rounds.send(round);
        }
    });
}

fn leased_session(agent: &Agent<HostPlatform>) -> Option<SessionId> {
    let local = agent.local();
    let is_valid = local.keeper_version.is_some() && local.lease.is_live() && local.lease.left > Millis(0);
    if is_valid { local.lease.session } else { None }
}

fn serving_token(state: &State, me: NodeId, lease: Option<SessionId>, package: &PackageName) -> Option<Token> {
    Owned::of(state.packages.get(package)?, me, lease)?.serving_token()
}

/// The node that wrote a list, if it still owns the package.
fn author(state: &State, list: &List) -> Option<NodeId> {
    let owner = state.packages.get(&list.package)?.owner.as_ref()?;
    (owner.token == list.token).then_some(owner.node)
}

/// The later owner that has to end a list's connections.
fn successor<'s>(state: &'s State, list: &List) -> Option<&'s Ownership> {
    let owner = state.packages.get(&list.package)?.owner.as_ref()?;
    (owner.token > list.token && !list.packed.is_empty()).then_some(owner)
}

/// Only the owner warns, because a standby's copy can be outdated.
fn limit_warning(state: &State, me: NodeId, tracker: &Tracker) -> Option<String> {
    tracker.lists().find(|list| list.is_truncated && author(state, list) == Some(me))?;
    Some(format!(
        "{} has more than {CONNECTIONS_MAX} connections on its floating addresses, and the excess may hang after a \
         failover; move a package to another node, or set tickle = false for addresses that do not need it",
        state.name_of(me)
    ))
}
