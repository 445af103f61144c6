//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_keeper_protocol {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::keeper_protocol::OperationOutcome as Outcome;
}
