//! The lease protocol: an exhaustive model check, and seeded runs of the simulator in `sim`.

mod exhaustive;
mod keep_running;
mod replication;
mod seeded;
mod sim;
