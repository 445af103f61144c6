//! Deprecated items of release 0.1.0, which are re-exported at their original paths.

use super::kind::{self, Guarantee};
use super::{Millis, Package, Resource};

#[deprecated(note = "use `package::kind::filesystem`")]
pub mod filesystem {
    pub use crate::package::kind::filesystem::*;

    pub const KEYS: &[&str] = &["device", "mount", "type", "options", "fsck", "unfenced"];
}

#[deprecated(note = "use `package::kind::ip`")]
pub mod ip {
    pub use crate::package::kind::ip::*;

    pub const KEYS: &[&str] = &["address", "device"];

    pub fn floating(keys: &crate::package::file::Keys<'_>) -> Option<(std::ops::Range<usize>, std::net::IpAddr)> {
        (SCHEMA.named)(keys).address
    }
}

#[deprecated(note = "use `package::kind::lun`")]
pub mod lun {
    pub use crate::package::kind::lun::*;

    pub const KEYS: &[&str] = &["device", "abort", "preempt_foreign"];
}

#[deprecated(note = "use `package::kind::program`")]
pub mod program {
    pub use crate::package::kind::program::*;

    pub const KEYS: &[&str] =
        &["command", "user", "working_directory", "environment", "stop_signal", "restarts", "restart_window"];
}

#[deprecated(note = "use `kind::filesystem::SCHEMA.timeout`")]
pub const FILESYSTEM_TIMEOUT_DEFAULT: Millis = kind::filesystem::SCHEMA.timeout;
#[deprecated(note = "use `kind::ip::SCHEMA.timeout`")]
pub const IP_TIMEOUT_DEFAULT: Millis = kind::ip::SCHEMA.timeout;
#[deprecated(note = "use `kind::lun::SCHEMA.timeout`")]
pub const LUN_TIMEOUT_DEFAULT: Millis = kind::lun::SCHEMA.timeout;
#[deprecated(note = "use `kind::program::SCHEMA.timeout`")]
pub const PROGRAM_TIMEOUT_DEFAULT: Millis = kind::program::SCHEMA.timeout;
#[deprecated(note = "use `kind::KINDS`")]
pub const KINDS: &[&str] = &["ip", "program", "lun", "filesystem"];
#[deprecated(note = "use `kind::KINDS`")]
pub const LATER_KINDS: &[&str] = &["volume_group", "systemd", "ocf", "script"];

#[deprecated(note = "use `Spec::provides`")]
pub fn fencing<'p>(earlier: &'p [Resource], device: &str) -> Option<&'p Resource> {
    earlier.iter().find(|resource| resource.kind.spec().provides(device))
}

#[deprecated(note = "use `Package::guarantee`")]
pub fn is_fenced(package: &Package, resource: &Resource) -> bool {
    package.guarantee(resource) == Guarantee::Storage
}

#[deprecated(note = "use `Kind::runs_alike`")]
pub fn runs_alike(was: &Resource, is: &Resource) -> bool {
    was.kind.runs_alike(&is.kind)
}

pub(super) mod in_constraints {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::package::constraints::Constraints as Wishes;
}

pub(super) mod in_definition {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::package::{IpResource, ProgramResource};
}

pub(super) mod in_file {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::package::file::Diagnostics as Report;
}

pub(super) mod in_file_report {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::package::file::report::Diagnostics as Report;
}

pub(super) mod in_package {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::package::{Constraints as Wishes, constraints as wishes};
}

pub(super) mod in_storage {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::package::{FilesystemResource, LunResource};
}
