//! Whether a package could serve its clients on a node. A node that could not is still eligible, but ranks last.

use std::net::IpAddr;

use itertools::Itertools;

use crate::engine::NodeId;
use crate::engine::lifecycle::everywhere;
use crate::engine::model::state::{PackageEntry, State};
use crate::engine::replication::Group;

/// Why the package could not serve clients on `node` even if it ran there.
pub(crate) fn cannot_serve(state: &State, entry: &PackageEntry, node: NodeId) -> Option<String> {
    no_link(state, entry, node)
        .or_else(|| everywhere::trouble(entry, node))
        .or_else(|| no_ping(state, entry, node))
        .or_else(|| Group::of(state, entry)?.write_failure(node))
        .or_else(|| Group::of(state, entry)?.connection_failure(node))
}

/// Describes a dead interface on `node` that carries one of the package's addresses, or the loss of its `listen` network.
pub(crate) fn no_link(state: &State, entry: &PackageEntry, node: NodeId) -> Option<String> {
    if let Some(why) = state.interfaces.get(&node).and_then(|dead| dead.needed_by(&entry.definition)) {
        return Some(why);
    }
    state.is_isolated(node).then(|| "its `listen` network is down".to_owned())
}

/// Why the node counts as cut off: no `ping` target answers it. If they answer no other node either, the targets are
/// assumed to be at fault.
pub(crate) fn no_ping(state: &State, entry: &PackageEntry, node: NodeId) -> Option<String> {
    // Most nodes have reported no fault at all.
    if !state.interfaces.contains_key(&node) {
        return None;
    }
    let (_, targets) = entry.definition.ping()?;
    if !gets_no_reply(state, node, targets) {
        return None;
    }
    let mut listed = entry.definition.nodes.iter().filter_map(|name| state.node_named(name));
    let another_gets_replies =
        listed.any(|other| state.session_of(other).is_some() && !gets_no_reply(state, other, targets));
    another_gets_replies.then(|| format!("its pings to {} get no reply", targets.iter().join(", ")))
}

/// Whether `node` has reported that none of the targets answers.
fn gets_no_reply(state: &State, node: NodeId, targets: &[IpAddr]) -> bool {
    state.interfaces.get(&node).is_some_and(|dead| targets.iter().all(|target| dead.is_ping_unanswered(*target)))
}
