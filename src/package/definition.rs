//! A package as the cluster stores it: checked, complete, with every default filled in.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use super::Kind;
use super::kind::{Guarantee, Hold, Options, Replicated, Steering};
use super::{Check, CheckMethod, Constraints, Millis, NodeName, PackageName, ResourceName, uuid};

/// The agent answers most of these checks from memory; `engine::network::steering` decides when the provider is called.
const PROVIDER_CHECK: Check =
    Check { question: CheckMethod::Own, every: Millis(500), timeout: Millis::from_secs(20), failures: 1 };

/// An ordered list of resources that runs on one node at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// Unique in the cluster.
    pub name: PackageName,
    /// Free text; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Nodes that may own the package, in order of preference.
    pub nodes: Vec<NodeName>,
    /// The placement constraints.
    #[serde(flatten)]
    pub constraints: Constraints,
    /// Started in this order, stopped in reverse.
    pub resources: Vec<Resource>,
}

/// Where a resource runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum On {
    /// On the node that owns the package, and nowhere else.
    #[default]
    Owner,
    /// On every listed node, independently of ownership and without a lease.
    EveryNode,
}

impl On {
    /// The value in a package file.
    pub fn word(self) -> &'static str {
        self.into()
    }

    /// Whether this is `Owner`, the default.
    pub fn is_owner(&self) -> bool {
        *self == On::Owner
    }
}

/// One resource of a package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Resource {
    /// Unique in the package; `ip`, `program`, `ip-2` … when the file names none.
    pub name: ResourceName,
    #[serde(default, skip_serializing_if = "On::is_owner")]
    pub on: On,
    /// How long a start may take before it counts as failed.
    pub start_timeout: Millis,
    /// How long a graceful stop may take before the stop is forced.
    pub stop_timeout: Millis,
    /// Without a health check, a resource is healthy for as long as it is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// The kind and its settings.
    #[serde(flatten)]
    pub kind: Kind,
    #[serde(flatten)]
    pub options: Options,
}

impl Serialize for Resource {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Resource {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let given = Self::deserialize(deserializer)?;
        Ok(Self { options: given.options.applied_to(&given.kind), ..given })
    }
}

impl Resource {
    /// Masks the values that may be secrets, for users who are not admins.
    #[must_use]
    pub fn masked(mut self) -> Self {
        self.mask_settings();
        if let Some(check) = &mut self.check {
            check.question.mask();
        }
        self
    }

    /// Whether it consists of processes that must end with the owner's lease.
    pub(crate) fn has_leased_processes(&self) -> bool {
        self.on.is_owner() && self.kind.schema().has_processes && !self.is_replicated()
    }

    /// Whether it runs as a replica on every node, and is promoted on the owner.
    pub(crate) fn is_replicated(&self) -> bool {
        self.hold().replicated().is_some()
    }

    /// The resource as the supervisor of `on` sees it. A configured health check applies only to the promoted copy.
    fn seen_from(&self, on: On) -> Self {
        let mut resource = Self { on, ..self.clone() };
        if let Some(check) = resource.check.as_mut()
            && on != self.on
        {
            check.question = CheckMethod::Own;
        }
        if self.uses_provider() {
            resource.check = Some(PROVIDER_CHECK);
        }
        resource
    }

    /// Whether it attracts clients, and must therefore exist only while the service is up.
    pub(crate) fn is_advertisement(&self) -> bool {
        matches!(self.steering(), Some(Steering::Advertisement))
    }

    /// Whether it is a setting in a provider's API.
    pub(crate) fn uses_provider(&self) -> bool {
        matches!(self.steering(), Some(Steering::Provider(_)))
    }

    /// Whether it consists of hooks and sets `harmless = true`.
    pub(crate) fn is_harmless(&self) -> bool {
        self.options.harmless
    }

    /// Whether it consists of processes and sets `unfenced = true`.
    pub(crate) fn is_unfenced(&self) -> bool {
        self.kind.schema().has_processes && self.own_guarantee(None) == Guarantee::Nothing
    }
}

impl Package {
    /// Masks the values that may be secrets in all resources.
    #[must_use]
    pub fn masked(mut self) -> Self {
        self.resources = self.resources.into_iter().map(Resource::masked).collect();
        self
    }

    /// The definition as in its file: with `nodes = ["*"]`, the node list that the cluster filled in is removed.
    #[must_use]
    pub(crate) fn into_written(mut self) -> Self {
        if self.constraints.all_nodes {
            self.nodes.clear();
        }
        self
    }

    /// The mechanism that stops a former owner from using `resource`.
    pub fn guarantee(&self, resource: &Resource) -> Guarantee {
        if uuid::search(&self.resources, resource).is_some_and(|search| !search.devices.is_empty()) {
            return Guarantee::Storage;
        }
        let at = self.resources.iter().position(|other| other.name == resource.name).unwrap_or(0);
        let device = resource.hold().device();
        let below = device.and_then(|device| self.resources[..at].iter().rfind(|r| r.provides(device)));
        resource.own_guarantee(below.map(|below| self.guarantee(below)))
    }

    /// The first resource that lease expiry does not stop. Only fencing the node is certain to stop it.
    pub(crate) fn unenforced(&self) -> Option<&Resource> {
        self.on(On::Owner).find(|resource| self.guarantee(resource) == Guarantee::Nothing)
    }

    /// Whether the resource is writable storage that neither the lease nor the device protects, and nobody has accepted that.
    pub(crate) fn needs_confirmed_stop(&self, resource: &Resource) -> bool {
        let is_writable_storage = match resource.hold() {
            // A bind mount has the guarantee of its filesystem, which decides.
            Hold::Mount(mount) => mount.is_writable() && resource.kind.schema().has("unfenced"),
            Hold::Volumes(_) => true,
            Hold::Address(_)
            | Hold::Program(_)
            | Hold::Verbs(_)
            | Hold::Unit(_)
            | Hold::Reservation(_)
            | Hold::Replica(_) => false,
        };
        is_writable_storage
            && self.guarantee(resource) == Guarantee::Nothing
            && !resource.options.failover_without_fencing
    }

    /// The resources with this `on` setting. A replicated resource is in both sets.
    pub fn on(&self, on: On) -> impl Iterator<Item = &Resource> {
        self.resources.iter().filter(move |resource| resource.on == on || resource.is_replicated())
    }

    /// The replicated resource. A package has at most one.
    pub(crate) fn replicated(&self) -> Option<(&Resource, Replicated<'_>)> {
        self.resources.iter().find_map(|resource| Some((resource, resource.hold().replicated()?)))
    }

    /// The package as the supervisor for `on` sees it: only its resources, in start order.
    pub fn part(&self, on: On) -> Self {
        let mut resources: Vec<Resource> = self.on(on).map(|resource| resource.seen_from(on)).collect();
        resources.extend(self.on(on).filter_map(Resource::route_holder));
        // A slow API must delay nothing else.
        resources.sort_by_key(|it| (it.uses_provider(), it.is_advertisement(), !it.is_promoted_first()));
        let name = self.name.clone();
        let description = self.description.clone();
        let nodes = self.nodes.clone();
        Self { name, description, nodes, constraints: self.constraints.clone(), resources }
    }
}
