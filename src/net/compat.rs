//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_http {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::net::http::{ApiSocket as UnixDoor, HttpResponse as Answer};
}

pub(super) mod in_listener {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::net::listener::PortServices as Doors;
}
