//! Translates the core's effects into orders for the address worker, and the worker's events into inputs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};

use crate::engine::HolderTime;
use crate::keeper::core::{AddressEvent, Input};
use crate::keeper::ip::{AddressAction, IpEvent, IpWorker, Lease, Order};
use crate::keeper_protocol::Place;
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis};

/// The worker, or why there is none.
pub(crate) enum Addresses {
    Guarded(IpWorker),
    /// This host cannot guard addresses; programs can run nevertheless.
    Unguarded {
        why: String,
    },
}

impl Addresses {
    /// The descriptor to poll for events.
    pub fn watched(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Addresses::Guarded(worker) => Some(worker.as_fd()),
            Addresses::Unguarded { .. } => None,
        }
    }

    /// Sets the options for the next start. Errors are ignored because that start will report them.
    pub fn configure(&self, place: Place, options: IpOptions) {
        let _ = self.order(Order::Configure { place, options });
    }

    /// Requests a takeover. Returns a failure event if the order cannot be sent.
    pub fn start(&self, place: Place, ip: IpResource, vacated: bool) -> Option<Input> {
        let order = Order::Up { place: place.clone(), ip, vacated };
        self.order(order).err().map(|why| Input::Address { place, event: AddressEvent::Failed { why } })
    }

    /// Requests a removal. Returns the result if the order cannot be sent.
    pub fn stop(&self, place: Place) -> Option<Input> {
        if let Addresses::Unguarded { .. } = self {
            // Without a worker, no address was ever added.
            return Some(Input::Address { place, event: AddressEvent::Down });
        }
        let order = Order::Down { place: place.clone() };
        self.order(order).err().map(|why| Input::Address { place, event: AddressEvent::Stuck { why } })
    }

    /// Announces every address held.
    pub fn announce(&self) {
        if let Err(why) = self.order(Order::Announce) {
            tracing::warn!("cannot announce floating addresses: {why}");
        }
    }

    /// Sets the interfaces whose link state is monitored.
    pub fn watch(&self, devices: BTreeSet<String>) {
        let nothing = devices.is_empty();
        if let Err(why) = self.order(Order::Watch(devices))
            && !nothing
        {
            tracing::warn!("cannot monitor the link state of this node's interfaces: {why}");
        }
    }

    /// Passes on the lease's new expiry time, or its loss.
    pub fn set_lease(&self, until: Option<HolderTime>, ttl: Millis) {
        // Without a worker there is no element to be extended.
        let _ = self.order(Order::SetLease(until.map(|until| Lease { until, ttl })));
    }

    /// Passes on when the latest granted renewal was sent.
    pub(crate) fn set_renewed_at(&self, sent: Option<HolderTime>) {
        if let Addresses::Guarded(worker) = self {
            worker.set_renewed_at(sent.unwrap_or_default());
        }
    }

    /// Sets the hosts whose traffic keeps this node's own source address.
    pub(crate) fn set_infrastructure(&self, hosts: BTreeSet<IpAddr>) {
        if let Addresses::Guarded(worker) = self {
            worker.set_infrastructure(hosts);
        }
    }

    fn order(&self, order: Order) -> Result<(), String> {
        match self {
            Addresses::Guarded(worker) => worker.order(order).map_err(|e| e.to_string()),
            Addresses::Unguarded { why } => Err(why.clone()),
        }
    }

    pub fn next_event(&self) -> Option<Input> {
        let Addresses::Guarded(worker) = self else { return None };
        let address = |place, event| Input::Address { place, event };
        worker.next_event().map(|event| match event {
            IpEvent::Set { place } => address(place, AddressEvent::Set),
            IpEvent::Done { place, act: AddressAction::Up } => address(place, AddressEvent::Up),
            IpEvent::Done { place, act: AddressAction::Down } => address(place, AddressEvent::Down),
            IpEvent::Failed { place, act: AddressAction::Up, why } => address(place, AddressEvent::Failed { why }),
            IpEvent::Failed { place, act: AddressAction::Down, why } => address(place, AddressEvent::Stuck { why }),
            IpEvent::Lapsed { place, why } => address(place, AddressEvent::Lapsed { why }),
            IpEvent::Note { package, text } => Input::Note { package, text },
            IpEvent::DeadInterfaces(dead) => Input::DeadInterfaces(dead),
            IpEvent::Contested(contested) => Input::Contested(contested),
            IpEvent::Cleaned(Ok(())) => Input::Tick,
            IpEvent::Cleaned(Err(why)) => Input::Note { package: None, text: why },
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::engine::{SessionId, Token};

    #[test]
    fn a_stop_succeeds_without_a_worker() {
        let place = Place {
            package: "web".parse().unwrap(),
            resource: "ip".parse().unwrap(),
            token: Token(1),
            session: SessionId::NONE,
        };
        let addresses = Addresses::Unguarded { why: "no nftables".to_owned() };
        assert_matches!(addresses.stop(place), Some(Input::Address { event: AddressEvent::Down, .. }));
    }
}
