//! The check that precedes a voluntary change: a healthy service is not stopped for a start that is bound to fail.

use crate::api::backend::Backend;
use crate::package::{NodeName, Package};

/// Why `definition` cannot start on `node`, according to that node. `None` if it can, or if the node cannot be queried.
pub(super) async fn start_blocker<D: Backend>(backend: &D, definition: Package, node: &NodeName) -> Option<String> {
    let results = backend.examine(Package { nodes: vec![node.clone()], ..definition }).await;
    let found = results.into_iter().flat_map(|result| result.findings).find(|finding| finding.prevents_start)?;
    Some(format!("cannot start the package: {} ({})", found.what, found.remedy))
}
