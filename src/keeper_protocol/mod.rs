//! The protocol between agent and keeper: length-prefixed frames of `engine::codec` values on `<run>/keeper.sock`.
//!
//! The agent may crash and restart at any time while the keeper keeps running. When an agent connects, the keeper sends its
//! full state ([`Welcome`]) and the agent adopts it. A keeper supports [`VERSION`] and the previous version.

pub mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::engine::lease::Learn;
use crate::engine::lease::coverage::{Order, Report};
use crate::engine::state::{DatagramKey, Watchdog};
use crate::engine::{ClusterId, Incarnation, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, Token};
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};
pub use crate::resource::port::AddressStep;
pub use crate::resource::{Credentials, Place, ProgramSpec, Storage};

/// Version of this protocol.
pub const VERSION: u32 = 5;
/// Oldest version that is served.
pub const OLDEST_VERSION: u32 = 1;
/// The version from which on a keeper runs commands beside programs.
pub const RUNS_COMMANDS: u32 = 2;
/// The version from which on a keeper can become another program.
pub const UPGRADES: u32 = 3;
/// The first version in which a keeper can extend its lease during maintenance.
pub(crate) const EXTENDS_LEASES: u32 = 4;
/// The first version in which a keeper supports address options, health ports, announced routes, bind and network
/// mounts, and the profile `fastest`.
pub(crate) const STEERS: u32 = 5;
/// Largest frame accepted, in bytes.
pub const FRAME_MAX_BYTES: usize = 4 << 20;

/// Agent to keeper.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToKeeper {
    /// First frame of a connection.
    Hello {
        /// Newest protocol version the agent speaks.
        version: u32,
        /// The agent's program version, for `status`.
        program: String,
    },
    /// Who this node is and whom it talks to. Sent on attach and whenever it changes.
    Configure(Configuration),
    /// The next step of the log's prefix (rule 7).
    Learn(Learn),
    /// Whether to extend the lease without the voters (rule 25). Known from version 4 on.
    KeepRunning(Order),
    /// The agent is fit: its store is open and it has applied up to a known leader's commit index, or waits for an
    /// election, within the last 5 s. Without it for `agent_grace` the keeper stops renewing.
    Alive,
    /// Orderly stop, no more renewals: the store has failed for good, or the node is being shut down.
    Retire {
        /// Why, for the log.
        why: String,
    },
    /// Another program was installed: go on as that one, with the same lease and everything that is up. Known from [`UPGRADES`]
    /// on. A keeper that cannot says so in a note, and goes on as it is.
    Upgrade,
    /// End in good order: this node is in no cluster any more, and there is nothing to release.
    End {
        /// Why, for the log.
        why: String,
    },
    /// Ask these voters to let a silent session expire, until [`ToKeeper::Abandon`] or everyone agreed.
    Collect {
        /// Which session.
        session: SessionId,
        /// Its lease time.
        ttl: Millis,
        /// Every member of every unretired lease set.
        voters: Vec<NodeId>,
    },
    /// Stop asking.
    Abandon {
        /// Which session.
        session: SessionId,
    },
    /// Do something and answer with [`FromKeeper::Done`] under the same id.
    Do {
        /// Chosen by the agent, unique in the connection.
        id: u64,
        /// What to do.
        op: Op,
    },
}

/// Who this node is and whom it talks to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// Datagrams of another cluster are dropped.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// Every interval.
    pub profile: Profile,
    /// Keys of the datagrams' MAC, all of them accepted.
    pub keys: BTreeMap<u32, DatagramKey>,
    /// The id of the one to seal with; none from agents that do not say it, which mean the largest.
    #[serde(default)]
    pub sealing_key: Option<u32>,
    /// The entry that changed them last. They never go back during a keeper's life: an agent that has just restarted may
    /// know an earlier state only.
    #[serde(default)]
    pub keys_at: LogIndex,
    /// Datagram addresses of every member, this node included.
    pub peers: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The interfaces that packages which may run here name; none from agents that do not say it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
}

/// An operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Begin to take an address over; done when it is set, guarded and shut, and being asked for on the network. It goes
    /// on to the end by itself: what does not need the address to answer may start meanwhile, and
    /// [`Op::StartIp`] waits for the end.
    SetIp {
        /// Which resource.
        place: Place,
        /// Which address.
        ip: IpResource,
        /// Its last owner has just given it up for this node: it is opened without asking whether somebody else has it. Never from
        /// agents that do not say it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        vacated: bool,
    },
    /// Take an address over: drop rules, address without DAD, probe, element, announcements.
    StartIp {
        /// Which resource.
        place: Place,
        /// Which address.
        ip: IpResource,
    },
    /// [`Op::SetIp`] or [`Op::StartIp`] for an address with options. Known from version 5 on.
    TakeIp {
        /// Which resource.
        place: Place,
        /// Which address.
        ip: IpResource,
        /// Its options.
        options: IpOptions,
        /// When to answer.
        step: AddressStep,
    },
    /// Give an address up: destroy its sockets, delete element and address.
    StopIp {
        /// Which resource.
        place: Place,
    },
    /// Start a program in a fresh leash.
    StartProgram {
        /// Which resource.
        place: Place,
        /// What to run.
        program: ProgramSpec,
    },
    /// Signal the main process, wait, then kill the leash; done when the namespace's init is gone.
    StopProgram {
        /// Which resource.
        place: Place,
        /// Signal of the orderly stop.
        signal: i32,
        /// How long to wait for it.
        grace: Millis,
    },
    /// Run a command beside a program that is up, in its leash; done when it has ended. Known from [`RUNS_COMMANDS`] on.
    Run {
        /// Which resource has the program.
        place: Place,
        /// What to run.
        command: ProgramSpec,
        /// After this long it is killed.
        within: Millis,
    },
    /// Take a LUN for the ownership, or mount a filesystem.
    StartStorage {
        /// Which resource.
        place: Place,
        /// Which LUN or filesystem.
        storage: Storage,
    },
    /// Unmount a filesystem, or give a LUN up; done when its device is free on this node.
    StopStorage {
        /// Which resource.
        place: Place,
        /// After this long it is answered that it is not done; it goes on nevertheless.
        within: Millis,
    },
    /// Record the token as released with everything of the package down (rule 20); refused while anything is up.
    Release {
        /// Which package.
        package: PackageName,
        /// Which ownership.
        token: Token,
    },
    /// Announce every address held again (a link or a peer came back).
    Announce,
    /// Which of these nodes' keepers answer within a second? (rule 14)
    Reach {
        /// Whom to ask.
        nodes: Vec<NodeId>,
    },
    /// Which lease set does each of these nodes' keepers know? (rules 16 and 17)
    AskSets {
        /// Whom to ask.
        nodes: Vec<NodeId>,
    },
}

/// Keeper to agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FromKeeper {
    /// First frame of a connection.
    Welcome(Welcome),
    /// The keeper is to end. Stop and release what runs here, then say [`ToKeeper::Retire`]; after that time the keeper
    /// stops everything itself, and the packages come back elsewhere when the lease has ended.
    Leaving {
        /// How long the keeper waits.
        within: Millis,
    },
    /// The lease's state, whenever it begins, ends or its session changes, and about once a second.
    Lease(LeaseView),
    /// A session's renewals have not been heard for a while (a quarter of its ttl).
    Silent {
        /// Which session.
        session: SessionId,
        /// Since the last renewal heard.
        since: Millis,
    },
    /// A session that was silent renews again.
    Heard {
        /// Which session.
        session: SessionId,
    },
    /// A voter agreed to the expiry being collected.
    Agreed {
        /// Which session.
        session: SessionId,
        /// Who agreed.
        voter: NodeId,
        /// In which incarnation.
        incarnation: Incarnation,
        /// Since the first question.
        after: Millis,
    },
    /// This keeper has fenced a session that goes on renewing: commit a new `VoterUp` (rule 11).
    WantsVoterUp,
    /// The response to the newest [`ToKeeper::KeepRunning`], once it has taken effect.
    KeepRunning(Report),
    /// A program's main process ended by itself.
    Exited {
        /// Which resource.
        place: Place,
        /// How.
        exit: Exit,
        /// Processes that it had started ran on, until they were ended for it; never from keepers that do not say it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        left_others: bool,
    },
    /// A resource was ended by its deadline or by the guard, not by an operation.
    Lapsed {
        /// Which resource.
        place: Place,
        /// What ended it.
        why: String,
    },
    /// An operation's outcome.
    Done {
        /// The operation's id.
        id: u64,
        /// What came of it.
        outcome: OperationOutcome,
    },
    /// Something an operator should read; goes to the package's log or the agent's.
    Note {
        /// Which package it is about.
        package: Option<PackageName>,
        /// The sentence.
        text: String,
    },
}

/// The [`FromKeeper::Note`] that precedes the outcome of a stop that timed out. Agents recognize it, also from keepers of
/// 0.2.0, so its wording is part of the protocol.
pub(crate) fn kill_note(place: &Place, within: Millis) -> String {
    format!("{} did not end within {within} and is killed", place.resource)
}

/// The resource that a [`kill_note`] names; none for other notes.
pub(crate) fn killed_resource(note: &str) -> Option<&str> {
    Some(note.strip_suffix(" and is killed")?.split_once(" did not end within ")?.0)
}

/// Everything the keeper has, on attach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The protocol version to speak from now on.
    pub version: u32,
    /// The keeper's program version.
    pub program: String,
    /// This keeper life.
    pub nonce: Nonce,
    /// `fifo` or `best-effort`.
    pub scheduling: String,
    /// The session renewed or last held, and how the lease stands.
    pub lease: LeaseView,
    /// Released token per package.
    pub released: BTreeMap<PackageName, Token>,
    /// Largest token seen per package.
    pub largest: BTreeMap<PackageName, Token>,
    /// What is up.
    pub running: Vec<Running>,
    /// True when nothing of an earlier keeper life is left on this node, so that `Register` may supersede (rule 5).
    pub clean: bool,
}

/// The longest lease time that a keeper asks for, and nothing rests on a longer one (rule 4a).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ceiling {
    /// It.
    pub ttl: Millis,
    /// The newest entry about it that the keeper knows: another one lifts it.
    pub timed: LogIndex,
}

/// How the lease stands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseView {
    /// The keeper's session; none before its first.
    pub session: Option<SessionId>,
    /// Time left; zero when there is no lease.
    pub left: Millis,
    /// The session is over (expired, lapsed or refused) and everything of it is down: register a new one.
    pub over: bool,
    /// By how many millionths this node's two clocks differ in rate, positive if the one that arms timers is slow; none
    /// while it is no more than rho/2 (rule 2), and from keepers that do not say it.
    #[serde(default)]
    pub skew_ppm: Option<i32>,
    /// How the machine's watchdog is; none when none is configured, and from keepers that do not say it.
    #[serde(default)]
    pub watchdog: Option<Watchdog>,
    /// The entry of the datagram keys that this keeper goes by, zero before it has any; none from keepers that do not say
    /// it, and that seal with the largest key they have.
    #[serde(default)]
    pub keys_at: Option<LogIndex>,
    /// Interfaces of [`Configuration::devices`], and of addresses held here, at which no client reaches an address now, each
    /// with the reason as what follows its name in a sentence: "has no carrier". A link that was gone for less than a second
    /// is not among them; nothing from keepers that do not look.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dead_interfaces: BTreeMap<String, String>,
    /// Addresses held here that other machines claim now, each with that machine's hardware address; nothing from keepers
    /// that do not say it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub contested: BTreeMap<IpAddr, String>,
    /// How many renewals came when less than a third of the lease was left, since the keeper began; none from keepers that do
    /// not count them.
    #[serde(default, skip_serializing_if = "is_none")]
    pub late: u64,
    /// What this keeper asks for at most; none without a session, and from keepers whose lease time never changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<Ceiling>,
    /// Another node has asked lately whether this keeper is there; never from keepers that do not say it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sought: bool,
    /// Nodes that are heard over further networks alone, and not over that of `listen`, each with for how long; nobody from
    /// keepers that do not say it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub apart: BTreeMap<NodeId, Millis>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "as serde asks")]
fn is_none(count: &u64) -> bool {
    *count == 0
}

impl LeaseView {
    /// Whether there is a session that is not over; its lease may still have to begin.
    pub fn is_live(&self) -> bool {
        self.session.is_some() && !self.over
    }
}

/// Something that is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// Which resource.
    pub place: Place,
    /// What it is.
    pub what: RunningKind,
}

/// What is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunningKind {
    /// An address.
    Ip(IpResource),
    /// A LUN or filesystem.
    Storage(Storage),
    /// A program: its main process as the host sees it.
    Program {
        /// Process id on the host.
        pid: i32,
        /// The main process has ended with this status and no agent has been told.
        exited: Option<Exit>,
    },
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// With this exit code.
    Code(i32),
    /// By this signal.
    Signal(i32),
}

impl Exit {
    /// The exit code; none if a signal ended it.
    pub fn code(self) -> Option<i32> {
        match self {
            Exit::Code(code) => Some(code),
            Exit::Signal(_) => None,
        }
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exit::Code(code) => write!(f, "exit code {code}"),
            Exit::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// What came of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationOutcome {
    /// Done.
    Ok,
    /// A program runs.
    Started {
        /// Its process id on the host.
        pid: i32,
    },
    /// A command has ended.
    Ran {
        /// How.
        exit: Exit,
        /// The last that it wrote.
        said: String,
    },
    /// Nodes that answered, with whether each is ready as voter.
    Reached(BTreeMap<NodeId, bool>),
    /// Lease sets known.
    Sets(BTreeMap<NodeId, Option<SetId>>),
    /// It failed; nothing of it is left up unless the text says so.
    Failed {
        /// What happened, what still holds, what to do.
        why: String,
    },
    /// Refused by a rule: no lease, an old token, another session.
    Refused {
        /// Which rule.
        why: String,
    },
}

#[doc(hidden)]
#[deprecated]
pub use OperationOutcome as Outcome;
