//! The state of a node that is forced standalone (lease rules 18 and 19, docs/guides/standalone.md).
//!
//! The old cluster may still be running, possibly with members that this node does not know. No package is therefore
//! assigned until a fence agent or an operator has confirmed that each former member is off, and an operator that there
//! are no others. This node's keeper restarts, and first waits until its predecessor's resources are gone (rule 5).
//!
//! The new cluster has its own id, CA and datagram key, so neither nodes nor clients can confuse the clusters. Its log
//! starts 2^32 entries later.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::engine::apply::clip;
use crate::engine::apply::wording;
use crate::engine::membership::fence::{FenceAction, Fencing};
use crate::engine::model::state::{Cause, Cluster, DatagramKey, Node, State};
use crate::engine::replication::Group;
use crate::engine::reporting::event::{Event, EventKind};
use crate::engine::{ClusterId, LogIndex, NodeId, WallMillis};
use crate::package::NodeName;

/// How far the new cluster's log starts beyond the last known index of the old one. The gap exceeds the entries, and so
/// the tokens, that the old cluster can have produced since (10,000 a second for five days). The token in a reservation
/// key has seven more bits, which allow for repeats.
pub(crate) const INDEX_GAP: u64 = 1 << 32;

/// Records that this cluster was created by force-standalone, and which other nodes are confirmed off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standalone {
    /// The old cluster.
    pub from: ClusterId,
    /// The first index of this cluster's log.
    pub begun: LogIndex,
    pub since: WallMillis,
    /// The operator who forced it.
    pub by: String,
    /// Every member that the node knew of, under its id in the old cluster.
    pub formers: BTreeMap<NodeId, Former>,
    /// The confirmation that no other machine is active in the old cluster, which may have gained members since.
    pub unlisted: Option<Confirmation>,
}

/// A member of the old cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    pub name: NodeName,
    pub address: SocketAddr,
    /// The confirmation that the node is off.
    pub off: Option<Confirmation>,
}

/// A confirmation that nodes are off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    pub at: WallMillis,
    /// Describes the operator's or fence agent's confirmation.
    pub how: String,
}

impl Standalone {
    /// The former members that are not confirmed off.
    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = (NodeId, &Former)> {
        self.formers.iter().filter(|(_, former)| former.off.is_none()).map(|(id, former)| (*id, former))
    }

    /// The comma-separated names of [`Self::unconfirmed`].
    pub(crate) fn unconfirmed_names(&self) -> String {
        self.unconfirmed().map(|(_, former)| former.name.as_str()).join(", ")
    }

    /// Describes the confirmations that are still required before packages can be assigned, if any.
    pub fn wait(&self) -> Option<String> {
        let names = self.unconfirmed_names();
        let nodes = (!names.is_empty()).then(|| {
            format!(
                "the old cluster may still run packages on {names}: run `pkgctl fence off NODE` if the node has a \
                 fence device, or verify that it is off and run `pkgctl fence confirm NODE`"
            )
        });
        let others = self.unlisted.is_none().then(|| {
            "other machines may have joined the old cluster: verify that there are none, or that they are off, and \
             run `pkgctl fence confirm --unlisted`"
                .to_owned()
        });
        let all: Vec<String> = nodes.into_iter().chain(others).collect();
        (!all.is_empty()).then(|| format!("this node was forced standalone; {}", all.join("; and ")))
    }
}

impl State {
    /// Why no package may be assigned yet after force-standalone (rule 19).
    pub(crate) fn standalone_wait(&self) -> Option<String> {
        self.standalone.as_ref().and_then(Standalone::wait)
    }

    /// The name of a member, or of a former member of the old cluster.
    pub(crate) fn member_or_former(&self, node: NodeId) -> Option<&NodeName> {
        let former = || self.standalone.as_ref().and_then(|standalone| standalone.formers.get(&node)).map(|f| &f.name);
        self.nodes.get(&node).map(|n| &n.name).or_else(former)
    }

    /// Resolves the name of a fencing target. An unconfirmed former member takes precedence over a current member.
    pub(crate) fn to_fence(&self, name: &NodeName) -> Option<NodeId> {
        let mut formers = self.standalone.iter().flat_map(Standalone::unconfirmed);
        let former = formers.find(|(_, former)| former.name == *name).map(|(id, _)| id);
        former.or_else(|| self.node_named(name))
    }
}

/// The inputs to force-standalone that the state cannot supply: random values, the time and the operator.
#[derive(Clone, Debug)]
pub struct Alone {
    /// The new cluster's id; see [`ClusterId::of_the_family`].
    pub cluster: ClusterId,
    /// The new CA's certificate, in PEM.
    pub ca_certificate: String,
    /// The new CA's key, in PEM.
    pub ca_key: String,
    /// The new cluster's only datagram key.
    pub datagram_key: DatagramKey,
    pub wall: WallMillis,
    /// The requesting operator.
    pub by: String,
    /// Whether to power off the former members that have a fence device immediately.
    pub fence: bool,
}

/// Why a node cannot be forced standalone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAlone {
    #[error("this node has not received the cluster state yet; nothing was changed")]
    NoCluster,
    #[error(
        "this node is not a voter, so its state may be far out of date; nothing was changed. Run the command on a \
         voter"
    )]
    NoVoter,
    #[error("this node is the only voter of its cluster and has quorum on its own; nothing was changed")]
    OnlyVoter,
}

/// Checks, using only the local state, that the node may be forced standalone.
///
/// # Errors
/// [`NotAlone`].
pub(crate) fn may_go_standalone(state: &State, me: NodeId) -> Result<(&Cluster, &Node), NotAlone> {
    let old = state.cluster.as_ref().ok_or(NotAlone::NoCluster)?;
    // In a pair, the only voter may be the node that was lost.
    if !state.raft_voters.contains(&me) && state.peer_of(me).is_none() {
        return Err(NotAlone::NoVoter);
    }
    let node = state.nodes.get(&me).ok_or(NotAlone::NoVoter)?;
    if state.raft_voters.iter().all(|voter| *voter == me) {
        return Err(NotAlone::OnlyVoter);
    }
    Ok((old, node))
}

/// Builds the state of the standalone cluster. Definitions, desired states and the key/value store are kept. All
/// ownerships, sessions, lease sets, other voters and credentials are dropped (rule 18).
///
/// # Errors
/// [`NotAlone`].
pub fn go_standalone(state: &State, me: NodeId, alone: Alone) -> Result<State, NotAlone> {
    let (old, node) = may_go_standalone(state, me)?;
    let begun = LogIndex(state.applied.0 + INDEX_GAP);
    let Alone { cluster, ca_certificate, ca_key, datagram_key, wall, by, fence } = alone;
    let key_id = old.datagram_keys.keys().next_back().map_or(1, |last| last + 1);
    let standalone = Standalone {
        from: old.id,
        begun,
        since: wall,
        by: by.clone(),
        formers: former_members(state, me),
        unlisted: None,
    };
    let mut next = State {
        applied: begun,
        cluster: Some(Cluster {
            id: cluster,
            name: old.name.clone(),
            profile: old.profile,
            ca_certificate,
            ca_key,
            datagram_keys: [(key_id, datagram_key)].into(),
        }),
        nodes: [(me, Node::clone(node))].into(),
        raft_voters: [me].into(),
        removed: state.removed.clone(),
        watchdogs: state.watchdogs.get(&me).map(|own| (me, own.clone())).into_iter().collect(),
        interfaces: state.interfaces.get(&me).map(|own| (me, own.clone())).into_iter().collect(),
        contested: state.contested.get(&me).map(|own| (me, own.clone())).into_iter().collect(),
        level: state.level,
        token_offset: state.token_offset,
        http: state.http.get(&me).map(|own| (me, *own)).into_iter().collect(),
        fence_devices: state.fence_devices.clone(),
        added_fence_devices: state.added_fence_devices.clone(),
        down: [(me, wall)].into(),
        packages: state.packages.clone(),
        revisions: state.revisions.clone(),
        containment: state.containment.clone(),
        ownerships: state.ownerships.clone(),
        kv: state.kv.clone(),
        events: state.events.clone(),
        ..State::default()
    };
    for group in state.packages.values().filter_map(|entry| Group::of(state, entry)) {
        next.change_copy_history(group.entry.name(), |history| *history = group.standalone_history());
    }
    // The retired secret is still on the nodes' disks.
    next.credentials.retired_secrets.clone_from(&state.credentials.retired_secrets);
    next.containment.values_mut().for_each(|entry| entry.reports.clear());
    disown(&mut next, state, wall);
    if fence {
        let devices = standalone.formers.keys().filter(|id| state.has_fence_device(**id));
        let ordered =
            |id: &NodeId| (*id, Fencing { ordered: Some(FenceAction::Off), since: wall, ..Fencing::default() });
        next.fencing = devices.map(ordered).collect();
    }
    let why = wording::forced_standalone(state.level, &node.name, cluster, &by, state.raft_voters.len(), old.id);
    let known = |id: &NodeId| next.nodes.contains_key(id) || standalone.formers.contains_key(id);
    next.fence_devices.retain(|id, _| known(id));
    next.added_fence_devices.retain(|id, _| known(id));
    next.standalone = Some(standalone);
    let event = Event {
        index: begun,
        wall,
        package: None,
        node: Some(node.name.clone()),
        what: EventKind::Standalone.word().to_owned(),
        why: clip(&why).into(),
        by: clip(&by),
        timeline: None,
        after: None,
        steps: Vec::new(),
        detail: None,
    };
    next.events.push(event, next.level);
    Ok(next)
}

/// All other known nodes. Those left unconfirmed by an earlier force-standalone stay unconfirmed, because nothing since
/// proves that they are off.
fn former_members(state: &State, me: NodeId) -> BTreeMap<NodeId, Former> {
    let earlier = state.standalone.iter().flat_map(|standalone| standalone.formers.clone());
    let now = state.nodes.iter().filter(|(id, _)| **id != me);
    let now = now.map(|(id, n)| (*id, Former { name: n.name.clone(), address: n.address, off: None }));
    earlier.chain(now).collect()
}

/// Clears all ownerships and notes each last known owner. The last tokens are kept; later ones are larger.
fn disown(next: &mut State, old: &State, wall: WallMillis) {
    for entry in next.packages.values_mut() {
        entry.report = None;
        if let Some(owner) = entry.owner.take() {
            let why = wording::owner_before_standalone(old.level, old.name_of(owner.node), owner.token);
            entry.unowned = Some(Cause { since: wall, why: clip(&why) });
        }
    }
}

impl ClusterId {
    /// Derives from the random `chance` a different id with the same [`Self::folded`] value, which is all that
    /// reservation keys contain. The standalone cluster can therefore preempt an old owner's LUN with its larger token.
    #[must_use]
    pub(crate) fn of_the_family(self, chance: ClusterId) -> ClusterId {
        let other = ClusterId(chance.0 ^ u64::from(chance.folded() ^ self.folded()));
        // The result must differ from `self`. Flipping the same bit in two bytes preserves the fold.
        if other == self { ClusterId(other.0 ^ 0x0101) } else { other }
    }

    /// Whether this cluster can have been forced standalone from `other`.
    pub(crate) fn is_split_from(self, other: ClusterId) -> bool {
        self != other && self.folded() == other.folded()
    }
}

#[cfg(test)]
mod tests;
