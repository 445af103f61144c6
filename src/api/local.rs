//! Node status that is not part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::types::health::Finding;
use crate::engine::model::state::ResourceReport;
use crate::engine::reporting::view::{PackageView, StateWord};
use crate::engine::scheduling::placement::ExcludedNodes;
use crate::engine::{NodeId, SessionId};
use crate::keeper_protocol::LeaseView;
use crate::package::{Millis, NodeName, PackageName};

/// This node's view of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Local {
    pub node: NodeId,
    /// The agent's program version.
    pub agent_version: String,
    /// The keeper's program version; none while there is no keeper.
    pub keeper_version: Option<String>,
    /// Why the keeper is not ready yet; `None` if it is ready or not connected.
    #[serde(default)]
    pub keeper_waits: Option<String>,
    /// `fifo` or `best-effort`; none while there is no keeper.
    pub scheduling: Option<String>,
    pub lease: LeaseView,
    /// Sessions from which this node's keeper has received no recent heartbeat.
    pub silent: BTreeSet<SessionId>,
    /// Sessions so new that this node does not know yet whether they have a lease.
    #[serde(default)]
    pub arriving: BTreeSet<SessionId>,
    /// This node's own session, if it has no lease.
    #[serde(default)]
    pub unleased: BTreeSet<SessionId>,
    /// The newest session that the sets above cover; `None` if they cover all sessions.
    #[serde(skip)]
    pub newest: Option<SessionId>,
}

impl Local {
    /// Whether the keeper is connected and has time left on its lease.
    pub(crate) fn holds_lease(&self) -> bool {
        self.keeper_version.is_some() && self.lease.is_live() && self.lease.left > Millis(0)
    }

    /// Sessions that must not be assigned packages, as far as this node knows.
    pub fn barred(&self) -> ExcludedNodes {
        ExcludedNodes::new(self.newest, &self.arriving, &self.unleased, &self.silent)
    }
}

/// Further facts that only this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalFacts {
    pub(crate) findings: Vec<Finding>,
    /// The members whose last connection failed because of a certificate, with the reason.
    pub(crate) refusals: BTreeMap<NodeId, String>,
    /// The latest session of this boot, in two-node mode.
    pub(crate) registered: Option<SessionId>,
    /// This node's packages, while it has no leader to report them to.
    pub(crate) live: Vec<LivePackage>,
    /// The keeper does not respond, and its lease has run out.
    pub(crate) is_keeper_lost: bool,
    /// `links` in agent.toml.
    pub(crate) configured_links: Option<Vec<std::net::SocketAddr>>,
    /// The other node of a pair is not fenced, because it serves its packages although its state disk is stalled.
    pub(crate) spares_peer: bool,
}

impl LocalFacts {
    /// Corrects the view of a package that `node`, this one, owns without a keeper. If the session cannot expire, as in a pair, the
    /// state still shows the package as running.
    pub(crate) fn correct(&self, node: &NodeName, mut view: PackageView) -> PackageView {
        let is_running = view.state == StateWord::Running;
        if self.is_keeper_lost && (is_running || view.still_serving) && view.owner.as_ref() == Some(node) {
            view.cannot_serve = is_running;
            view.still_serving = false;
            view.reason =
                format!("{node} cannot serve clients: its keeper does not respond, and its lease has expired");
        }
        view
    }
}

/// A package as its owner sees it now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LivePackage {
    pub name: PackageName,
    pub state: LiveState,
    /// The last change.
    pub reason: String,
    pub resources: Vec<ResourceReport>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum LiveState {
    Running,
    Starting,
    Stopping,
    Held,
    Stopped,
    /// The agent has restarted, and does not supervise the package yet.
    Unknown,
}

impl LivePackage {
    pub(crate) fn is_down(&self) -> bool {
        !matches!(self.state, LiveState::Running | LiveState::Unknown)
    }
}

impl LiveState {
    pub(crate) fn word(self) -> &'static str {
        self.into()
    }
}
