//! The notifications of a pair's node that has lost its peer.

use std::collections::BTreeSet;

use super::quorum::Problem;
use crate::agent::Agent;
use crate::api::backend::Backend;
use crate::api::local::LiveState;
use crate::daemon::platform::HostPlatform;
use crate::engine::model::state::{Desired, PackageEntry};
use crate::engine::replication::Group;
use crate::engine::reporting::view::package_view;
use crate::engine::{NodeId, State};
use crate::package::PackageName;

const NAMED_MAX: usize = 5;

/// Why a pair has no quorum. None outside two-node mode.
pub(super) fn peer_lost(agent: &Agent<HostPlatform>) -> Option<String> {
    let (peer, name) = peer_of(agent)?;
    let effect = if affected(agent, peer).is_empty() {
        "Only the standby is lost, and all packages keep running, but none can fail over"
    } else {
        "Packages are affected"
    };
    let cause = match agent.raft().fatal {
        Some(why) => why,
        None => format!("the other node of the pair, {name}, does not respond"),
    };
    Some(format!("{cause}. {effect}. {}", takeover_wait(agent, &name)))
}

/// The packages that do not serve clients, or may not, while the peer is lost.
pub(super) fn outage(agent: &Agent<HostPlatform>) -> Option<Problem> {
    let (peer, name) = peer_of(agent)?;
    let affected = Some(affected(agent, peer)).filter(|affected| !affected.is_empty())?;
    let named: Vec<String> =
        affected.iter().take(NAMED_MAX).map(|(package, how)| format!("'{package}' {how}")).collect();
    let more = if affected.len() > NAMED_MAX { format!("; {} packages in all", affected.len()) } else { String::new() };
    let message =
        format!("{} has lost {name}: {}{more}. {}", agent.node_name(), named.join("; "), takeover_wait(agent, &name));
    let packages: BTreeSet<PackageName> = affected.into_iter().map(|(package, _)| package).collect();
    Some(Problem { message, packages })
}

pub(super) fn split_brain(agent: &Agent<HostPlatform>) -> Option<String> {
    let (warning, is_split) = agent.peer_warning();
    if is_split { warning } else { None }
}

/// Whether a pair has a package that should serve clients but does not.
pub(super) fn lacks_service(state: &State) -> bool {
    state.two_node.on
        && state.packages.keys().any(|name| package_view(state, name).is_some_and(|view| view.is_missed()))
}

fn peer_of(agent: &Agent<HostPlatform>) -> Option<(NodeId, String)> {
    agent.read(|state| state.peer_of(agent.me).map(|peer| (peer, state.name_of(peer))))
}

fn affected(agent: &Agent<HostPlatform>, peer: NodeId) -> Vec<(PackageName, String)> {
    let live = agent.local_facts().live;
    agent.read(|state| {
        let name = state.name_of(peer);
        let how = |entry: &PackageEntry| match &entry.owner {
            None => Some("runs on no node".to_owned()),
            Some(owner) if owner.node == peer => Some(format!("was on {name}, and is down unless {name} still runs")),
            Some(_) => match live.iter().find(|one| one.name == entry.definition.name) {
                Some(one) if one.state != LiveState::Running => {
                    Some(format!("is {} ({})", one.state.word(), one.reason))
                }
                Some(_) | None => {
                    Group::of(state, entry)?.waits_for(peer).then(|| format!("commits no writes without {name}"))
                }
            },
        };
        let wanted = state
            .packages
            .iter()
            .filter(|(package, entry)| entry.desired == Desired::Running && state.maintenance.of(package).is_none());
        wanted.filter_map(|(package, entry)| Some((package.clone(), how(entry)?))).collect()
    })
}

fn takeover_wait(agent: &Agent<HostPlatform>, peer: &str) -> String {
    let node = agent.node_name();
    let raft = agent.raft();
    if raft.fatal.is_some() {
        return format!("Changes wait until the store of {node} works again");
    }
    let registered = agent.local_facts().registered;
    if let Err(why) = agent.read(|state| state.check_current(agent.me, registered, &[raft.voters])) {
        return format!("A takeover is impossible, because {why}; the cluster waits for {peer}");
    }
    let confirmation = format!("`pkgctl fence confirm {peer}` on {node}, once {peer} is verified to be off");
    let is_automatic =
        agent.local().lease.session.is_some() && agent.read(|state| state.fences_automatically(agent.me));
    match agent.peer_warning().0 {
        Some(warning) => format!("The takeover waits for {confirmation}: {warning}"),
        None if is_automatic => format!("The takeover waits for the fence device of {peer}"),
        None => format!("The takeover waits for {confirmation}"),
    }
}
