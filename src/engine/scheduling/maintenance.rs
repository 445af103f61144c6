//! Maintenance mode, in which pkgctl monitors packages but does not start, stop, restart or move them.
//! Leases still apply, unless `--keep-running` lets owners extend them (`lease::coverage`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine::{NodeId, SessionId, State, WallMillis};
use crate::package::{Millis, NodeName, PackageName};

/// Maintenance that has lasted this long may have been forgotten, and causes a warning.
pub(crate) const LONG_AFTER: Millis = Millis::from_secs(2 * 3600);

/// The author and period of an operator's drain or maintenance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directive {
    pub by: String,
    pub since: WallMillis,
    /// The end, by the leader's wall clock; `None` lasts until it is cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<WallMillis>,
    /// The warning about long maintenance has been recorded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub warned: bool,
}

impl Directive {
    pub fn new(by: String, since: WallMillis, until: Option<WallMillis>) -> Self {
        Self { by, since, until, warned: false }
    }

    pub(crate) fn is_due_for_warning(&self, now: WallMillis) -> bool {
        !self.warned && now.0.saturating_sub(self.since.0) >= LONG_AFTER.0
    }

    /// Whether the period has ended.
    pub fn is_over(&self, now: WallMillis) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

/// The target of a maintenance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Every package.
    Everything,
    /// The packages that a node owns. The node also receives no others.
    Node(NodeName),
    Package(PackageName),
}

impl Scope {
    /// As the arguments of `pkgctl maintenance off`.
    pub fn arguments(&self) -> String {
        match self {
            Scope::Everything => "--all".to_owned(),
            Scope::Node(node) => format!("--node {node}"),
            Scope::Package(package) => package.to_string(),
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scope::Everything => f.write_str("every package"),
            Scope::Node(node) => write!(f, "{node}"),
            Scope::Package(package) => write!(f, "'{package}'"),
        }
    }
}

/// The maintenance of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMaintenance {
    pub word: Directive,
    /// The packages that the node owned when maintenance began. They stay in maintenance even if the node goes down.
    pub packages: BTreeSet<PackageName>,
}

/// All active maintenance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Maintenance {
    /// Maintenance of every package.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub everything: Option<Directive>,
    /// These nodes receive no packages.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<NodeId, NodeMaintenance>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub packages: BTreeMap<PackageName, Directive>,
}

impl Maintenance {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The maintenance that applies to a package, if any.
    pub fn of(&self, package: &PackageName) -> Option<&Directive> {
        let of_node = || self.nodes.values().find(|node| node.packages.contains(package)).map(|node| &node.word);
        self.packages.get(package).or_else(of_node).or(self.everything.as_ref())
    }
}

impl State {
    /// Whether the session owns any package.
    pub(crate) fn owns_packages(&self, session: SessionId) -> bool {
        self.packages.values().any(|entry| entry.owner.as_ref().is_some_and(|owner| owner.session == session))
    }

    /// Whether the session may be running packages without a lease from the voters, and so must not expire (rule 24).
    pub(crate) fn keeps_running(&self, session: SessionId) -> bool {
        self.coverage.covers(session) && self.owns_packages(session)
    }

    /// The names of the owners that have not confirmed the latest start or end of `--keep-running`.
    pub(crate) fn keep_running_waits_for(&self) -> BTreeSet<String> {
        let is_awaited = |session: SessionId| {
            if self.coverage.is_on() { !self.coverage.is_extending(session) } else { self.coverage.covers(session) }
        };
        let owners = self.packages.values().filter_map(|entry| entry.owner.as_ref());
        owners.filter(|owner| is_awaited(owner.session)).map(|owner| self.name_of(owner.node)).collect()
    }

    /// All scopes that are in maintenance, with their directives.
    pub fn worked_on(&self) -> Vec<(Scope, &Directive)> {
        let Maintenance { everything, nodes, packages } = &self.maintenance;
        let all = everything.iter().map(|word| (Scope::Everything, word));
        let mut of_nodes = Vec::new();
        for (id, node) in nodes {
            of_nodes.extend(self.nodes.get(id).map(|member| (Scope::Node(member.name.clone()), &node.word)));
        }
        all.chain(of_nodes).chain(packages.iter().map(|(name, word)| (Scope::Package(name.clone()), word))).collect()
    }
}
