//! Whether clients could reach a copy at the package's address. A copy that they could not reach is no target of a switchover,
//! and does not count as serving. It stays promotable, because it may be the only one with the data.

use std::net::IpAddr;

use super::Group;
use crate::engine::{Feature, NodeId};
use crate::package::Package;
use crate::package::kind::Hold;

/// The floating IPs at which clients expect the replicated service. With another service in the package, they may be meant for that.
pub(crate) fn client_addresses(package: &Package) -> Vec<IpAddr> {
    if package.resources.iter().any(|resource| resource.kind.schema().has_processes) {
        return Vec::new();
    }
    let address = |hold| if let Hold::Address(ip) = hold { Some(ip.address) } else { None };
    package.resources.iter().filter_map(|resource| address(resource.hold())).collect()
}

impl Group<'_> {
    /// Why clients could not connect to the copy on this node.
    pub(crate) fn connection_failure(self, node: NodeId) -> Option<String> {
        self.wrong_port(node).or_else(|| self.unbound_address(node))
    }

    /// The port to which clients connect. It follows the primary's only once every copy that could be promoted has that port.
    /// Otherwise a failover to a copy with another port would make that port look right.
    pub(crate) fn client_port(self) -> Option<u16> {
        let has_address = self.entry.definition.resources.iter().any(|it| matches!(it.hold(), Hold::Address(_)));
        if !has_address || !self.state.supports(Feature::ClientAccess) {
            return None;
        }
        let Some(primary_port) = self.port(self.stored.claim?.node) else { return self.history().client_port };
        let mut ports = self.listed().filter(|node| !self.is_follower(*node)).filter_map(|node| self.port(node));
        if ports.all(|port| port == primary_port) {
            return Some(primary_port);
        }
        self.history().client_port.or(Some(primary_port))
    }

    fn port(self, node: NodeId) -> Option<u16> {
        self.stored.reports.get(&node)?.port
    }

    fn wrong_port(self, node: NodeId) -> Option<String> {
        let own = self.port(node)?;
        let expected = self.client_port()?;
        if own == expected || self.is_follower(node) {
            return None;
        }
        Some(format!(
            "its server listens on port {own}, but clients use port {expected}; set the same port on every node"
        ))
    }
}
