//! The controller's loop and socket, modelled on `pkgctl::replica::{controller, server}`. It polls instead of using
//! wake-ups.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::select;
use pkgctl::engine::replication::{Binding, Observation, Orders, Positions, Role};
use pkgctl::resource::replica::Request;

use super::server::Server;
use crate::kernel::leash::Leash;
use crate::machine::Machine;
use crate::process::Process;
use crate::world::{World, now, sleep};

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const EXCHANGE_WAIT_NS: u64 = 200 * crate::MS;
pub(super) const POLL: Duration = Duration::from_millis(5);

/// The main process of a copy's leash.
pub struct Controller {
    pub process: Arc<Process>,
    pub leash: Arc<Leash>,
    pub(super) world: Arc<World>,
    pub(super) machine: Arc<Machine>,
    pid: i32,
    shared: Mutex<Shared>,
}

/// State shared between the loop and the socket.
#[derive(Default)]
pub(super) struct Shared {
    orders: Option<Orders>,
    pub seen: Observation,
    pub anchor: Option<Anchor>,
    pub server: Option<Arc<Server>>,
}

/// An anchor that has connected.
pub(super) struct Anchor {
    pub binding: Binding,
    pub leash: Arc<Leash>,
    /// The agent has armed the pipe, so the anchor's death kills the copy.
    pub is_tied: bool,
}

/// The agent's side of an exchange, modelled on `pkgctl::host::replica::exchange`.
///
/// # Errors
/// The controller is gone or frozen.
pub async fn exchange(machine: &Machine, pid: i32, request: Request) -> Result<Observation, String> {
    let controller = machine.kernel().controller.clone().filter(|it| it.pid == pid).ok_or("connection refused")?;
    let Request::Exchange { orders, known } = request else { return Err("only an anchor sends that".to_owned()) };
    let answer = controller.process.ask(ANSWER_WITHIN, controller.clone().answer(orders, known)).await;
    let (seen, pipe) = answer.ok_or("no answer")?;
    if let Some(anchor) = controller.lock().anchor.as_mut().filter(|anchor| Some(anchor.binding) == pipe) {
        anchor.is_tied = true;
    }
    Ok(seen)
}

impl Controller {
    pub(super) fn start(world: &Arc<World>, machine: &Arc<Machine>, leash: &Arc<Leash>, pid: i32) -> Arc<Self> {
        let process = Process::new(machine.ppm(), world.fork_random());
        let (world, machine, leash) = (world.clone(), machine.clone(), leash.clone());
        let controller = Arc::new(Self { process, leash, world, machine, pid, shared: Mutex::default() });
        controller.lock().seen.positions = Some(Positions::default());
        controller.machine.kernel().controller = Some(controller.clone());
        let this = controller.clone();
        drop(controller.process.spawn(async move { this.leash.exit(i32::from(this.control().await.is_none())) }));
        controller
    }

    /// Called when the controller's leash ends. Kills the server and closes the anchor's connection.
    pub(super) fn end(&self) {
        self.log("has exited");
        self.process.kill();
        self.shut_down();
        self.lock().anchor.take().inspect(|anchor| anchor.leash.exit(1));
        self.machine.kernel().controller.take_if(|it| Arc::ptr_eq(&it.leash, &self.leash));
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn observe(&self, change: impl FnOnce(&mut Observation)) {
        change(&mut self.lock().seen);
    }

    pub(super) fn log(&self, what: &str) {
        self.world.log(format_args!("{} copy {what}", self.machine.name));
    }

    /// Returns the observation, and the binding whose pipe the agent is to arm.
    async fn answer(
        self: Arc<Self>,
        orders: Option<Box<Orders>>,
        known: Option<Box<Observation>>,
    ) -> (Observation, Option<Binding>) {
        let (is_monitor, until) = (orders.is_some(), now() + EXCHANGE_WAIT_NS);
        {
            let mut shared = self.lock();
            // R8.
            if let Some(orders) =
                orders.filter(|new| shared.orders.as_ref().is_none_or(|old| old.revision <= new.revision))
            {
                shared.orders = Some(*orders);
            }
            shared.seen.binding = shared.anchor.as_ref().filter(|it| it.is_tied).map(|it| it.binding);
        }
        loop {
            {
                let shared = self.lock();
                let pipe = shared.anchor.as_ref().filter(|it| is_monitor && !it.is_tied).map(|it| it.binding);
                if pipe.is_some() || now() >= until || known.as_ref().is_none_or(|known| shared.seen.is_news(known)) {
                    return (shared.seen.clone(), pipe);
                }
            }
            sleep(self.world.pause(100, 20_000)).await;
        }
    }

    fn must_demote(&self) -> bool {
        self.leash.is_asked() || self.lock().anchor.as_ref().is_some_and(|anchor| anchor.leash.is_asked())
    }

    /// Returns none if the state of the server is in doubt.
    async fn control(&self) -> Option<()> {
        // The orders of the claim under which the server is the primary.
        let mut leading: Option<Orders> = None;
        loop {
            sleep(self.world.pause(1_000, 60_000)).await;
            if self.must_demote() {
                if leading.take().is_some() {
                    self.observe(|seen| (seen.role, seen.barrier) = (Role::Changing, None));
                    self.demote().await?;
                }
                self.observe(|seen| seen.binding = None);
                self.lock().anchor.take().inspect(|anchor| anchor.leash.exit(0));
                if self.leash.is_asked() {
                    return Some(());
                }
            }
            let Some(orders) = self.lock().orders.clone() else { continue };
            if orders.promote.is_some() && orders.promote == self.lock().seen.binding {
                if leading.is_none() {
                    self.observe(|seen| (seen.role, seen.following) = (Role::Changing, None));
                    self.promote(&orders).await?;
                    self.observe(|seen| (seen.role, seen.activity) = (Role::Primary, None));
                }
                leading = Some(orders.clone());
            }
            match &leading {
                Some(orders) => _ = self.lead(orders).await,
                None => _ = select(pin!(self.replicate(&orders)), pin!(self.superseded(&orders))).await,
            }
        }
    }

    /// Returns when the work of a replica's pass has become pointless.
    async fn superseded(&self, began: &Orders) {
        let goal = |orders: &Orders| (orders.upstream.clone(), orders.rebuild, orders.promote);
        while !self.must_demote() && self.lock().orders.as_ref().map(goal) == Some(goal(began)) {
            sleep(POLL).await;
        }
    }
}
