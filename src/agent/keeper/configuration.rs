//! Builds the keeper's cluster configuration: its identity, its peers and the datagram keys. No I/O.

use std::collections::BTreeSet;

use crate::engine::{NodeId, State};
use crate::keeper_protocol::Configuration;

/// Returns `None` until the cluster exists.
pub(super) fn configuration(state: &State, me: NodeId) -> Option<Configuration> {
    let cluster = state.cluster.as_ref()?;
    let peers = state.nodes.iter().map(|(id, node)| {
        let mut all = vec![node.address];
        all.extend(node.links.iter().copied());
        (*id, all)
    });
    Some(Configuration {
        cluster: cluster.id,
        node: me,
        profile: cluster.profile,
        keys: cluster.datagram_keys.clone(),
        sealing_key: state.sealing_key(),
        keys_at: state.rotation.changed,
        peers: peers.collect(),
        devices: devices(state, me),
    })
}

/// The interfaces on which this node may have to host a package's address.
fn devices(state: &State, me: NodeId) -> BTreeSet<String> {
    let Some(name) = state.nodes.get(&me).map(|node| &node.name) else { return BTreeSet::new() };
    let mine = state.packages.values().filter(|entry| entry.definition.nodes.contains(name));
    mine.flat_map(|entry| &entry.definition.resources)
        .filter_map(|resource| resource.hold().address())
        .map(crate::package::IpResource::interface)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::node::self_report::have_keys;
    use crate::agent::node::self_report::tests::{founded, say};
    use crate::engine::model::state::DatagramKey;
    use crate::engine::{Command, FOUNDER, LogIndex, Nonce};
    use crate::keeper_protocol::LeaseView;

    const LIFE: Nonce = Nonce(5);

    fn keys(state: &State) -> (Vec<u32>, Option<u32>) {
        let told = configuration(state, FOUNDER).unwrap();
        (told.keys.keys().copied().collect(), told.sealing_key)
    }

    #[test]
    fn a_pending_key_is_sent_to_the_keeper_and_confirmed_once() {
        let mut state = founded();
        say(&mut state, Command::RotateKey);
        say(&mut state, Command::AddKey { id: 2, key: DatagramKey([2; 32]) });
        let says = |keys_at| LeaseView { keys_at, ..LeaseView::default() };
        let before = says(Some(LogIndex(0)));
        assert_eq!(keys(&state), (vec![1, 2], Some(1)));
        assert_eq!(have_keys(&state, FOUNDER, LIFE, &before), None, "it has not got them yet");

        let at = configuration(&state, FOUNDER).unwrap().keys_at;
        let has = says(Some(at));
        let said = have_keys(&state, FOUNDER, LIFE, &has).unwrap();
        assert_eq!(said, Command::HaveKeys { node: FOUNDER, nonce: LIFE, at });
        say(&mut state, said);
        assert_eq!(have_keys(&state, FOUNDER, LIFE, &has), None, "it is said once");

        say(&mut state, Command::UseKey { id: 2 });
        assert_eq!(keys(&state), (vec![1, 2], Some(2)));
    }

    #[test]
    fn configuration_lists_the_interfaces_of_this_nodes_packages() {
        let mut state = founded();
        for (name, node, device) in [("a", "n1", "eth0"), ("b", "n1", "eth0"), ("c", "n1", "br1"), ("d", "n2", "eth7")]
        {
            let address = format!("10.0.0.{}/24", u32::from(name.as_bytes()[0]));
            let text = format!(
                "name = \"{name}\"\nnodes = [\"{node}\"]\n[[resource]]\nkind = \"ip\"\naddress = \"{address}\"\ndevice = \"{device}\"\n"
            );
            let definition = crate::package::parse("p.toml", &text).unwrap();
            say(&mut state, Command::DefinePackage { definition, replaces: None });
        }
        let told = configuration(&state, FOUNDER).unwrap();
        assert_eq!(told.devices.into_iter().collect::<Vec<_>>(), ["br1", "eth0"]);
    }
}
