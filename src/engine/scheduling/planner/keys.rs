//! Advances the rotation of the datagram key, once the keepers have confirmed each step (`engine::access::keys`).

use itertools::Itertools;

use super::{ChangeStep, Decision, Plan, Step, Waits};
use crate::engine::access::keys::KeyStep;
use crate::engine::{Command, State};

/// Plans the next step of a rotation, or notes which keepers it waits for.
pub(super) fn rotate(state: &State, plan: &mut Plan) {
    let (wait, step, why) = match state.key_step() {
        None => return,
        Some(KeyStep::Add { id, why }) => {
            plan.decisions.push(Decision { step: Step::AddKey { id }, why });
            return;
        }
        Some(KeyStep::Use { id }) => (ChangeStep::UseKey, Command::UseKey { id }, "all running keepers accept it"),
        Some(KeyStep::Drop { keep }) => {
            (ChangeStep::DropKeys, Command::DropKeys { keep }, "no running keeper uses an older key")
        }
    };
    let waited = state.keys_wait_for();
    if waited.is_empty() {
        plan.propose(step, why.to_owned());
        return;
    }
    let why = format!(
        "datagram key rotation is waiting for the keepers of {} to confirm the key; check that the agent and keeper \
         are running there, both at this version",
        waited.iter().map(|node| state.name_of(*node)).join(", ")
    );
    plan.waits.get_or_insert(Waits { step: wait, why });
}
