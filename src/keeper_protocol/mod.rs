//! The protocol between agent and keeper: length-prefixed frames of `engine::base::codec` values on `<run>/keeper.sock`.
//!
//! The agent may crash and restart at any time while the keeper keeps running. When an agent connects, the keeper sends
//! its full state ([`Welcome`]) and the agent adopts it. A keeper supports [`OLDEST_VERSION`] to [`VERSION`]. Older
//! peers omit the fields marked `serde(default)`.

pub mod link;
mod note;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

pub(crate) use self::note::{Note, kill_note};
use crate::engine::lease::Learn;
use crate::engine::lease::coverage::{Order, Report};
use crate::engine::model::state::{DatagramKey, Watchdog};
use crate::engine::{ClusterId, Incarnation, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, Token};
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};
pub use crate::resource::port::AddressStep;
pub use crate::resource::{Credentials, Place, ProgramSpec, Storage};

/// Version of this protocol.
pub const VERSION: u32 = 7;
/// Oldest version that is served.
pub(crate) const OLDEST_VERSION: u32 = 7;
/// The first version that supports in-place upgrades.
pub(crate) const UPGRADES: u32 = 3;
/// Largest frame accepted, in bytes.
pub const FRAME_MAX_BYTES: usize = 4 << 20;

/// Host names or literal addresses, each with the addresses that it resolves to.
pub(crate) type Hosts = BTreeMap<String, BTreeSet<IpAddr>>;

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
    /// The node's identity, keys and peers. Sent on attach and after every change.
    Configure(Configuration),
    /// Extends the keeper's prefix of the log (rule 7).
    Learn(Learn),
    /// Whether to extend the lease without the voters (rule 25).
    KeepRunning(Order),
    /// Whether this keeper's own ack suffices in a lease set of two.
    TwoNode {
        on: bool,
        /// The entry that set the mode. The keeper ignores older ones, which a restarted agent may send.
        index: LogIndex,
    },
    /// The agent is healthy: its store is open, and within the last 5 s it has applied up to a known leader's commit
    /// index or was waiting for an election. The keeper stops renewing after `agent_grace` without this message.
    Alive,
    /// Stop renewing and stop leased resources gracefully, because the store has failed permanently or the node is
    /// shutting down.
    Retire { why: String },
    /// Execute the newly installed binary, preserving the lease and all resources. A keeper that cannot do so sends a
    /// note and continues unchanged. Requires [`UPGRADES`].
    Upgrade,
    /// Shut down gracefully. The node has left the cluster, so there is nothing to release.
    End { why: String },
    /// Ask these voters to let an unresponsive session expire, until the session ends or [`ToKeeper::Abandon`] arrives.
    Collect {
        session: SessionId,
        /// The session's lease duration.
        ttl: Millis,
        /// Every member of every unretired lease set.
        voters: Vec<NodeId>,
    },
    /// Cancel a [`ToKeeper::Collect`].
    Abandon { session: SessionId },
    /// Perform an operation and reply with [`FromKeeper::Done`].
    Do {
        /// Chosen by the agent, unique in the connection.
        id: u64,
        op: Op,
    },
    /// The storage servers and fence devices, to which `source_for` does not apply. A host that is listed without addresses
    /// keeps its previous ones.
    Infrastructure(Hosts),
}

/// The node's identity, keys and peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// Datagrams of another cluster are dropped.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// Determines the lease duration and all intervals.
    pub profile: Profile,
    /// The keys accepted for authenticating datagrams, by id.
    pub keys: BTreeMap<u32, DatagramKey>,
    /// The id of the key for outgoing datagrams. `None`, from older agents, means the highest id.
    #[serde(default)]
    pub sealing_key: Option<u32>,
    /// The log index of the last key change. The keeper ignores older keys, which a restarted agent may send.
    #[serde(default)]
    pub keys_at: LogIndex,
    /// Datagram addresses of every member, this node included.
    pub peers: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The interfaces named by packages that may run on this node.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub devices: BTreeSet<String>,
}

/// An operation that the agent requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Begin an address takeover. Completes once the address is configured but still blocked, so resources that only
    /// bind to it can start during the duplicate probe. The takeover continues automatically, and [`Op::StartIp`] waits
    /// for it to finish.
    SetIp {
        place: Place,
        ip: IpResource,
        /// The previous owner has just released the address to this node, so no duplicate probe is needed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        vacated: bool,
    },
    /// Take over an address: add drop rules, add the address without DAD, probe for duplicates, unblock and announce.
    StartIp { place: Place, ip: IpResource },
    /// [`Op::SetIp`] or [`Op::StartIp`] for an address with options.
    TakeIp {
        place: Place,
        ip: IpResource,
        options: IpOptions,
        /// When to answer.
        step: AddressStep,
    },
    /// Release an address: destroy its sockets, and delete the address and its guard rules.
    StopIp { place: Place },
    /// Start a program in a fresh leash.
    StartProgram { place: Place, program: ProgramSpec },
    /// Signal the main process, wait, then kill the leash; done when the namespace's init is gone.
    StopProgram {
        place: Place,
        /// The graceful stop signal.
        signal: i32,
        /// How long to wait before killing the leash.
        grace: Millis,
    },
    /// Run a command in a running program's leash. Completes when the command exits.
    Run {
        place: Place,
        command: ProgramSpec,
        /// The timeout after which the command is killed.
        within: Millis,
    },
    /// Reserve a LUN, activate a volume group or mount a filesystem.
    StartStorage { place: Place, storage: Storage },
    /// Undo [`Op::StartStorage`]. Completes when the device is free on this node.
    StopStorage {
        place: Place,
        /// The timeout after which a failure is reported. The stop itself continues.
        within: Millis,
    },
    /// Record the token as released (rule 20). Refused while any of the package's leased resources is active.
    Release { package: PackageName, token: Token },
    /// Announce every address held again (a link or a peer came back).
    Announce,
    /// Find out which of these nodes' keepers reply within a second (rule 14).
    Reach { nodes: Vec<NodeId> },
    /// Query the newest lease set that each of these nodes' keepers knows (rules 16 and 17).
    AskSets { nodes: Vec<NodeId> },
}

/// Keeper to agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FromKeeper {
    /// First frame of a connection.
    Welcome(Welcome),
    /// The keeper is shutting down. The agent should stop and release its packages, then send [`ToKeeper::Retire`].
    /// After `within`, the keeper stops them itself, and they fail over when the lease expires.
    Leaving {
        /// How long the keeper waits.
        within: Millis,
    },
    /// The lease's state, whenever it begins, ends or its session changes, and about once a second.
    Lease(LeaseView),
    /// No renewal of a session has arrived for a quarter of its ttl.
    Silent {
        session: SessionId,
        /// The time since the last renewal.
        since: Millis,
    },
    /// An unresponsive session is renewing again.
    Heard { session: SessionId },
    /// A voter agreed to the expiry being collected.
    Agreed {
        session: SessionId,
        voter: NodeId,
        incarnation: Incarnation,
        /// The time since the first request.
        after: Millis,
    },
    /// A session that this keeper has fenced keeps renewing. The agent must commit a new `VoterUp` (rule 11).
    WantsVoterUp,
    /// The response to the newest [`ToKeeper::KeepRunning`], once it has taken effect.
    KeepRunning(Report),
    /// A program's main process exited without a request from this agent.
    Exited {
        place: Place,
        exit: Exit,
        /// Other processes were still running, and were killed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        left_others: bool,
    },
    /// A resource stopped without a request, for example because of its deadline or the guard.
    Lapsed { place: Place, why: String },
    /// An operation's outcome.
    Done { id: u64, outcome: OperationOutcome },
    /// A message for the operator, to be written to the package's log or the agent's.
    Note { package: Option<PackageName>, text: String },
}

/// The keeper's state, sent when an agent attaches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The protocol version to speak from now on.
    pub version: u32,
    /// The keeper's program version.
    pub program: String,
    /// Identifies this keeper process (rule 4).
    pub nonce: Nonce,
    /// `fifo` or `best-effort`.
    pub scheduling: String,
    /// The current or last session and its lease.
    pub lease: LeaseView,
    /// Released token per package.
    pub released: BTreeMap<PackageName, Token>,
    /// Largest token seen per package.
    pub largest: BTreeMap<PackageName, Token>,
    /// The active resources.
    pub running: Vec<Running>,
    /// No resource of a previous keeper remains on this node, so `Register` may supersede its session (rule 5).
    pub clean: bool,
}

/// The longest ttl that a keeper may request. Its current lease does not depend on a longer one (rule 4a).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ceiling {
    pub ttl: Millis,
    /// The newest known log entry that set the session's ttl. Only a later entry can raise the ceiling.
    pub timed: LogIndex,
}

/// The keeper's report on its lease and on the node's health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseView {
    /// The keeper's session; none before its first.
    pub session: Option<SessionId>,
    /// Time left; zero when there is no lease.
    pub left: Millis,
    /// The session has ended and all its resources have stopped. The agent should register a new one.
    pub over: bool,
    /// The difference between the rates of the node's two clocks in parts per million, positive if the timers' clock is
    /// slow. `None` up to rho/2 (rule 2).
    #[serde(default)]
    pub skew_ppm: Option<i32>,
    /// The state of the watchdog, if one is configured.
    #[serde(default)]
    pub watchdog: Option<Watchdog>,
    /// The log index of the datagram keys in use; zero before there are any. `None` from older keepers, which always
    /// sign with their highest key.
    #[serde(default)]
    pub keys_at: Option<LogIndex>,
    /// The interfaces of [`Configuration::devices`] and of held addresses that clients cannot reach, each with a
    /// predicate such as "has no carrier". Outages shorter than a second are omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dead_interfaces: BTreeMap<String, String>,
    /// Addresses held here that another machine also claims, with that machine's MAC address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub contested: BTreeMap<IpAddr, String>,
    /// The number of renewals since the keeper started that succeeded with less than a third of the lease left.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub late: u64,
    /// `None` without a session, and from older keepers, which cannot change the ttl.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<Ceiling>,
    /// Another node has recently pinged this keeper, which shows that there is a leader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sought: bool,
    /// Nodes that are reachable only over additional networks, and for how long each has been lost on the `listen`
    /// network.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub apart: BTreeMap<NodeId, Millis>,
    /// The other voters that have recently answered this keeper's renewals.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answering: Vec<NodeId>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl LeaseView {
    /// Whether there is a session that is not over. It may not have a lease yet.
    pub(crate) fn is_live(&self) -> bool {
        self.session.is_some() && !self.over
    }
}

/// An active resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    pub place: Place,
    pub what: RunningKind,
}

/// The kind and details of an active resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunningKind {
    Ip(IpResource),
    Storage(Storage),
    Program {
        /// The host PID of the main process.
        pid: i32,
        /// An exit status that has not been reported to any agent.
        exited: Option<Exit>,
    },
}

/// A process's exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    Code(i32),
    Signal(i32),
}

impl Exit {
    /// The exit code; `None` if a signal killed the process.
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

/// The result of an [`Op`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationOutcome {
    Ok,
    /// A program runs.
    Started {
        /// Its process id on the host.
        pid: i32,
    },
    /// A command has exited.
    Ran {
        exit: Exit,
        /// The tail of its output.
        said: String,
    },
    /// Nodes that answered, with whether each is ready as voter.
    Reached(BTreeMap<NodeId, bool>),
    /// The newest lease set known to each node that answered.
    Sets(BTreeMap<NodeId, Option<SetId>>),
    /// The operation failed. Nothing remains active unless `why` says so.
    Failed {
        /// The error, its consequences and the remedy.
        why: String,
    },
    /// The operation is not permitted, for example without a lease, or with a stale token or session.
    Refused {
        why: String,
    },
}
