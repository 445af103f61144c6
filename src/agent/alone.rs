//! A node of a pair that has lost its peer: it looks after the packages that it owns, and publishes their state, which it cannot
//! report in the log.

use std::time::Duration;

use openraft::AsyncRuntime;

use super::Agent;
use super::event_loop::EventLoop;
use super::parts::Part;
use super::platform::Platform;
use crate::api::local::{LivePackage, LiveState};
use crate::engine::state::{Phase, ResourceState};
use crate::engine::{SessionId, VoterTime};
use crate::package::{On, PackageName};

/// A leader that was last heard this long ago counts as absent, and a node is alone once that has lasted as long again.
const LEADER_MISSED_AFTER: Duration = Duration::from_secs(1);
const ROOM_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Solitude {
    leaderless_since: Option<VoterTime>,
    /// This node needs its peer for quorum, and has no contact with it.
    pub(super) is_alone: bool,
    /// The latest session of this boot, in two-node mode (P4).
    pub(super) registered: Option<SessionId>,
}

impl Solitude {
    pub(super) fn new(registered: Option<SessionId>) -> Self {
        Self { registered, ..Self::default() }
    }
}

impl<P: Platform> EventLoop<P> {
    pub(super) fn watch_solitude(&mut self, now: VoterTime) {
        let status = self.consensus.status();
        let is_pair = self.consensus.read(|state| state.peer_of(self.me).is_some());
        let solitude = &mut self.solitude;
        let is_leaderless = !status.has_leader_contact(LEADER_MISSED_AFTER);
        solitude.leaderless_since = is_leaderless.then(|| solitude.leaderless_since.unwrap_or(now));
        solitude.is_alone =
            is_pair && solitude.leaderless_since.is_some_and(|since| now.since(since) >= LEADER_MISSED_AFTER);
        let session = self.keeper.as_ref().and_then(|keeper| keeper.lease.session);
        // Until it is current, an agent may not have applied the entry that turned the mode on.
        let registered =
            if is_pair { session.or(solitude.registered) } else { solitude.registered.filter(|_| !self.current) };
        if registered != solitude.registered {
            solitude.registered = registered;
            self.platform
                .record_session(registered.map(|session| (self.consensus.identity().cluster, self.me, session)));
        }
    }

    /// Whether the applied state is enough to supervise packages. The peer can have committed nothing that this node's log lacks,
    /// and the keeper refuses every token that this node has released.
    pub(super) fn may_supervise_alone(&self) -> bool {
        if !self.solitude.is_alone {
            return false;
        }
        let session = self.session();
        let voters = [self.consensus.status().voters];
        self.consensus.read(|state| state.check_current(self.me, session, &voters).is_ok())
    }

    /// Whether a shutdown has stopped all packages, whose releases would have to wait for the peer.
    pub(super) fn has_stopped_alone(&self) -> bool {
        self.solitude.is_alone
            && self.runners.iter().all(|(part, runner)| part.on != On::Owner || runner.supervisor.has_stopped())
    }

    /// The packages that this node owns, while it has no leader.
    pub(super) fn live_packages(&self) -> Vec<LivePackage> {
        if self.solitude.leaderless_since.is_none() {
            return Vec::new();
        }
        let owned: Vec<PackageName> = self.consensus.read(|state| {
            let owned =
                state.packages.iter().filter(|(_, it)| it.owner.as_ref().is_some_and(|owner| owner.node == self.me));
            owned.map(|(name, _)| name.clone()).collect()
        });
        let has_lease = self.present_keeper().is_some() && self.session().is_some();
        owned.into_iter().map(|name| self.live_package(name, has_lease)).collect()
    }

    fn live_package(&self, name: PackageName, has_lease: bool) -> LivePackage {
        let runner = self.runners.get(&Part { package: name.clone(), on: On::Owner }).filter(|_| has_lease);
        let Some((runner, report)) = runner.and_then(|runner| Some((runner, runner.supervisor.current_report()?)))
        else {
            let (state, reason) = if has_lease {
                (LiveState::Unknown, "the agent has restarted, and does not monitor the package yet")
            } else {
                (LiveState::Stopped, "this node holds no lease")
            };
            return LivePackage { name, state, reason: reason.to_owned(), resources: Vec::new() };
        };
        let is_up = report.resources.iter().all(|resource| resource.state == ResourceState::Up);
        let state = match report.phase {
            Phase::Running if is_up => LiveState::Running,
            Phase::Running | Phase::Starting => LiveState::Starting,
            Phase::Stopping if runner.supervisor.has_stopped() => LiveState::Stopped,
            Phase::Stopping => LiveState::Stopping,
            Phase::Held => LiveState::Held,
        };
        LivePackage { name, state, reason: runner.last_note.clone(), resources: report.resources }
    }
}

impl<P: Platform> Agent<P> {
    /// Keeps a pair's node running on a full disk, because its peer could not take over. Does not return in that case, but has
    /// the agent restarted once there is room.
    pub(super) async fn outlast_full_disk(&self) {
        if !self.consensus.is_disk_full() || !self.consensus.read(|state| state.votes_in_pair(self.me)) {
            return;
        }
        tracing::warn!("this node's packages keep running; the agent restarts by itself once the disk has room");
        loop {
            P::Rt::sleep(ROOM_POLL_INTERVAL).await;
            if self.platform.has_room().await {
                self.takeover.request_restart();
            }
        }
    }
}
