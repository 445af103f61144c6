//! The machines' power switches, as seen through a fence agent, and the probe that precedes a takeover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures::channel::oneshot;
use openraft::AsyncRuntime;
use pkgctl::engine::membership::fence::call::{CODE_OFF, CommandOutcome};

use super::MEMBERS;
use crate::machine::Machine;
use crate::rt::HostRt;
use crate::world::{World, sleep, spawn};

/// The production timeout of a ping.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of the fence devices. They have their own network, which only `set_unreachable` affects.
pub struct Devices {
    is_unreliable: AtomicBool,
    is_unreachable: AtomicBool,
    /// The time that each call of a member's device takes, or 0 if it is fast.
    call_ms: [AtomicU64; MEMBERS],
    in_flight: AtomicUsize,
    probe_timeouts: (async_channel::Sender<()>, async_channel::Receiver<()>),
}

impl Default for Devices {
    fn default() -> Self {
        Self {
            is_unreliable: false.into(),
            is_unreachable: false.into(),
            call_ms: Default::default(),
            in_flight: 0.into(),
            probe_timeouts: async_channel::bounded(1),
        }
    }
}

impl Devices {
    /// An unreliable device is sometimes slow, late or failing, but never reports a false status.
    pub(super) fn set_unreliable(&self, is_unreliable: bool) {
        self.is_unreliable.store(is_unreliable, Ordering::Relaxed);
    }

    /// Fence agents keep trying to connect to an unreachable device.
    pub(super) fn set_unreachable(&self, is_unreachable: bool) {
        self.is_unreachable.store(is_unreachable, Ordering::Relaxed);
    }

    /// A slow device acts only at the end of a call.
    pub(super) fn set_call_times(&self, call_ms: [u64; MEMBERS]) {
        self.call_ms.iter().zip(call_ms).for_each(|(device, ms)| device.store(ms, Ordering::Relaxed));
    }

    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0
    }

    /// Waits until a probe times out, which is the last step before a takeover stops Raft.
    pub(super) async fn next_probe_timeout(&self) {
        let _earlier = self.probe_timeouts.1.try_recv();
        let _never_closed = self.probe_timeouts.1.recv().await;
    }
}

/// Pings a machine.
pub async fn probe(world: &World, from: &Machine, to: &Machine) -> bool {
    if to.has_power() && world.net.stream(from.index, to.index).is_some() {
        return true;
    }
    HostRt::sleep(PROBE_TIMEOUT).await;
    let _ = world.devices.probe_timeouts.0.try_send(());
    false
}

/// Runs a fence agent. The device executes the command even if the caller has timed out or died.
pub async fn run_agent(world: &Arc<World>, input: &str, within: Duration) -> CommandOutcome {
    let option = |key: &str| input.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
    let target = world.machines().iter().find(|machine| machine.name.as_str() == option("nodename="));
    let Some(target) = target.cloned() else { return CommandOutcome::Absent };
    let action = option("action=").to_owned();
    let connected = async {
        while world.devices.is_unreachable.load(Ordering::Relaxed) {
            HostRt::sleep(Duration::from_millis(200)).await;
        }
    };
    if HostRt::timeout(within, connected).await.is_err() {
        return CommandOutcome::Failed { why: "cannot connect".to_owned() };
    }
    let mut request_delay = world.pause(20_000, 600_000);
    let mut response_delay = world.pause(1_000, 100_000);
    if let Some(ms @ 1..) = world.devices.call_ms.get(target.index).map(|ms| ms.load(Ordering::Relaxed)) {
        request_delay = Duration::from_millis(ms).saturating_sub(response_delay);
    }
    if world.devices.is_unreliable.load(Ordering::Relaxed) {
        match world.draw(0, 7) {
            0 => return CommandOutcome::Ran { code: 1, output: "connection refused".to_owned() },
            1 => request_delay += within + world.pause(0, 8_000_000),
            2 => request_delay += world.pause(0, 6_000_000),
            3 | 4 => response_delay += world.pause(0, 6_000_000),
            _ => {}
        }
    }
    let (reply, response) = oneshot::channel();
    let world = world.clone();
    world.devices.in_flight.fetch_add(1, Ordering::Relaxed);
    spawn(async move {
        sleep(request_delay).await;
        let code = execute(&world, &target, &action);
        sleep(response_delay).await;
        world.devices.in_flight.fetch_sub(1, Ordering::Relaxed);
        let _ = reply.send(code);
    });
    match HostRt::timeout(within, response).await {
        Ok(Ok(code)) => CommandOutcome::Ran { code, output: String::new() },
        Ok(Err(_)) | Err(_) => CommandOutcome::Failed { why: "timed out".to_owned() },
    }
}

/// Returns the fence agent's exit code.
fn execute(world: &Arc<World>, target: &Arc<Machine>, action: &str) -> i32 {
    world.log(format_args!("fence device of {}: {action}", target.name));
    if matches!(action, "off" | "reboot") {
        target.power_off(world);
    }
    if matches!(action, "on" | "reboot") {
        target.power_on(world);
    }
    if action == "status" && !target.has_power() { CODE_OFF } else { 0 }
}
