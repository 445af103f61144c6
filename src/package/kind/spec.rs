//! What the rest of pkgctl asks of a kind's settings.

use toml::Value;

use super::{CloudIpResource, Hold};
use crate::package::{Claim, Thing};

/// Stands for what is not shown to whoever only looks.
pub const MASK: &str = "***";

/// Puts it in the place of everything after a command's name.
pub fn mask_arguments(command: &mut [String]) {
    command.iter_mut().skip(1).for_each(|word| MASK.clone_into(word));
}

/// The settings of a kind, as everything outside of its module sees them.
pub trait Spec {
    /// Its keys as a file has them, defaults included.
    fn values(&self) -> Vec<(&'static str, Value)>;

    /// What there is to hold.
    fn hold(&self) -> Hold<'_>;

    /// What no other package may have.
    fn claims(&self) -> Vec<Claim> {
        Vec::new()
    }

    /// Whether a device is there by it alone: a LUN, and every partition of it. A filesystem provides its directories.
    fn provides(&self, _device: &str) -> bool {
        false
    }

    /// What enforces the end of the lease for it. `below`: the same of the resource that provides its device, if one does.
    fn guarantee(&self, below: Option<Guarantee>) -> Guarantee;

    /// What a node must have for it, each with the key that names it.
    fn needs(&self) -> Vec<(&'static str, Thing)> {
        Vec::new()
    }

    /// Puts [`MASK`] in the place of what may be a secret: what programs are given beside their names.
    fn mask(&mut self) {}

    /// Texts that programs are given as they stand in the file.
    fn passed_on(&self) -> Vec<&str> {
        Vec::new()
    }

    /// How it directs clients to the owner, if that is all it does.
    fn steering(&self) -> Option<Steering<'_>> {
        None
    }
}

/// A way to direct clients to the owner. Such resources start after all others and stop before them.
#[derive(Clone, Copy, Debug)]
pub enum Steering<'s> {
    /// A health port or a route. It exists only while the other resources are up.
    Advertisement,
    /// A setting in a provider's API. No answer of that API stops the package.
    Provider(&'s CloudIpResource),
}

/// What enforces the end of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// The kernel of its node, whatever state our processes are in.
    Kernel,
    /// The storage itself: it refuses what an owner of before writes.
    Storage,
    /// The kernel too, but for sessions that a service has begun in the very last moment: those PID 1 ends.
    Systemd,
    /// Nothing that is certain: the keeper undoes it where it can, but a frozen keeper would not.
    Nothing,
    /// Nothing needs to: the resource only directs traffic, so a stale one costs availability but causes no split brain.
    Steering,
    /// Nothing needs to: a read-only network mount cannot change the data.
    ReadOnly,
}

impl Guarantee {
    /// As `status` shows it.
    pub fn word(self) -> &'static str {
        match self {
            Guarantee::Kernel => "kernel",
            Guarantee::Storage => "storage",
            Guarantee::Systemd => "systemd",
            Guarantee::Nothing => "none",
            Guarantee::Steering => "steering",
            Guarantee::ReadOnly => "read_only",
        }
    }
}
