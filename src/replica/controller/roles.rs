//! The controller's state machine, which moves a copy between the roles.
//!
//! A controller starts in `Replica`. Each round reads the inputs, takes the transitions that they call for, and runs one
//! *pass* of the driver: `replicate` in `Replica`, and `lead` in `Primary`.
//!
//! | state | event | action | next state |
//! |---|---|---|---|
//! | any | the anchor is gone while the copy is tied to it | | exit with an error |
//! | `Primary` | stop | demote, release the anchor, stop | exit |
//! | `Replica` | stop | release the anchor, stop | exit |
//! | `Primary` | the anchor asks for a demotion | demote, release the anchor | `Replica` |
//! | `Replica` | the anchor asks for a demotion | release the anchor | `Replica` |
//! | any | reload | reload | unchanged |
//! | `Replica` | the orders promote the current binding | promote | `Primary` |
//! | `Primary` | the orders promote the current binding | adopt the orders | `Primary` |
//! | `Primary` | any other orders | keep the previous orders | `Primary` |
//! | any | a pass fails with [`Resigned`] | release the anchor, which causes a failover | `Replica` |
//! | `Primary` | a pass, promotion or demotion fails with [`Unhealthy`] | report the reason, stop, have the anchor kill the rest | exit with an error |
//! | `Replica` | a pass fails with [`Unhealthy`] | report the reason, stop; release an anchor that asks meanwhile | exit with an error |
//! | any | a pass fails with [`Fatal`], or the service crashes | report the reason | exit with an error |
//! | any | a pass fails otherwise | report the problem | unchanged |
//!
//! The events are tested in this order. A promotion or demotion that fails leaves the role in doubt, so it is an exit too.
//! The stop of an unhealthy copy is limited by `stop_timeout`, and by [`STOP_BEFORE_FAILOVER`] if it delays a failover.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::{sleep, timeout};

use crate::engine::replication::{Binding, Orders, Rebuild, Role, Upstream};
use crate::package::Millis;
use crate::replica::driver::{Driver, Fatal, Resigned, STEADY, Unhealthy, log};
use crate::replica::server::{Inputs, Shared};

/// How long an unhealthy primary may take to stop while another copy could take over.
const STOP_BEFORE_FAILOVER: Duration = Duration::from_secs(5);

enum State {
    /// The service accepts no writes. It follows the upstream of the latest orders, and may not be running yet.
    Replica,
    /// The service may accept writes: its promotion has begun, and no demotion has succeeded since.
    Primary {
        /// The last orders that promoted this copy. A primary that another copy has overtaken keeps their wait set, and
        /// therefore acknowledges nothing that its successor lacks.
        orders: Box<Orders>,
    },
}

/// How a pass of the driver has ended.
enum Pass {
    /// It ran to its end, and gives the pause before the next one or an error.
    Completed(Result<Duration>),
    /// It was cancelled, because new inputs made its work pointless.
    Superseded,
}

/// Drives one copy.
pub(super) struct Controller<'a, D> {
    driver: &'a mut D,
    shared: &'a Shared,
    state: State,
    /// The problem of the last completed pass, which is not logged again.
    last_problem: Option<String>,
}

impl<'a, D: Driver> Controller<'a, D> {
    pub(super) fn new(driver: &'a mut D, shared: &'a Shared) -> Self {
        Self { driver, shared, state: State::Replica, last_problem: None }
    }

    /// Returns once the service has stopped gracefully. After an error the process must exit, which kills the service.
    pub(super) async fn run(mut self) -> Result<()> {
        match self.run_until_stop().await {
            Ok(()) => self.driver.stop().await.inspect_err(|error| self.shared.record_failure(&format!("{error:#}"))),
            Err(error) if error.is::<Unhealthy>() => self.stop_unhealthy(&format!("{error:#}")).await,
            Err(error) => {
                // The agent sees only this process's exit code, and not that of the service.
                if error.is::<Fatal>() {
                    self.shared.record_failure(&format!("{error:#}"));
                }
                Err(error)
            }
        }
    }

    /// Returns in `Replica` once a stop is requested.
    async fn run_until_stop(&mut self) -> Result<()> {
        let mut updates = self.shared.inputs.subscribe();
        loop {
            let inputs = updates.borrow_and_update().clone();
            if inputs.is_orphaned {
                bail!(
                    "this copy may no longer run as the primary: the node's lease expired or the resource was killed"
                );
            }
            if inputs.must_stop {
                return self.step_down().await;
            }
            if inputs.must_demote {
                self.step_down().await?;
                continue;
            }
            if inputs.must_reload {
                self.reload().await;
            }
            if let Some(orders) = promoting_orders(&inputs) {
                self.lead_under(orders).await?;
            }
            let pause = match self.run_pass(&inputs).await {
                Pass::Completed(result) => self.conclude_pass(&inputs, result)?,
                Pass::Superseded => continue,
            };
            tokio::select! {
                () = sleep(pause) => {}
                _ = updates.changed() => {}
                error = self.driver.crashed() => return Err(error),
            }
        }
    }

    /// Gives the service a chance to save its data before the exit. It always returns an error.
    async fn stop_unhealthy(&mut self, why: &str) -> Result<()> {
        log(why);
        // The record comes first, so that the agent can explain every later observation.
        self.shared.record_failure(why);
        self.shared.observe(|seen| {
            seen.role = Role::Stopped;
            seen.following = None;
            seen.barrier = None;
            seen.positions = None;
            seen.activity = None;
            seen.problem = Some(why.to_owned());
        });
        let outcome = match self.stop_within_limit().await {
            Ok(()) => "the unhealthy copy was stopped".to_owned(),
            Err(error) => format!("killing the unhealthy copy: {error:#}"),
        };
        match self.state {
            State::Replica => {}
            State::Primary { .. } => kill_through_anchor(self.shared, &outcome).await,
        }
        bail!(outcome)
    }

    async fn stop_within_limit(&mut self) -> Result<()> {
        let shared = self.shared;
        // Until the agent has sent its guidance, the start timeout limits every action.
        let stop_timeout = shared.inputs.borrow().guidance.as_ref().map(|guidance| guidance.stop_timeout.duration());
        let limit = stop_timeout.unwrap_or(shared.timeout.get());
        let interruption = async {
            match self.state {
                State::Replica => release_anchors(shared).await,
                State::Primary { .. } => until_failover_is_due(shared).await,
            }
        };
        tokio::select! {
            stopped = timeout(limit, self.driver.stop()) => match stopped {
                Ok(stopped) => stopped,
                Err(_) => bail!("it has not stopped within {}", Millis::from(limit)),
            },
            () = interruption => {
                bail!("it has not stopped within {}, and another copy can take over", Millis::from(STOP_BEFORE_FAILOVER))
            }
        }
    }

    /// Enters `Replica`. The anchor is released last, because another copy may be promoted as soon as it exits.
    async fn step_down(&mut self) -> Result<()> {
        match self.state {
            State::Replica => {}
            State::Primary { .. } => self.demote().await?,
        }
        self.state = State::Replica;
        self.shared.release(None);
        Ok(())
    }

    async fn demote(&mut self) -> Result<()> {
        self.shared.observe(|seen| {
            seen.role = Role::Changing;
            seen.barrier = None;
        });
        self.driver.demote().await.context("cannot demote the copy")?;
        log("demoted the copy");
        Ok(())
    }

    /// Enters `Primary`, or replaces its orders.
    async fn lead_under(&mut self, orders: &Orders) -> Result<()> {
        match std::mem::replace(&mut self.state, State::Primary { orders: Box::new(orders.clone()) }) {
            State::Replica => self.promote(orders).await,
            State::Primary { .. } => Ok(()),
        }
    }

    async fn promote(&mut self, orders: &Orders) -> Result<()> {
        self.shared.observe(|seen| {
            seen.role = Role::Changing;
            seen.following = None;
        });
        self.driver.promote(orders).await.context("cannot promote the copy")?;
        self.shared.observe(|seen| {
            seen.role = Role::Primary;
            seen.activity = None;
        });
        log("promoted the copy");
        Ok(())
    }

    /// Reloads the service, and answers the requests that arrived before the reload began.
    async fn reload(&mut self) {
        self.shared.inputs.send_modify(|inputs| inputs.must_reload = false);
        let requests = self.shared.reloads.take();
        let problem = self.driver.reload().await.err().map(|error| format!("{error:#}"));
        if let Some(problem) = &problem {
            log(&format!("cannot reload: {problem}"));
        }
        for request in requests {
            let _ = request.send(problem.clone());
        }
    }

    /// Runs the pass of the current state. A primary's pass is never cancelled, which keeps wait sets in order (R8).
    async fn run_pass(&mut self, inputs: &Inputs) -> Pass {
        match (&self.state, &inputs.orders) {
            (State::Primary { orders }, _) => Pass::Completed(self.driver.lead(orders).await),
            (State::Replica, Some(orders)) => tokio::select! {
                result = self.driver.replicate(orders) => Pass::Completed(result),
                () = until_superseded(self.shared, inputs) => Pass::Superseded,
            },
            // The agent has not connected yet.
            (State::Replica, None) => Pass::Completed(Ok(STEADY)),
        }
    }

    /// Acts on the result of a pass that began with `inputs`. Returns the pause before the next one.
    fn conclude_pass(&mut self, inputs: &Inputs, result: Result<Duration>) -> Result<Duration> {
        if let Err(error) = &result
            && let Some(Resigned(why)) = error.downcast_ref()
        {
            // The driver has already killed the service, so there is nothing to demote.
            self.state = State::Replica;
            self.shared.release(Some(why));
        }
        self.shared.pass_binding.set(inputs.binding);
        match result {
            Ok(pause) => {
                self.report_problem(None);
                Ok(pause)
            }
            Err(error) if error.is::<Fatal>() || error.is::<Unhealthy>() => Err(error),
            Err(error) => {
                self.report_problem(Some(format!("{error:#}")));
                Ok(STEADY)
            }
        }
    }

    /// Shows the agent the problem of a pass, and logs it unless the previous pass had the same.
    fn report_problem(&mut self, problem: Option<String>) {
        if let Some(text) = &problem
            && problem != self.last_problem
        {
            log(text);
        }
        self.last_problem.clone_from(&problem);
        self.shared.observe(|seen| seen.problem = problem);
    }
}

/// Returns once a stopping primary has had its time and another copy can take over. That copy may be failing too, so the latest
/// guidance decides. Without guidance, a replica is assumed.
async fn until_failover_is_due(shared: &Shared) {
    sleep(STOP_BEFORE_FAILOVER).await;
    let has_standby = |inputs: &Inputs| inputs.guidance.as_ref().is_none_or(|guidance| guidance.has_standby);
    drop(shared.inputs.subscribe().wait_for(has_standby).await);
}

/// Releases each anchor that gives up its promotion, so that a stopping replica delays no failover. It never returns.
async fn release_anchors(shared: &Shared) {
    let mut updates = shared.inputs.subscribe();
    loop {
        drop(updates.wait_for(|inputs| inputs.must_demote).await);
        shared.release(None);
    }
}

/// Kills what is left of a primary, including this process. A mere exit would undo the tie, and leave the kill to a keeper that may
/// be frozen.
async fn kill_through_anchor(shared: &Shared, outcome: &str) {
    shared.abort_anchor(outcome);
    drop(shared.inputs.subscribe().wait_for(|inputs| inputs.is_orphaned || inputs.binding.is_none()).await);
}

/// The orders, if they promote the binding that the copy has now. Only that binding ties the copy to the lease (R3).
fn promoting_orders(inputs: &Inputs) -> Option<&Orders> {
    let orders = inputs.orders.as_ref()?;
    let binding = inputs.binding?;
    if orders.promote == Some(binding) { Some(orders) } else { None }
}

/// Returns when the work of a replica's pass that `began` with these inputs has become pointless.
async fn until_superseded(shared: &Shared, began: &Inputs) {
    let mut updates = shared.inputs.subscribe();
    drop(updates.wait_for(|current| is_superseded(began, current, shared.driver_reports_binding.get())).await);
}

/// Whether the inputs have changed in a way that a replica's pass must not outlast.
fn is_superseded(began: &Inputs, current: &Inputs, driver_reports_binding: bool) -> bool {
    // A pass begins only while none of these is set.
    if current.must_stop || current.must_demote || current.is_orphaned {
        return true;
    }
    // Such a driver has work to do for a new binding: it must prove that the copy is complete (R12).
    if driver_reports_binding && current.binding != began.binding {
        return true;
    }
    current.orders.as_ref().map(Goal::of) != began.orders.as_ref().map(Goal::of)
}

/// The part of the orders that a replica's pass works towards.
#[derive(PartialEq)]
struct Goal<'a> {
    upstream: Option<&'a Upstream>,
    rebuild: Option<Rebuild>,
    promote: Option<Binding>,
}

impl<'a> Goal<'a> {
    fn of(orders: &'a Orders) -> Self {
        Self { upstream: orders.upstream.as_ref(), rebuild: orders.rebuild, promote: orders.promote }
    }
}
