//! The address worker: takes floating addresses over, guards them, gives them up.
//!
//! It runs on threads of its own, so that an nftables transaction that is held up, or a slow interface, never stalls
//! the keeper's loop and its lease renewals. The keeper sends [`Order`]s and reads [`IpEvent`]s when [`IpWorker`]'s
//! descriptor is readable.
//!
//! - `renewer`: the thread that renews lease elements, and does nothing else.
//! - `worker`: the thread for everything else, a loop around `poll`.
//! - `start`, `stop`, `repair`, `cleanup`: what that thread does.
//! - `adopt`: goes on with addresses that are up.
//! - `claim`: that one keeper of a machine does it.
//! - `loss`: why an element ended, in words.
//! - `links`: what happens to interfaces and addresses. `interfaces`: what keeps one from carrying anything.
//! - `subnets`: the routes that come with addresses. `routes`: those that their definitions list.
//! - `own_macs`: which claims are our own voice.
//! - `announcing`: when an address is announced. `voice`: that it is not after the lease's end.
//! - `closer`: closes packet sockets, and `connections` ends those of an address: what takes long, on threads of their own.
//! - `record`: the addresses set by this keeper life, for the next one.
//!
//! Addresses are /32 or /128, with a lower-priority subnet route, so deleting one removes no secondary addresses. IPv6
//! addresses are marked deprecated so that they are not chosen as a source. On Linux 5.18 and later they are tagged
//! with IFA_PROTO, so that a new keeper can find leftovers.

mod adopt;
mod announcing;
mod claim;
mod cleanup;
mod closer;
mod connections;
mod contest;
mod interfaces;
mod links;
mod loss;
mod own_macs;
mod record;
mod renewer;
mod repair;
mod routes;
mod start;
mod stop;
mod subnets;
mod voice;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::engine::HolderTime;
use crate::engine::time::BootTime;
use crate::host::clock;
use crate::host::netlink::NetlinkError;
use crate::keeper_protocol::Place;
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};

/// Orders that may wait; an operator's node holds far fewer addresses.
const ORDERS_MAX: usize = 1024;

/// Name of the thread that renews lease elements.
pub const RENEWER: &str = "pkgctl-renewer";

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
        let (rates, timers) = (Arc::clone(&clock), Arc::clone(&clock));
        Self {
            arm_at: Arc::new(move |at| timers.arm_at(at)),
            now: Arc::new(move || clock.now().holder),
            slow: Arc::new(move || rates.skewed().unwrap_or_default().max(0.0)),
        }
    }

    /// Any other reading of CLOCK_BOOTTIME.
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

/// What the worker needs to begin.
#[derive(Clone)]
pub struct Setup {
    /// The holder's clock.
    pub clock: Clock,
    /// File for the record of addresses set, in the run directory.
    pub record: PathBuf,
    /// Run first on each thread with its name: the place to ask for SCHED_FIFO, which threads do not inherit when it
    /// is reset on fork.
    pub on_thread: Arc<dyn Fn(&'static str) + Send + Sync>,
}

/// The lease as the keeper holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// T: by then everything is down (rule 8).
    pub until: HolderTime,
    /// The session's lease time; slices follow from it.
    pub ttl: Millis,
}

/// What the keeper wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Take an address over. Answered by [`IpEvent::Set`] and then [`IpEvent::Done`], or by [`IpEvent::Failed`].
    Up {
        /// Which resource, under which token.
        place: Place,
        /// Which address.
        ip: IpResource,
        /// Its last owner has just given it up for this node: it is opened without asking on the network.
        vacated: bool,
    },
    /// Give an address up. Answered by [`IpEvent::Done`] or [`IpEvent::Failed`].
    Down {
        /// Which resource.
        place: Place,
    },
    /// The lease has moved on, or has ended: then every address is shut at once and taken away.
    SetLease(Option<Lease>),
    /// Announce every address held again.
    Announce,
    /// These interfaces matter to packages of this node, beside those that hold addresses. What is wrong with them is told by
    /// [`IpEvent::DeadInterfaces`].
    Watch(BTreeSet<String>),
    /// Go on with these, which are up under the lease that was told before this.
    Adopt(Vec<(Place, IpResource)>),
    /// Take away everything an earlier keeper life left (rule 5). Answered by [`IpEvent::Cleaned`].
    CleanAll,
    /// Set the options for the next [`Order::Up`] or [`Order::Adopt`] of that place.
    Configure {
        /// Which resource.
        place: Place,
        /// Its options.
        options: IpOptions,
    },
}

/// Which order was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressAction {
    /// [`Order::Up`].
    Up,
    /// [`Order::Down`].
    Down,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IpEvent {
    /// An address is set, guarded and shut, and the first probe is on its way.
    Set {
        /// Which resource.
        place: Place,
    },
    /// An order was carried out.
    Done {
        /// Which resource.
        place: Place,
        /// Which order.
        act: AddressAction,
    },
    /// An order failed. After a failed `Up` nothing is left; after a failed `Down` the address is still there, and is tried
    /// again.
    Failed {
        /// Which resource.
        place: Place,
        /// Which order.
        act: AddressAction,
        /// What happened, what still holds, what to do.
        why: String,
    },
    /// An address ended without an order: it is shut and taken away.
    Lapsed {
        /// Which resource.
        place: Place,
        /// What ended it.
        why: String,
    },
    /// Whether anything of an earlier life is left.
    Cleaned(Result<(), String>),
    /// The interfaces that matter and at which no client reaches an address, all of them, each with what follows its name in
    /// a sentence that says why.
    DeadInterfaces(BTreeMap<String, String>),
    /// Addresses that are up here and that other machines claim, all of them, each with that machine's hardware address.
    Contested(BTreeMap<IpAddr, String>),
    /// Something an operator should read.
    Note {
        /// Which package it is about.
        package: Option<PackageName>,
        /// The sentence.
        text: String,
    },
}

/// Why the worker did not start or take an order.
#[derive(Debug, thiserror::Error)]
pub enum IpError {
    /// The kernel lacks what the guard needs, or refuses it.
    #[error("floating addresses cannot be guarded on this node: {0}")]
    Netlink(#[from] NetlinkError),
    /// No descriptor or thread.
    #[error("cannot start the address worker: {0}")]
    Start(Errno),
    /// Too many orders wait: the worker is held up.
    #[error("the address worker is busy ({ORDERS_MAX} requests are queued) and rejected the request; try again")]
    Busy,
    /// Its thread has ended.
    #[error("the address worker has exited, so floating addresses will be blocked; restart the keeper")]
    Ended,
}

impl IpError {
    fn thread(e: &std::io::Error) -> Self {
        Self::Start(Errno::from_raw(e.raw_os_error().unwrap_or(libc::EAGAIN)))
    }
}

/// The worker as the keeper's loop sees it. Dropping it ends its threads and leaves everything to run out by itself.
pub struct IpWorker {
    orders: Option<SyncSender<Order>>,
    wake: Arc<EventFd>,
    renewer: renewer::Renewer,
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
        let (wake, ready) = (Arc::new(descriptor()?), Arc::new(descriptor()?));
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
        let tell = Box::new({
            let ready = Arc::clone(&ready);
            move |event| signal(event_sender.send(event).is_ok(), &ready)
        });
        let inboxes = worker::Inboxes { orders: order_inbox, losses: loss_inbox, wake: Arc::clone(&wake) };
        let mut worker = worker::Worker::open(&setup, inboxes, renewer.caller(), tell)?;
        let on_thread = Arc::clone(&setup.on_thread);
        let thread = thread::Builder::new()
            .name("pkgctl-ip".into())
            .spawn(move || {
                on_thread("addresses");
                worker.run();
            })
            .map_err(|e| IpError::thread(&e))?;
        Ok(Self { orders: Some(orders), wake, renewer, events, ready, thread: Some(thread) })
    }

    /// Hands an order over; never waits.
    ///
    /// # Errors
    /// [`IpError::Busy`] or [`IpError::Ended`]; the order was not taken.
    pub fn order(&self, order: Order) -> Result<(), IpError> {
        match order {
            Order::SetLease(lease) => {
                self.renewer.set_lease(lease);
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

    /// The next event, if one waits. Read until none when the descriptor is readable.
    pub fn next_event(&self) -> Option<IpEvent> {
        // Cleared before reading, so that an event sent meanwhile makes it readable again.
        let _ = self.ready.read();
        self.events.try_recv().ok()
    }

    /// The longest nftables transaction seen, for `tune`: it includes waiting for others in this network namespace.
    pub fn longest_transaction(&self) -> Duration {
        self.renewer.longest_transaction()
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

#[doc(hidden)]
#[deprecated]
pub use self::{AddressAction as Act, IpEvent as Event};
