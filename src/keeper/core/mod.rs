//! The keeper's core, pure: datagrams, frames, outcomes and time in, effects out.
//!
//! The daemon around it is a poll loop; the simulator is another driver of the same code.
//!
//! - `ports`: inputs, effects, clocks. `outbox`, `waiter`: where effects and answers go.
//! - `tenure`: this keeper's own session. `voter`: promises to other holders. `collect`: the asking side of an expiry.
//! - `inventory`, `items`, `program`, `address`, `storage`: what is up. `holdings`: that under the lease, and what is under none. `alarms`: when what is due for it. `runs`: commands beside programs. `tokens`: which ownerships may start anything (rule 20).
//! - `agent`: what the agent says. `operations`: what it wants done. `survey`: questions to other keepers.
//! - `watchdog`: when the machine's watchdog is petted, and when on purpose not.
//! - `snapshot`: all that, for the program that goes on in this process after an upgrade.
//! - `messages`: what other keepers say. `due`: what time brings.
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
mod ports;
mod program;
mod runs;
mod snapshot;
mod storage;
mod survey;
mod tenure;
mod tokens;
mod voter;
mod waiter;
mod watchdog;

pub use snapshot::{HeldSession, Snapshot, Up, UpItem};

pub use ports::{
    AddressEvent, Effect, Enforcement, Input, Now, ProgramEvent, Settings, StorageEvent, WatchdogEvent, WatchdogOrder,
};

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use self::agent::AgentHealth;
use self::collect::Collections;
use self::due::Leaving;
use self::holdings::Holdings;
use self::outbox::Outbox;
use self::runs::Runs;
use self::survey::Surveys;
use self::tenure::Tenure;
use self::tokens::Tokens;
use self::voter::Voter;
use self::watchdog::Watchdog;
use crate::engine::lease::{Knowledge, Message};
use crate::engine::{HolderTime, LogIndex, NodeId};
use crate::keeper_protocol::{Configuration, FromKeeper, LeaseView};
use crate::package::Millis;

/// The state of one keeper's life.
#[derive(Clone, Debug)]
pub struct Core {
    settings: Settings,
    /// Who this node is; none until the agent has said so.
    configuration: Option<Configuration>,
    knowledge: Knowledge,
    tenure: Tenure,
    voter: Voter,
    collections: Collections,
    surveys: Surveys,
    tokens: Tokens,
    holdings: Holdings,
    runs: Runs,
    agent: AgentHealth,
    leaving: Leaving,
    watchdog: Watchdog,
    /// When the agent is told of the lease again although nothing has changed.
    view_at: HolderTime,
    /// How unevenly the clocks run, if it is more than rho/2.
    skew_ppm: Option<i32>,
    /// Which interfaces carry no traffic, and why.
    dead_interfaces: BTreeMap<String, String>,
    contested: BTreeMap<IpAddr, String>,
    /// Nodes that are not heard over the network of `listen`, each with since when.
    apart: BTreeMap<NodeId, HolderTime>,
    /// When another node asked last whether this keeper is there.
    sought: Option<HolderTime>,
    out: Outbox,
    /// Messages from this node to itself: a voter's keeper is its own voter too.
    mail: VecDeque<Message>,
}

impl Core {
    /// A keeper's life begins, with nothing of an earlier one left on the node (rule 5).
    pub fn new(settings: Settings, now: Now) -> Self {
        Self {
            configuration: None,
            knowledge: Knowledge::default(),
            tenure: Tenure::default(),
            voter: Voter::new(settings.nonce, now.voter, settings.rules),
            collections: Collections::default(),
            surveys: Surveys::new(settings.nonce),
            tokens: Tokens::under(settings.rules),
            holdings: Holdings::default(),
            runs: Runs::default(),
            agent: AgentHealth::new(now.holder),
            leaving: Leaving::default(),
            watchdog: Watchdog::default(),
            view_at: now.holder,
            skew_ppm: None,
            dead_interfaces: BTreeMap::new(),
            contested: BTreeMap::new(),
            apart: BTreeMap::new(),
            sought: None,
            out: Outbox::default(),
            mail: VecDeque::new(),
            settings,
        }
    }

    /// Takes an input, and does whatever else is due by now.
    pub fn handle(&mut self, now: Now, input: Input) -> Vec<Effect> {
        match input {
            Input::Tick => {}
            Input::Datagram { from, message } => self.receive(from, message, now),
            Input::AgentConnected | Input::AgentGone => self.agent_changed(),
            Input::Frame(frame) => self.frame(frame, now),
            Input::Program { place: _, event: ProgramEvent::Ran { number, how, said } } => {
                let ended = self.runs.ended(number, how, said);
                ended.into_iter().for_each(|(waiter, outcome)| self.out.answer(waiter, outcome));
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
            Input::Skew { ppm } => self.skewed(ppm, now),
            Input::Watchdog(event) => self.watchdog_event(event, now),
            Input::DeadInterfaces(dead) => {
                self.dead_interfaces = dead;
                self.tell_lease(now);
            }
            Input::Contested(contested) => {
                self.contested = contested;
                self.tell_lease(now);
            }
            Input::Apart(apart) => {
                self.apart = apart;
                self.tell_lease(now);
            }
            Input::Terminate => self.leave(now),
        }
        self.do_due(now);
        self.out.take()
    }

    /// How long nothing is due if nothing happens.
    pub fn next_wake(&self, now: Now) -> Duration {
        let holder = self.wake_holder().map(|at| at.since(now.holder));
        let voter = self.wake_voter().map(|at| at.since(now.voter));
        holder.into_iter().chain(voter).min().unwrap_or(limits::LEASE_VIEW_EVERY)
    }

    /// What the keeper knows of the log.
    pub fn knowledge(&self) -> &Knowledge {
        &self.knowledge
    }

    /// This node, once the agent has said so.
    fn node(&self) -> Option<NodeId> {
        self.configuration.as_ref().map(|c| c.node)
    }

    /// When the leashes kill: T less the margin (rule 22). None without a lease.
    fn leash_deadline(&self) -> Option<HolderTime> {
        // Never so much that nothing could be started any more: the shortest leases have room for some three hundred.
        let longer = self.holdings.leased.time_to_end().min(self.tenure.ttl().duration() / 4);
        let margin = self.settings.leash_margin + longer;
        self.tenure.given().map(|until| self.settings.enforcement.end_of(until).back(margin))
    }

    fn lease_view(&self, now: Now) -> LeaseView {
        // Said before there are keys, too: an agent tells by it that this keeper knows which key to seal with.
        let keys_at = Some(self.configuration.as_ref().map_or(LogIndex(0), |c| c.keys_at));
        let (watchdog, dead_interfaces) = (self.watchdog.view(), self.dead_interfaces.clone());
        LeaseView {
            skew_ppm: self.skew_ppm,
            watchdog,
            keys_at,
            dead_interfaces,
            contested: self.contested.clone(),
            is_sought: self.is_sought(now.holder),
            apart: self.apart.iter().map(|(node, at)| (*node, Millis::from(now.holder.since(*at)))).collect(),
            ..self.tenure.view(now.holder)
        }
    }

    /// Rule 2: a clock slewed hard shortens deadlines, and is said, once each time; `status` shows how it is now.
    fn skewed(&mut self, ppm: Option<i32>, now: Now) {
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
            self.tell_lease(now);
        }
    }

    fn tell_lease(&mut self, now: Now) {
        let view = self.lease_view(now);
        self.view_at = now.holder + limits::LEASE_VIEW_EVERY;
        self.out.tell(FromKeeper::Lease(view));
    }
}

#[cfg(test)]
mod tests;
