//! Keeps the list of this network namespace's addresses, so that a start or stop need not request it again.
//!
//! The kernel queues an IPv4 event before the change returns, so the list is as current as a new one once the queue has
//! been read. An IPv6 event can follow much later: after duplicate address detection, or when the link comes up. Ask
//! [`Route::may_have_ipv6`] before relying on the absence of an IPv6 address.

use nix::errno::Errno;

use super::NetlinkError;
use super::route::{Address, Route, host_prefix};
use super::socket::{Protocol, Socket};
use super::watch::{Change, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR, change_of};

pub(crate) struct AddressCache {
    /// Not shared with `RouteWatch`, whose events must wait until the caller can act on them.
    events: Socket,
    /// `None` if the addresses must be listed again.
    known: Option<Vec<Address>>,
}

impl AddressCache {
    pub(crate) fn open() -> Result<Self, NetlinkError> {
        let events = Socket::subscribe(Protocol::Route, &[RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR])?;
        Ok(Self { events, known: None })
    }

    /// The addresses of all links.
    pub(crate) fn list(&mut self, route: &mut Route) -> Result<Vec<Address>, NetlinkError> {
        self.read_events(route);
        let known = self.known.take().map_or_else(|| route.addresses(), Ok)?;
        Ok(self.known.insert(known).clone())
    }

    /// Makes the next [`Self::list`] ask the kernel.
    pub(crate) fn invalidate(&mut self) {
        self.known = None;
    }

    /// Empties the event queue. `route` is the socket that adds and deletes floating addresses.
    pub(crate) fn read_events(&mut self, route: &Route) {
        loop {
            let read = self.events.next_datagram("watch addresses", |message| {
                let is_own_request = message.port == route.port();
                self.known = self.known.take().and_then(|known| updated(known, &change_of(&message)?, is_own_request));
                Ok(())
            });
            match read {
                Ok(true) => {}
                Ok(false) => return,
                // The kernel reports only the first lost event until the queue is empty, so keep reading.
                Err(NetlinkError::Transport { errno: Errno::ENOBUFS, .. }) => self.invalidate(),
                Err(_) => return self.invalidate(),
            }
        }
    }
}

/// Applies a change of a floating address. Any other change discards the list, because [`Address`] cannot tell apart
/// all addresses that other programs may add. Kernels before 5.18 do not mark floating addresses.
fn updated(mut known: Vec<Address>, change: &Change, is_own_request: bool) -> Option<Vec<Address>> {
    let (Change::AddressNew(address) | Change::AddressGone(address)) = change else { return None };
    if !(address.ours || is_own_request) || address.prefix != host_prefix(address.ip) {
        return None;
    }
    if let Some(position) = known.iter().position(|other| Address { ours: address.ours, ..*other } == *address) {
        known.swap_remove(position);
    }
    if matches!(change, Change::AddressNew(_)) {
        known.push(*address);
    }
    Some(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_floating_addresses_keep_the_list() {
        let floating = Address { ip: [10, 0, 0, 100].into(), prefix: 32, index: 2, ours: true };
        let unmarked = Address { ours: false, ..floating };
        assert_eq!(updated(vec![], &Change::AddressNew(floating), false), Some(vec![floating]));
        assert_eq!(updated(vec![floating], &Change::AddressNew(floating), false), Some(vec![floating]));
        assert_eq!(updated(vec![floating], &Change::AddressGone(floating), false), Some(vec![]));
        assert_eq!(updated(vec![], &Change::AddressNew(unmarked), true), Some(vec![unmarked]));
        assert_eq!(updated(vec![], &Change::AddressNew(unmarked), false), None);
        assert_eq!(updated(vec![], &Change::AddressGone(Address { prefix: 24, ..unmarked }), true), None);
    }
}
