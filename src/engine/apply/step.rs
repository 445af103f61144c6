//! The context for applying one entry: its index, time and author, the facts and events it produces, and shared
//! lookups.

use std::collections::BTreeSet;

use itertools::Itertools;

use crate::engine::apply::wording;
use crate::engine::kv::Key;
use crate::engine::lease::{Fact, Rules};
use crate::engine::model::command::Entry;
use crate::engine::model::command::RESOURCES_MAX;
use crate::engine::model::state::{Cause, Desired, Ownership, PackageEntry};
use crate::engine::reporting::event::{Detail, Event, EventKind, ResourceStep, TEXT_MAX_BYTES, Timeline};
use crate::engine::reporting::marker::Author;
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::dependencies::bases;
use crate::engine::scheduling::placement::{accepts, eligible};
use crate::engine::{Applied, Feature, LogIndex, NodeId, Rejected, Reply, SessionId, State, WallMillis};
use crate::package::{Millis, NodeName, PackageName};

/// An entry that is being applied.
pub(super) struct Step<'a> {
    pub state: &'a mut State,
    pub index: LogIndex,
    pub wall: WallMillis,
    pub by: &'a str,
    pub rules: Rules,
    facts: Vec<Fact>,
    touched: Vec<Key>,
    events: Vec<Event>,
}

/// An event without its index, time and author.
pub(super) struct NewEvent {
    pub kind: EventKind,
    pub why: Reason,
    pub package: Option<PackageName>,
    pub node: Option<NodeName>,
    pub timeline: Option<Timeline>,
    pub after: Option<Millis>,
    pub steps: Vec<ResourceStep>,
    pub detail: Option<Detail>,
}

impl NewEvent {
    pub fn new(kind: EventKind, why: impl Into<Reason>) -> Self {
        Self {
            kind,
            why: why.into(),
            package: None,
            node: None,
            timeline: None,
            after: None,
            steps: Vec::new(),
            detail: None,
        }
    }

    pub fn steps(mut self, steps: &[ResourceStep]) -> Self {
        self.steps = steps.iter().take(RESOURCES_MAX).cloned().collect();
        self
    }

    pub fn detail(mut self, detail: Option<Detail>) -> Self {
        self.detail = detail;
        self
    }

    pub fn package(mut self, package: &PackageName) -> Self {
        self.package = Some(package.clone());
        self
    }

    pub fn node(mut self, node: Option<NodeName>) -> Self {
        self.node = node;
        self
    }
}

impl<'a> Step<'a> {
    pub fn new(state: &'a mut State, index: LogIndex, entry: &'a Entry, rules: Rules) -> Self {
        Self {
            state,
            index,
            wall: entry.wall,
            by: &entry.by,
            rules,
            facts: Vec::new(),
            touched: Vec::new(),
            events: Vec::new(),
        }
    }

    /// Finishes a successful entry.
    pub fn applied(self, reply: Reply) -> Applied {
        Applied { reply, facts: self.facts, touched: self.touched, events: self.events }
    }

    /// Notes keys that were written or deleted.
    pub fn touched(&mut self, keys: Vec<Key>) {
        self.touched.extend(keys);
    }

    /// Emits a fact for the keepers.
    pub fn fact(&mut self, fact: Fact) {
        self.facts.push(fact);
    }

    /// Appends an event to the ledger.
    pub fn record(&mut self, new: NewEvent) {
        let event = Event {
            index: self.index,
            wall: self.wall,
            package: new.package,
            node: new.node,
            what: new.kind.word().to_owned(),
            why: new.why.clipped(),
            by: clip(self.by),
            timeline: new.timeline,
            after: new.after,
            steps: new.steps,
            detail: new.detail.filter(|_| self.state.supports(Feature::IncidentDetails)),
        };
        self.state.events.push(event.clone(), self.state.level);
        self.events.push(event);
    }

    /// A node's name; none when there is no such node.
    pub fn name(&self, node: NodeId) -> Option<NodeName> {
        self.state.nodes.get(&node).map(|n| n.name.clone())
    }

    /// A node's name, or an error if it is not a member.
    pub fn member(&self, node: NodeId) -> Result<NodeName, Rejected> {
        self.name(node).ok_or_else(|| Rejected::NoSuchNode { node: node.to_string() })
    }

    /// Looks up a member by name.
    pub fn named(&self, name: &NodeName) -> Result<NodeId, Rejected> {
        self.state.node_named(name).ok_or_else(|| Rejected::NoSuchNode { node: name.to_string() })
    }

    /// Looks up a fencing target, which is a current or former member.
    pub(crate) fn to_fence(&self, name: &NodeName) -> Result<NodeId, Rejected> {
        self.state.to_fence(name).ok_or_else(|| Rejected::NoSuchNode { node: name.to_string() })
    }

    /// The name of a current or former member.
    pub(crate) fn fenced_name(&self, node: NodeId) -> Result<NodeName, Rejected> {
        self.state.member_or_former(node).cloned().ok_or_else(|| Rejected::NoSuchNode { node: node.to_string() })
    }

    pub fn package(&self, package: &PackageName) -> Result<&PackageEntry, Rejected> {
        self.state.packages.get(package).ok_or_else(|| Rejected::NoSuchPackage { package: package.clone() })
    }

    pub(crate) fn package_mut(&mut self, package: &PackageName) -> Result<&mut PackageEntry, Rejected> {
        self.state.packages.get_mut(package).ok_or_else(|| Rejected::NoSuchPackage { package: package.clone() })
    }

    /// The node of a live session.
    pub fn live(&self, session: SessionId) -> Result<NodeId, Rejected> {
        let found = self.state.sessions.get(&session);
        found.map(|s| s.node).ok_or(Rejected::SessionNotLive { session })
    }

    /// Checks that the package may be assigned to the node now, and returns the node's name.
    pub(crate) fn may_own(&self, package: &PackageName, node: NodeId) -> Result<NodeName, Rejected> {
        let entry = self.package(package)?;
        let name = self.member(node)?;
        let refuse = |why: String| Rejected::NotEligible { package: package.clone(), node: name.clone(), why };
        // Rule 19: no package is assigned until all former members are confirmed off.
        if let Some(why) = self.state.standalone_wait() {
            return Err(Rejected::AwaitsFormers { package: package.clone(), why });
        }
        match entry.desired {
            Desired::Running => {}
            Desired::Halted => return Err(refuse("the package is halted".to_owned())),
        }
        if let Some(node) = self.state.maintenance.nodes.get(&node) {
            return Err(refuse(format!("it was put in maintenance by {}", node.word.by)));
        }
        eligible(entry, &name)
            .and_then(|()| accepts(self.state, entry, node))
            .map_err(|why| refuse(format!("it {why}")))?;
        Ok(name)
    }

    /// Gives an unowned package to a live session; this entry's index yields its token, larger than any before (I2).
    pub fn give(&mut self, package: &PackageName, session: SessionId, node: NodeId, why: &Reason) {
        let token = self.state.token_at(self.index);
        let since = self.wall;
        let why = why.clipped();
        if let Ok(entry) = self.package_mut(package) {
            entry.owner = Some(Ownership { token, session, node, since, why, moving_to: None, gives_way: None });
            entry.last_token = token;
            entry.report = None;
            entry.unowned = None;
        }
        crate::engine::network::steering::count_ownership(self.state, package);
        super::recovery::assigned(self, package);
    }

    /// Halts those of a lost node's packages that have `autostart` disabled. They then wait for `run`.
    pub(crate) fn halt_unless_autostart(&mut self, lost: &[PackageName]) {
        // A package with a dependency that has an owner is not halted: it is assigned once the dependency runs.
        let waits = |name: &&PackageName| {
            let entry = self.state.packages.get(*name);
            entry.is_some_and(|entry| bases(self.state, entry).iter().any(|base| base.owner.is_some()))
        };
        let to_halt: Vec<&PackageName> = lost.iter().filter(|name| !waits(name)).collect();
        for name in to_halt {
            let cause = self.cause(&wording::autostart_disabled(self.state.level, name));
            let Some(entry) = self.state.packages.get_mut(name) else { continue };
            let in_maintenance = self.state.maintenance.of(name).is_some();
            if !entry.definition.constraints.autostart && entry.desired == Desired::Running && !in_maintenance {
                entry.desired = Desired::Halted;
                entry.halted = Some(cause.clone());
                self.record(NewEvent::new(EventKind::Stopped, cause.why).package(name));
            }
        }
    }

    /// A [`Cause`] with this entry's timestamp.
    pub fn cause(&self, why: &str) -> Cause {
        Cause { since: self.wall, why: clip(why) }
    }

    /// Removes a session and returns its packages, which become unowned (rule 21).
    pub(crate) fn end_session(&mut self, session: SessionId, why: &str) -> Vec<PackageName> {
        let cause = self.cause(why);
        self.state.ending.remove(&session);
        self.state.retimed.remove(&session);
        self.state.coverage.remove(session);
        let node = self.state.sessions.remove(&session).map(|ended| ended.node);
        node.map(|node| self.state.down.insert(node, self.wall));
        node.map(|node| self.state.well_since.remove(&node));
        self.fact(Fact::Expired { session });
        let mut owned = Vec::new();
        for (name, entry) in &mut self.state.packages {
            // The node reports again on any resources that still run.
            node.map(|node| entry.every_node.remove(&node));
            if entry.owner.as_ref().is_some_and(|o| o.session == session) {
                entry.owner = None;
                entry.report = None;
                entry.unowned = Some(cause.clone());
                owned.push(name.clone());
            }
        }
        for package in &owned {
            super::recovery::failed(self, package, why);
            super::jobs::ownership_ends(self, package);
        }
        owned
    }
}

/// Records a change of Raft's voters. Membership entries have no timestamp, so the newest event's is used.
pub(super) fn record_voters(state: &mut State, index: LogIndex, voters: &BTreeSet<NodeId>) -> Event {
    let names = listed(voters.iter().map(|id| state.name_of(*id)));
    let event = Event {
        index,
        wall: state.events.back().map_or(WallMillis(0), |e| e.wall),
        package: None,
        node: None,
        what: EventKind::Voters.word().to_owned(),
        why: clip(&format!("Raft's voters are now {names}")).into(),
        by: Author::Raft.to_string(),
        timeline: None,
        after: None,
        steps: Vec::new(),
        detail: None,
    };
    state.events.push(event.clone(), state.level);
    event
}

/// Joins names with commas.
pub(super) fn listed<N: std::fmt::Display>(names: impl IntoIterator<Item = N>) -> String {
    names.into_iter().join(", ")
}

/// Truncates a string to [`TEXT_MAX_BYTES`] at a character boundary, so that no entry can bloat the state.
pub(crate) fn clip(text: &str) -> String {
    if text.len() <= TEXT_MAX_BYTES {
        return text.to_owned();
    }
    let end = (0..=TEXT_MAX_BYTES - ELLIPSIS.len()).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    format!("{}{ELLIPSIS}", &text[..end])
}

/// Ends a text that [`clip`] has truncated. It is stored, so it must not change.
const ELLIPSIS: &str = "...";

/// Whether `stored` can be what [`clip`] has left of `original`. Only the part before the ellipsis can be compared.
pub(crate) fn matches_clipped(stored: &str, original: &str) -> bool {
    original.starts_with(stored.trim_end_matches(ELLIPSIS))
}
