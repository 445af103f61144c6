//! The keeper's state machine. It takes datagrams, agent messages, operation results and the time, and returns effects.
//! It does no I/O.
//!
//! Both the daemon's poll loop and the simulator drive this code.
//!
//! - `ports`: inputs, effects and clocks. `outbox` and `waiter` collect effects and route replies.
//! - `own_session`: this keeper's own session. `voter`: promises to holders. `collect`: agreements to expire a session.
//! - `holdings`, `inventory`, `items`, `alarms`: the active resources and their timers.
//! - `program`, `address`, `storage`: the state machine of each resource. `runs`: commands in a program's leash.
//! - `tokens`: fencing token checks (rule 20).
//! - `agent`, `operations`: the agent's messages and requests.
//! - `messages`, `survey`: messages from other keepers, and queries to them.
//! - `returns`: announces the addresses again when another node returns.
//! - `due`: time-driven work. `watchdog`: when to pet the machine's watchdog.
//! - `snapshot`: the state that survives an in-place upgrade.
//!
//! The keeper repeats its reports of unresponsive nodes, because a restarted agent would otherwise miss them. It does
//! not persist fencing tokens, because it listens only after its predecessor's resources are gone (rule 5).

mod address;
mod agent;
mod alarms;
mod collect;
mod due;
mod holdings;
mod inventory;
mod items;
pub mod limits;
mod messages;
mod operations;
mod outbox;
mod own_session;
mod ports;
mod program;
mod returns;
mod runs;
mod snapshot;
mod storage;
mod survey;
mod tokens;
mod voter;
mod waiter;
mod watchdog;

pub use snapshot::{HeldSession, Snapshot, Up, UpItem};

pub use ports::{
    AddressEvent, Effect, Enforcement, Input, Now, ProgramEvent, Settings, StorageEvent, WatchdogEvent, WatchdogOrder,
};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use self::agent::AgentHealth;
use self::collect::Collections;
use self::due::Leaving;
use self::holdings::Holdings;
use self::outbox::Outbox;
use self::own_session::OwnSession;
use self::runs::Runs;
use self::survey::Surveys;
use self::tokens::Tokens;
use self::voter::Voter;
use self::watchdog::Watchdog;
use crate::engine::lease::{Knowledge, Message};
use crate::engine::{HolderTime, LogIndex, NodeId};
use crate::keeper_protocol::{Configuration, FromKeeper, Hosts, LeaseView};
use crate::package::Millis;

/// The state of one keeper process.
#[derive(Clone, Debug)]
pub struct Core {
    settings: Settings,
    /// `None` until the agent has sent it.
    configuration: Option<Configuration>,
    knowledge: Knowledge,
    own_session: OwnSession,
    /// The entry that last set two-node mode, and whether the mode is on.
    two_node: Option<(LogIndex, bool)>,
    voter: Voter,
    collections: Collections,
    surveys: Surveys,
    tokens: Tokens,
    holdings: Holdings,
    runs: Runs,
    agent: AgentHealth,
    leaving: Leaving,
    watchdog: Watchdog,
    /// When the next periodic lease report is due.
    next_report_at: HolderTime,
    /// The difference between the clock rates, if it exceeds rho/2.
    skew_ppm: Option<i32>,
    /// Which interfaces carry no traffic, and why.
    dead_interfaces: BTreeMap<String, String>,
    contested: BTreeMap<IpAddr, String>,
    /// Nodes that are reachable only over additional networks, and when each was lost on the `listen` network.
    apart: BTreeMap<NodeId, HolderTime>,
    /// When each other voter last answered a renewal.
    answered_at: BTreeMap<NodeId, HolderTime>,
    /// When another node last pinged this keeper.
    last_pinged: Option<HolderTime>,
    /// When a returning node last caused announcements.
    last_return: Option<HolderTime>,
    /// See [`ToKeeper::Infrastructure`](crate::keeper_protocol::ToKeeper::Infrastructure).
    infrastructure: Hosts,
    out: Outbox,
    /// Messages from this node to itself, because a keeper also votes on its own lease.
    loopback: VecDeque<Message>,
}

impl Core {
    /// The caller must have removed all resources of the previous keeper (rule 5).
    pub fn new(settings: Settings, now: Now) -> Self {
        Self {
            configuration: None,
            knowledge: Knowledge::default(),
            own_session: OwnSession::default(),
            two_node: None,
            voter: Voter::new(settings.nonce, now.voter, settings.rules),
            collections: Collections::default(),
            surveys: Surveys::new(settings.nonce),
            tokens: Tokens::new(settings.rules),
            holdings: Holdings::default(),
            runs: Runs::default(),
            agent: AgentHealth::new(now.holder),
            leaving: Leaving::default(),
            watchdog: Watchdog::default(),
            next_report_at: now.holder,
            skew_ppm: None,
            dead_interfaces: BTreeMap::new(),
            contested: BTreeMap::new(),
            apart: BTreeMap::new(),
            answered_at: BTreeMap::new(),
            last_pinged: None,
            last_return: None,
            infrastructure: Hosts::new(),
            out: Outbox::default(),
            loopback: VecDeque::new(),
            settings,
        }
    }

    /// Handles an input, then any other work that is due.
    pub fn handle(&mut self, now: Now, input: Input) -> Vec<Effect> {
        match input {
            Input::Tick => {}
            Input::Datagram { from, message } => self.receive(from, message, now),
            Input::AgentConnected | Input::AgentGone => self.agent_changed(),
            Input::Frame(frame) => self.frame(frame, now),
            Input::Program { place: _, event: ProgramEvent::Ran { number, how, said } } => {
                let ended = self.runs.ended(number, how, said);
                if let Some((waiter, outcome)) = ended {
                    self.out.answer(waiter, outcome);
                }
            }
            Input::Program { place, event } => {
                let passed = self.leash_deadline().is_none_or(|deadline| deadline <= now.holder);
                let passed = passed && place.is_leased();
                self.holdings.at(&place).program_event(&place, event, passed, &mut self.out);
            }
            Input::Address { place, event } => {
                self.holdings.leased.address_event(&place, event, now.holder, &mut self.out)
            }
            Input::Storage { place, event } => {
                self.holdings.leased.storage_event(&place, event, now.holder, &mut self.out)
            }
            Input::Note { package, text } => self.out.note(package.as_ref(), text),
            Input::Skew { ppm } => self.update_skew(ppm, now),
            Input::Watchdog(event) => self.watchdog_event(event, now),
            Input::DeadInterfaces(dead) => {
                self.dead_interfaces = dead;
                self.report_lease(now);
            }
            Input::Contested(contested) => {
                self.contested = contested;
                self.report_lease(now);
            }
            Input::Apart(apart) => {
                self.apart = apart;
                self.report_lease(now);
            }
            Input::Terminate => self.begin_shutdown(now),
        }
        self.do_due(now);
        self.out.take()
    }

    /// The time until the next [`Input::Tick`] is due.
    pub fn next_wake(&self, now: Now) -> Duration {
        let holder = self.wake_holder().map(|at| at.since(now.holder));
        let voter = self.wake_voter().map(|at| at.since(now.voter));
        holder.into_iter().chain(voter).min().unwrap_or(limits::LEASE_VIEW_EVERY)
    }

    /// What the keeper knows of the log.
    pub fn knowledge(&self) -> &Knowledge {
        &self.knowledge
    }

    /// When the latest granted renewal was sent. `None` without a lease.
    pub(crate) fn renewed_at(&self) -> Option<HolderTime> {
        self.own_session.renewed_at()
    }

    /// The members, storage servers and fence devices, which this node must reach without a lease.
    pub(crate) fn infrastructure(&self) -> BTreeSet<IpAddr> {
        let peers = self.configuration.iter().flat_map(|configuration| configuration.peers.values().flatten());
        peers.map(std::net::SocketAddr::ip).chain(self.infrastructure.values().flatten().copied()).collect()
    }

    /// This node's id, once configured.
    fn node(&self) -> Option<NodeId> {
        self.configuration.as_ref().map(|c| c.node)
    }

    /// When the leashes kill: T less the margin (rule 22). None without a lease.
    fn leash_deadline(&self) -> Option<HolderTime> {
        // The cap leaves time to start resources. Even the shortest lease accommodates about 300 programs.
        let longer = self.holdings.leased.extra_kill_time().min(self.own_session.ttl().duration() / 4);
        let margin = self.settings.leash_margin + longer;
        self.own_session.propagated_until().map(|until| self.settings.enforcement.end_of(until).back(margin))
    }

    fn lease_view(&self, now: Now) -> LeaseView {
        // Set even before there are keys: its presence shows the agent that this keeper supports `sealing_key`.
        let keys_at = Some(self.configuration.as_ref().map_or(LogIndex(0), |c| c.keys_at));
        let (watchdog, dead_interfaces) = (self.watchdog.view(), self.dead_interfaces.clone());
        LeaseView {
            skew_ppm: self.skew_ppm,
            watchdog,
            keys_at,
            dead_interfaces,
            contested: self.contested.clone(),
            is_sought: self.is_sought(now.holder),
            answering: self.answering_voters(now.holder),
            apart: self.apart.iter().map(|(node, at)| (*node, Millis::from(now.holder.since(*at)))).collect(),
            ..self.own_session.view(now.holder)
        }
    }

    /// Reports when heavy clock slewing, which shortens deadlines, begins or ends (rule 2). `status` shows the current
    /// value.
    fn update_skew(&mut self, ppm: Option<i32>, now: Now) {
        let before = std::mem::replace(&mut self.skew_ppm, ppm);
        match (before, ppm) {
            (None, Some(ppm)) => self.out.note(
                None,
                format!(
                    "this node's clock is being slewed by {:.1} %: deadlines are shortened to compensate, so leases \
                     may expire early; check time synchronization (chronyc tracking, timedatectl)",
                    f64::from(ppm.unsigned_abs()) / 10_000.0
                ),
            ),
            (Some(_), None) => self.out.note(None, "this node's clock rate is back to normal".to_owned()),
            (None, None) | (Some(_), Some(_)) => {}
        }
        if before.is_some() != ppm.is_some() {
            self.report_lease(now);
        }
    }

    fn report_lease(&mut self, now: Now) {
        let view = self.lease_view(now);
        self.next_report_at = now.holder + limits::LEASE_VIEW_EVERY;
        self.out.send_to_agent(FromKeeper::Lease(view));
    }
}

#[cfg(test)]
mod tests;
