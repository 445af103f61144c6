//! Deprecated items of release 0.1.0, which are re-exported at their original paths.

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

pub(super) mod in_reservation_key {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::resource::reservation::key::ReservationKey as Key;
}

pub(super) mod in_reservation {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::resource::reservation::{ReservationKey as Key, StepOutcome as Step};
}

pub(super) mod in_reservation_take {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::resource::reservation::{GiveUp, StepOutcome as Step, give_up};
}
