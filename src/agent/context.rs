//! The services that the event loop's components and their tasks share.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use openraft::AsyncRuntime;

use super::event_loop::Event;
use super::fencing::Fencer;
use super::operations::KeeperHost;
use super::platform::Platform;
use super::schedule::{Schedule, Task};
use crate::engine::model::changed::Changed;
use crate::engine::model::command::Entry;
use crate::engine::model::state::PackageEntry;
use crate::engine::reporting::marker::Author;
use crate::engine::{Command, NodeId, Reply, State, VoterTime};
use crate::keeper_protocol::ToKeeper;
use crate::raft::{Consensus, RaftStatus};

/// A node counts as leaderless after this long without contact with the leader or, on the leader, with a majority.
pub(crate) const MAJORITY_WITHIN: Duration = Duration::from_secs(2);
/// How long a proposal waits for a leader before it is abandoned and the decision is made again.
pub(crate) const PROPOSAL_WITHIN: Duration = Duration::from_secs(5);
const RETRY_AFTER_PANIC: Duration = Duration::from_secs(5);

/// The inputs of one pass over the components.
pub(crate) struct Pass {
    pub now: VoterTime,
    pub raft: RaftStatus,
    pub changed: Changed,
    /// Whether this agent has caught up with a leader's commit index at least once. Until then it leaves packages alone,
    /// because stale state can contradict the current state (I5).
    pub is_current: bool,
}

pub(crate) struct Context<P: Platform> {
    pub me: NodeId,
    pub platform: P,
    pub peers: P::Peers,
    pub consensus: Consensus<P::Rt, P::Peers>,
    pub keeper_host: KeeperHost<P>,
    pub fencer: Fencer<P>,
    events: async_channel::Sender<Event>,
    schedule: Mutex<Schedule>,
}

impl<P: Platform> Context<P> {
    pub(super) fn new(fencer: Fencer<P>, keeper_host: KeeperHost<P>, events: async_channel::Sender<Event>) -> Self {
        let Fencer { me, platform, peers, consensus, .. } = fencer.clone();
        Self { me, platform, peers, consensus, keeper_host, fencer, events, schedule: Mutex::default() }
    }

    pub(crate) fn now(&self) -> VoterTime {
        self.platform.now()
    }

    pub(crate) fn read<T>(&self, query: impl FnOnce(&State) -> T) -> T {
        self.consensus.read(query)
    }

    /// The cluster's lease duration.
    pub(crate) fn ttl(&self) -> Duration {
        self.read(|state| state.cluster.as_ref().map_or(MAJORITY_WITHIN, |cluster| cluster.profile.ttl().duration()))
    }

    /// Whether this node is a voter of a pair, whose peer can take nothing over without it.
    pub(crate) fn votes_in_pair(&self) -> bool {
        self.read(|state| state.votes_in_pair(self.me))
    }

    pub(crate) fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends an event to the loop. The channel is unbounded, and is closed only when the agent has stopped.
    pub(crate) fn send(&self, event: Event) {
        let _ = self.events.try_send(event);
    }

    /// Frames are dropped while the keeper is detached, but attaching resends all state.
    pub(crate) fn send_to_keeper(&self, frame: ToKeeper) {
        self.schedule().audit(&frame);
        let _ = self.keeper_host.keeper.try_send(frame);
    }

    /// Spawns work that reports its result as an event. The agent exits if it panics.
    pub(crate) fn spawn<F>(self: &Arc<Self>, name: &'static str, work: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.schedule().audit(&name);
        self.keeper_host.tasks.spawn::<P::Rt>(name, work(self.clone()));
    }

    /// Spawns a task unless it is blocked, and returns whether it did. `work` yields whether it has succeeded. The caller
    /// repeats a task for as long as it is due, so a panic only counts as a failure.
    pub(crate) fn run<F>(self: &Arc<Self>, task: Task, work: impl FnOnce(Arc<Self>) -> F) -> bool
    where
        F: Future<Output = bool> + Send + 'static,
    {
        if !self.schedule().begin(&task) {
            return false;
        }
        self.schedule().audit(&task);
        let work = work(self.clone()).boxed();
        self.spawn("background work", |cx| async move {
            let result = AssertUnwindSafe(work).catch_unwind().await;
            if result.is_err() {
                tracing::error!(?task, "a task has crashed and will be retried; please report this bug");
                P::Rt::sleep(RETRY_AFTER_PANIC).await;
            }
            cx.send(Event::Finished { task, succeeded: result.unwrap_or(false) });
        });
        true
    }

    /// Proposes a command in the background, unless the task is blocked.
    pub(crate) fn propose(self: &Arc<Self>, task: Task, command: Command) {
        self.run(task, |cx| async move {
            let result = cx.consensus.submit(cx.entry(command), PROPOSAL_WITHIN).await;
            tracing::debug!(?result, "proposal ended");
            cx.send(Event::Proposed { is_committed: result.is_ok() });
            let Ok(committed) = result else { return false };
            // Until this node has applied the entry, the command still appears due, and a lagging node would flood the log.
            let _ = cx.consensus.applied(committed.index, PROPOSAL_WITHIN).await;
            !matches!(committed.reply, Reply::Rejected(_))
        });
    }

    /// Wraps a command in a log entry with this agent as its author.
    pub(crate) fn entry(&self, command: Command) -> Entry {
        let name = self.read(|state| state.nodes.get(&self.me).map(|node| node.name.to_string()));
        Entry { wall: self.platform.wall(), by: Author::Agent.on(name.unwrap_or_default()), command }
    }
}

/// The packages that list a node.
pub(crate) fn packages_of(state: &State, node: NodeId) -> impl Iterator<Item = &PackageEntry> {
    let name = state.nodes.get(&node).map(|node| &node.name);
    state.packages.values().filter(move |entry| name.is_some_and(|name| entry.definition.nodes.contains(name)))
}
