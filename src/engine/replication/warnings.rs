//! The risks that do not keep a copy from replicating: shortfalls, a broken link, lost slots and differences from the primary.

use serde::{Deserialize, Serialize};

use super::{Details, FileComparison, Group, Role, SLOT_PREFIX, Shortfall, SyncState};
use crate::engine::NodeId;

/// Differences after which a failover refuses clients or breaks archiving, subscribers, queries or indexes.
const CRITICAL_SETTINGS: [&str; 9] = [
    "archive_library",
    "archive_mode",
    "collation version",
    "max_prepared_transactions",
    "pg_hba.conf",
    "port",
    "shared_preload_libraries",
    "ssl",
    "wal_level",
];

/// A risk that does not keep a copy from replicating.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Warning {
    /// The finding.
    pub what: String,
    /// How to resolve it.
    pub remedy: String,
    /// `doctor` fails because of it.
    pub critical: bool,
}

impl Warning {
    pub(crate) fn new(critical: bool, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { what: what.into(), remedy: remedy.into(), critical }
    }
}

impl Shortfall {
    fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Space { .. }, Self::Space { .. }) => true,
            (Self::Connection { database, .. }, Self::Connection { database: other, .. }) => database == other,
            (Self::Space { .. } | Self::Connection { .. }, _) => false,
        }
    }

    fn warning(&self, critical: bool) -> Warning {
        match self {
            Self::Space { directory } => {
                Warning::new(critical, format!("the disk of {directory} is nearly full"), "free some space")
            }
            Self::Connection { database, error } => Warning::new(
                critical,
                format!("the database '{database}' refuses connections: {error}"),
                "install its locale and libraries on that node, and allow the database's user to connect to it over the \
                 Unix socket",
            ),
        }
    }
}

impl<'s> Group<'s> {
    /// The warnings of a running copy, and its differences from the primary.
    pub(super) fn warnings(self, node: NodeId) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let Some(details) = self.details(node) else {
            warnings.extend(self.outdated_controller());
            warnings.extend(self.broken_link(node));
            return warnings;
        };
        warnings.extend(details.warnings.iter().cloned());
        warnings.extend(details.shortfalls.iter().map(|shortfall| shortfall.warning(self.is_critical(shortfall))));
        warnings.extend(details.kept.iter().map(|directory| kept_directory(directory)));
        warnings.extend(self.overwritten_primary(node));
        warnings.extend(self.save_warning(node));
        warnings.extend(self.gap_warning(node));
        warnings.extend(self.broken_link(node));
        // A follower is never promoted, so its settings may differ.
        if !self.is_follower(node)
            && let Some(primary) = self.primary_details()
        {
            warnings.extend(differences(details, primary, &self.difference_remedy(node)));
        }
        warnings
    }

    fn difference_remedy(self, node: NodeId) -> String {
        let general = "make the nodes equal, for example with 'settings' and 'hba' in the package file";
        let Some(FileComparison::Different(files)) = self.compare_files(node) else { return general.to_owned() };
        format!("{general}, or copy the primary's files on {} with `{}`", self.state.name_of(node), files.command)
    }

    /// The warnings that `status --check` shows too.
    pub(crate) fn urgent_warnings(self, node: NodeId) -> Vec<Warning> {
        if self.capabilities.has_urgent_warnings && self.runs_copy(node) {
            return self.warnings(node);
        }
        Vec::from_iter(self.broken_link(node))
    }

    /// Explains a database's copy that reports no details.
    fn outdated_controller(self) -> Option<Warning> {
        if !self.capabilities.manages_files {
            return None;
        }
        let what = "the copy was started by pkgctl 0.3.0, and lacks the checks and settings of this release";
        Some(Warning::new(false, what, format!("run `pkgctl restart {}`", self.entry.definition.name)))
    }

    fn overwritten_primary(self, node: NodeId) -> Option<Warning> {
        if self.reported_role(node) != Role::Primary || !self.would_stay_stopped(node) {
            return None;
        }
        let what = "the primary has an overwritten file, and would not start again after a stop or a reboot";
        let remedy = "let an in-sync replica take over: start or undrain its node, and end any maintenance";
        Some(Warning::new(true, what, remedy))
    }

    /// Set if a copy that resynchronizes itself could be promoted, but has stopped following the running primary.
    pub(crate) fn broken_link(self, node: NodeId) -> Option<Warning> {
        if self.capabilities.can_rebuild {
            return None;
        }
        let primary = self.primary()?.node;
        let is_expected_to_follow = node != primary
            && self.runs_copy(node)
            && self.reported_role(primary) == Role::Primary
            && self.obstacle(node).is_none();
        if !is_expected_to_follow || self.stored.reports.get(&node)?.is_following {
            return None;
        }
        let what = format!("the replica does not follow {}, and may lack writes", self.state.name_of(primary));
        let remedy =
            "wait if it is resynchronizing; otherwise check its connection and credentials in the service's log";
        Some(Warning::new(true, what, remedy))
    }

    /// Why the copy is a poor choice for a failover although it may be promoted.
    pub(crate) fn unready(self, node: NodeId) -> Option<String> {
        match self.shortfalls(node).iter().find(|shortfall| self.is_critical(shortfall)) {
            Some(shortfall) => Some(shortfall.warning(true).what),
            None => Some(self.broken_link(node)?.what),
        }
    }

    /// Why a switchover to this copy would make matters worse.
    pub(crate) fn disadvantage(self, node: NodeId) -> Option<String> {
        let primary = self.primary()?.node;
        if let Some(why) = self.handover_obstacle(primary) {
            return Some(why);
        }
        match self.shortfalls(node).iter().find(|shortfall| !self.has_shortfall(primary, shortfall)) {
            Some(shortfall) => Some(shortfall.warning(true).what),
            None => Some(self.broken_link(node)?.what),
        }
    }

    fn shortfalls(self, node: NodeId) -> &'s [Shortfall] {
        match self.details(node) {
            Some(details) if self.runs_copy(node) => &details.shortfalls,
            Some(_) | None => &[],
        }
    }

    fn has_shortfall(self, node: NodeId, shortfall: &Shortfall) -> bool {
        self.shortfalls(node).iter().any(|other| other.is_like(shortfall))
    }

    fn is_critical(self, shortfall: &Shortfall) -> bool {
        match shortfall {
            Shortfall::Space { .. } => true,
            // If every copy refuses a connection, the cause may be a client rule that only excludes the check.
            Shortfall::Connection { .. } => self
                .listed()
                .filter(|node| self.runs_copy(*node) && self.reported_role(*node) != Role::Stopped)
                .any(|node| !self.has_shortfall(node, shortfall)),
        }
    }

    /// The primary's slots that would not survive a failover to this node.
    pub(crate) fn lost_slots(self, node: NodeId) -> Vec<String> {
        let Some(primary) = self.primary_details() else { return Vec::new() };
        if self.is_follower(node) {
            return Vec::new();
        }
        let users_slots = primary.slots.iter().filter(|slot| !slot.starts_with(SLOT_PREFIX));
        users_slots.filter(|slot| !self.has_synchronized_slot(node, slot)).cloned().collect()
    }

    fn has_synchronized_slot(self, node: NodeId, slot: &str) -> bool {
        self.copy(node).state != SyncState::Stale
            && self.details(node).is_some_and(|details| details.slots.iter().any(|own| own == slot))
    }
}

fn kept_directory(directory: &str) -> Warning {
    let what = format!("{directory} has commits that the primary lacks");
    Warning::new(false, what, "start a server on that directory to recover them, and then delete it")
}

/// One warning for the critical settings in which a copy differs from the primary, and one for the others.
fn differences(copy: &Details, primary: &Details, remedy: &str) -> Vec<Warning> {
    let ours = &copy.fingerprints;
    let theirs = &primary.fingerprints;
    // One of the servers has not been examined yet.
    if ours.is_empty() || theirs.is_empty() {
        return Vec::new();
    }
    let only_theirs = theirs.keys().filter(|name| !ours.contains_key(*name));
    let different = ours.keys().chain(only_theirs).filter(|name| ours.get(*name) != theirs.get(*name));
    let (critical, other): (Vec<&str>, Vec<&str>) =
        different.map(String::as_str).partition(|name| is_critical_difference(copy, name));
    let mut warnings = Vec::new();
    for (is_critical, names) in [(true, critical), (false, other)] {
        if !names.is_empty() {
            let what = format!("the copy differs from the primary in {}", names.join(", "));
            warnings.push(Warning::new(is_critical, what, remedy));
        }
    }
    warnings
}

fn is_critical_difference(copy: &Details, name: &str) -> bool {
    // An archive command may name its node, but each node needs one.
    let lacks_archive_command = name == "archive_command" && !copy.fingerprints.contains_key(name);
    CRITICAL_SETTINGS.contains(&name) || lacks_archive_command
}
