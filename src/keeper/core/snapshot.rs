//! The core's state for an in-place upgrade: the lease, the promises and the active resources. A snapshot is taken only
//! while no start, stop or command is in progress.
//!
//! The next release must be able to read it. Fields may be added with a default, but must never change their meaning.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::due::Leaving;
use super::holdings::Holdings;
use super::own_session::OwnSession;
use super::runs::Runs;
use super::tokens::Tokens;
use super::voter::Voter;
use super::{Core, Now, Settings};
use crate::engine::lease::Knowledge;
use crate::engine::lease::extension::Extension;
use crate::engine::{HolderTime, LogIndex, Nonce, SessionId, Token};
use crate::keeper::storage::Task;
use crate::keeper_protocol::{Ceiling, Configuration, Hosts, Place};
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};

/// The state of an idle core.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The keeper's identity, which the upgrade preserves.
    pub nonce: Nonce,
    pub configuration: Configuration,
    knowledge: Knowledge,
    /// The session held, if there is one.
    pub session: Option<HeldSession>,
    /// The extension of its lease; none if the keeper has received no order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    extension: Option<Extension>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    two_node: Option<(LogIndex, bool)>,
    #[serde(default, skip_serializing_if = "Hosts::is_empty")]
    infrastructure: Hosts,
    /// Sessions up to this one have ended.
    ended: SessionId,
    voter: Voter,
    released: BTreeMap<PackageName, Token>,
    largest: BTreeMap<PackageName, Token>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dropped_token: Option<Token>,
    /// The number of the last command run in a program's leash.
    last_run: u64,
    /// The active resources, in no particular order.
    pub up: Vec<UpItem>,
}

/// A session with its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldSession {
    pub session: SessionId,
    /// The lease duration.
    pub ttl: Millis,
    /// The expiry time, if a lease has been granted.
    pub until: Option<HolderTime>,
    /// The sequence number of the last renewal. Voters accept each number only once.
    pub last_seq: u64,
    /// The longest ttl that may be requested; `None` from releases that cannot change the ttl.
    #[serde(default)]
    pub ceiling: Option<Ceiling>,
}

/// An active resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpItem {
    pub place: Place,
    /// Its number in the order of starts.
    pub number: u64,
    pub what: Up,
}

/// The kind and parameters of an active resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Up {
    /// A program, with the host PID of its main process.
    Program(i32),
    Address(IpResource),
    /// A LUN, volume group or filesystem.
    Storage(Task),
    AddressWithOptions(IpResource, IpOptions),
}

impl Core {
    /// Whether all resources are fully up and neither the keeper nor its session is ending. Commands may still be
    /// running in leashes.
    pub fn is_settled(&self) -> bool {
        self.leaving == Leaving::No
            && self.agent.retired.is_none()
            && !self.own_session.is_terminating()
            && self.holdings.leased.snapshot().is_some()
            && self.holdings.unleased.snapshot().is_some()
    }

    /// Returns `None` unless the core is configured, settled and running no commands.
    pub fn snapshot(&self) -> Option<Snapshot> {
        if !self.is_settled() || !self.runs.is_empty() {
            return None;
        }
        let mut up = self.holdings.leased.snapshot()?;
        up.append(&mut self.holdings.unleased.snapshot()?);
        Some(Snapshot {
            nonce: self.settings.nonce,
            configuration: self.configuration.clone()?,
            knowledge: self.knowledge.clone(),
            session: self.own_session.held_session(),
            extension: Some(self.own_session.extension()).filter(|extension| extension.order.is_some()),
            two_node: self.two_node,
            infrastructure: self.infrastructure.clone(),
            ended: self.own_session.ended(),
            voter: self.voter.clone(),
            released: self.tokens.released().clone(),
            largest: self.tokens.largest().clone(),
            dropped_token: self.tokens.dropped(),
            last_run: self.runs.last(),
            up,
        })
    }

    /// Restores a snapshot. The new binary's `settings` apply, except for the nonce.
    pub fn resume(settings: Settings, snapshot: Snapshot, now: Now) -> Self {
        let Snapshot {
            nonce,
            configuration,
            knowledge,
            session,
            extension,
            two_node,
            infrastructure,
            ended,
            voter,
            released,
            largest,
            dropped_token,
            last_run,
            up,
        } = snapshot;
        let renew_every = configuration.profile.renew_every();
        let (leased, unleased) = up.into_iter().partition(|item: &UpItem| item.place.is_leased());
        let mut core = Self {
            own_session: OwnSession::resume(session, extension.unwrap_or_default(), ended, renew_every, now.holder),
            tokens: Tokens::resume(released, largest, dropped_token),
            holdings: Holdings::resume(leased, unleased),
            runs: Runs::after(last_run),
            two_node,
            infrastructure,
            knowledge,
            voter,
            ..Self::new(Settings { nonce, ..settings }, now)
        };
        core.watchdog_ttl(configuration.profile.ttl(), now);
        core.configuration = Some(configuration);
        core
    }
}
