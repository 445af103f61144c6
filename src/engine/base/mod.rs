//! Identifiers, time, backoff and encoding. It uses no other folder.
//!
//! - [`ids`] and [`time`]: identifiers, and a type for each clock. [`profile`]: the timing profiles.
//! - `backoff`: exponential backoff. [`lane`]: limits concurrent starts.
//! - [`codec`] and [`frame`]: encoding, decoding and framing for disk and network.

pub(crate) mod backoff;
pub mod codec;
pub mod frame;
pub mod ids;
pub(crate) mod lane;
pub mod profile;
pub mod time;
