//! Gives each address a lifetime that ends shortly after the lease, and renews it as the lease advances (rule 22a). The guard
//! alone is not enough: a firewall reload removes it, and a dead keeper does not restore it.
//!
//! The renewals have a thread of their own. The renewer must not wait for a thousand requests, and the worker can wait for
//! nftables or work through its orders for longer than a lifetime.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;

use super::{Clock, IpError, Lease, Setup};
use crate::engine::HolderTime;
use crate::host::netlink::NetlinkError;
use crate::host::netlink::route::{FloatingAddress, Route, pause_listings};
use crate::keeper_protocol::Place;

/// How long an address outlasts the lease for which it was renewed, less up to a second of rounding. The promise is 10 s, and
/// the kernel checks lifetimes only once a second, with a coarse timer.
const GRACE: Duration = Duration::from_secs(7);
/// How far the lease advances between renewals. Two in a row can be late or fail before an address expires.
const RENEW_EVERY: Duration = Duration::from_secs(2);
/// The thread pauses after this many addresses. That lets the worker take the locks, and other programs list the addresses.
const BATCH: usize = 32;
const BATCH_PAUSE: Duration = Duration::from_millis(4);

/// The handle of the thread, which exits once all handles are dropped.
#[derive(Clone)]
pub(super) struct Lifetimes {
    shared: Arc<Shared>,
    wake: SyncSender<()>,
    port: u32,
}

struct Shared {
    clock: Clock,
    /// The end of the lease, or zero. It needs no lock, for which the keeper's loop might have to wait.
    until: AtomicU64,
    /// The end of the lease when the last renewal was requested.
    renewed_for: AtomicU64,
    /// Locked during a renewal, which would otherwise add an address again that the worker has just deleted.
    addresses: Mutex<BTreeMap<Place, FloatingAddress>>,
}

impl Lifetimes {
    /// Starts the thread. It calls `renewed` after it has renewed addresses.
    pub fn start(setup: &Setup, renewed: Box<dyn Fn() + Send>) -> Result<Self, IpError> {
        let mut route = Route::open()?;
        let port = route.port();
        let shared = Arc::new(Shared {
            clock: setup.clock.clone(),
            until: AtomicU64::new(0),
            renewed_for: AtomicU64::new(0),
            addresses: Mutex::default(),
        });
        let (wake, requests) = sync_channel(1);
        let handle = Self { shared: Arc::clone(&shared), wake, port };
        let on_thread = Arc::clone(&setup.on_thread);
        let run = move || {
            on_thread("address lifetimes");
            for () in requests {
                if shared.addresses().is_empty() {
                    continue;
                }
                if let Err(e) = shared.renew_all(&mut route) {
                    tracing::warn!("{e}; if this continues, the address will expire and be added again");
                }
                renewed();
            }
        };
        thread::Builder::new().name("pkgctl-lifetime".into()).spawn(run).map_err(|e| IpError::thread(&e))?;
        Ok(handle)
    }

    /// The thread's netlink port, which identifies the events of its renewals.
    pub fn port(&self) -> u32 {
        self.port
    }

    /// Updates the lease without blocking.
    pub fn set_lease(&self, lease: Option<Lease>) {
        let until = lease.map_or(0, |lease| lease.until.0);
        self.shared.until.store(until, Ordering::SeqCst);
        let before = HolderTime(self.shared.renewed_for.load(Ordering::SeqCst));
        // A new session's lease can end earlier than the last one's did.
        if HolderTime(until) < before || HolderTime(until) >= before + RENEW_EVERY {
            self.shared.renewed_for.store(until, Ordering::SeqCst);
            self.request_renewal();
        }
    }

    pub fn has_lease(&self) -> bool {
        !self.shared.lease_left().is_zero()
    }

    /// Adds a resource's address through `route`, and renews it from now on.
    pub fn add(&self, route: &mut Route, place: &Place, address: FloatingAddress) -> Result<(), NetlinkError> {
        let mut addresses = self.shared.addresses();
        route.add_address(&address, self.shared.lease_left() + GRACE)?;
        addresses.insert(place.clone(), address);
        Ok(())
    }

    /// Renews an address that already exists, starting now.
    pub fn adopt(&self, place: &Place, address: FloatingAddress) {
        self.shared.addresses().insert(place.clone(), address);
        self.request_renewal();
    }

    /// Ends the renewals of a resource's address. Must precede its deletion.
    pub fn release(&self, place: &Place) {
        self.shared.addresses().remove(place);
    }

    pub(crate) fn release_all(&self) {
        self.shared.addresses().clear();
    }

    fn request_renewal(&self) {
        // If the queue is full, a renewal is about to begin anyway.
        let _ = self.wake.try_send(());
    }
}

impl Shared {
    fn addresses(&self) -> MutexGuard<'_, BTreeMap<Place, FloatingAddress>> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lease_left(&self) -> Duration {
        HolderTime(self.until.load(Ordering::SeqCst)).since(self.clock.now())
    }

    /// Renews as many addresses as possible, and returns the last error.
    fn renew_all(&self, route: &mut Route) -> Result<(), NetlinkError> {
        // A renewal would add a missing address. That is left to the worker, which also reports and announces it.
        let mut present = BTreeSet::new();
        let is_listed = route.addresses().map(|all| present.extend(all.iter().map(|it| (it.ip, it.index)))).is_ok();
        let places: Vec<Place> = self.addresses().keys().cloned().collect();
        let mut outcome = Ok(());
        for (number, batch) in places.chunks(BATCH).enumerate() {
            if number > 0 {
                #[expect(clippy::disallowed_methods, reason = "the pause spreads the work, and waits for nothing")]
                thread::sleep(BATCH_PAUSE);
            }
            let _paused = pause_listings();
            let addresses = self.addresses();
            for address in batch.iter().filter_map(|place| addresses.get(place)) {
                let left = self.lease_left();
                if left.is_zero() {
                    return outcome;
                }
                if (!is_listed || present.contains(&(address.ip, address.index)))
                    && let Err(e) = route.renew_address(address, left + GRACE)
                    && e.refusal() != Some(Errno::ENODEV)
                {
                    outcome = Err(e);
                }
            }
        }
        outcome
    }
}
