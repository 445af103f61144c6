//! Consensus and the log store. `testbed` is the in-process cluster that the tests share.

mod chaos;
mod cluster;
mod flat;
mod power;
#[cfg(feature = "store-redb")]
mod released_redb;
mod replay;
mod runtime;
mod testbed;
