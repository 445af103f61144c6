//! Requests and responses of updates, `restart`, `reload` and `exec`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::LogIndex;
use crate::engine::maintenance::Directive;
use crate::package::{NodeName, PackageName, Resource, ResourceName};

/// The body of `POST /v1/packages/P/restart`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestartRequest {
    /// Restart even if the package could not start again.
    #[serde(default)]
    pub force: bool,
}

/// `GET /v1/packages/P/rollout`: the latest update or restart of the running package.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RolloutStatus {
    /// False while the cluster is below level 3: updates are then neither ordered nor undone.
    pub supported: bool,
    /// The log entry that requested it.
    pub began: Option<LogIndex>,
    /// The current step, in words; none once it has ended.
    pub step: Option<String>,
    /// What did not start, and where.
    pub failure: Option<String>,
    /// The previous definition was stored again after the failure.
    pub restored: bool,
    /// Dependent packages that were running when it began.
    pub dependents: BTreeSet<PackageName>,
    /// The maintenance that suspends it.
    pub maintenance: Option<Directive>,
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
