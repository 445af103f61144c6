//! The inputs and effects of the keeper's core.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::engine::lease::{Message, Rules};
use crate::engine::{HolderTime, NodeId, Nonce, VoterTime};
use crate::keeper::storage::Task;
use crate::keeper_protocol::{Configuration, Exit, FromKeeper, Place, ProgramSpec, ToKeeper};
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};

/// A reading of the node's clocks, taken immediately before an input is handled. `holder` thus precedes any send and is
/// a valid t0, and `voter` follows the receipt of a datagram (rule 3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The clock for this node's own lease.
    pub holder: HolderTime,
    /// The clock for promises and for waiting on other nodes.
    pub voter: VoterTime,
}

/// Settings that are fixed for the life of a keeper process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Identifies this keeper process (rule 4).
    pub nonce: Nonce,
    /// How long the agent may be unresponsive before renewals stop.
    pub agent_grace: Duration,
    /// How long before T the leashes kill (rule 22). Larger without SCHED_FIFO.
    pub leash_margin: Duration,
    /// `fifo` or `best-effort`.
    pub scheduling: String,
    /// This program's version.
    pub program: String,
    pub enforcement: Enforcement,
    /// The lease rules in force: all of them; simulations drop one.
    pub rules: Rules,
}

/// Whether resources are terminated when the lease expires.
///
/// Fixed at startup. `pkgctl keeper` always enforces the lease: no option, configuration key or message disables this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enforcement {
    /// The kernel stops resources before the lease expires. Always used outside the lab.
    Kernel,
    /// Treats a lease as endless once granted, so neither leash nor guard acts. The lab uses this to prove that its
    /// observer detects split-brain.
    Off,
}

/// Longer than any lab run.
const ENDLESS: Duration = Duration::from_secs(24 * 3600);

impl Enforcement {
    /// The effective deadline of a lease that expires at `until`.
    pub(super) fn end_of(self, until: HolderTime) -> HolderTime {
        match self {
            Enforcement::Kernel => until,
            Enforcement::Off => until + ENDLESS,
        }
    }

    pub(super) fn is_on(self) -> bool {
        match self {
            Enforcement::Kernel => true,
            Enforcement::Off => false,
        }
    }
}

/// An event for the core to handle.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time returned by `next_wake` has elapsed.
    Tick,
    /// An authenticated datagram.
    Datagram {
        from: NodeId,
        message: Message,
    },
    /// An agent has connected; its `Hello` has not come yet. It replaces any earlier one.
    AgentConnected,
    /// The agent's connection is gone.
    AgentGone,
    /// A message from the agent.
    Frame(ToKeeper),
    Program {
        place: Place,
        event: ProgramEvent,
    },
    Address {
        place: Place,
        event: AddressEvent,
    },
    Storage {
        place: Place,
        event: StorageEvent,
    },
    /// A message for the operator.
    Note {
        package: Option<PackageName>,
        text: String,
    },
    /// The difference between the rates of the node's two clocks has changed (rule 2).
    Skew {
        /// In parts per million, positive if the timers' clock is slow; `None` up to rho/2.
        ppm: Option<i32>,
    },
    Watchdog(WatchdogEvent),
    /// All monitored interfaces that currently carry no traffic, with the reasons.
    DeadInterfaces(BTreeMap<String, String>),
    /// All addresses held here that another machine also claims, with that machine's MAC address.
    Contested(BTreeMap<IpAddr, String>),
    /// All nodes that are reachable only over additional networks, and when each was lost on the `listen` network.
    Apart(BTreeMap<NodeId, HolderTime>),
    /// A graceful shutdown was requested.
    Terminate,
}

/// A program's events, from [`Effect::Spawn`] to [`ProgramEvent::Gone`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProgramEvent {
    /// The main process is running.
    Started {
        /// Its process id on the host.
        pid: i32,
    },
    /// The program could not be started.
    Failed { why: String },
    /// The main process has exited.
    Exited {
        exit: Exit,
        /// Other processes were still running in the namespace.
        left_others: bool,
    },
    /// A command from [`Effect::Run`] has exited or could not be run.
    Ran {
        number: u64,
        /// The exit status, or why the command did not complete.
        how: Result<Exit, String>,
        /// The tail of its output.
        said: String,
    },
    /// The namespace's init has exited, and with it all other processes. Always the last event.
    Gone {
        /// The leash was killed by its deadline.
        by_deadline: bool,
    },
}

/// A report from the address worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressEvent {
    /// Configured but blocked by the guard, while the network is probed for duplicates.
    Set,
    /// The address is reachable.
    Up,
    /// The takeover failed and was rolled back.
    Failed { why: String },
    /// The address was removed.
    Down,
    /// A removal failed, whether requested or not. The address is still configured.
    Stuck { why: String },
    /// The worker withdrew the address without a request, for example because the guard's element expired.
    Lapsed { why: String },
}

/// The result of a storage operation, reported exactly once after its helper has exited, or the loss of active storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageEvent {
    /// The storage is acquired or mounted.
    Up,
    /// The start failed or its helper was killed. Partial state may remain.
    Failed { why: String },
    /// The start never began, so there is nothing to undo.
    Unbegun { why: String },
    /// The storage is released or unmounted, and its device is free.
    Down,
    /// The stop failed.
    Stuck {
        /// The reason, including the users of the device.
        why: String,
    },
    /// Active storage is no longer available to programs. Partial state may remain.
    Lost { why: String },
}

/// A change in the state of the watchdog device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchdogEvent {
    /// The watchdog was started or its timeout changed. It now resets the machine unless it is petted.
    Opened {
        /// The timeout that the driver reports.
        timeout: Millis,
        /// The timeout was configured, or requested by the core, instead of being the default.
        is_chosen: bool,
    },
    /// The device cannot be used. The daemon keeps retrying.
    Unusable {
        /// The reason and the remedy.
        why: String,
    },
}

/// What to do with the machine's watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchdogOrder {
    /// Restart the countdown.
    Pet,
    /// Set a longer timeout and pet the watchdog. Answered by [`WatchdogEvent::Opened`].
    Stretch { timeout: Millis },
    /// Stop the watchdog, if the driver allows it, and close it.
    Disarm,
}

/// An action for the core's driver to perform.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a datagram over every link. [`crate::net::datagram::JOINER`] means the source address of the last datagram.
    Send {
        /// Never this node itself.
        to: NodeId,
        message: Message,
    },
    /// Send a frame to the agent, if one is connected.
    Tell(FromKeeper),
    /// Write to the keeper's log.
    Log { text: String },
    /// Close the agent's connection after flushing queued frames.
    Disconnect { why: String },
    /// Apply the node's identity, keys and peers.
    Configure(Box<Configuration>),
    /// Start a program in a new leash. A leased program's deadline is armed before the program starts.
    Spawn {
        /// Identifies the program in later effects and events.
        place: Place,
        program: ProgramSpec,
        /// When the program is killed; `None` if it is unleased.
        deadline: Option<HolderTime>,
    },
    /// Run a command in a program's leash. Answered by [`ProgramEvent::Ran`], at the latest when the leash is gone.
    Run {
        /// Identifies the command in later effects and events.
        number: u64,
        place: Place,
        command: ProgramSpec,
    },
    /// Kill a command from [`Effect::Run`] and its children.
    EndRun { number: u64, place: Place },
    /// Move the kill deadline of all leased leashes and starting storage helpers, including those still being spawned.
    Arm { deadline: HolderTime },
    /// Signal a program's main process.
    Signal { place: Place, signal: i32 },
    /// Kill a leash with all its processes, or the helper of a storage start.
    Kill { place: Place },
    /// Set the options for the [`Effect::StartAddress`] that follows.
    ConfigureAddress { place: Place, options: IpOptions },
    /// Take an address over.
    StartAddress {
        place: Place,
        ip: IpResource,
        /// The previous owner has just released the address to this node, so no duplicate probe is needed.
        vacated: bool,
    },
    /// Remove an address.
    StopAddress { place: Place },
    /// Acquire a LUN or mount a filesystem in a helper process.
    StartStorage {
        place: Place,
        task: Task,
        /// When the helper is killed. [`Effect::Arm`] moves the deadline, and [`Effect::Kill`] kills the helper early.
        deadline: Option<HolderTime>,
    },
    /// Discard the queued writes of a network mount. Nothing is reported back.
    AbortStorage { place: Place, task: Task },
    /// Undo a complete or partial [`Effect::StartStorage`].
    StopStorage { place: Place, task: Task },
    /// Announce every address held.
    Announce,
    /// Pass the lease to the guard, whose elements may last until `until` minus the guard's margin.
    Lease {
        /// The expiry time T. With `None`, no element may be added or extended.
        until: Option<HolderTime>,
        /// The lease duration, from which the elements' timeouts are derived.
        ttl: Millis,
    },
    /// Pet or stop the machine's watchdog.
    Watchdog(WatchdogOrder),
    /// Execute the newly installed binary in place, as soon as no operation is in progress.
    Upgrade,
    /// Exit the process. All resources have stopped.
    Exit,
}
