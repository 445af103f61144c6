//! The lease protocol of docs/internals/leases.md, as three state machines without I/O.
//!
//! The keeper, the simulator and the model run this code. Comments use that page's rule numbers and terms. In
//! identifiers, a *life* is one keeper process, identified by its nonce; it continues across in-place upgrades.
//!
//! - `holder`: renews a lease. `promiser`: the voter. `collector`: gathers agreements to an expiry.
//! - `message`: the datagrams between keepers.
//! - `knowledge`: the prefix of the log that a keeper knows (rule 7).
//! - `reach`: the preconditions for adding a lease set (rule 14). `sets`: the wait before retiring one (rule 17).
//! - `coverage`, `extension`: leases that outlast the loss of quorum during maintenance (rules 24 to 27).
//! - `majority`: quorum checks. `rules`: lets tests disable one rule.

pub mod collector;
pub mod coverage;
pub mod extension;
pub mod holder;
pub mod knowledge;
pub mod majority;
pub mod message;
pub mod promiser;
pub mod reach;
pub mod rules;
pub mod sets;

pub use collector::Collector;
pub use holder::{Ending, Holder};
pub use knowledge::{Fact, Knowledge, Learn};
pub use majority::majority;
pub use message::{Message, Refusal};
pub use promiser::{Notice, Promiser};
pub(crate) use reach::may_add;
pub use reach::{Missing, Reach};
pub use rules::{Rule, Rules};
pub use sets::Retirement;
