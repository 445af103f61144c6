//! What a core knows while nothing is being started, ended or asked: enough for another program to go on in the same process
//! with the same lease, the same promises and everything that is up.
//!
//! The program that reads it may be of the next release: fields may be added with a default, and never change their meaning.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::due::Leaving;
use super::holdings::Holdings;
use super::runs::Runs;
use super::tenure::Tenure;
use super::tokens::Tokens;
use super::voter::Voter;
use super::{Core, Now, Settings};
use crate::engine::lease::Knowledge;
use crate::engine::lease::extension::Extension;
use crate::engine::{HolderTime, Nonce, SessionId, Token};
use crate::keeper::storage::Task;
use crate::keeper_protocol::{Ceiling, Configuration, Place};
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};

/// A core at rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// This keeper life, which goes on.
    pub nonce: Nonce,
    /// Who this node is.
    pub configuration: Configuration,
    knowledge: Knowledge,
    /// The session held, if there is one.
    pub session: Option<HeldSession>,
    /// The extension of its lease; none if the keeper has received no order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    extension: Option<Extension>,
    /// Sessions up to this one have ended.
    ended: SessionId,
    voter: Voter,
    released: BTreeMap<PackageName, Token>,
    largest: BTreeMap<PackageName, Token>,
    /// The number of the last command that ran beside a program.
    last_run: u64,
    /// Everything that is up, in no order.
    pub up: Vec<UpItem>,
}

/// A session with its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldSession {
    /// Which.
    pub session: SessionId,
    /// Its lease time.
    pub ttl: Millis,
    /// The lease's end, if it has had one.
    pub until: Option<HolderTime>,
    /// Of its renewals; voters take none twice.
    pub last_seq: u64,
    /// What may be asked for; none of programs whose lease time never changed.
    #[serde(default)]
    pub ceiling: Option<Ceiling>,
}

/// Something that is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpItem {
    /// Which resource.
    pub place: Place,
    /// Its number in the order of starts.
    pub number: u64,
    /// What it is.
    pub what: Up,
}

/// What is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Up {
    /// A program, by its main process on the host.
    Program(i32),
    /// An address.
    Address(IpResource),
    /// A LUN, volume group or filesystem.
    Storage(Task),
    /// An address with options.
    AddressWithOptions(IpResource, IpOptions),
}

impl Core {
    /// Whether everything here is plainly up, and nobody wants this process to end: then only commands beside programs may be
    /// under way.
    pub fn is_settled(&self) -> bool {
        self.leaving == Leaving::No
            && self.agent.retired.is_none()
            && !self.tenure.is_ending()
            && self.holdings.leased.up().is_some()
            && self.holdings.unleased.up().is_some()
    }

    /// What it knows, if it is at rest.
    pub fn snapshot(&self) -> Option<Snapshot> {
        if !self.is_settled() || !self.runs.is_empty() {
            return None;
        }
        let mut up = self.holdings.leased.up()?;
        up.append(&mut self.holdings.unleased.up()?);
        Some(Snapshot {
            nonce: self.settings.nonce,
            configuration: self.configuration.clone()?,
            knowledge: self.knowledge.clone(),
            session: self.tenure.held_session(),
            extension: Some(self.tenure.extension()).filter(|extension| extension.order.is_some()),
            ended: self.tenure.ended(),
            voter: self.voter.clone(),
            released: self.tokens.released().clone(),
            largest: self.tokens.largest().clone(),
            last_run: self.runs.last(),
            up,
        })
    }

    /// Goes on from there. `settings` are of this program, but for the life, which is the one before's.
    pub fn resume(settings: Settings, snapshot: Snapshot, now: Now) -> Self {
        let Snapshot {
            nonce,
            configuration,
            knowledge,
            session,
            extension,
            ended,
            voter,
            released,
            largest,
            last_run,
            up,
        } = snapshot;
        let renew_every = configuration.profile.renew_every();
        let (leased, unleased) = up.into_iter().partition(|item: &UpItem| item.place.is_leased());
        let mut core = Self {
            tenure: Tenure::resume(session, extension.unwrap_or_default(), ended, renew_every, now.holder),
            tokens: Tokens::resume(released, largest),
            holdings: Holdings::resume(leased, unleased),
            runs: Runs::after(last_run),
            knowledge,
            voter,
            ..Self::new(Settings { nonce, ..settings }, now)
        };
        core.watchdog_ttl(configuration.profile.ttl(), now);
        core.configuration = Some(configuration);
        core
    }
}
