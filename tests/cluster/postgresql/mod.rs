//! `kind = "postgresql"` with the real server. An outside client writes throughout, and no acknowledged row may be lost.

mod adoption;
mod archiving;
mod backup;
mod credentials;
mod damage;
mod disks;
pub mod failover;
mod handover;
mod harmless_work;
mod manual_work;
mod migration;
mod overwrites;
mod package_check;
mod readers;
mod readiness;
mod rebuilds;
mod relocation;
mod replay;
mod restores;
mod seeds;
mod settings;
mod since_17;
mod soak;
mod standbys;
mod starts;
mod two_nodes;
