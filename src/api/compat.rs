//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_backend {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::api::backend::{Backend as Door, BackendError as DoorError};
}

pub(super) mod in_failure {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::api::failure::ApiError as Refusal;
}

pub(super) mod in_api {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::api::backend as door;
}

pub(super) mod in_routes {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::api::routes::LocalBackend as LocalDoor;
}
