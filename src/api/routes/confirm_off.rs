//! Rejects an operator's confirmation that a node is off while that node still accepts connections, or has power.

use std::net::SocketAddr;

use futures::future::join_all;

use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::engine::membership::fence::call::{CODE_ON, CommandOutcome, FenceAsk};
use crate::engine::membership::standalone::Former;
use crate::engine::{Feature, NodeId, State};
use crate::package::NodeName;

/// Fails if `node` still responds.
pub(super) async fn check<D: Backend>(backend: &D, node: NodeId) -> Result<(), ApiError> {
    let found: Vec<_> = backend.read(|state| endpoint(state, node)).into_iter().collect();
    require_off(backend, &found, "run `pkgctl fence confirm` again").await
}

/// Fails if the node's fence devices report that it is on. Devices that do not answer prove nothing.
pub(super) async fn check_device<D: Backend>(backend: &D, node: NodeId) -> Result<(), ApiError> {
    if !backend.read(|state| state.has_fence_device(node)) {
        return Ok(());
    }
    // Without quorum, the state can show members as up that are not, so this node is asked first.
    let me = backend.local().node;
    let mut askers = vec![me];
    backend.read(|state| {
        if state.supports(Feature::ConfirmedTakeovers) {
            askers.extend(state.sessions.values().map(|session| session.node).filter(|id| *id != me && *id != node));
        }
    });
    for asker in askers {
        match backend.fence_ask(asker, FenceAsk::HasPower { node }).await {
            CommandOutcome::Absent => {}
            CommandOutcome::Ran { code: CODE_ON, .. } => {
                let name = backend.read(|state| state.name_of(node));
                return Err(ApiError::conflict(format!(
                    "{name} is not powered off: its fence device reports that it is on. Nothing was changed; run `pkgctl fence \
                     off {name}`, or add --force if you have verified that the device is wrong"
                )));
            }
            CommandOutcome::Ran { .. } | CommandOutcome::Failed { .. } => break,
        }
    }
    Ok(())
}

/// Fails if any former member still responds.
pub(super) async fn check_former_members<D: Backend>(backend: &D) -> Result<(), ApiError> {
    require_off(backend, &backend.read(former_members), "repeat this command").await
}

/// The name and cluster address of a former or current member. `None` for a former member whose address a current
/// member uses.
fn endpoint(state: &State, node: NodeId) -> Option<(NodeName, SocketAddr)> {
    match state.standalone.iter().find_map(|standalone| standalone.formers.get(&node)) {
        Some(former) => former_endpoint(state, former),
        None => state.nodes.get(&node).map(|node| (node.name.clone(), node.address)),
    }
}

/// All former members, except those whose address a current member uses.
fn former_members(state: &State) -> Vec<(NodeName, SocketAddr)> {
    let all = state.standalone.iter().flat_map(|standalone| standalone.formers.values());
    all.filter_map(|former| former_endpoint(state, former)).collect()
}

fn former_endpoint(state: &State, former: &Former) -> Option<(NodeName, SocketAddr)> {
    let is_ours = state.nodes.values().any(|node| node.address == former.address);
    (!is_ours).then(|| (former.name.clone(), former.address))
}

async fn require_off<D: Backend>(backend: &D, all: &[(NodeName, SocketAddr)], then: &str) -> Result<(), ApiError> {
    let answers = join_all(all.iter().map(|(_, address)| backend.answers(*address))).await;
    reject_responders(all, &answers, then)
}

fn reject_responders(all: &[(NodeName, SocketAddr)], answers: &[bool], then: &str) -> Result<(), ApiError> {
    let responders = all.iter().zip(answers).filter(|(_, answers)| **answers);
    let responders: Vec<String> =
        responders.map(|((name, address), _)| format!("{name} still responds at {address}")).collect();
    if responders.is_empty() {
        return Ok(());
    }
    let text = format!(
        "{}: a node that responds is not powered off. Nothing was changed; power it off or run `pkgctl cluster \
         leave` on it, then {then}",
        responders.join(", ")
    );
    Err(ApiError::conflict(text))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::engine::membership::standalone::Standalone;
    use crate::engine::model::state::Node;
    use crate::engine::{ClusterId, LogIndex, Nonce, WallMillis};

    fn name(of: &str) -> NodeName {
        NodeName::new(of).unwrap()
    }

    fn state(address: SocketAddr) -> State {
        let former = Former { name: name("n2"), address, off: None };
        let standalone = Standalone {
            from: ClusterId(7),
            begun: LogIndex(9),
            since: WallMillis(5),
            by: "root".to_owned(),
            formers: BTreeMap::from([(NodeId(2), former)]),
            unlisted: None,
        };
        State { standalone: Some(standalone), ..State::default() }
    }

    #[test]
    fn confirmation_is_refused_while_a_former_member_responds() {
        let address: SocketAddr = "127.0.0.1:7420".parse().unwrap();
        let state = state(address);
        let one: Vec<_> = endpoint(&state, NodeId(2)).into_iter().collect();
        assert_eq!(one, former_members(&state));
        assert_eq!(one, [(name("n2"), address)]);
        assert_eq!(endpoint(&state, NodeId(3)), None);
        let refused = reject_responders(&one, &[true], "repeat this command").unwrap_err();
        let said = refused.message();
        assert!(
            said.starts_with(&format!("n2 still responds at {address}: ")) && said.contains("Nothing was changed"),
            "{said}"
        );
        assert!(said.contains("power it off or run `pkgctl cluster leave` on it"), "{said}");
        assert!(reject_responders(&one, &[false], "repeat this command").is_ok());
    }

    #[test]
    fn rejoined_former_member_is_not_probed() {
        let address: SocketAddr = "127.0.0.1:7420".parse().unwrap();
        let mut state = state(address);
        let node = Node { name: name("n2"), address, links: Vec::new(), request: Nonce(1), witness: false };
        state.nodes.insert(NodeId(4), node);
        assert_eq!(former_members(&state), []);
    }
}
