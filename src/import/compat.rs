//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_import {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::import::ImportOptions as Wishes;
}
