//! What goes into the keeper's core and what comes out: values only.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::engine::lease::{Message, Rules};
use crate::engine::{HolderTime, NodeId, Nonce, VoterTime};
use crate::keeper::storage::Task;
use crate::keeper_protocol::{Configuration, Exit, FromKeeper, Place, ProgramSpec, ToKeeper};
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};

/// One reading of the node's clocks, made right before the input is handed in. Sends happen after it, so its `holder`
/// is a t0, and a datagram's `voter` is read after its receipt (rule 3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For what this node holds.
    pub holder: HolderTime,
    /// For what this node waits for.
    pub voter: VoterTime,
}

/// What is fixed for a keeper's life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Names this life (rule 4).
    pub nonce: Nonce,
    /// Silence of the agent after which renewals stop.
    pub agent_grace: Duration,
    /// How long before T leashes are armed (rule 22): more where SCHED_FIFO is refused.
    pub leash_margin: Duration,
    /// `fifo` or `best-effort`.
    pub scheduling: String,
    /// This program's version.
    pub program: String,
    /// Whether a lease's end ends anything.
    pub enforcement: Enforcement,
    /// The lease rules in force: all of them; simulations drop one.
    pub rules: Rules,
}

/// Whether the end of a lease ends what runs under it.
///
/// Fixed for a keeper's life by whoever starts it. `pkgctl keeper` always enforces: there is no option, configuration
/// key or message for anything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enforcement {
    /// By the lease's end everything is down, by the kernel's hand: always, but in the lab.
    Kernel,
    /// The lab's only, to prove that its observer sees two nodes acting when they do: a lease once had is taken for
    /// endless, so that neither leash nor guard ever closes.
    Off,
}

/// What stands for endless: no lab lives that long.
const ENDLESS: Duration = Duration::from_secs(24 * 3600);

impl Enforcement {
    /// When what runs under a lease that ends at `until` must be down.
    pub(super) fn end_of(self, until: HolderTime) -> HolderTime {
        match self {
            Enforcement::Kernel => until,
            Enforcement::Off => until + ENDLESS,
        }
    }

    /// Whether a session that has ended ends what runs under it.
    pub(super) fn is_on(self) -> bool {
        match self {
            Enforcement::Kernel => true,
            Enforcement::Off => false,
        }
    }
}

/// What happened.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time passed; asked for by `next_wake`.
    Tick,
    /// An authenticated datagram.
    Datagram {
        /// Its sender.
        from: NodeId,
        /// Its content.
        message: Message,
    },
    /// An agent has connected; its `Hello` has not come yet. It replaces any earlier one.
    AgentConnected,
    /// The agent's connection is gone.
    AgentGone,
    /// The agent said something.
    Frame(ToKeeper),
    /// Something happened to a program.
    Program {
        /// Which one.
        place: Place,
        /// What.
        event: ProgramEvent,
    },
    /// Something happened to an address.
    Address {
        /// Which one.
        place: Place,
        /// What.
        event: AddressEvent,
    },
    /// Something happened to a LUN or filesystem.
    Storage {
        /// Which one.
        place: Place,
        /// What.
        event: StorageEvent,
    },
    /// Something that an operator should read.
    Note {
        /// Which package it is about.
        package: Option<PackageName>,
        /// The sentence.
        text: String,
    },
    /// The rates of this node's two clocks differ by more than rho/2 (rule 2), or by another amount, or no longer.
    Skew {
        /// By how many millionths, positive if the one that arms timers is slow; none if it is no more than rho/2.
        ppm: Option<i32>,
    },
    /// Something happened to the machine's watchdog, where one is configured.
    Watchdog(WatchdogEvent),
    /// Which of the interfaces that matter carry no traffic now, all of them, and why.
    DeadInterfaces(BTreeMap<String, String>),
    /// Which addresses held here other machines claim now, all of them, each with that machine's hardware address.
    Contested(BTreeMap<IpAddr, String>),
    /// Which nodes are heard over further networks alone, and not over that of `listen`, all of them, each with since when.
    Apart(BTreeMap<NodeId, HolderTime>),
    /// Somebody wants this process to end in good order.
    Terminate,
}

/// What happens to a program between [`Effect::Spawn`] and [`ProgramEvent::Gone`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProgramEvent {
    /// Its main process runs.
    Started {
        /// Its process id on the host.
        pid: i32,
    },
    /// It could not be started.
    Failed {
        /// Why.
        why: String,
    },
    /// Its main process has ended; others of its namespace may live.
    Exited {
        /// How.
        exit: Exit,
        /// Others do.
        left_others: bool,
    },
    /// A command that ran beside it has ended, or could not be run.
    Ran {
        /// Which one.
        number: u64,
        /// How it ended; the error says why it did not run to its end.
        how: Result<Exit, String>,
        /// The last that it wrote.
        said: String,
    },
    /// Its namespace's init is gone, and everything in it. The last event, always.
    Gone {
        /// The leash's deadline ended it.
        by_deadline: bool,
    },
}

/// What happens to an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressEvent {
    /// It is set, guarded and shut, and being asked for on the network.
    Set,
    /// It answers.
    Up,
    /// It could not be taken over; nothing of it is left.
    Failed {
        /// Why.
        why: String,
    },
    /// It was given up; nothing of it is left.
    Down,
    /// It could not be given up; it is silent, but still there.
    Stuck {
        /// Why.
        why: String,
    },
    /// The guard closed by itself and the address was deleted.
    Lapsed {
        /// Why.
        why: String,
    },
}

/// How an operation on a LUN or filesystem ended, each that was begun once, when its process is gone; or what became of one
/// that was up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageEvent {
    /// It is taken or mounted.
    Up,
    /// It could not be, or its process was ended; something of it may be left.
    Failed {
        /// Why.
        why: String,
    },
    /// Its start was never begun: there is nothing of it, and nothing to undo.
    Unbegun {
        /// Why.
        why: String,
    },
    /// It was given up or unmounted, and its device is free.
    Down,
    /// It could not be.
    Stuck {
        /// Why, and who keeps it.
        why: String,
    },
    /// It was up, and programs do not find it any more: something of it may be left.
    Lost {
        /// Why.
        why: String,
    },
}

/// What happens to the machine's watchdog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchdogEvent {
    /// It runs, or was stretched: from now on it resets the machine when it is not petted.
    Opened {
        /// For how long it bears not to be, as its driver says.
        timeout: Millis,
        /// Whether that is as it was asked for, by the operator or by the core.
        is_chosen: bool,
    },
    /// It cannot be had, or not any more.
    Unusable {
        /// Why, and what to do; it is tried again.
        why: String,
    },
}

/// What to do with the machine's watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchdogOrder {
    /// The machine may live for another timeout.
    Pet,
    /// Have it bear so long, and pet it. Answered by [`WatchdogEvent::Opened`].
    Stretch {
        /// How long.
        timeout: Millis,
    },
    /// Stop it, as far as its driver can, and leave it alone.
    Disarm,
}

/// What to do.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a datagram, one copy over every link. To [`crate::net::datagram::JOINER`]: to where the last one came from.
    Send {
        /// To whom; never this node itself.
        to: NodeId,
        /// What.
        message: Message,
    },
    /// Tell the agent, if there is one.
    Tell(FromKeeper),
    /// Write a sentence to the keeper's own log.
    Log {
        /// The sentence.
        text: String,
    },
    /// Close the agent's connection once everything told has been written.
    Disconnect {
        /// Why, for the log.
        why: String,
    },
    /// Who this node is and whom it talks to.
    Configure(Box<Configuration>),
    /// Start a leash, armed from its first moment if it is under the lease, and the program in it.
    Spawn {
        /// Its place, by which it is named from now on.
        place: Place,
        /// What to run.
        program: ProgramSpec,
        /// When it dies; none for what is under no lease.
        deadline: Option<HolderTime>,
    },
    /// Run a command beside a program, in its leash. Answered by [`ProgramEvent::Ran`], at the latest when the leash is gone.
    Run {
        /// By which it is named.
        number: u64,
        /// Which program.
        place: Place,
        /// What to run.
        command: ProgramSpec,
    },
    /// Kill such a command and what it has started.
    EndRun {
        /// Which one.
        number: u64,
        /// Beside which program.
        place: Place,
    },
    /// Move the deadline of every leash under the lease, and of every process that takes or mounts: of those that there are,
    /// and of those that are on their way.
    Arm {
        /// When they die.
        deadline: HolderTime,
    },
    /// Signal a program's main process.
    Signal {
        /// Which program.
        place: Place,
        /// Signal number.
        signal: i32,
    },
    /// Kill a leash, and with it everything in it; or a process that takes or mounts.
    Kill {
        /// Which one.
        place: Place,
    },
    /// Set the options for the [`Effect::StartAddress`] that follows.
    ConfigureAddress {
        /// Its place.
        place: Place,
        /// Its options.
        options: IpOptions,
    },
    /// Take an address over.
    StartAddress {
        /// Its place, by which it is named from now on.
        place: Place,
        /// Which address.
        ip: IpResource,
        /// Nobody else has it: its last owner has just given it up for this node.
        vacated: bool,
    },
    /// Give an address up.
    StopAddress {
        /// Which one.
        place: Place,
    },
    /// Begin to take a LUN or mount a filesystem, in a process of its own that dies at the deadline.
    StartStorage {
        /// Its place, by which it is named from now on.
        place: Place,
        /// What.
        task: Task,
        /// When the process dies; moved by [`Effect::Arm`], ended by [`Effect::Kill`].
        deadline: Option<HolderTime>,
    },
    /// Discard the queued writes of a network mount. Nothing is reported back.
    AbortStorage {
        /// Which resource.
        place: Place,
        /// Its mount.
        task: Task,
    },
    /// Begin to undo it, whatever of it there is.
    StopStorage {
        /// Which one.
        place: Place,
        /// What.
        task: Task,
    },
    /// Announce every address held.
    Announce,
    /// Elements may last until this less the guard's own margin; none: no lease, nothing may be opened or extended.
    Lease {
        /// The lease's end T.
        until: Option<HolderTime>,
        /// The session's lease time; the guard's slices follow from it.
        ttl: Millis,
    },
    /// Pet or stop the machine's watchdog.
    Watchdog(WatchdogOrder),
    /// Go on as the program that was installed in the place of this one, as soon as nothing is under way.
    Upgrade,
    /// Everything is down: end the process.
    Exit,
}
