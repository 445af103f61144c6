//! Consensus and the log store. `testbed` is the in-process cluster that the tests share.

mod chaos;
mod cluster;
mod flat;
mod power;
mod runtime;
mod testbed;
