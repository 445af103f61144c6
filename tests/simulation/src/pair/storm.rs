//! Overlapping faults in two-node mode. They last longer than those of [`crate::storm`], so that they cause takeovers.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::engine::Command;
use pkgctl::engine::membership::two_node::FencingChoices;
use pkgctl::package::Millis;

use super::{MEMBERS, operator};
use crate::clients::{self, Pace};
use crate::storm::fault::{self, Fault};
use crate::world::{FaultRates, World, now, sleep};
use crate::{MS, members};

/// Injects faults while operators move packages and confirm power losses.
pub async fn play(world: &Arc<World>, packages: usize) {
    let until = now() + world.draw(20_000, 40_000) * MS;
    world.set_fault_rates(FaultRates::LOW);
    let pace = Pace { pause_ms: (1_000, 6_000), package_commands: 1000 };
    futures::join!(
        inject_general(world, until),
        inject_specific(world, until),
        confirm_power_losses(world, until),
        boot_machines(world, until),
        clients::work(world.clone(), Arc::default(), packages, pace, until),
    );
}

async fn inject(world: &Arc<World>, fault: Fault, until: u64) {
    let longest_us = if world.draw(0, 1) == 0 { 2_000_000 } else { 15_000_000 };
    let lasts = world.pause(0, longest_us).min(Duration::from_nanos(until.saturating_sub(now())));
    world.log(format_args!("fault: {fault:?} for {lasts:?}"));
    fault.inject(world, lasts, until).await;
}

async fn inject_general(world: &Arc<World>, until: u64) {
    while now() < until {
        sleep(world.pause(0, 4_000_000)).await;
        let fault = fault::drawn(world, MEMBERS);
        // A replacement can wipe the only current copy of the database.
        if !matches!(fault, Fault::Replace(_)) {
            inject(world, fault, until).await;
        }
    }
}

/// Starts the mode's own transitions, for the general faults to interrupt.
async fn inject_specific(world: &Arc<World>, until: u64) {
    while now() < until {
        sleep(world.pause(0, 6_000_000)).await;
        let at = world.chance().index(MEMBERS);
        match world.draw(0, 4) {
            0 | 1 => drop(operator::shut_down(world, &world.machines()[at]).await),
            2 => inject(world, Fault::Power(vec![at]), until).await,
            3 => inject(world, Fault::Cut(at, fault::Direction::Both), until).await,
            _ => {
                for on in [false, true] {
                    let command = Command::SetTwoNode {
                        on,
                        fence_delay: Some(Millis(world.draw(0, 3_000))),
                        choices: FencingChoices::default(),
                    };
                    let reply = members::submit(world, command, "operator").await;
                    world.log(format_args!("operator sets two-node mode to {on}: {reply:?}"));
                    sleep(world.pause(0, 2_000_000)).await;
                }
            }
        }
    }
}

/// Each confirmation is true when it arrives, but the peer may boot immediately afterwards (P6).
async fn confirm_power_losses(world: &World, until: u64) {
    while now() < until {
        sleep(world.pause(100_000, 2_000_000)).await;
        let at = world.chance().index(MEMBERS);
        let peer = world.machines()[1 - at].clone();
        operator::confirm(world, &world.machines()[at], move || !peer.has_power()).await;
    }
}

/// Powers the members on at random times.
pub async fn boot_machines(world: &Arc<World>, until: u64) {
    while now() < until {
        sleep(world.pause(100_000, 5_000_000)).await;
        let at = world.chance().index(MEMBERS);
        world.machines()[at].power_on(world);
    }
}
