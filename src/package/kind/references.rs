//! The addresses, devices and paths that a resource's table refers to. They are extracted before the table is parsed,
//! so that resources can be checked against each other even if they have other errors.

use std::net::IpAddr;
use std::ops::Range;

/// A string value and its span.
pub type Given<'t> = (Range<usize>, &'t str);

/// The objects that a resource refers to, and that other resources in the file may duplicate or depend on.
#[derive(Clone, Debug, Default)]
pub struct Named<'t> {
    /// A floating address.
    pub address: Option<(Range<usize>, IpAddr)>,
    /// A device that is reserved, with all its partitions.
    pub lun: Option<Given<'t>>,
    /// A volume group.
    pub group: Option<Given<'t>>,
    /// The device that a filesystem is on.
    pub device: Option<Given<'t>>,
    /// A mount point.
    pub mount: Option<Given<'t>>,
    /// A systemd service.
    pub unit: Option<Given<'t>>,
    /// The value of the key `unfenced`.
    pub unfenced: Option<(Range<usize>, bool)>,
}
