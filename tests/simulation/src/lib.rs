//! A deterministic simulation of a whole pkgctl cluster, in virtual time on one thread.
//!
//! It runs the production engine, lease state machines, planner, supervisors, keeper core, agent, log store and
//! openraft. Time, randomness, the network, disks, kernels, processes, resources and operators are simulated.
//!
//! - [`rt`], [`process`]: the async runtime, and processes that can be frozen and killed.
//! - [`machine`], [`clock`], [`disk`], [`table`], [`net`], [`kernel`], [`history`]: a machine and its components.
//! - [`keeper`], [`guard`], [`link`], [`wire`], [`agent`]: drivers for the production code.
//! - [`world`], [`acts`], [`trace`]: shared state, resource activity and the event trace.
//! - [`setup`], [`storm`], [`clients`], [`keys`], [`members`]: cluster creation, random faults and workloads.
//! - [`check`]: the invariants.
//! - [`routine`]: planned operations without faults.
//! - [`overlap`]: operations that overlap each other and faults, with hooks, which need the [`inspector`].
//! - [`replicated`]: a replicated database under faults.
//! - [`tolerance`]: node failures during membership changes.
//! - [`links`]: changes of the redundant networks.
//! - [`downtime`]: bounds on the downtime of single events.
//! - [`bad_release`]: starts that fail slowly on some nodes.
//! - [`requirements`]: a standby that lacks a package's program.
//! - [`lasting`]: one lasting failure at the end of every mode, with a client and sometimes a [`crowd`] of other packages.
//! - [`planned`]: an hour of planned work, which must raise nothing.
//! - [`pair`]: two-node mode under faults.
//! - [`plant`]: deliberate bugs that the checks must detect.
//! - [`run`]: the run of one seed.

pub mod acts;
pub mod agent;
pub mod bad_release;
pub mod check;
pub mod clients;
#[path = "../../lease_model/sim/clock.rs"]
pub mod clock;
pub mod crowd;
pub mod disk;
pub mod downtime;
pub mod guard;
pub mod history;
pub mod inspector;
pub mod keeper;
pub mod kernel;
pub mod keys;
pub mod lasting;
pub mod ledger_log;
pub mod link;
pub mod links;
pub mod machine;
pub mod members;
pub mod net;
pub mod overlap;
pub mod pair;
pub mod planned;
pub mod plant;
pub mod process;
pub mod replicated;
pub mod requirements;
pub mod routine;
pub mod rt;
pub mod run;
pub mod setup;
pub mod storm;
pub mod table;
pub mod tolerance;
#[path = "../../lease_model/sim/trace.rs"]
pub mod trace;
pub mod wire;
pub mod world;

/// A millisecond in nanoseconds.
pub const MS: u64 = 1_000_000;
