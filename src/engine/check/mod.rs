//! Checks for the invariants of docs/reference/guarantees.md, independent of the code that maintains them.
//!
//! The checks are read-only. Tests and simulations call them after every step. They use the types of `model`, but no rule of another folder.
//!
//! `one_actor` checks I1, `tokens_rise` I2, `equal_states` I6, and `consistent` the structure of a single state.

mod consistent;
mod equal_states;
mod one_actor;
mod tokens_rise;

pub use consistent::consistent;
pub use equal_states::equal_states;
pub use one_actor::{ActivityPeriod, one_actor};
pub use tokens_rise::tokens_rise;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{invariant} does not hold: {what}")]
pub struct Violation {
    /// The invariant's name, such as `I1`.
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
}

fn violated(invariant: &'static str, what: String) -> Result<(), Violation> {
    Err(Violation { invariant, what })
}
