//! The conditions under which `replica adopt` accepts PostgreSQL data: a copy that was moved during a halt keeps its standing (R18),
//! and a standby or a restored backup of a running database becomes a stale copy (R21).

use serde::{Deserialize, Serialize};

use crate::engine::lifecycle::everywhere::resources_on;
use crate::engine::model::state::Desired;
use crate::engine::replication::{Content, CopyId, Group, SyncState};
use crate::engine::{Feature, NodeId};
use crate::package::kind::PostgresqlResource;

/// What a node must verify before its copy is adopted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Adoption {
    pub(crate) database: PostgresqlResource,
    #[serde(default)]
    pub(crate) kind: AdoptionKind,
    /// For a moved copy, the end of the primary's WAL.
    pub(crate) position: u64,
    /// The copy's id at the halt, if it was in sync.
    pub(crate) copy: Option<CopyId>,
}

/// Where the data comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AdoptionKind {
    #[default]
    Moved,
    /// A standby or a restored backup of the database with this system identifier.
    Standby { dataset: u64 },
}

/// The command for a moved copy. It follows a condition such as "if it was moved during a halt,".
pub(crate) fn adoption_advice(package: &str, node: &str) -> String {
    format!("run `pkgctl halt {package}` and `pkgctl replica adopt {package} --node {node}`")
}

impl Group<'_> {
    /// What `replica adopt` means in the package's current state.
    ///
    /// # Errors
    /// Why the data on `node` cannot be adopted, whatever its files are.
    pub(crate) fn adoption(self, node: NodeId) -> Result<Adoption, String> {
        if self.entry.desired == Desired::Running { self.standby_adoption(node) } else { self.moved_adoption(node) }
    }

    /// Whether the copy has been adopted, and not yet admitted. No automatic rewind or clone may overwrite it (R21).
    pub(crate) fn is_being_adopted(self, node: NodeId) -> bool {
        self.history().adopted.contains(&node) && self.stored.copies.contains_key(&node)
    }

    /// Whether the node's controller is already working on an adopted copy, so that a repeated command only has to wait.
    pub(crate) fn is_adoption_running(self, node: NodeId) -> bool {
        self.entry.desired == Desired::Running && self.is_being_adopted(node) && self.runs_copy(node)
    }

    /// Whether the node has data of the package's database that could be adopted as a standby.
    pub(in crate::engine::replication) fn may_be_standby(self, node: NodeId) -> bool {
        !self.is_follower(node)
            && matches!(self.content(node), Content::Data { dataset, .. } if self.stored.dataset == Some(dataset))
    }

    pub(crate) fn standby_adoption(self, node: NodeId) -> Result<Adoption, String> {
        let package = self.entry.name();
        let name = self.state.name_of(node);
        let database = self.database().ok_or("only PostgreSQL copies can be adopted")?.clone();
        if !self.listed().any(|listed| listed == node) {
            return Err(format!("'{package}' does not list that node; add it to 'nodes' first"));
        }
        if self.copy(node).state != SyncState::Stale {
            let advice = adoption_advice(package.as_str(), &name);
            return Err(format!(
                "it is a current copy already. To replace it with a backup, run `pkgctl stop {package} --node {name}` first; if its \
                 data was moved to another disk, {advice}"
            ));
        }
        let Some((_, dataset)) = self.primary().zip(self.stored.dataset) else {
            return Err(format!("'{package}' has no running primary; see `pkgctl status {package}`"));
        };
        if !self.is_up(node) {
            return Err("the node is down".to_owned());
        }
        if self.state.maintenance.of(package).is_some() {
            return Err(format!("'{package}' is in maintenance, during which no copy starts; end it first"));
        }
        if self.is_follower(node) {
            return Err("it is in 'followers'; adopt it as an ordinary replica, and then list it there".to_owned());
        }
        // A controller leaves alone only the data that the log does not know.
        if self.stored.copies.contains_key(&node) && self.runs_copy(node) {
            return Err(format!("pkgctl is managing its data; run `pkgctl stop {package} --node {name}` first"));
        }
        Ok(Adoption { database, kind: AdoptionKind::Standby { dataset }, position: 0, copy: None })
    }

    pub(crate) fn moved_adoption(self, node: NodeId) -> Result<Adoption, String> {
        let package = self.entry.name();
        let database = self.database().ok_or("only PostgreSQL copies can be adopted")?.clone();
        let why = match &self.history().graceful_stop {
            _ if !self.state.supports(Feature::CopyAdoption) => {
                "this needs cluster level 6; upgrade every node".to_owned()
            }
            _ if !self.listed().any(|listed| listed == node) => format!("'{package}' does not list that node"),
            _ if self.entry.desired != Desired::Halted || self.entry.owner.is_some() => {
                format!("'{package}' is not halted; run `pkgctl halt {package}` first")
            }
            _ if !self.is_up(node) => "the node is down".to_owned(),
            _ if !resources_on(self.state, self.entry, node).is_empty() => "it is still stopping; retry".to_owned(),
            _ if self.has_outside_writes(node) => "it has commits that were made outside pkgctl".to_owned(),
            // A follower never joins, so its record keeps a rebuild that it has completed.
            Some(stop) if stop.in_sync.contains_key(&node) && self.copy(node).rebuild.is_some() => {
                "it is being rebuilt, which continues at the next start".to_owned()
            }
            Some(stop) => {
                let copy = stop.in_sync.get(&node).copied();
                return Ok(Adoption { database, kind: AdoptionKind::Moved, position: stop.position, copy });
            }
            None => format!(
                "no graceful stop of the primary is recorded; return to the original data, free some space if its disk is full, run \
                 and halt '{package}', and move it again"
            ),
        };
        Err(why)
    }

    /// The advice for a copy that was in sync at a graceful stop, and has been replaced with the same database since.
    pub(crate) fn advice_if_moved(self, node: NodeId) -> Option<String> {
        self.history().graceful_stop.as_ref()?.in_sync.get(&node)?;
        let Content::Data { dataset, id } = self.content(node) else { return None };
        let is_replaced = id.is_none() || id != self.copy(node).id;
        let package = self.entry.name().as_str();
        let name = self.state.name_of(node);
        (is_replaced && self.stored.dataset == Some(dataset)).then(|| {
            format!(
                "check that the right disks are mounted on {name}; if its data was moved, {}",
                adoption_advice(package, &name)
            )
        })
    }
}
