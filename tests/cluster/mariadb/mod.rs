//! `kind = "mariadb"` with the real server. Outside clients write throughout, and no acknowledged row may be lost.

mod failover;
mod fixture;
mod operations;
mod repairs;
mod soak;
mod takeover;
mod writer;
