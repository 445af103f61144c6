//! Derives from the replicated state what a node must do with a package.

use std::sync::Arc;

use crate::engine::lifecycle::rollout::{self, Stage, Target};
use crate::engine::model::state::{Desired, Eligibility, PackageEntry, State};
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::dependencies::{parted, stops_first, unmet_dependency};
use crate::engine::scheduling::placement::{cannot_serve, eligible, unranked};
use crate::engine::{LogIndex, NodeId, SessionId, Token};
use crate::package::{NodeName, On, Package, Resource};

/// The goal that the replicated state sets for one supervisor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Duty {
    /// The package does not belong on this node.
    #[default]
    None,
    /// Start the resources and keep them running.
    Own {
        token: Token,
        session: SessionId,
        definition: Arc<Package>,
        /// The package is in maintenance: its resources are monitored but not started or stopped.
        is_in_maintenance: bool,
    },
    /// Stop the resources and release the package.
    Yield {
        token: Token,
        session: SessionId,
        definition: Arc<Package>,
        /// The reason, for the operator.
        why: String,
    },
}

/// A cheap summary of the inputs to a [`Duty`]. The agent compares it whenever it reads the state, and rebuilds the
/// duty only if it has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grounds {
    pub token: Token,
    session: SessionId,
    /// The entry that stored the definition.
    revision: LogIndex,
    /// The package has to leave this node.
    yields: bool,
    /// The package is in maintenance.
    is_in_maintenance: bool,
    stage: Stage,
    /// The package uses a provider, and is being switched over from another node.
    pub(crate) can_return: bool,
}

impl Grounds {
    /// The summary for the owner's resources; `None` unless `session` owns the package.
    pub fn of(state: &State, node: NodeId, session: SessionId, entry: &PackageEntry) -> Option<Self> {
        let owner = entry.owner.as_ref().filter(|o| o.session == session)?;
        let yields = reason_to_yield(state, node, entry).is_some();
        let is_in_maintenance = in_maintenance(state, entry);
        let stage = rollout::stage(state, entry, Target::Owner);
        let can_return = state.origin(entry).is_some_and(|(origin, _)| {
            origin != node
                && !state.is_being_removed_or_stopping(origin)
                && cannot_serve(state, entry, origin).is_none()
        }) && entry.definition.resources.iter().any(Resource::uses_provider);
        Some(Self {
            token: owner.token,
            session,
            revision: entry.revision,
            yields,
            is_in_maintenance,
            stage,
            can_return,
        })
    }

    /// The summary for the every-node resources; `None` if the package has none or does not list `node`.
    pub fn everywhere(state: &State, node: NodeId, entry: &PackageEntry) -> Option<Self> {
        let name = &state.nodes.get(&node)?.name;
        entry.definition.on(On::EveryNode).next()?;
        entry.eligibility.get(name)?;
        let yields = why_not_here(state, node, entry, name).is_some();
        let is_in_maintenance = in_maintenance(state, entry);
        let stage = rollout::stage(state, entry, Target::Node(node));
        Some(Self {
            token: Token::NONE,
            session: SessionId::NONE,
            revision: entry.revision,
            yields,
            is_in_maintenance,
            stage,
            can_return: false,
        })
    }

    /// What an update or restart requires of the supervisor.
    pub(crate) fn stage(self) -> Stage {
        self.stage
    }

    /// Whether the resources must be stopped.
    pub(crate) fn yields(self) -> bool {
        self.yields
    }

    /// A copy that also requires a stop if `yields` is true.
    pub(crate) fn or_yields(self, yields: bool) -> Self {
        Self { yields: self.yields || yields, ..self }
    }
}

/// The duty of `node` whose keeper holds `session`, for one package.
pub fn duty(state: &State, node: NodeId, session: SessionId, entry: &PackageEntry) -> Duty {
    let Some(owner) = entry.owner.as_ref().filter(|o| o.session == session) else { return Duty::None };
    let definition = Arc::new(rollout::definition(state, entry, Target::Owner).part(On::Owner));
    match reason_to_yield(state, node, entry) {
        None => Duty::Own { token: owner.token, session, definition, is_in_maintenance: in_maintenance(state, entry) },
        Some(why) => Duty::Yield { token: owner.token, session, definition, why },
    }
}

/// The duty of `node` for the package's every-node resources, which need no ownership.
pub(crate) fn duty_everywhere(state: &State, node: NodeId, entry: &PackageEntry) -> Duty {
    let (Some(_), Some(member)) = (Grounds::everywhere(state, node, entry), state.nodes.get(&node)) else {
        return Duty::None;
    };
    let token = Token::NONE;
    let session = SessionId::NONE;
    let definition = Arc::new(rollout::definition(state, entry, Target::Node(node)).part(On::EveryNode));
    match why_not_here(state, node, entry, &member.name) {
        None => Duty::Own { token, session, definition, is_in_maintenance: in_maintenance(state, entry) },
        Some(why) => Duty::Yield { token, session, definition, why },
    }
}

/// Why the every-node resources must not run on `node`. Only an operator's action stops them, not a failure of the
/// package there, and they keep running while the node owns the package.
fn why_not_here(state: &State, node: NodeId, entry: &PackageEntry, name: &NodeName) -> Option<String> {
    if entry.is_owned_by(node) {
        return None;
    }
    why_stopped(state, node, entry, name)
}

/// The operator's action that keeps `node` from being a standby.
pub(crate) fn why_stopped(state: &State, node: NodeId, entry: &PackageEntry, name: &NodeName) -> Option<String> {
    match entry.desired {
        // A replica that outlasts the primary stays in sync, so that either can start next time.
        Desired::Halted if entry.owner.is_some() && entry.definition.replicated().is_some() => {}
        Desired::Halted => return Some("the package is stopped everywhere".to_owned()),
        Desired::Running => {}
    }
    if state.leaving.contains(&node) {
        return Some(format!("{name} is being removed"));
    }
    match entry.eligibility.get(name) {
        Some(Eligibility::Eligible | Eligibility::Failed { .. }) => None,
        Some(Eligibility::NotRun | Eligibility::Withdrawn { .. }) | None => {
            eligible(entry, name).err().map(|why| format!("{name} {why}"))
        }
    }
}

fn in_maintenance(state: &State, entry: &PackageEntry) -> bool {
    state.maintenance.of(entry.name()).is_some()
}

/// [`reason_to_stop`], deferred until the package's dependents, and the packages that it displaces, have stopped.
fn reason_to_yield(state: &State, node: NodeId, entry: &PackageEntry) -> Option<String> {
    let reason = reason_to_stop(state, node, entry)?;
    if stops_first(state, entry).is_some() || is_target_occupied(state, entry) {
        return None;
    }
    Some(reason)
}

/// Whether a package that gives way to this one still runs on the target of its move.
fn is_target_occupied(state: &State, entry: &PackageEntry) -> bool {
    let Some(switch) = entry.owner.as_ref().and_then(|owner| owner.moving_to.as_ref()) else { return false };
    let mut others = state.packages.values().filter_map(|other| other.owner.as_ref()).filter(|it| it.node == switch.to);
    entry.desired == Desired::Running
        && others.any(|it| matches!(&it.gives_way, Some(Reason::GivesWay { to, .. }) if *to == entry.definition.name))
}

/// Why the owner must stop the package, including because of unmet dependencies.
pub(crate) fn reason_to_stop(state: &State, node: NodeId, entry: &PackageEntry) -> Option<String> {
    if let Some(reason) = reason_to_leave(state, node, entry) {
        return Some(reason);
    }
    if in_maintenance(state, entry) {
        return None;
    }
    if let Some(unmet_dependency) = unmet_dependency(state, entry) {
        return Some(unmet_dependency);
    }
    let base = parted(state, entry, node)?;
    Some(format!("it must run with '{base}', which is not on this node"))
}

/// Why the package must leave its owner, ignoring dependencies and dependents.
pub(crate) fn reason_to_leave(state: &State, node: NodeId, entry: &PackageEntry) -> Option<String> {
    match entry.desired {
        Desired::Halted => return Some("the package was stopped everywhere".to_owned()),
        Desired::Running => {}
    }
    if let Some(switch) = entry.owner.as_ref().and_then(|o| o.moving_to.as_ref()) {
        return Some(switch.why.to_string());
    }
    if let Some(why) = entry.owner.as_ref().and_then(|owner| owner.gives_way.as_ref()) {
        return Some(why.to_string());
    }
    let name = &state.nodes.get(&node)?.name;
    let stops = entry.owner.as_ref().and_then(|owner| state.ending.get(&owner.session)).is_some_and(|end| end.stops);
    // Maintenance forbids a move, and the shutdown waits until the package has stopped.
    if stops && in_maintenance(state, entry) {
        return Some(format!("{name} is shutting down during maintenance"));
    }
    if stops && unranked(state, entry).candidates.is_empty() {
        return Some(format!("{name} is shutting down, and no other node can take over"));
    }
    eligible(entry, name).err().map(|why| format!("{name} {why}"))
}
