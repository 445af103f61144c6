//! The thread for everything but renewals: a loop around `poll` over orders, link and ruleset events, replies to
//! probes, and timers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::EventFd;

use super::announce::announce;
use super::announcing::Announcing;
use super::closer::{Closer, DeferredCloseTap};
use super::conflicts::{Conflict, ConflictWatch};
use super::connections::Connections;
use super::guard_lock::GuardLock;
use super::interfaces::Interfaces;
use super::lifetimes::Lifetimes;
use super::links::RestoreLimit;
use super::loss::{Cause, Loss};
use super::own_macs::OwnMacs;
use super::record::Record;
use super::renewals::Renewals;
use super::renewer::Caller;
use super::sources::Sources;
use super::{AddressAction, Clock, IpError, IpEvent, Order, Setup};
use crate::engine::HolderTime;
use crate::host::netlink::NetlinkError;
use crate::host::netlink::address_cache::AddressCache;
use crate::host::netlink::nft::{BatchError, Nft, RulesetWatch, Shape};
use crate::host::netlink::route::{FloatingAddress, Link, Route, host_prefix};
use crate::host::netlink::subnet::SubnetRoute;
use crate::host::netlink::watch::RouteWatch;
use crate::keeper_protocol::Place;
use crate::package::kind::IpOptions;
use crate::package::{IpResource, PackageName};

/// Maximum packets read from one tap at a time.
pub(super) const PACKETS_MAX: usize = 64;

/// Logged once at startup.
const ARP_UNFILTERED: &str = "this kernel cannot filter ARP (nftables family arp, CONFIG_NF_TABLES_ARP): floating addresses are guarded on \
     their own interface, but a second interface on the same network would keep answering ARP requests for them \
     after the lease expires. If this node has such an interface, set net.ipv4.conf.all.arp_ignore = 1";

/// The thread's input channels, and the eventfd that signals them.
pub(super) struct Inboxes {
    pub orders: Receiver<Order>,
    pub losses: Receiver<Loss>,
    pub renewals: Arc<Renewals>,
    /// A value that the worker has not read yet.
    pub infrastructure: Arc<Mutex<Option<BTreeSet<IpAddr>>>>,
    pub wake: Arc<EventFd>,
}

/// The thread's state.
pub(super) struct Worker {
    pub clock: Clock,
    pub route: Route,
    pub addresses: AddressCache,
    pub nft: Nft,
    pub renewer: Caller,
    pub lifetimes: Lifetimes,
    pub record: Record,
    pub closer: Closer,
    pub connections: Connections,
    /// Addresses waiting for their connections to close, each with the time at which it is removed regardless.
    pub leaving: BTreeMap<Place, HolderTime>,
    /// The guard's current ruleset in the kernel.
    pub shape: Shape,
    pub held: BTreeMap<Place, Held>,
    /// The options of addresses that are about to be started or adopted.
    pub configured: BTreeMap<Place, IpOptions>,
    /// The number of the current grant, if the lease element exists.
    pub grant: Option<u64>,
    pub interfaces: Interfaces,
    /// The subnet routes added by this worker.
    pub routes: BTreeSet<SubnetRoute>,
    pub sources: Sources,
    pub rules: RulesetWatch,
    /// None while another keeper of this machine guards its addresses.
    pub guard_lock: Option<GuardLock>,
    /// The conflicts last reported.
    pub contested: BTreeMap<IpAddr, String>,
    pub conflicts: ConflictWatch,
    links: RouteWatch,
    inboxes: Inboxes,
    on_event: Box<dyn Fn(IpEvent) + Send>,
}

/// An address that is starting, active or being removed.
pub(super) struct Held {
    /// Its device is always a name.
    pub ip: IpResource,
    /// The prefix length on the interface: that of `ip`, or that of a host address.
    pub prefix: u8,
    pub options: IpOptions,
    pub link: Link,
    /// The packet socket for probes and announcements; `None` where ARP and neighbour discovery are not used.
    pub tap: Option<DeferredCloseTap>,
    pub phase: Phase,
    pub conflict_noted: Option<HolderTime>,
    pub conflict: Option<Conflict>,
    pub restores: RestoreLimit,
}

impl Held {
    /// Whether the address has been unblocked and not released since.
    pub fn is_up(&self) -> bool {
        match self.phase {
            Phase::Up(_) | Phase::Detached { .. } => true,
            Phase::Probing { .. } | Phase::Stuck { .. } => false,
        }
    }

    /// The address as it is configured on its interface.
    pub fn floating(&self) -> FloatingAddress {
        let label = self.options.label.clone();
        FloatingAddress { ip: self.ip.address, prefix: self.prefix, index: self.link.index, label }
    }

    /// Whether the address is configured with a subnet, and not as a host address.
    pub(crate) fn shows_subnet(&self) -> bool {
        self.prefix < host_prefix(self.ip.address)
    }

    /// The interface on which alone the address is unique, or 0 if it is unique on the whole node.
    pub fn scope(&self) -> u32 {
        if self.ip.is_link_local() { self.link.index } else { 0 }
    }

    /// The time after which a renewal must have been sent for the next announcement or conflict report.
    fn awaits_renewal_after(&self) -> Option<HolderTime> {
        let Phase::Up(announcing) = self.phase else { return None };
        announcing.awaits_renewal_after().into_iter().chain(self.conflict.and_then(Conflict::unconfirmed_since)).min()
    }

    /// Whether the address is waiting for an interface with this name to return.
    pub fn awaits(&self, link: &Link) -> bool {
        matches!(self.phase, Phase::Detached { .. }) && self.link.index == 0 && self.ip.device == link.name
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Configured but blocked, and waiting for replies to the probes.
    Probing {
        /// Probes sent.
        sent: usize,
        /// When to send the next probe or unblock the address.
        due: HolderTime,
    },
    /// Reachable.
    Up(Announcing),
    /// Unblocked but not configured, because its interface is down, missing or rejects addresses. Restored when the
    /// interface recovers.
    Detached {
        /// When to abandon the address, if the interface is up but rejects it.
        until: Option<HolderTime>,
    },
    /// Released, but the kernel refused to delete it.
    Stuck {
        /// The latest time of the next attempt.
        retry: HolderTime,
    },
}

impl Phase {
    /// When the address next needs attention.
    fn due(self) -> Option<HolderTime> {
        match self {
            Phase::Probing { due, .. } => Some(due),
            Phase::Up(announcing) => announcing.due(),
            Phase::Stuck { retry } => Some(retry),
            Phase::Detached { until } => until,
        }
    }
}

impl Worker {
    /// Opens the sockets in this thread's network namespace.
    pub fn open(
        setup: &Setup,
        inboxes: Inboxes,
        renewer: Caller,
        lifetimes: Lifetimes,
        on_event: Box<dyn Fn(IpEvent) + Send>,
    ) -> Result<Self, IpError> {
        let nft = Nft::open()?;
        let rules = RulesetWatch::open(&[nft.port(), renewer.port()])?;
        // Subscribe before listing, so that no change is missed.
        let mut route = Route::open()?;
        let links = RouteWatch::open(&route, lifetimes.port())?;
        let interfaces = Interfaces::of(route.links()?);
        Ok(Self {
            clock: setup.clock.clone(),
            route,
            addresses: AddressCache::open()?,
            links,
            interfaces,
            routes: BTreeSet::new(),
            sources: Sources::default(),
            contested: BTreeMap::new(),
            conflicts: ConflictWatch::default(),
            record: Record::open(&setup.record),
            closer: Closer::start().map_err(|e| IpError::thread(&e))?,
            connections: Connections::start(Arc::clone(&inboxes.wake)).map_err(|e| IpError::thread(&e))?,
            leaving: BTreeMap::new(),
            shape: Shape::default(),
            held: BTreeMap::new(),
            configured: BTreeMap::new(),
            grant: None,
            nft,
            rules,
            renewer,
            lifetimes,
            guard_lock: None,
            inboxes,
            on_event,
        })
    }

    /// Runs until the order channel is closed.
    pub fn run(&mut self) {
        if self.nft.lacks_arp() {
            self.note(None, ARP_UNFILTERED.into());
        }
        loop {
            let heard = self.wait().unwrap_or_else(|errno| {
                self.note(None, format!("the address worker cannot wait for events ({errno}); retrying immediately"));
                Vec::new()
            });
            let _ = self.inboxes.wake.read();
            // Links come first, because a ruleset that names a missing interface cannot be restored.
            self.check_links();
            // The ruleset comes before losses, so that a flushed element is not mistaken for an expired one.
            self.check_ruleset();
            while let Ok(loss) = self.inboxes.losses.try_recv() {
                self.lost(&loss);
            }
            self.take_infrastructure();
            if !self.take_orders() {
                return;
            }
            self.handle_closed_connections();
            for place in &heard {
                self.listen(place);
            }
            self.tick();
            self.detect_conflicts();
            self.confirm_conflicts();
            self.report_interfaces();
            self.report_conflicts();
        }
    }

    pub fn now(&self) -> HolderTime {
        self.clock.now()
    }

    /// When the latest granted renewal was sent.
    pub(crate) fn renewed_at(&self) -> HolderTime {
        self.inboxes.renewals.latest()
    }

    /// Reads the hosts that keep the node's own source address, if they have changed.
    pub(crate) fn take_infrastructure(&mut self) {
        let hosts = self.inboxes.infrastructure.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(hosts) = hosts {
            self.sources.set_infrastructure(hosts, self.clock.now());
        }
    }

    pub(crate) fn emit(&self, event: IpEvent) {
        (self.on_event)(event);
    }

    pub(crate) fn report_set(&self, place: &Place) {
        (self.on_event)(IpEvent::Set { place: place.clone() });
    }

    pub fn done(&self, place: &Place, act: AddressAction) {
        (self.on_event)(IpEvent::Done { place: place.clone(), act });
    }

    pub fn failed(&self, place: &Place, act: AddressAction, why: String) {
        (self.on_event)(IpEvent::Failed { place: place.clone(), act, why });
    }

    pub fn lapsed(&self, place: &Place, why: String) {
        (self.on_event)(IpEvent::Lapsed { place: place.clone(), why });
    }

    pub fn note(&self, package: Option<&PackageName>, text: String) {
        (self.on_event)(IpEvent::Note { package: package.cloned(), text });
    }

    pub(crate) fn cleaned(&self, outcome: Result<(), String>) {
        (self.on_event)(IpEvent::Cleaned(outcome));
    }

    /// Changes the guard's ruleset to `next`. Rebuilds it if the kernel refuses the incremental change, which implies
    /// unexpected rules, or if the outcome is unknown.
    ///
    /// # Errors
    /// The address may be unblocked or unguarded, so the caller must remove it.
    pub(crate) fn reshape(&mut self, next: Shape) -> Result<(), BatchError> {
        if next == self.shape {
            return Ok(());
        }
        match self.nft.commit(&self.shape.change_to(&next)) {
            Ok(()) => {
                self.shape = next;
                Ok(())
            }
            Err(_) => self.rebuild(next),
        }
    }

    /// Waits for events and returns the resources whose taps are readable. Reading every tap would be too slow with
    /// many addresses.
    fn wait(&self) -> Result<Vec<Place>, Errno> {
        let mut fds = vec![
            PollFd::new(self.inboxes.wake.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.rules.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.links.as_fd(), PollFlags::POLLIN),
        ];
        fds.extend(self.conflicts.socket.iter().map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN)));
        let others = fds.len();
        // After the probes, a tap only sends.
        let probing = self.held.iter().filter(|(_, held)| matches!(held.phase, Phase::Probing { .. }));
        let taps: Vec<_> = probing.filter_map(|(place, held)| Some((place, held.tap.as_ref()?))).collect();
        fds.extend(taps.iter().map(|(_, tap)| PollFd::new(tap.as_fd(), PollFlags::POLLIN)));
        let conflicts = self.held.values().filter_map(|held| held.conflict).map(Conflict::due);
        let due = self.held.values().filter_map(|held| held.phase.due()).chain(conflicts);
        let awaited = self.held.values().filter_map(Held::awaits_renewal_after).min();
        let is_renewed = self.inboxes.renewals.await_after(awaited);
        let renewed = if is_renewed { awaited } else { None };
        let due = due.chain(renewed).chain(self.sources.due());
        let timeout = due.chain(self.interfaces.due()).chain(self.leaving.values().copied()).min().map_or(
            PollTimeout::NONE,
            |due| {
                let left_ms = due.since(self.now()).as_micros().div_ceil(1000);
                PollTimeout::try_from(i32::try_from(left_ms).unwrap_or(i32::MAX)).unwrap_or(PollTimeout::MAX)
            },
        );
        match poll(&mut fds, timeout) {
            Ok(_) => {
                let heard = fds[others..].iter().zip(taps).filter(|(fd, _)| fd.any().unwrap_or(true));
                Ok(heard.map(|(_, (place, _))| place.clone()).collect())
            }
            Err(Errno::EINTR) => Ok(Vec::new()),
            Err(errno) => Err(errno),
        }
    }

    fn check_ruleset(&mut self) {
        match self.rules.touched() {
            Ok(false) => {}
            Ok(true) => {
                self.repair_ruleset();
                // The repair may have read further events from the socket, so force another iteration.
                let _ = self.inboxes.wake.write(1);
            }
            Err(e) => self.note(None, watch_failed(&e)),
        }
    }

    fn check_links(&mut self) {
        // Otherwise the cache's events would use kernel memory until the next start or stop.
        self.addresses.read_events(&self.route);
        match self.links.changes() {
            Ok(changes) => self.links_changed(changes),
            Err(e) => self.note(None, watch_failed(&e)),
        }
    }

    /// Executes the queued orders. Returns false once the channel is closed.
    fn take_orders(&mut self) -> bool {
        loop {
            match self.inboxes.orders.try_recv() {
                Ok(Order::Up { place, ip, vacated }) => self.start(place, ip, vacated),
                Ok(Order::Down { place }) => self.stop(&place),
                Ok(Order::Announce) => self.defend_all(),
                Ok(Order::Watch(devices)) => {
                    self.interfaces.set_monitored(devices);
                    self.find_subnet_interfaces();
                }
                Ok(Order::Configure { place, options }) => drop(self.configured.insert(place, options)),
                Ok(Order::Adopt(addresses)) => self.adopt(addresses),
                Ok(Order::CleanAll) => self.clean_all(),
                // `IpWorker::order` sends this directly to the renewer.
                Ok(Order::SetLease(_)) => {}
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
    }

    /// Handles the unexpected loss of the lease element.
    fn lost(&mut self, loss: &Loss) {
        if self.grant != Some(loss.grant) {
            // Obsolete: the guard has been rebuilt since.
        } else if loss.restored {
            self.note(
                None,
                format!("{}. The address is now unblocked, and its connections were preserved", loss.cause.message()),
            );
        } else {
            if let Cause::HeldUp { .. } = loss.cause {
                self.note(None, loss.cause.message());
            }
            self.lapse_all(&loss.cause.message());
        }
    }

    /// Performs the probes, announcements, removals and retries that are due.
    fn tick(&mut self) {
        self.probe_conflicts();
        self.announce_due();
        self.refresh_sources();
        let now = self.now();
        let late = self.leaving.iter().filter(|(_, until)| **until <= now);
        for place in late.map(|(place, _)| place.clone()).collect::<Vec<_>>() {
            self.finish_stop(&place);
        }
        let due = self.held.iter().filter(|(_, held)| held.phase.due().is_some_and(|due| due <= now));
        for place in due.map(|(place, _)| place.clone()).collect::<Vec<_>>() {
            // Process pending replies before concluding that the address is free.
            self.listen(&place);
            match self.held.get(&place).map(|held| held.phase) {
                Some(Phase::Probing { sent, due }) if due <= self.now() => self.probe_further(&place, sent),
                // The failure has been reported, and the core might not request the removal again.
                Some(Phase::Stuck { retry }) if retry <= self.now() => drop(self.remove_address(&place)),
                Some(Phase::Detached { until: Some(until) }) if until <= self.now() => self.reconcile(),
                Some(Phase::Probing { .. } | Phase::Up(_) | Phase::Detached { .. } | Phase::Stuck { .. }) | None => {}
            }
        }
    }

    fn announce_due(&mut self) {
        let now = self.now();
        let renewed_at = self.renewed_at();
        for held in self.held.values_mut() {
            let Phase::Up(announcing) = &mut held.phase else { continue };
            let is_scheduled = announcing.take_scheduled(now, renewed_at);
            let is_defence = announcing.take_defence(now, renewed_at);
            // A switchover or a keeper upgrade does not probe first, and would forget a conflict.
            let probes = is_scheduled && announcing.has_settled() && held.ip.address.is_ipv4();
            if is_scheduled || is_defence {
                announce(held, &self.renewer, &self.clock);
            }
            if probes && let Some(tap) = &held.tap {
                let _ = tap.probe();
            }
        }
    }

    /// Reads an address's tap. During probing, another machine's claim fails the start.
    fn listen(&mut self, place: &Place) {
        let Some(held) = self.held.get(place) else { return };
        let mut own = OwnMacs::new(&mut self.route);
        let heard = held.tap.as_ref().map_or(Ok(None), |tap| tap.claimant(PACKETS_MAX, |mac| own.contains(mac)));
        match (heard, held.phase) {
            (Ok(None), _) => {}
            (Ok(Some(mac)), Phase::Probing { .. }) => {
                let why = format!(
                    "{ip} is already in use on {device} by the machine with hardware address {mac}; the start failed. Remove the address from that machine, or give the package another address",
                    ip = held.ip.address,
                    device = held.link.name,
                );
                self.fail_start(place, why);
            }
            // Link events report errors, and `detect_conflicts` reports claims.
            (Ok(Some(_)) | Err(_), Phase::Up(_) | Phase::Detached { .. } | Phase::Stuck { .. }) => {}
            (Err(e), Phase::Probing { .. }) => {
                let why = probe_failed(&held.ip, &held.link.name, &e);
                self.fail_start(place, why);
            }
        }
    }

    fn defend_all(&mut self) {
        let now = self.now();
        for held in self.held.values_mut() {
            if let Phase::Up(announcing) = &mut held.phase {
                announcing.defend(now);
            }
        }
    }
}

pub(super) fn probe_failed(ip: &IpResource, device: &str, e: &io::Error) -> String {
    format!(
        "cannot probe on {device} whether {} is in use: {e}; the start failed. Bring the interface up, or specify \
         another in the package file",
        ip.address
    )
}

fn watch_failed(e: &NetlinkError) -> String {
    format!(
        "the guard cannot monitor this node's interfaces or nftables rules: {e}; addresses remain guarded, but \
         changes will not be detected"
    )
}
