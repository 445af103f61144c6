//! Deprecated names of earlier releases. Each `in_*` module is re-exported by the module that had those names.

pub(super) mod in_demo_cluster {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::lab::demo::cluster::DemoCluster as Cluster;
}

pub(super) mod in_demo_fault {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::lab::demo::fault::FaultOutcome as Outcome;
}

pub(super) mod in_lab {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::lab::{DemoReply as Reply, LabNode as Place, NodeProcess as Process, testbed_main as bed_main};
}

pub(super) mod in_verdict {
    #[doc(hidden)]
    #[deprecated]
    pub use crate::lab::verdict::FaultWindow as Fault;
}
