//! A simulated program under its leash. It runs until it exits, is killed or reaches its deadline.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{Either, select};
use pkgctl::engine::HolderTime;
use pkgctl::keeper::core::{Input, ProgramEvent};
use pkgctl::keeper_protocol::{Exit, Place};

use crate::acts::{Activity, ActivityId};
use crate::keeper::Inbox;
use crate::machine::Machine;
use crate::plant::Plant;
use crate::replicated::program::Program;
use crate::world::{World, now, sleep, sleep_until};

/// The maximum delay of a kill, just below the margin of rule 22.
const LATENESS_MAX_US: u64 = 39_900;
/// The delay of [`Plant::DelayedStart`].
const PLANTED_DELAY: Duration = Duration::from_millis(150);
/// Main processes are numbered from here.
const FIRST_PID: u64 = 2;
/// A time after the end of any run that overflows no clock.
pub const FOR_EVER: u64 = u64::MAX / 4;

/// A handle for controlling one program.
pub struct Leash {
    orders: Mutex<Orders>,
    wake: (async_channel::Sender<()>, async_channel::Receiver<()>),
}

struct Orders {
    deadline: HolderTime,
    asked: bool,
    killed: bool,
    /// The status with which its [`Program`] has exited.
    exit: Option<i32>,
    act: Option<ActivityId>,
    /// The program is running.
    up: bool,
    hang: Option<Hang>,
}

/// How a program that answers no more requests reacts to its stop signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hang {
    ObeysSignal,
    IgnoresSignal,
}

impl Leash {
    /// Creates a leash that is already armed.
    pub fn new(deadline: HolderTime) -> Arc<Self> {
        let orders = Orders { deadline, asked: false, killed: false, exit: None, act: None, up: false, hang: None };
        Arc::new(Self { orders: Mutex::new(orders), wake: async_channel::bounded(1) })
    }

    fn orders(&self) -> MutexGuard<'_, Orders> {
        self.orders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify(&self) {
        // If the channel is full, a wake-up is already pending.
        let _ = self.wake.0.try_send(());
    }

    /// Moves its deadline.
    pub fn arm(&self, deadline: HolderTime) {
        self.orders().deadline = deadline;
        self.notify();
    }

    /// Sends the stop signal.
    pub fn ask(&self) {
        self.orders().asked = true;
        self.notify();
    }

    /// Whether the stop signal has been sent.
    pub fn is_asked(&self) -> bool {
        self.orders().asked
    }

    /// The program exits with that status.
    pub fn exit(&self, status: i32) {
        self.orders().exit.get_or_insert(status);
        self.notify();
    }

    pub fn is_up(&self) -> bool {
        self.orders().up
    }

    pub fn set_hang(&self, hang: Hang) {
        self.orders().hang = Some(hang);
    }

    pub fn hang(&self) -> Option<Hang> {
        self.orders().hang
    }

    pub fn kill(&self) {
        self.orders().killed = true;
        self.notify();
    }
}

/// The randomly chosen behaviour of a program.
struct Behaviour {
    starts_after: Duration,
    fails: bool,
    hangs: bool,
    ends_after: Option<Duration>,
    obeys_after: Option<Duration>,
    dies_after: Duration,
}

fn behaviour(world: &World) -> Behaviour {
    let fault_rates = world.fault_rates();
    let mut chance = world.chance();
    let late = chance.chance(fault_rates.late);
    let starts_us = if late { chance.between(200_000, 4_000_000) } else { chance.between(500, 8_000) };
    let stubborn = chance.chance(fault_rates.hangs);
    let planted_delay = if world.has(Plant::DelayedStart) { PLANTED_DELAY } else { Duration::ZERO };
    Behaviour {
        starts_after: Duration::from_micros(starts_us) + planted_delay,
        fails: chance.chance(fault_rates.fails),
        hangs: chance.chance(fault_rates.hangs),
        ends_after: chance.chance(fault_rates.ends).then(|| Duration::from_millis(chance.between(5, 8_000))),
        obeys_after: (!stubborn).then(|| Duration::from_micros(chance.between(300, 60_000))),
        dies_after: Duration::from_micros(if stubborn {
            chance.between(1_000, 6_000_000)
        } else {
            chance.between(200, 900)
        }),
    }
}

/// The cause of a program's termination.
enum End {
    Deadline,
    Killed,
    Itself(Exit),
}

/// Runs a program until all its processes are gone. The task is independent of the keeper's process. `command` is None
/// if the program cannot be executed.
pub async fn run(
    world: Arc<World>,
    machine: Arc<Machine>,
    place: Place,
    leash: Arc<Leash>,
    command: Option<Vec<String>>,
    to: async_channel::Sender<Inbox>,
) {
    let mut behaviour = behaviour(&world);
    let bad_release = machine.kernel().bad_release;
    match bad_release {
        Some(super::BadRelease::Hangs) => behaviour.hangs = true,
        Some(super::BadRelease::Crashes) => behaviour.ends_after = Some(Duration::from_millis(1500)),
        None => {}
    }
    let tell = |event| {
        let input = Input::Program { place: place.clone(), event };
        // The keeper may have exited.
        let _ = to.try_send(Inbox::Input(input));
    };
    let late = world.lateness(LATENESS_MAX_US);
    let begins = now() + behaviour.starts_after.as_nanos() as u64;
    let end = match wait(&world, &machine, &leash, late, (!behaviour.hangs).then_some(begins), None).await {
        Some(end) => end,
        None if command.is_none() || behaviour.fails => {
            tell(ProgramEvent::Failed { why: "it could not be executed".to_owned() });
            wait(&world, &machine, &leash, late, None, None).await.unwrap_or(End::Killed)
        }
        None => {
            let act = begin(&world, &machine, &place, &leash, late);
            let pid = (FIRST_PID + world.acts.count()) as i32;
            let program = command.and_then(|command| Program::start(&world, &machine, &leash, &command, pid));
            tell(ProgramEvent::Started { pid });
            let ends = behaviour.ends_after.map(|after| now() + after.as_nanos() as u64);
            let obeys_after = behaviour.obeys_after.filter(|_| program.is_none());
            let end = wait(&world, &machine, &leash, late, ends, obeys_after).await;
            program.into_iter().for_each(Program::end);
            act.map(|act| world.acts.end(act, now()));
            leash.orders().up = false;
            end.unwrap_or(End::Itself(Exit::Code(1)))
        }
    };
    if let End::Itself(exit) = end {
        tell(ProgramEvent::Exited { exit, left_others: false });
    }
    sleep(behaviour.dies_after).await;
    let mine = |there: &Arc<Leash>| Arc::ptr_eq(there, &leash);
    machine.kernel().leashes.retain(|_, there| !mine(there));
    if place.is_leased() {
        machine.kernel().last_reaped_at = now();
    }
    tell(ProgramEvent::Gone { by_deadline: matches!(end, End::Deadline) });
}

/// Marks the program as running and records its activity. Every-node resources are not exclusive, so they are not
/// recorded.
fn begin(world: &World, machine: &Machine, place: &Place, leash: &Leash, late: u64) -> Option<ActivityId> {
    leash.orders().up = true;
    if !place.is_leased() {
        return None;
    }
    let deadline = leash.orders().deadline;
    let until = ends_by(world, machine, deadline, late);
    let act = world.acts.begin(Activity {
        package: place.package.clone(),
        resource: place.resource.to_string(),
        machine: machine.index,
        token: place.token,
        from: now(),
        until,
    });
    world.log(format_args!("n{} {}/{} acts under {}", machine.index + 1, place.package, place.resource, place.token));
    leash.orders().act = Some(act);
    Some(act)
}

/// The true time by which a leash with this deadline has killed its program.
fn ends_by(world: &World, machine: &Machine, deadline: HolderTime, late: u64) -> u64 {
    if world.has(Plant::NoDeadline) { FOR_EVER } else { machine.clock.holder_instant(deadline) + late }
}

/// Waits until the program terminates. Returns None if the time `at` is reached first.
async fn wait(
    world: &World,
    machine: &Machine,
    leash: &Leash,
    late: u64,
    mut at: Option<u64>,
    obeys_after: Option<Duration>,
) -> Option<End> {
    let mut obeys_at = None;
    loop {
        let (deadline, asked, killed, exit, act) = {
            let orders = leash.orders();
            (orders.deadline, orders.asked, orders.killed, orders.exit, orders.act)
        };
        let dies_at = ends_by(world, machine, deadline, late);
        if let Some(act) = act {
            world.acts.prolong(act, now(), dies_at);
        }
        if asked && obeys_at.is_none() && leash.hang() != Some(Hang::IgnoresSignal) {
            obeys_at = obeys_after.map(|after| now() + after.as_nanos() as u64);
        }
        if killed {
            return Some(End::Killed);
        }
        if dies_at <= now() {
            return Some(End::Deadline);
        }
        if let Some(status) = exit {
            return Some(End::Itself(Exit::Code(status)));
        }
        if obeys_at.is_some_and(|at| at <= now()) {
            return Some(End::Itself(Exit::Code(0)));
        }
        if at.is_some_and(|at| at <= now()) {
            if !leash.is_up() || world.fault_rates().ends > 0 || machine.kernel().bad_release.is_some() {
                return None;
            }
            // Random exits have been disabled since the start, so the program keeps running.
            at = None;
        }
        let next = [Some(dies_at), obeys_at, at].into_iter().flatten().min().unwrap_or(FOR_EVER);
        let (time, wake) = (std::pin::pin!(sleep_until(next)), std::pin::pin!(leash.wake.1.recv()));
        match select(time, wake).await {
            Either::Left(((), _)) | Either::Right((Ok(()), _)) => {}
            Either::Right((Err(_), _)) => return Some(End::Killed),
        }
    }
}
