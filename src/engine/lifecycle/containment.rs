//! Replicated results of containment inspections, and the guarantee that follows from them.
//!
//! A resource kind only names the mechanism that should end a resource with the lease. Agents inspect the running
//! processes and report hazards. The displayed guarantee and the decision to wait for fencing both use those reports.

mod owed_stop;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::owed_stop::OwedStop;
use crate::engine::apply::clip;
use crate::engine::model::state::PackageEntry;
use crate::engine::{Feature, NodeId, State};
use crate::package::kind::Guarantee;
use crate::package::{PackageName, Resource, ResourceName};

/// Limit on the hazards, and on the fingerprints, in one report.
const REPORT_ITEMS_MAX: usize = 16;

/// Containment state of one package.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Containment {
    /// Resources defined before level 3 and unchanged since. Their hazards are reported but never fail a start.
    pub exempt: BTreeSet<ResourceName>,
    /// The latest report of each node.
    pub reports: BTreeMap<NodeId, ContainmentReport>,
}

/// One node's inspection result for one package.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainmentReport {
    /// Problems found.
    pub hazards: BTreeSet<Hazard>,
    /// Checksums of the command lines that scripts and units started on this node. Standbys search their own processes for them.
    pub fingerprints: BTreeSet<(ResourceName, u32)>,
}

/// A problem with one resource on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hazard {
    /// Sorts first, so that the size limit drops the least severe hazards.
    pub class: HazardClass,
    /// The affected resource.
    pub resource: ResourceName,
    /// The observation and its remedy.
    pub message: String,
}

/// The consequence of a hazard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HazardClass {
    /// The resource can keep acting after the lease ends: guarantee `none`, and a takeover waits for fencing.
    Uncontained,
    /// The service runs without the package: guarantee `none`, and the resource does not start.
    Duplicate,
    /// A process or unit on a standby resembles the service: guarantee `none`. It may be unrelated, so starts proceed.
    Suspected,
    /// A configuration problem. It is only reported.
    Warning,
}

impl ContainmentReport {
    /// The report within the size limits of the replicated state.
    pub(crate) fn bounded(&self) -> Self {
        let clipped = |hazard: &Hazard| Hazard { message: clip(&hazard.message), ..hazard.clone() };
        Self {
            hazards: self.hazards.iter().take(REPORT_ITEMS_MAX).map(clipped).collect(),
            fingerprints: self.fingerprints.iter().take(REPORT_ITEMS_MAX).cloned().collect(),
        }
    }
}

impl State {
    /// Whether a start of this resource fails if it is not contained.
    pub(crate) fn requires_containment(&self, package: &PackageName, resource: &Resource) -> bool {
        let is_exempt = self.containment.get(package).is_some_and(|entry| entry.exempt.contains(&resource.name));
        self.supports(Feature::Containment) && !is_exempt && resource.has_leased_processes() && !resource.is_unfenced()
    }

    /// A node's latest report on a package.
    pub(crate) fn containment_report(&self, package: &PackageName, node: NodeId) -> Option<&ContainmentReport> {
        self.containment.get(package)?.reports.get(&node)
    }

    /// A package's hazards on the nodes that are up. Reports from other nodes may be outdated.
    pub(crate) fn hazards(&self, package: &PackageName) -> impl Iterator<Item = (NodeId, &Hazard)> + use<'_> {
        let reports = self.containment.get(package).into_iter().flat_map(|entry| &entry.reports);
        let current = reports.filter(|(node, _)| self.session_of(**node).is_some());
        current.flat_map(|(node, report)| report.hazards.iter().map(|hazard| (*node, hazard)))
    }

    /// Whether a node last reported that the package can keep acting there after the lease ends.
    pub(crate) fn is_uncontained(&self, package: &PackageName, node: NodeId) -> bool {
        let mut hazards = self.containment_report(package, node).into_iter().flat_map(|report| &report.hazards);
        hazards.any(|hazard| hazard.class == HazardClass::Uncontained)
    }

    /// Why the resource would not start on any node: its service already runs without the package.
    pub(crate) fn duplicate(&self, package: &PackageName, resource: &Resource) -> Option<String> {
        let blocks = |hazard: &Hazard| hazard.resource == resource.name && hazard.class == HazardClass::Duplicate;
        let (node, hazard) = self.hazards(package).find(|(_, hazard)| blocks(hazard))?;
        self.requires_containment(package, resource).then(|| format!("on {}, {}", self.name_of(node), hazard.message))
    }

    /// The guarantee of the resource's kind, unless an inspection contradicts it.
    pub(crate) fn guarantee(&self, entry: &PackageEntry, resource: &Resource) -> Guarantee {
        let voids = |hazard: &Hazard| hazard.resource == resource.name && hazard.class != HazardClass::Warning;
        if self.hazards(entry.name()).any(|(_, hazard)| voids(hazard)) {
            Guarantee::Nothing
        } else {
            entry.definition.guarantee(resource)
        }
    }

    /// A hazard as a sentence that follows the package's name.
    pub(crate) fn describe_hazard(&self, node: NodeId, hazard: &Hazard) -> String {
        let effect = match hazard.class {
            HazardClass::Uncontained | HazardClass::Duplicate | HazardClass::Suspected => " has guarantee none",
            HazardClass::Warning => "",
        };
        format!("resource '{}'{effect}: on {}, {}", hazard.resource, self.name_of(node), hazard.message)
    }
}
