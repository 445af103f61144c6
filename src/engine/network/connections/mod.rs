//! Decides which TCP connections to remember, and when to send tickle ACKs for them.
//!
//! A client that waits for a reply sends nothing, so it never learns that the owner has failed. A tickle is a bare ACK
//! with a wrong sequence number. The client answers it with a correct ACK, and the new owner's kernel resets the unknown
//! connection. pkgctl never sends a reset itself, so a wrong or outdated list cannot end a live connection.

mod list;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::list::{Connection, List};
use crate::engine::model::state::{PackageEntry, Phase, PhaseReport, ResourceState};
use crate::engine::{NodeId, SessionId, State, Token, VoterTime};
use crate::package::PackageName;

/// The number of open connections that one node tracks, over all its addresses.
pub(crate) const CONNECTIONS_MAX: usize = 100_000;
/// When tickles are sent, in ms from the service's return. Linux answers at most one per 500 ms and connection. The late
/// rounds are for networks that are slow to direct the clients' answers to the new owner.
const ROUNDS_MS: [u64; 5] = [0, 600, 2_000, 6_000, 20_000];

/// This node's ownership of a package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owned {
    pub package: PackageName,
    pub token: Token,
    /// The package's resources are up under a valid lease.
    pub is_serving: bool,
}

impl Owned {
    /// `lease` is the session for which this node has a valid lease.
    pub(crate) fn of(entry: &PackageEntry, me: NodeId, lease: Option<SessionId>) -> Option<Self> {
        let owner = entry.owner.as_ref().filter(|owner| owner.node == me)?;
        let report = entry.report.as_ref().filter(|report| report.token == owner.token);
        let is_serving = lease == Some(owner.session) && report.is_some_and(is_up);
        Some(Self { package: entry.name().clone(), token: owner.token, is_serving })
    }

    /// The tracked addresses of all packages that this node owns.
    pub(crate) fn all(state: &State, me: NodeId, lease: Option<SessionId>) -> BTreeMap<IpAddr, Self> {
        let mut all = BTreeMap::new();
        for entry in state.packages.values() {
            if let Some(owned) = Self::of(entry, me, lease) {
                all.extend(tracked_addresses(entry).map(|address| (address, owned.clone())));
            }
        }
        all
    }

    pub(crate) fn serving_token(&self) -> Option<Token> {
        self.is_serving.then_some(self.token)
    }
}

fn is_up(report: &PhaseReport) -> bool {
    match report.phase {
        Phase::Running => true,
        // A package counts as running only a second after its resources have come up.
        Phase::Starting => {
            !report.resources.is_empty() && report.resources.iter().all(|it| it.state == ResourceState::Up)
        }
        Phase::Stopping | Phase::Held => false,
    }
}

fn tracked_addresses(entry: &PackageEntry) -> impl Iterator<Item = IpAddr> {
    let resources = entry.definition.resources.iter().filter(|resource| !resource.options.ip.no_tickle);
    resources.filter_map(|resource| Some(resource.hold().address()?.address))
}

/// The open connections of some addresses, up to [`CONNECTIONS_MAX`].
#[derive(Debug)]
pub(crate) struct Sample {
    open: BTreeMap<IpAddr, Vec<Connection>>,
    count: usize,
    truncated: BTreeSet<IpAddr>,
}

impl Sample {
    pub(crate) fn new(addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        let open = addresses.into_iter().map(|address| (address, Vec::new())).collect();
        Self { open, count: 0, truncated: BTreeSet::new() }
    }

    /// Ignores sockets of other addresses, and clients that fail together with the address or that no other node can
    /// reach without knowing an interface.
    pub(crate) fn add(&mut self, local: SocketAddr, client: SocketAddr) {
        let Some(open) = self.open.get_mut(&local.ip()) else { return };
        let is_scoped = matches!(client.ip(), IpAddr::V6(client) if client.is_unicast_link_local());
        if client.ip() == local.ip() || client.ip().is_loopback() || is_scoped {
            return;
        }
        if self.count == CONNECTIONS_MAX {
            self.truncated.insert(local.ip());
        } else {
            self.count += 1;
            open.push(Connection::new(local.port(), client));
        }
    }
}

/// One round of tickles for one address.
#[derive(Debug)]
pub(crate) struct Round {
    pub owned: Owned,
    pub address: IpAddr,
    pub connections: Vec<Connection>,
    pub is_first: bool,
}

/// The connections that a node knows of, as an owner and as a standby.
#[derive(Debug, Default)]
pub(crate) struct Tracker(BTreeMap<IpAddr, Entry>);

#[derive(Debug)]
struct Entry {
    list: Arc<List>,
    /// The list lacks the connections of ownerships before this one.
    known_since: Token,
    /// The token with which this node was serving at the last sample.
    served: Option<Token>,
    last_sample: Vec<Connection>,
    /// The connections that were lost before the service returned.
    orphans: Vec<Connection>,
    /// When they are tickled, latest first.
    rounds: Vec<VoterTime>,
}

impl Tracker {
    /// Stores a list, unless a later owner has written one that includes it.
    pub(crate) fn receive(&mut self, list: List) {
        match self.0.get_mut(&list.address).filter(|known| known.list.token > list.token) {
            None => drop(self.0.insert(list.address, Entry::new(list, Token(0)))),
            // This node took over without a list, for example after a reboot.
            Some(known) if list.token < known.known_since => {
                let packed = [&list.packed[..], &known.list.packed].concat();
                *known = Entry::new(List { token: known.list.token, packed, ..list }, Token(0));
            }
            Some(_) => {}
        }
    }

    /// Discards the lists of addresses that were deleted, or whose tickles were turned off.
    pub(crate) fn prune(&mut self, state: &State) {
        self.0.retain(|address, known| {
            let entry = state.packages.get(&known.list.package);
            // A list can arrive before the log entry that defines its address.
            known.list.token.0 > state.applied.0
                || entry.into_iter().flat_map(tracked_addresses).any(|it| it == *address)
        });
    }

    /// A list is reallocated only when it changes.
    pub(crate) fn lists(&self) -> impl Iterator<Item = &Arc<List>> {
        self.0.values().map(|entry| &entry.list)
    }

    pub(crate) fn next_round(&self) -> Option<VoterTime> {
        self.0.values().filter_map(|entry| entry.rounds.last().copied()).min()
    }

    /// Whether a package with connections has started or stopped serving here since the last update.
    pub(crate) fn is_outdated(&self, serving_token: impl Fn(&PackageName) -> Option<Token>) -> bool {
        self.0.values().any(|entry| !entry.list.packed.is_empty() && entry.served != serving_token(&entry.list.package))
    }

    /// Records a sample and returns the rounds that are due. `owned` must be read after the sample was taken.
    pub(crate) fn update(&mut self, owned: &BTreeMap<IpAddr, Owned>, sample: Sample, now: VoterTime) -> Vec<Round> {
        for (address, entry) in &mut self.0 {
            if owned.get(address).and_then(Owned::serving_token) != entry.served {
                entry.served = None;
                entry.orphans = Vec::new();
                entry.rounds.clear();
            }
        }
        let mut due = Vec::new();
        for (address, open) in sample.open {
            let Some(owned) = owned.get(&address) else { continue };
            let is_truncated = sample.truncated.contains(&address);
            if open.is_empty() && !is_truncated && !self.0.contains_key(&address) {
                continue;
            }
            let list =
                List { package: owned.package.clone(), address, token: owned.token, is_truncated, packed: Vec::new() };
            let entry = self.0.entry(address).or_insert_with(|| Entry::new(list.clone(), owned.token));
            if entry.list.token <= owned.token {
                due.extend(entry.update(owned, list, open, now));
            }
        }
        due
    }
}

impl Entry {
    fn new(list: List, known_since: Token) -> Self {
        Self {
            list: Arc::new(list),
            known_since,
            served: None,
            last_sample: Vec::new(),
            orphans: Vec::new(),
            rounds: Vec::new(),
        }
    }

    fn update(&mut self, owned: &Owned, mut list: List, mut open: Vec<Connection>, now: VoterTime) -> Option<Round> {
        open.sort_unstable();
        let closed = |known: &[Connection]| -> Vec<Connection> {
            if known == open {
                return Vec::new();
            }
            known.iter().copied().filter(|connection| open.binary_search(connection).is_err()).collect()
        };
        let has_returned = owned.is_serving && self.served.is_none();
        if has_returned {
            self.served = Some(owned.token);
            self.orphans = closed(&self.list.connections());
            self.last_sample.clear();
            if !self.orphans.is_empty() {
                self.rounds = ROUNDS_MS.iter().rev().map(|ms| now + Duration::from_millis(*ms)).collect();
            }
        }
        let orphans = closed(&self.orphans);
        // A failing owner closes its sockets without reaching the clients, so it drops nothing from the list. A serving
        // owner keeps closed connections for one more sample, because it learns of its own failure slightly later. It
        // also passes on the orphans, in case it fails before their last round.
        let kept = if owned.is_serving {
            [&orphans[..], &closed(&self.last_sample)].concat()
        } else {
            closed(&self.list.connections())
        };
        list.packed = List::pack(open.iter().chain(kept.iter().take(CONNECTIONS_MAX)));
        if list != *self.list {
            self.list = Arc::new(list);
        }
        self.last_sample = open;

        self.rounds.pop_if(|at| *at <= now)?;
        if self.rounds.is_empty() {
            self.orphans = Vec::new();
        }
        Some(Round { owned: owned.clone(), address: self.list.address, connections: orphans, is_first: has_returned })
    }
}
