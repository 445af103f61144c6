//! Collects the core's effects, and drops messages for agents that are no longer connected.

use super::ports::Effect;
use super::waiter::Waiter;
use crate::keeper_protocol::{FromKeeper, OperationOutcome};
use crate::package::PackageName;

/// Effects in order, for one input.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    effects: Vec<Effect>,
    /// Counts connections; an answer for an earlier one is dropped.
    connection: u64,
    /// An agent is connected and has completed the handshake.
    attached: bool,
}

impl Outbox {
    pub fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Sends a frame to the agent, or drops it if none is attached.
    pub(crate) fn send_to_agent(&mut self, frame: FromKeeper) {
        if self.attached {
            self.effects.push(Effect::Tell(frame));
        }
    }

    /// Sends a message for the operator to the agent and to the keeper's log.
    pub fn note(&mut self, package: Option<&PackageName>, text: String) {
        self.effects.push(Effect::Log { text: text.clone() });
        self.send_to_agent(FromKeeper::Note { package: package.cloned(), text });
    }

    /// Answers an operation, if the requesting agent is still attached.
    pub fn answer(&mut self, waiter: Waiter, outcome: OperationOutcome) {
        if self.is_current(waiter) {
            self.send_to_agent(FromKeeper::Done { id: waiter.id, outcome });
        }
    }

    pub(crate) fn answer_all(&mut self, waiters: Vec<Waiter>, outcome: &OperationOutcome) {
        for waiter in waiters {
            self.answer(waiter, outcome.clone());
        }
    }

    /// Whether the requesting agent is still attached.
    pub fn is_current(&self, waiter: Waiter) -> bool {
        self.attached && waiter.connection == self.connection
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.attached
    }

    /// The current connection's number.
    pub fn connection(&self) -> u64 {
        self.connection
    }

    /// Records a connect or disconnect. Operations of earlier connections are no longer answered.
    pub(crate) fn next_connection(&mut self) {
        self.connection += 1;
        self.attached = false;
    }

    /// Marks the handshake as complete.
    pub fn attach(&mut self) {
        self.attached = true;
    }

    pub fn take(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }
}
