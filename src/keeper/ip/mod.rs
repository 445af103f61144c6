//! The address worker: takes over, guards and releases floating addresses.
//!
//! It runs on threads of its own, so that an nftables transaction that is held up, or a slow interface, never stalls
//! the keeper's loop and its lease renewals. The keeper sends [`Order`]s and reads [`IpEvent`]s when [`IpWorker`]'s
//! descriptor is readable.
//!
//! - `renewer`: the thread that only maintains the lease element. `loss` explains why an element was lost.
//! - `lifetimes`: the thread that renews the addresses' lifetimes, so that they expire without a keeper.
//! - `worker`: the `poll` loop that does all other work, which is in `start`, `stop`, `repair` and `cleanup`.
//! - `adopt`: adopts active addresses after an in-place upgrade.
//! - `guard_lock`: allows only one keeper per machine to guard addresses.
//! - `links`, `interfaces`: link and address events, and interface faults.
//! - `prefixes`: the prefix length with which an address is configured.
//! - `subnets`, `routes`: implicit subnet routes, and routes listed in the package.
//! - `sources`, `source_table`: the routes that make an address the source for `source_for`.
//! - `conflicts`, `own_macs`: detection of duplicate addresses.
//! - `announcing`, `announce`: the announcement schedule, and sending within the lease.
//! - `renewals`: lets announcements and conflict reports wait for a new renewal of the lease.
//! - `closer`, `connections`: background threads that close packet sockets and connections.
//! - `record`: lists the added addresses for the next keeper.
//!
//! Addresses are normally /32 or /128, with a lower-priority subnet route, so deleting one removes no other address. IPv6
//! addresses are marked deprecated so that they are not chosen as a source. On Linux 5.18 and later they are tagged
//! with IFA_PROTO, so that a new keeper can find leftovers.

mod adopt;
mod announce;
mod announcing;
mod cleanup;
mod closer;
mod conflicts;
mod connections;
mod guard_lock;
mod interfaces;
mod lifetimes;
mod links;
mod loss;
mod own_macs;
mod prefixes;
mod record;
mod renewals;
mod renewer;
mod repair;
mod routes;
mod source_table;
mod sources;
mod start;
mod stop;
mod subnets;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::engine::HolderTime;
use crate::engine::base::time::BootTime;
use crate::host::clock;
use crate::host::netlink::NetlinkError;
use crate::keeper_protocol::Place;
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};

/// Capacity of the order queue; far more than a typical node has addresses.
const ORDERS_MAX: usize = 1024;

/// Name of the thread that renews lease elements.
pub(crate) const RENEWER: &str = "pkgctl-renewer";

/// The holder's clock (rule 2), and how slow the kernel's timers run against it.
#[derive(Clone)]
pub struct Clock {
    now: Arc<dyn Fn() -> HolderTime + Send + Sync>,
    slow: Arc<dyn Fn() -> f64 + Send + Sync>,
    arm_at: Arc<dyn Fn(HolderTime) -> BootTime + Send + Sync>,
}

impl Clock {
    /// The node's clock.
    pub fn of(clock: Arc<clock::Clock>) -> Self {
        let rates = Arc::clone(&clock);
        let timers = Arc::clone(&clock);
        Self {
            arm_at: Arc::new(move |at| timers.arm_at(at)),
            now: Arc::new(move || clock.now().holder),
            slow: Arc::new(move || rates.skewed().unwrap_or_default().max(0.0)),
        }
    }

    /// A clock based on `now`, which must read CLOCK_BOOTTIME. Assumes no skew.
    pub fn reading(now: impl Fn() -> HolderTime + Send + Sync + 'static) -> Self {
        Self { now: Arc::new(now), slow: Arc::new(|| 0.0), arm_at: Arc::new(|at| BootTime(at.0)) }
    }

    fn now(&self) -> HolderTime {
        (self.now)()
    }

    fn slow(&self) -> f64 {
        (self.slow)()
    }

    /// When to arm a kernel timer for that time.
    fn arm_at(&self, at: HolderTime) -> BootTime {
        (self.arm_at)(at)
    }
}

/// The worker's configuration.
#[derive(Clone)]
pub struct Setup {
    /// The holder's clock.
    pub clock: Clock,
    /// File for the record of addresses set, in the run directory.
    pub record: PathBuf,
    /// Called first on the worker, renewer and lifetime threads, with the thread's name. Use it to request SCHED_FIFO, which
    /// threads do not inherit under SCHED_RESET_ON_FORK.
    pub on_thread: Arc<dyn Fn(&'static str) + Send + Sync>,
}

/// The lease as the keeper holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The expiry time T, by which all resources must have stopped (rule 8).
    pub until: HolderTime,
    /// The lease duration, from which the slice length is derived.
    pub ttl: Millis,
}

/// A request to the address worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Take an address over. Answered by [`IpEvent::Set`] and then [`IpEvent::Done`], or by [`IpEvent::Failed`].
    Up {
        place: Place,
        ip: IpResource,
        /// The previous owner has just released the address to this node, so no duplicate probe is needed.
        vacated: bool,
    },
    /// Release an address. Answered by [`IpEvent::Done`] or [`IpEvent::Failed`].
    Down { place: Place },
    /// Update the lease. `None` immediately blocks and removes all addresses.
    SetLease(Option<Lease>),
    /// Announce every address held again, subject to the rate limit.
    Announce,
    /// Monitor these interfaces in addition to those that hold addresses. [`IpEvent::DeadInterfaces`] reports their
    /// faults.
    Watch(BTreeSet<String>),
    /// Adopt active addresses after an in-place upgrade. [`Order::SetLease`] must come first.
    Adopt(Vec<(Place, IpResource)>),
    /// Remove everything left by a previous keeper (rule 5). Answered by [`IpEvent::Cleaned`].
    CleanAll,
    /// Set the options for the next [`Order::Up`] or [`Order::Adopt`] of that place.
    Configure { place: Place, options: IpOptions },
}

/// The order to which an event refers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressAction {
    /// [`Order::Up`].
    Up,
    /// [`Order::Down`].
    Down,
}

/// A report from the address worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IpEvent {
    /// The address is configured but still blocked, and probing has begun.
    Set { place: Place },
    /// An order was carried out.
    Done { place: Place, act: AddressAction },
    /// An order failed. A failed `Up` is rolled back. After a failed `Down`, the address remains and the worker
    /// retries. A rollback or lapse that cannot remove the address is also reported as a failed `Down`.
    Failed {
        place: Place,
        act: AddressAction,
        /// The error, its consequences and the remedy.
        why: String,
    },
    /// An address was blocked and removed without an order.
    Lapsed { place: Place, why: String },
    /// The result of [`Order::CleanAll`].
    Cleaned(Result<(), String>),
    /// All monitored interfaces that clients cannot reach, each with a predicate such as "has no carrier".
    DeadInterfaces(BTreeMap<String, String>),
    /// All active addresses that another machine also claims, with that machine's MAC address.
    Contested(BTreeMap<IpAddr, String>),
    /// A message for the operator.
    Note { package: Option<PackageName>, text: String },
}

/// Why the worker could not start or accept an order.
#[derive(Debug, thiserror::Error)]
pub enum IpError {
    /// The kernel lacks what the guard needs, or refuses it.
    #[error("floating addresses cannot be guarded on this node: {0}")]
    Netlink(#[from] NetlinkError),
    /// A descriptor or thread cannot be created.
    #[error("cannot start the address worker: {0}")]
    Start(Errno),
    /// The order queue is full.
    #[error("the address worker is busy ({ORDERS_MAX} requests are queued) and rejected the request; try again")]
    Busy,
    /// The worker thread has exited.
    #[error("the address worker has exited, so floating addresses will be blocked; restart the keeper")]
    Ended,
}

impl IpError {
    fn thread(e: &std::io::Error) -> Self {
        Self::Start(Errno::from_raw(e.raw_os_error().unwrap_or(libc::EAGAIN)))
    }
}

/// The handle of the address worker. Dropping it stops the threads, and leaves the lease element and the addresses to expire.
pub struct IpWorker {
    orders: Option<SyncSender<Order>>,
    wake: Arc<EventFd>,
    renewer: renewer::Renewer,
    lifetimes: lifetimes::Lifetimes,
    renewals: Arc<renewals::Renewals>,
    /// Not an order, which a full queue would drop.
    infrastructure: Arc<Mutex<Option<BTreeSet<IpAddr>>>>,
    events: Receiver<IpEvent>,
    ready: Arc<EventFd>,
    thread: Option<JoinHandle<()>>,
}

impl AsFd for IpWorker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.ready.as_fd()
    }
}

impl IpWorker {
    /// Starts the worker in this thread's network namespace.
    ///
    /// # Errors
    /// When the kernel lacks nftables or refuses sockets or threads.
    pub fn start(setup: Setup) -> Result<Self, IpError> {
        let wake = Arc::new(descriptor()?);
        let ready = Arc::new(descriptor()?);
        let (orders, order_inbox) = mpsc::sync_channel(ORDERS_MAX);
        let (losses, loss_inbox) = mpsc::channel();
        let (event_sender, events) = mpsc::channel();
        let renewer = renewer::Renewer::start(
            &setup,
            Box::new({
                let wake = Arc::clone(&wake);
                move |loss| signal(losses.send(loss).is_ok(), &wake)
            }),
        )?;
        let lifetimes = lifetimes::Lifetimes::start(
            &setup,
            Box::new({
                // The worker reads the events that the renewals have caused.
                let wake = Arc::clone(&wake);
                move || signal(true, &wake)
            }),
        )?;
        let on_event = Box::new({
            let ready = Arc::clone(&ready);
            move |event| signal(event_sender.send(event).is_ok(), &ready)
        });
        let renewals = Arc::default();
        let infrastructure = Arc::default();
        let inboxes = worker::Inboxes {
            orders: order_inbox,
            losses: loss_inbox,
            renewals: Arc::clone(&renewals),
            infrastructure: Arc::clone(&infrastructure),
            wake: Arc::clone(&wake),
        };
        let mut worker = worker::Worker::open(&setup, inboxes, renewer.caller(), lifetimes.clone(), on_event)?;
        let on_thread = Arc::clone(&setup.on_thread);
        let thread = thread::Builder::new()
            .name("pkgctl-ip".into())
            .spawn(move || {
                on_thread("addresses");
                worker.run();
            })
            .map_err(|e| IpError::thread(&e))?;
        Ok(Self {
            orders: Some(orders),
            wake,
            renewer,
            lifetimes,
            renewals,
            infrastructure,
            events,
            ready,
            thread: Some(thread),
        })
    }

    /// Queues an order without blocking.
    ///
    /// # Errors
    /// [`IpError::Busy`] or [`IpError::Ended`]. The order was not queued.
    pub fn order(&self, order: Order) -> Result<(), IpError> {
        match order {
            Order::SetLease(lease) => {
                self.renewer.set_lease(lease);
                self.lifetimes.set_lease(lease);
                Ok(())
            }
            Order::Up { .. }
            | Order::Down { .. }
            | Order::Announce
            | Order::Watch(_)
            | Order::Adopt(_)
            | Order::Configure { .. }
            | Order::CleanAll => {
                let orders = self.orders.as_ref().ok_or(IpError::Ended)?;
                orders.try_send(order).map_err(|e| match e {
                    TrySendError::Full(_) => IpError::Busy,
                    TrySendError::Disconnected(_) => IpError::Ended,
                })?;
                signal(true, &self.wake);
                Ok(())
            }
        }
    }

    /// Records when the latest granted renewal was sent. Before the first call, nothing waits for a renewal.
    pub(crate) fn set_renewed_at(&self, sent: HolderTime) {
        signal(self.renewals.record(sent), &self.wake);
    }

    /// Sets the hosts to which `source_for` does not apply. Before the first call, it applies to none.
    pub(crate) fn set_infrastructure(&self, hosts: BTreeSet<IpAddr>) {
        *self.infrastructure.lock().unwrap_or_else(PoisonError::into_inner) = Some(hosts);
        signal(true, &self.wake);
    }

    /// The next pending event. When the descriptor is readable, call this until it returns `None`.
    pub fn next_event(&self) -> Option<IpEvent> {
        // Cleared before reading, so that an event sent meanwhile makes it readable again.
        let _ = self.ready.read();
        self.events.try_recv().ok()
    }
}

impl Drop for IpWorker {
    fn drop(&mut self) {
        self.orders = None;
        signal(true, &self.wake);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn descriptor() -> Result<EventFd, IpError> {
    EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK).map_err(IpError::Start)
}

/// Makes the descriptor readable if there is something to read. A full counter is readable anyway.
fn signal(sent: bool, descriptor: &EventFd) {
    if sent {
        let _ = descriptor.write(1);
    }
}
