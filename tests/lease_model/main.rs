//! Exhaustive model checks of leases, replication and takeovers, and seeded runs of the lease simulator in `sim`.

mod exhaustive;
mod keep_running;
mod replication;
mod seeded;
mod sim;
mod takeover;
