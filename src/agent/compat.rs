//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_ask {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::agent::ask::{AgentRequest as Question, AgentResponse as Answer};
}
