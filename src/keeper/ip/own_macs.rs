//! The host's own MAC addresses. Two interfaces on one network receive each other's ARP packets, which must not count
//! as conflicts.

use crate::host::netlink::route::{Link, Route};
use crate::host::tap::Mac;

/// A lazily filled cache. Create one per batch of packets, because links change.
pub(super) struct OwnMacs<'a> {
    route: &'a mut Route,
    known: Option<Vec<Mac>>,
}

impl<'a> OwnMacs<'a> {
    pub fn new(route: &'a mut Route) -> Self {
        Self { route, known: None }
    }

    /// Whether an active interface in this network namespace has `mac`. False if the interfaces cannot be listed.
    pub fn contains(&mut self, mac: Mac) -> bool {
        let route = &mut *self.route;
        self.known.get_or_insert_with(|| active_macs(&route.links().unwrap_or_default())).contains(&mac)
    }
}

/// Excludes interfaces that are down or do no neighbour discovery, because they cannot have sent the packet.
fn active_macs(links: &[Link]) -> Vec<Mac> {
    let speaking = links.iter().filter(|link| link.up && link.speaks());
    speaking.filter_map(|link| <[u8; 6]>::try_from(&link.mac[..]).ok().map(Mac)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_active_interfaces_with_neighbours_count() {
        let link = |last: u8, up, resolves| Link {
            index: u32::from(last),
            name: format!("eth{last}"),
            mac: vec![2, 0, 0, 0, 0, last],
            up,
            carrier: up,
            loopback: false,
            resolves,
            kind: String::new(),
            master: None,
            below: None,
            table: None,
        };
        let no_mac = Link { mac: Vec::new(), ..link(4, true, true) };
        let links = [link(0, true, true), link(1, true, true), link(2, false, true), link(3, true, false), no_mac];
        assert_eq!(active_macs(&links), [Mac([2, 0, 0, 0, 0, 0]), Mac([2, 0, 0, 0, 0, 1])]);
        assert_eq!(active_macs(&[]), []);
    }
}
