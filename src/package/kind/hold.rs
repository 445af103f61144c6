//! The keeper's mechanisms for running resources. Every kind maps to one of them.

use super::{
    FilesystemResource, IpResource, LunResource, ProgramResource, Replicated, SystemdResource, Verb, Verbs,
    VolumeGroupResource,
};

/// The mechanism that runs a resource and ties it to the owner's lease, with its settings.
#[derive(Clone, Copy, Debug)]
pub enum Hold<'s> {
    /// An address behind the guard.
    Address(&'s IpResource),
    /// A program in a leash.
    Program(&'s ProgramResource),
    /// A service that start, stop and status commands control, in a leash.
    Verbs(&'s dyn Verbs),
    /// A systemd service, bound to a leash.
    Unit(&'s SystemdResource),
    /// A reservation of a device.
    Reservation(&'s LunResource),
    /// An active volume group.
    Volumes(&'s VolumeGroupResource),
    /// A mount.
    Mount(&'s FilesystemResource),
    /// A copy in an unleased leash on every node, tied to the lease while it is promoted.
    Replica(Replicated<'s>),
}

impl<'s> Hold<'s> {
    /// The address, if it is one.
    pub fn address(self) -> Option<&'s IpResource> {
        match self {
            Hold::Address(ip) => Some(ip),
            Hold::Program(_) | Hold::Verbs(_) | Hold::Unit(_) | Hold::Replica(_) => None,
            Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => None,
        }
    }

    /// The name of the unit, if it is a systemd service or timer.
    pub(crate) fn unit(self) -> Option<&'s str> {
        if let Hold::Unit(service) = self { Some(&service.unit) } else { None }
    }

    /// The name of the unit, if it is a timer.
    pub(crate) fn timer(self) -> Option<&'s str> {
        self.unit().filter(|unit| super::systemd::is_timer(unit))
    }

    /// The service, if it is replicated.
    pub(crate) fn replicated(self) -> Option<Replicated<'s>> {
        if let Hold::Replica(service) = self { Some(service) } else { None }
    }

    /// A hint for the error message of a start timeout, if the mechanism has one.
    pub fn starting(self) -> Option<String> {
        match self {
            Hold::Verbs(verbs) => Some(format!("`{}` was still running", verbs.command(Verb::Start).join(" "))),
            Hold::Unit(unit) => Some(format!("see `systemctl status {}`", unit.unit)),
            Hold::Mount(filesystem) => Some(format!("{} was not mounted yet", filesystem.device)),
            Hold::Volumes(volumes) => Some(format!("volume group {} was not active yet", volumes.group)),
            Hold::Replica(_) => Some("the replica was not ready; see `pkgctl replica status`".to_owned()),
            Hold::Address(_) | Hold::Program(_) | Hold::Reservation(_) => None,
        }
    }

    /// The block device that must exist before the start, if any.
    pub fn device(self) -> Option<&'s str> {
        match self {
            Hold::Reservation(lun) => Some(&lun.device),
            Hold::Mount(filesystem) => (!filesystem.is_network()).then_some(&filesystem.device),
            Hold::Address(_) | Hold::Program(_) | Hold::Verbs(_) | Hold::Unit(_) | Hold::Volumes(_) => None,
            Hold::Replica(_) => None,
        }
    }
}
