//! The fork server: a small process that forks the leashes of a keeper and holds the one deadline that they share.
//!
//! ```text
//! keeper ── fork server ── leash ── init ── programs
//! ```
//!
//! All leashes depend on the same lease, so one kernel timer suffices: it kills this process, and PDEATHSIG kills every
//! leash. Moving the deadline therefore takes constant time. The keeper, which must renew the lease, never forks a
//! leash or waits for its exec; it sends a request and later receives an event.
//!
//! - `process`: the process itself. [`tether`]: the keeper's end of it.

mod process;
pub(crate) mod tether;

pub use process::run;
pub(crate) use tether::{ForkServer, ForkServerEvent, Forked};
