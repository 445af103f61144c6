//! Requests and responses of updates, `restart`, `reload` and `exec`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::LogIndex;
use crate::package::{NodeName, Resource, ResourceName};

/// The body of `POST /v1/packages/P/restart`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RestartRequest {
    /// Restart even if the package could not start again.
    #[serde(default)]
    pub force: bool,
}

/// The body of `POST /v1/packages/P/reload`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReloadRequest {
    /// By default, all resources that have processes.
    pub resource: Option<ResourceName>,
    /// A signal's name or number, to send instead of the default action.
    pub signal: Option<String>,
    /// Reloads only on the responding node, and succeeds even if nothing runs there.
    pub local: bool,
}

/// How long a resource must keep running after a reload.
pub(crate) const RELOAD_WATCH: Duration = Duration::from_secs(2);

/// The longest time that reloading a resource on one node and verifying the result can take.
pub(crate) fn reload_limit(resource: &Resource) -> Duration {
    let last_check = resource.check.as_ref().map_or_default(|check| check.timeout.duration());
    resource.start_timeout.duration() * 2 + RELOAD_WATCH + last_check
}

/// The result of reloading one resource on one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reloaded {
    pub resource: ResourceName,
    pub node: NodeName,
    /// Whether it succeeded.
    pub ok: bool,
    /// What was done, or why it failed.
    pub detail: String,
}

/// `GET /v1/packages/P/namespace`: where a resource's processes run on the responding node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Namespace {
    /// A process in its PID and mount namespaces; none for a systemd unit, which runs in the host's.
    pub pid: Option<i32>,
    /// Its working directory.
    pub directory: String,
    /// Its environment.
    pub environment: BTreeMap<String, String>,
}

/// The body of `POST /v1/packages/P/seed`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SeedRequest {
    pub node: NodeName,
    /// Give up the writes that this node's copy lacks.
    #[serde(default)]
    pub accept_loss: bool,
}

/// The body of `POST /v1/packages/P/rebuild` and `POST /v1/packages/P/adopt`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CopyRequest {
    pub node: NodeName,
}

/// The response to `POST /v1/outcome`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OutcomeReport {
    /// `succeeded`, `rolled_back`, `failed` or `waiting`.
    pub outcome: String,
    /// Asking again is of no use. An operation that waits for the end of maintenance is final too.
    #[serde(rename = "final")]
    pub is_final: bool,
    pub reason: String,
    pub warnings: Vec<String>,
    /// The log entry after which the outcome may differ.
    pub applied: LogIndex,
}
