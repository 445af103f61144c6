//! The controller and anchor programs of a replicated resource. The anchor's death kills the copy.

use std::sync::Arc;

use pkgctl::engine::Token;
use pkgctl::engine::replication::Binding;

use super::controller::{Anchor, Controller, POLL};
use crate::kernel::leash::Leash;
use crate::machine::Machine;
use crate::plant::Plant;
use crate::world::{World, now, sleep, spawn};

/// A program that decides for itself when to exit.
pub enum Program {
    /// `pkgctl replica-controller`.
    Controller(Arc<Controller>),
    /// `pkgctl replica-anchor`.
    Anchor(Arc<Machine>, Arc<Leash>),
}

impl Program {
    /// Starts a command. None if it is neither a controller nor an anchor.
    pub fn start(
        world: &Arc<World>,
        machine: &Arc<Machine>,
        leash: &Arc<Leash>,
        command: &[String],
        pid: i32,
    ) -> Option<Self> {
        match command.get(1)?.as_str() {
            "replica-controller" => Some(Self::Controller(Controller::start(world, machine, leash, pid))),
            "replica-anchor" => {
                spawn(bind(machine.clone(), leash.clone(), Token(command.get(3)?.parse().ok()?)));
                Some(Self::Anchor(machine.clone(), leash.clone()))
            }
            _ => None,
        }
    }

    /// Called when the program's leash ends.
    pub fn end(self) {
        match self {
            Self::Controller(controller) => controller.end(),
            Self::Anchor(machine, leash) => {
                let Some(controller) = machine.kernel().controller.clone() else { return };
                let anchor = controller.lock().anchor.take_if(|anchor| Arc::ptr_eq(&anchor.leash, &leash));
                if anchor.is_some_and(|anchor| anchor.is_tied) && !controller.world.has(Plant::Untied) {
                    controller.leash.kill();
                }
            }
        }
    }
}

/// Connects the anchor to the controller, which decides when the anchor exits.
async fn bind(machine: Arc<Machine>, leash: Arc<Leash>, token: Token) {
    while leash.is_up() && !leash.is_asked() {
        let controller = machine.kernel().controller.clone();
        if let Some(controller) = controller {
            match &mut controller.lock().anchor {
                Some(_) => leash.exit(1),
                free => *free = Some(Anchor { binding: Binding { token, id: now() }, leash, is_tied: false }),
            }
            return;
        }
        sleep(POLL).await;
    }
    leash.exit(0);
}
