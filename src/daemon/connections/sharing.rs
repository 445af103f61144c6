//! Sends an owner's connection lists to the standbys, and receives those of other owners.
//!
//! Only changed lists are sent. Each reply identifies the standby's agent process, so that the owner notices a restart
//! and sends everything again. Standbys also send their copies to a new owner, which may have rebooted.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, mpsc};

use super::{author, successor};
use crate::engine::base::codec;
use crate::engine::network::connections::{List, Tracker};
use crate::engine::{NodeId, Nonce, State, Token};
use crate::net::peers::{BODY_MAX_BYTES, TlsPeers};
use crate::net::random;
use crate::raft::peers::{PeerCall, Peers};

const CALL_WITHIN: Duration = Duration::from_secs(5);
const QUEUED_MAX: usize = 16;
/// An upper bound of a list's encoded size without its connections.
const LIST_OVERHEAD_BYTES: usize = 256;

/// Serves [`PeerCall::Connections`].
pub(in crate::daemon) struct Inbox {
    process: Nonce,
    queue: mpsc::Sender<Vec<List>>,
}

impl Inbox {
    pub(in crate::daemon) fn new() -> (Self, mpsc::Receiver<Vec<List>>) {
        let (queue, received) = mpsc::channel(QUEUED_MAX);
        (Self { process: random::nonce(), queue }, received)
    }

    pub(in crate::daemon) fn receive(&self, body: &[u8]) -> Vec<u8> {
        let is_accepted = codec::decode(body).is_ok_and(|lists| self.queue.try_send(lists).is_ok());
        codec::encode(&is_accepted.then_some(self.process))
    }
}

/// The owner's record of what each standby has.
pub(super) struct Standbys {
    peers: TlsPeers,
    /// Locked during a call, so that a slow standby skips updates and delays no other.
    delivered: BTreeMap<NodeId, Arc<Mutex<Delivered>>>,
    newest_successor: Option<Token>,
}

#[derive(Default)]
struct Delivered {
    process: Option<Nonce>,
    lists: BTreeMap<IpAddr, Weak<List>>,
}

impl Standbys {
    pub(super) fn new(peers: TlsPeers) -> Self {
        Self { peers, delivered: BTreeMap::new(), newest_successor: None }
    }

    /// Shares immediately after an assignment, because the new owner's first list will replace this node's copy.
    pub(super) fn share_with_new_owners(&mut self, state: &State, me: NodeId, tracker: &Tracker) {
        let newest = tracker.lists().filter_map(|list| Some(successor(state, list)?.token)).max();
        if newest > self.newest_successor {
            self.newest_successor = newest;
            self.share(state, me, tracker);
        }
    }

    /// Starts the calls without waiting for them.
    pub(super) fn share(&mut self, state: &State, me: NodeId, tracker: &Tracker) {
        self.delivered.retain(|id, _| state.nodes.contains_key(id));
        let own: Vec<&Arc<List>> = tracker.lists().filter(|list| author(state, list) == Some(me)).collect();
        for (&id, node) in state.nodes.iter().filter(|(id, _)| **id != me) {
            let is_listed = |list: &&Arc<List>| {
                state.packages.get(&list.package).is_some_and(|entry| entry.definition.nodes.contains(&node.name))
            };
            let inherited = tracker.lists().filter(|list| successor(state, list).is_some_and(|owner| owner.node == id));
            let lists: Vec<Arc<List>> = own.iter().copied().filter(is_listed).chain(inherited).cloned().collect();
            let Ok(mut delivered) = self.delivered.entry(id).or_default().clone().try_lock_owned() else { continue };
            if lists.iter().any(|list| !list.packed.is_empty() || !delivered.has(list)) {
                let peers = self.peers.clone();
                let address = node.address;
                tokio::spawn(async move { delivered.update(&peers, id, address, &lists).await });
            }
        }
    }
}

impl Delivered {
    fn has(&self, list: &Arc<List>) -> bool {
        self.lists.get(&list.address).is_some_and(|known| known.as_ptr() == Arc::as_ptr(list))
    }

    /// Gives up at the first failure, because the next sample retries.
    async fn update(&mut self, peers: &TlsPeers, node: NodeId, address: SocketAddr, lists: &[Arc<List>]) -> Option<()> {
        self.lists.retain(|_, list| list.strong_count() > 0);
        loop {
            // A single list takes at most half of a request.
            let mut size = 0;
            let fits = |list: &&Arc<List>| {
                size += list.packed.len() + LIST_OVERHEAD_BYTES;
                size < BODY_MAX_BYTES
            };
            let changed: Vec<&Arc<List>> = lists.iter().filter(|list| !self.has(list)).take_while(fits).collect();
            let reply =
                peers.call(node, address, PeerCall::Connections, codec::encode(&changed), CALL_WITHIN).await.ok()?;
            let process = codec::decode::<Option<Nonce>>(&reply).ok()??;
            if self.process.replace(process) != Some(process) {
                self.lists.clear();
            }
            self.lists.extend(changed.iter().map(|list| (list.address, Arc::downgrade(list))));
            if lists.iter().all(|list| self.has(list)) {
                return Some(());
            }
        }
    }
}
