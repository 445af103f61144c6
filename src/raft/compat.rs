//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_raft {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::raft::{create_standalone as create_alone, standalone as alone};
}

pub(super) mod in_standalone {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::raft::standalone::create_standalone as create_alone;
}

pub(super) mod in_store_fault {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::raft::store::fault::StoreFailure as Fault;
}

pub(super) mod in_store_key {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::raft::store::key::KeyMeaning as Place;
}
