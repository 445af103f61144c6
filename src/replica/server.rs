//! The controller's socket: takes orders and anchors, and answers with observations.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::driver::log;
use crate::engine::Token;
use crate::engine::base::codec;
use crate::engine::replication::{Binding, Details, FailedChecks, Guidance, Observation, Orders, Role};
use crate::host::clock::boot_now;
use crate::host::packets::{PacketListener, Packets, Wait, watched};
use crate::host::replica::{FailureRecord, is_tied, receive};
use crate::package::{Check, Millis};
use crate::resource::replica::Request;

/// How long an exchange waits for a change. It sets the rate at which the agent sees positions.
const EXCHANGE_WAIT: Duration = Duration::from_millis(200);

/// What the controller is asked to do.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Inputs {
    pub orders: Option<Orders>,
    pub guidance: Option<Rc<Guidance>>,
    /// Set while the copy is tied to an anchor.
    pub binding: Option<Binding>,
    pub must_demote: bool,
    /// The anchor is gone although the copy was tied to it.
    pub is_orphaned: bool,
    pub must_stop: bool,
    pub must_reload: bool,
}

/// Delivers the error of an operation, if any, to the request that waits for it.
type Outcome = oneshot::Sender<Option<String>>;

/// The state that the socket shares with the driver.
#[derive(Default)]
pub(super) struct Shared {
    pub inputs: watch::Sender<Inputs>,
    pub details: RefCell<Details>,
    /// The driver reports a binding itself, once the copy is proven complete (R12). Until then the agent cannot claim.
    pub driver_reports_binding: Cell<bool>,
    /// Requests that wait for the error, if any, of the next reload.
    pub reloads: RefCell<Vec<Outcome>>,
    /// The limit of a script's or OCF agent's actions, and its health check.
    pub timeout: Cell<Duration>,
    pub check: RefCell<Option<Check>>,
    /// A check that replaces `check` once it has passed.
    pub new_check: RefCell<Option<(Check, Outcome)>>,
    /// The binding under which the last completed pass began.
    pub pass_binding: Cell<Option<Binding>>,
    seen: watch::Sender<Observation>,
    anchor: RefCell<Option<Anchor>>,
    failure: Option<FailureRecord>,
}

struct Anchor {
    binding: Binding,
    pipe: OwnedFd,
    connection: Rc<AsyncFd<Packets>>,
}

impl Shared {
    pub(super) fn new(failure: FailureRecord) -> Self {
        Self { failure: Some(failure), ..Self::default() }
    }

    /// Gives the agent the reason for the exit that must follow.
    pub(super) fn record_failure(&self, why: &str) {
        if let Some(Err(error)) = self.failure.as_ref().map(|record| record.write(why)) {
            log(&format!("cannot record the reason for the failure: {error}"));
        }
    }

    /// Changes the observation.
    pub(super) fn observe(&self, change: impl FnOnce(&mut Observation)) {
        self.seen.send_modify(change);
    }

    /// Tells the agent that the health check has failed `count` times in a row.
    pub(super) fn report_failed_check(&self, count: u32, why: &impl ToString) {
        let limit = self.check.borrow().as_ref().map_or(count, |check| check.failures);
        let failed = FailedChecks { count: count.min(limit), why: why.to_string() };
        self.observe(|seen| seen.failed_checks = Some(failed));
    }

    pub(super) fn report_passed_check(&self) {
        self.seen.send_if_modified(|seen| seen.failed_checks.take().is_some());
    }

    /// Unties the copy, which must accept no writes, and lets the anchor exit. A `failure` causes a failover.
    pub(super) fn release(&self, failure: Option<&str>) {
        if let Some(Anchor { pipe, connection, .. }) = self.anchor.take() {
            drop(pipe);
            let _ = connection.get_ref().send(&codec::encode(&failure), &[], None, Wait::No);
        }
        self.inputs.send_modify(|inputs| (inputs.binding, inputs.must_demote) = (None, false));
        self.observe(|seen| seen.binding = None);
    }

    /// Has the anchor exit with `failure` while the copy is still tied to it, so that the kernel kills the whole leash.
    pub(super) fn abort_anchor(&self, failure: &str) {
        if let Some(anchor) = self.anchor.borrow().as_ref() {
            let _ = anchor.connection.get_ref().send(&codec::encode(&Some(failure)), &[], None, Wait::No);
        }
    }

    pub(super) async fn listen(self: Rc<Self>, listener: PacketListener) -> io::Result<()> {
        let listener = watched(listener)?;
        loop {
            let connection = listener.async_io(Interest::READABLE, |listener| Ok(listener.accept()?)).await?;
            // Errors on a client connection do not affect the copy, and are ignored.
            tokio::task::spawn_local(self.clone().serve(watched(connection)?));
        }
    }

    async fn serve(self: Rc<Self>, connection: AsyncFd<Packets>) -> io::Result<()> {
        let Some(packet) = receive(&connection).await? else { return Ok(()) };
        match (codec::decode(&packet.bytes).map_err(io::Error::other)?, packet.fds.into_iter().next()) {
            (Request::Exchange { orders, known }, _) => self.exchange(&connection, orders, known).await,
            (Request::Describe(guidance), _) => {
                let guidance = Some(Rc::from(guidance));
                self.inputs
                    .send_if_modified(|inputs| std::mem::replace(&mut inputs.guidance, guidance) != inputs.guidance);
                Ok(connection.get_ref().send(&codec::encode(&*self.details.borrow()), &[], None, Wait::No)?)
            }
            (Request::Reload(within), _) => {
                let (sender, result) = oneshot::channel();
                self.reloads.borrow_mut().push(sender);
                self.inputs.send_modify(|inputs| inputs.must_reload = true);
                self.send_outcome(&connection, "reload", within, result).await
            }
            (Request::Limit { timeout, check }, _) => {
                let (sender, result) = oneshot::channel();
                let within = Millis(timeout.0 + check.timeout.0);
                self.timeout.set(timeout.duration());
                if self.check.borrow().as_ref() == Some(&*check) {
                    self.new_check.take();
                    let _ = sender.send(None);
                } else {
                    self.new_check.replace(Some((*check, sender)));
                }
                self.send_outcome(&connection, "changed check", within, result).await
            }
            (Request::Bind { token }, Some(pipe)) => self.bind(Rc::new(connection), token, pipe).await,
            (Request::Bind { .. } | Request::Demote, _) => Ok(()),
        }
    }

    async fn send_outcome(
        &self,
        connection: &AsyncFd<Packets>,
        operation: &str,
        within: Millis,
        result: oneshot::Receiver<Option<String>>,
    ) -> io::Result<()> {
        let problem = match timeout(within.duration(), result).await {
            Ok(Ok(problem)) => problem,
            Ok(Err(_)) | Err(_) => Some(format!("the {operation} has not finished after {within}")),
        };
        let seen = Observation { problem, ..self.seen.borrow().clone() };
        Ok(connection.get_ref().send(&codec::encode(&seen), &[], None, Wait::No)?)
    }

    async fn exchange(
        &self,
        connection: &AsyncFd<Packets>,
        orders: Option<Box<Orders>>,
        known: Option<Box<Observation>>,
    ) -> io::Result<()> {
        let is_monitor = orders.is_some();
        if let Some(orders) = orders {
            self.inputs.send_if_modified(|inputs| {
                // Orders with an older revision are ignored (R8).
                let is_new =
                    inputs.orders.as_ref().is_none_or(|old| old.revision <= orders.revision && *old != *orders);
                inputs.orders = if is_new { Some(*orders) } else { inputs.orders.take() };
                is_new
            });
        }
        self.confirm_tie();
        let needs_tie = || is_monitor && self.anchor.borrow().as_ref().is_some_and(|it| !is_tied(it.pipe.as_fd()));
        let mut seen = self.seen.subscribe();
        let answer = |seen: &Observation| if is_monitor { seen.clone() } else { self.without_earlier_problem(seen) };
        let is_news =
            |seen: &Observation| known.as_ref().is_none_or(|known| answer(seen).is_news(known)) || needs_tie();
        drop(timeout(EXCHANGE_WAIT, seen.wait_for(is_news)).await);
        let anchor = self.anchor.borrow();
        let pipe = match anchor.as_ref() {
            Some(anchor) if needs_tie() => vec![anchor.pipe.as_fd()],
            Some(_) | None => Vec::new(),
        };
        Ok(connection.get_ref().send(&codec::encode(&answer(&self.seen.borrow())), &pipe, None, Wait::No)?)
    }

    /// The agent abandons the promotion of a stopped copy that has a problem, so only a pass for that promotion may report one.
    /// Without positions, the problem explains a failed health check.
    fn without_earlier_problem(&self, seen: &Observation) -> Observation {
        let binding = self.inputs.borrow().binding;
        let is_current = binding.is_some() && binding == self.pass_binding.get();
        let is_relevant = is_current || seen.role != Role::Stopped || seen.positions.is_none();
        if is_relevant { seen.clone() } else { Observation { problem: None, ..seen.clone() } }
    }

    /// A binding counts only once the kernel is known to enforce it.
    fn confirm_tie(&self) {
        let binding = self.anchor.borrow().as_ref().filter(|it| is_tied(it.pipe.as_fd())).map(|it| it.binding);
        if binding.is_some() && self.inputs.borrow().binding != binding {
            self.inputs.send_modify(|inputs| inputs.binding = binding);
            let reported = if self.driver_reports_binding.get() { None } else { binding };
            self.observe(|seen| seen.binding = reported);
        }
    }

    async fn bind(&self, connection: Rc<AsyncFd<Packets>>, token: Token, pipe: OwnedFd) -> io::Result<()> {
        if self.anchor.borrow().is_some() {
            return Ok(());
        }
        let binding = Binding { token, id: boot_now().0 };
        self.anchor.replace(Some(Anchor { binding, pipe, connection: connection.clone() }));
        // Wakes the agent's exchange, which ties the pipe.
        self.observe(|_| ());
        let is_current = || self.anchor.borrow().as_ref().is_some_and(|anchor| anchor.binding == binding);
        while let Ok(Some(_demote)) = receive(&connection).await {
            self.inputs.send_modify(|inputs| inputs.must_demote |= is_current());
        }
        if is_current() {
            self.anchor.take();
            self.inputs.send_modify(|inputs| inputs.is_orphaned = inputs.binding.is_some());
        }
        Ok(())
    }
}
