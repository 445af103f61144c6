//! Consensus and the log store. `bed` is the in-process cluster that the tests share.

mod bed;
mod chaos;
mod cluster;
mod flat;
mod power;
