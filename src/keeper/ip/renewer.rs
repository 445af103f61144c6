//! The thread that grants, renews and deletes the lease element. It does nothing else, so only other nftables
//! transactions can delay it. All packages share one element, as they share the lease, so the cost is constant.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;

use super::loss::{Cause, Facts, Loss};
use super::{Clock, IpError, Lease, RENEWER, Setup};
use crate::engine::HolderTime;
use crate::host::netlink::nft::{Batch, BatchError, Nft, element};
use crate::keeper::guard::{Next, Pace, Permitting, Renewal, Renewed, Slice, kernel_timeout};

/// Capacity of the request queue.
const CALLS_MAX: usize = 64;
/// Maximum attempts at a first grant, which a stall can invalidate.
const GRANT_ATTEMPTS_MAX: u32 = 5;
/// Longest wait with nothing to renew.
const IDLE: Duration = Duration::from_secs(1);

/// Why an element was not granted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum GrantError {
    #[error("this node holds no lease")]
    NoLease,
    #[error("this node's lease is about to expire")]
    TooLate,
    #[error("the keeper stalled during all {GRANT_ATTEMPTS_MAX} attempts to update the address guard")]
    Paused,
    #[error("{0}")]
    Kernel(BatchError),
    #[error("cannot update the address guard: its renewal thread has exited")]
    Ended,
}

enum Call {
    Grant { existing: ExistingElement, reply: SyncSender<Result<u64, GrantError>> },
    Revoke { reply: SyncSender<Result<(), BatchError>> },
    LeaseChanged,
    End,
}

/// The element that a grant expects to find in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExistingElement {
    /// This thread's element, if it has granted one.
    Ours,
    /// None, because the tables were recreated.
    Gone,
    /// The previous binary's element, which is keeping addresses reachable.
    Inherited,
}

#[derive(Default)]
struct Shared {
    lease: Mutex<Option<Lease>>,
    longest_ns: AtomicU64,
}

impl Shared {
    fn lease(&self) -> Option<Lease> {
        *self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Owns the thread, and stops it when dropped.
pub(super) struct Renewer {
    caller: Caller,
    thread: Option<JoinHandle<()>>,
}

/// Sends blocking requests to the thread.
#[derive(Clone)]
pub(super) struct Caller {
    calls: SyncSender<Call>,
    shared: Arc<Shared>,
    port: u32,
}

impl Renewer {
    /// Starts the thread. `lost` is called whenever the element is lost without a request.
    pub fn start(setup: &Setup, lost: Box<dyn Fn(Loss) + Send>) -> Result<Self, IpError> {
        let nft = Nft::open()?;
        let port = nft.port();
        let (calls, inbox) = mpsc::sync_channel(CALLS_MAX);
        let shared = Arc::new(Shared::default());
        let checked_at = setup.clock.now();
        let mut state = RenewerState {
            nft,
            clock: setup.clock.clone(),
            shared: Arc::clone(&shared),
            lost,
            open: None,
            grants: 0,
            checked_at,
        };
        let on_thread = Arc::clone(&setup.on_thread);
        let thread = thread::Builder::new()
            .name(RENEWER.into())
            .spawn(move || {
                on_thread(RENEWER);
                state.run(&inbox);
            })
            .map_err(|e| IpError::thread(&e))?;
        Ok(Self { caller: Caller { calls, shared, port }, thread: Some(thread) })
    }

    /// A handle for the worker's thread.
    pub fn caller(&self) -> Caller {
        self.caller.clone()
    }

    /// Updates the lease without blocking. If the queue is full, the thread is about to wake anyway.
    pub fn set_lease(&self, lease: Option<Lease>) {
        *self.caller.shared.lease.lock().unwrap_or_else(PoisonError::into_inner) = lease;
        let _ = self.caller.calls.try_send(Call::LeaseChanged);
    }
}

impl Drop for Renewer {
    fn drop(&mut self) {
        let _ = self.caller.calls.send(Call::End);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Caller {
    /// The renewer's netlink port, which identifies its own ruleset events.
    pub fn port(&self) -> u32 {
        self.port
    }

    /// The newest lease.
    pub fn lease(&self) -> Option<Lease> {
        self.shared.lease()
    }

    /// Ensures that the lease element exists. Returns the grant number, which stays the same while it does.
    pub fn grant(&self) -> Result<u64, GrantError> {
        self.request_grant(ExistingElement::Ours)
    }

    /// Grants an element after the tables were recreated. The new number makes pending reports about the old element
    /// obsolete.
    pub(crate) fn grant_again(&self) -> Result<u64, GrantError> {
        self.request_grant(ExistingElement::Gone)
    }

    /// Atomically replaces the previous binary's element after an in-place upgrade, so that no traffic is blocked.
    pub(crate) fn grant_in_place(&self) -> Result<u64, GrantError> {
        self.request_grant(ExistingElement::Inherited)
    }

    fn request_grant(&self, existing: ExistingElement) -> Result<u64, GrantError> {
        let (reply, answer) = mpsc::sync_channel(1);
        self.calls.send(Call::Grant { existing, reply }).map_err(|_| GrantError::Ended)?;
        answer.recv().unwrap_or(Err(GrantError::Ended))
    }

    /// Deletes the element, if there is one, which blocks every address.
    pub fn revoke(&self) -> Result<(), BatchError> {
        let (reply, answer) = mpsc::sync_channel(1);
        let ended = || BatchError::RefusedWhole(Errno::ESRCH);
        self.calls.send(Call::Revoke { reply }).map_err(|_| ended())?;
        answer.recv().unwrap_or_else(|_| Err(ended()))
    }
}

/// The element in the kernel.
#[derive(Clone, Copy)]
struct Opened {
    grant: u64,
    slice: Slice,
}

/// The thread's state.
struct RenewerState {
    nft: Nft,
    clock: Clock,
    shared: Arc<Shared>,
    lost: Box<dyn Fn(Loss) + Send>,
    open: Option<Opened>,
    grants: u64,
    checked_at: HolderTime,
}

impl RenewerState {
    fn run(&mut self, inbox: &Receiver<Call>) {
        loop {
            let wait = self.tick();
            match inbox.recv_timeout(wait) {
                Ok(Call::Grant { existing, reply }) => drop(reply.send(self.grant(existing))),
                Ok(Call::Revoke { reply }) => {
                    self.open = None;
                    let _ = reply.send(self.delete_element());
                }
                Ok(Call::LeaseChanged) | Err(RecvTimeoutError::Timeout) => {}
                Ok(Call::End) | Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Renews if it is due; returns how long to wait.
    fn tick(&mut self) -> Duration {
        let next_check = match self.shared.lease() {
            Some(lease) => self.check_element(&lease),
            None => {
                if self.open.is_some() {
                    self.lose(Cause::NoLease);
                }
                None
            }
        };
        self.checked_at = self.clock.now();
        next_check.map_or(IDLE, |next| next.since(self.checked_at).min(IDLE))
    }

    /// Returns the time of the next check; `None` if there is no element.
    fn check_element(&mut self, lease: &Lease) -> Option<HolderTime> {
        let opened = self.open.as_ref()?;
        let pace = Pace::of(lease.ttl);
        let now = self.clock.now();
        match opened.slice.next(now, lease.until, &pace) {
            Next::Wait(until) => Some(until),
            Next::Renew(renewal) => self.renew(renewal, now, lease, &pace),
            Next::Lapsed => {
                let cause = self.cause(now, Duration::ZERO, lease, &pace);
                self.lose(cause);
                None
            }
        }
    }

    fn renew(&mut self, renewal: Renewal, before: HolderTime, lease: &Lease, pace: &Pace) -> Option<HolderTime> {
        let outcome = self.commit(&element::renew(self.timeout(renewal.length())));
        // Read after the acknowledgement, so this is an upper bound on the commit time.
        let after = self.clock.now();
        let opened = self.open.as_mut()?;
        let cause = match outcome {
            Ok(()) => match opened.slice.renewed(renewal, after) {
                Renewed::Held(()) => return Some(after),
                Renewed::Late(()) => self.cause(after, after.since(before), lease, pace),
            },
            Err(e) if e.is_absent() => self.cause(after, after.since(before), lease, pace),
            Err(BatchError::Unknown(_)) => {
                opened.slice.unknown(renewal, after);
                return Some(after + pace.tight);
            }
            // Nothing changed. Retry until the element expires.
            Err(e @ (BatchError::Refused(_) | BatchError::RefusedWhole(_))) => {
                if after < opened.slice.bound() {
                    return Some(after + pace.tight);
                }
                Cause::Refused { why: e.to_string() }
            }
        };
        self.lose(cause);
        None
    }

    /// Handles a lost element. It is deleted first, because it may remain in one of the tables or have been
    /// acknowledged after its bound. If the lease is still valid, a new element unblocks the addresses and their
    /// connections survive.
    fn lose(&mut self, cause: Cause) {
        let _ = self.delete_element();
        let Some(Opened { grant, .. }) = self.open.take() else { return };
        self.open = self.first_grant(element::grant).ok().map(|slice| Opened { grant, slice });
        (self.lost)(Loss { grant, cause, restored: self.open.is_some() });
    }

    fn cause(&self, now: HolderTime, transaction: Duration, lease: &Lease, pace: &Pace) -> Cause {
        let longest = Duration::from_nanos(self.shared.longest_ns.load(Ordering::Relaxed));
        Cause::of(Facts { now, checked_at: self.checked_at, transaction, longest, until: lease.until }, pace)
    }

    fn grant(&mut self, existing: ExistingElement) -> Result<u64, GrantError> {
        if existing == ExistingElement::Ours
            && let Some(opened) = self.open
        {
            return Ok(opened.grant);
        }
        self.open = None;
        let slice = match existing {
            ExistingElement::Ours | ExistingElement::Gone => self.first_grant(element::grant)?,
            ExistingElement::Inherited => self.first_grant(element::replace)?,
        };
        self.grants += 1;
        self.open = Some(Opened { grant: self.grants, slice });
        Ok(self.grants)
    }

    /// Creates the element by a compare-and-set against a permit, which `exchange` consumes.
    fn first_grant(&mut self, exchange: fn(Duration) -> Batch) -> Result<Slice, GrantError> {
        for _ in 0..GRANT_ATTEMPTS_MAX {
            let lease = self.shared.lease().ok_or(GrantError::NoLease)?;
            let pace = Pace::of(lease.ttl);
            let now = self.clock.now();
            let permitting = Permitting::begin(now, lease.until, &pace).ok_or(GrantError::TooLate)?;
            self.permit(permitting.length()).map_err(GrantError::Kernel)?;
            let permit = permitting.permitted(self.clock.now());
            let granting = permit.grant(lease.until, &pace).ok_or(GrantError::TooLate)?;
            match self.commit(&exchange(self.timeout(granting.length()))) {
                Ok(()) => {
                    if let Renewed::Held(slice) = granting.granted(self.clock.now()) {
                        return Ok(slice);
                    }
                }
                // The permit has expired, an old element exists, or the outcome is unknown.
                Err(BatchError::Refused(all))
                    if all.iter().all(|(_, e)| matches!(e, Errno::ENOENT | Errno::EEXIST)) => {}
                Err(BatchError::Unknown(_)) => {}
                Err(e @ (BatchError::Refused(_) | BatchError::RefusedWhole(_))) => return Err(GrantError::Kernel(e)),
            }
            self.delete_element().map_err(GrantError::Kernel)?;
        }
        Err(GrantError::Paused)
    }

    fn permit(&mut self, length: Duration) -> Result<(), BatchError> {
        // Clear any permit from an abandoned attempt, because its bound is unknown.
        self.commit(&element::clear_permit())?;
        self.commit(&element::permit(self.timeout(length)))
    }

    /// Deletes the element from every table. A missing element is not an error.
    fn delete_element(&mut self) -> Result<(), BatchError> {
        let mut outcome = Ok(());
        for batch in element::revoke() {
            match self.commit(&batch) {
                Ok(()) => {}
                Err(e) if e.is_absent() => {}
                Err(e) => outcome = Err(e),
            }
        }
        outcome
    }

    fn timeout(&self, length: Duration) -> Duration {
        kernel_timeout(length, self.clock.slow())
    }

    /// Commits a batch and tracks the longest transaction time.
    fn commit(&mut self, batch: &Batch) -> Result<(), BatchError> {
        let before = self.clock.now();
        let outcome = self.nft.commit(batch);
        let took = u64::try_from(self.clock.now().since(before).as_nanos()).unwrap_or(u64::MAX);
        self.shared.longest_ns.fetch_max(took, Ordering::Relaxed);
        outcome
    }
}
