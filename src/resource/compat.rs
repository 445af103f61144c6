//! Deprecated items of release 0.1.0, which are re-exported at their original paths.

#![allow(missing_docs, reason = "hidden; each note names the replacement")]

use crate::package::{Package, Resource};

#[deprecated(note = "use `resource::storage`")]
pub mod filesystem {
    pub use crate::resource::storage::{mount as start, stop};
}

#[deprecated(note = "use `resource::storage`")]
pub mod lun {
    pub use crate::resource::storage::{reserve as start, stop};
}

#[deprecated(note = "use `Package::guarantee`")]
pub fn guarantee(package: &Package, resource: &Resource) -> &'static str {
    package.guarantee(resource).word()
}
