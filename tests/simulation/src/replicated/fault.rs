//! Faults and operations for the replicated mode. Adding them to `storm` would change the other modes' runs.

use std::sync::Arc;

use pkgctl::engine::Command;

use super::server;
use crate::machine::Machine;
use crate::members;
use crate::process::Process;
use crate::world::{World, now, sleep};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The node stays drained until the storm has ended.
    Drain,
    KillCopy,
    FreezeController,
    FreezeServer,
    Wipe,
}

/// Injects faults sequentially until the given time, with at most one wipe.
pub async fn inject(world: &World, members: usize, until: u64) {
    let mut faults = vec![Fault::Drain, Fault::KillCopy, Fault::FreezeController, Fault::FreezeServer, Fault::Wipe];
    loop {
        sleep(world.pause(500_000, 8_000_000)).await;
        if now() >= until {
            return;
        }
        let fault = faults[world.chance().index(faults.len())];
        let machine = &world.machines()[world.chance().index(members)];
        world.log(format_args!("fault: {fault:?} on {}", machine.name));
        let controller = machine.kernel().controller.clone();
        match fault {
            Fault::Drain => {
                let drain = Command::DrainNode { node: machine.name.clone(), until: None };
                members::submit(world, drain, "operator").await;
            }
            Fault::KillCopy => kill_copy(machine).await,
            Fault::FreezeController => freeze(world, controller.map(|it| it.process.clone())).await,
            Fault::FreezeServer => freeze(world, server::of(machine).map(|it| it.process.clone())).await,
            Fault::Wipe => {
                kill_copy(machine).await;
                machine.wipe_data();
                faults.retain(|other| *other != fault);
            }
        }
    }
}

async fn kill_copy(machine: &Machine) {
    while machine.kernel().controller.as_ref().inspect(|controller| controller.leash.kill()).is_some() {
        sleep(std::time::Duration::from_micros(1)).await;
    }
}

async fn freeze(world: &World, process: Option<Arc<Process>>) {
    let Some(process) = process else { return };
    process.stop();
    sleep(world.pause(10_000, 5_000_000)).await;
    process.resume();
}
