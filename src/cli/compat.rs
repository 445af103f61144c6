//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_args {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::cli::args::{
        AgentArgs as Agent, ClusterArgs as Cluster, FenceArgs as Fence, FenceSetArgs as FenceSet, NodeArgs as Node,
        RunArgs as Run, StatusArgs as Status, VerbArgs as Verb,
    };
    #[doc(hidden)]
    #[deprecated]
    pub use crate::cli::operators::{ClusterClient, ClusterRevoke};
}

pub(super) mod in_kv_verbs {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::cli::kv::verbs::{
        ConditionalChange as Act, ConsistencyArg as Level, OwnerArgs as Owner, WatchArgs as Watch,
    };
}

pub(super) mod in_reach {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::cli::reach::Endpoints as Reach;
}
