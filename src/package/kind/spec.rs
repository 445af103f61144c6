//! The interface that every resource kind implements.

use toml::Value;

use super::{CloudIpResource, Hold};
use crate::package::{Claim, Prerequisite};

/// The placeholder for a value that may be secret.
pub(crate) const MASK: &str = "***";

/// Replaces all of a command's arguments with [`MASK`].
pub(crate) fn mask_arguments(command: &mut [String]) {
    command.iter_mut().skip(1).for_each(|word| MASK.clone_into(word));
}

/// The kind-independent interface to a resource's settings.
pub trait Spec {
    /// The keys and values for a package file, including defaults.
    fn values(&self) -> Vec<(&'static str, Value)>;

    /// The mechanism that runs the resource.
    fn hold(&self) -> Hold<'_>;

    /// The objects that no other package may use.
    fn claims(&self) -> Vec<Claim> {
        Vec::new()
    }

    /// Whether the resource provides this device or path. A LUN provides itself and its partitions, and a filesystem
    /// its directories.
    fn provides(&self, _device: &str) -> bool {
        false
    }

    /// The resource's guarantee. `below` is that of the resource that provides its device, if any.
    fn guarantee(&self, below: Option<Guarantee>) -> Guarantee;

    /// The resource's requirements on each node, with the key that specifies each.
    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        Vec::new()
    }

    /// Replaces values that may be secrets, such as arguments and environment variables, with [`MASK`].
    fn mask(&mut self) {}

    /// The strings that are passed verbatim to programs.
    fn passed_on(&self) -> Vec<&str> {
        Vec::new()
    }

    /// How the resource directs clients to the owner, if that is its only function.
    fn steering(&self) -> Option<Steering<'_>> {
        None
    }
}

/// A way to direct clients to the owner. Such resources start after all others and stop before them.
#[derive(Clone, Copy, Debug)]
pub enum Steering<'s> {
    /// A health port or a route. It exists only while the other resources are up.
    Advertisement,
    /// A setting in a provider's API. API failures never stop the package.
    Provider(&'s CloudIpResource),
}

/// The mechanism that stops a former owner from using a resource after its lease expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// The node's kernel, regardless of the state of pkgctl's processes.
    Kernel,
    /// The storage, which rejects a former owner's writes.
    Storage,
    /// The kernel, except for sessions that the service started at the last moment, which systemd (PID 1) kills.
    Systemd,
    /// No guarantee: the keeper stops the resource if it can, but a frozen keeper cannot.
    Nothing,
    /// None is needed: the resource only directs traffic, so a stale one costs availability but causes no split brain.
    Steering,
    /// None is needed: a read-only network mount cannot change the data.
    ReadOnly,
    /// None is needed: the operator has declared that the hooks start nothing that must run on only one node.
    Harmless,
}

impl Guarantee {
    /// The name that `pkgctl status` shows.
    pub fn word(self) -> &'static str {
        match self {
            Guarantee::Kernel => "kernel",
            Guarantee::Storage => "storage",
            Guarantee::Systemd => "systemd",
            Guarantee::Nothing => "none",
            Guarantee::Steering => "steering",
            Guarantee::ReadOnly => "read_only",
            Guarantee::Harmless => "harmless",
        }
    }
}
