//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_ip {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::keeper::ip::{AddressAction as Act, IpEvent as Event};
}

pub(super) mod in_keeper {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::keeper_protocol::{self as protocol, link};
}

pub(super) mod in_storage_claims {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::keeper::storage::claims::StorageClaim as Claim;
}

pub(super) mod in_storage {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::keeper::storage::TaskReport as Answer;
}
