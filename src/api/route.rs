//! The table of API routes. The routers, authorization, the audit log and the clients all read it.
//!
//! To add a route, add a row here, serve it in `routes`, and describe it in `openapi.json`.

use std::fmt::Display;

use axum::http::Method;
use axum::routing::MethodFilter;

use crate::engine::access::operator::Role;
use crate::net::http::Call;

/// The beginning of every path, except those that other programs dictate.
pub(crate) const PREFIX: &str = "/v1/";

/// What a successful request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It changes nothing in the cluster, whatever its method.
    Reads,
    /// It reads the cluster's data in bulk, which the audit log records.
    Exports,
    /// It may change something.
    Changes,
}

macro_rules! routes {
    ($($name:ident: $method:ident $path:literal, $role:ident, $effect:ident;)+) => {
        /// One operation of the API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Route {
            $($name),+
        }

        impl Route {
            pub(crate) const ALL: &[Self] = &[$(Self::$name),+];

            pub(crate) fn method(self) -> Method {
                match self {
                    $(Self::$name => Method::$method),+
                }
            }

            pub(super) fn method_filter(self) -> MethodFilter {
                match self {
                    $(Self::$name => MethodFilter::$method),+
                }
            }

            /// The path in axum's syntax: `{name}` is one segment, and `{*key}` is the rest of the path.
            pub(crate) fn pattern(self) -> &'static str {
                match self {
                    $(Self::$name => $path),+
                }
            }

            /// The least role that may use the route. An operator's grant must also cover the package in the path.
            pub(super) fn role(self) -> Role {
                match self {
                    $(Self::$name => Role::$role),+
                }
            }

            pub(crate) fn effect(self) -> Effect {
                match self {
                    $(Self::$name => Effect::$effect),+
                }
            }
        }
    };
}

routes! {
    // The cluster's state.
    Description:             GET    "/v1/openapi.json",                Viewer,   Reads;
    Status:                  GET    "/v1/status",                      Viewer,   Reads;
    Changes:                 GET    "/v1/changes",                     Viewer,   Reads;
    Metrics:                 GET    "/metrics",                        Viewer,   Reads;
    Whoami:                  GET    "/v1/whoami",                      Viewer,   Reads;
    Overview:                GET    "/v1/overview",                    Viewer,   Reads;
    Incidents:               GET    "/v1/incidents",                   Viewer,   Reads;
    Audit:                   GET    "/v1/audit",                       Viewer,   Reads;
    HistoryGaps:             GET    "/v1/history/gaps",                Viewer,   Reads;
    Outcome:                 POST   "/v1/outcome",                     Viewer,   Reads;
    Readiness:               GET    "/v1/readiness",                   Viewer,   Reads;
    Replicas:                GET    "/v1/replicas",                    Viewer,   Reads;

    // Previews and tests.
    Plan:                    GET    "/v1/plan",                        Viewer,   Reads;
    PlanDefinition:          POST   "/v1/plan",                        Admin,    Reads;
    PlanBatch:               POST   "/v1/plan/batch",                  Admin,    Reads;
    Diagnostics:             GET    "/v1/diagnostics",                 Admin,    Reads;
    FileReport:              GET    "/v1/diagnostics/files",           Admin,    Reads;
    Redact:                  POST   "/v1/diagnostics/redact",          Admin,    Reads;
    Tune:                    POST   "/v1/tune",                        Admin,    Reads;
    TestNotifications:       POST   "/v1/notify/test",                 Admin,    Reads;

    // Packages.
    Package:                 GET    "/v1/packages/{name}",             Viewer,   Reads;
    DefinePackage:           PUT    "/v1/packages/{name}",             Admin,    Changes;
    DeletePackage:           DELETE "/v1/packages/{name}",             Admin,    Changes;
    PackageRevisions:        GET    "/v1/packages/{name}/revisions",   Viewer,   Reads;
    PackageOwner:            GET    "/v1/packages/{name}/owner",       Viewer,   Reads;
    PackageView:             GET    "/v1/packages/{name}/view",        Viewer,   Reads;
    PackageRollout:          GET    "/v1/packages/{name}/rollout",     Viewer,   Reads;
    PackageWhy:              GET    "/v1/packages/{name}/why",         Viewer,   Reads;
    PackageLog:              GET    "/v1/packages/{name}/log",         Operator, Reads;
    PackageNamespace:        GET    "/v1/packages/{name}/namespace",   Admin,    Reads;
    CheckPackage:            POST   "/v1/packages/{name}/check",       Operator, Reads;
    RunPackage:              POST   "/v1/packages/{name}/run",         Operator, Changes;
    StopPackage:             POST   "/v1/packages/{name}/stop",        Operator, Changes;
    MovePackage:             POST   "/v1/packages/{name}/move",        Operator, Changes;
    ClearPackage:            POST   "/v1/packages/{name}/clear",       Operator, Changes;
    RestartPackage:          POST   "/v1/packages/{name}/restart",     Operator, Changes;
    ReloadPackage:           POST   "/v1/packages/{name}/reload",      Operator, Changes;
    PlanSync:                POST   "/v1/packages/{name}/sync/plan",   Admin,    Reads;
    SyncFiles:               POST   "/v1/packages/{name}/sync",        Admin,    Changes;
    SeedPackage:             POST   "/v1/packages/{name}/seed",        Admin,    Changes;
    RebuildReplica:          POST   "/v1/packages/{name}/rebuild",     Admin,    Changes;
    AdoptReplica:            POST   "/v1/packages/{name}/adopt",       Admin,    Changes;

    // Nodes.
    DrainNode:               POST   "/v1/nodes/{name}/drain",          Admin,    Changes;
    UndrainNode:             POST   "/v1/nodes/{name}/undrain",        Admin,    Changes;
    SetCapacities:           PUT    "/v1/nodes/{name}/capacities",     Admin,    Changes;
    EvacuateNode:            POST   "/v1/node/leave",                  Admin,    Changes;
    Roll:                    GET    "/v1/roll",                        Admin,    Reads;
    BeginRoll:               POST   "/v1/roll",                        Admin,    Changes;
    PlanRoll:                POST   "/v1/roll/plan",                   Admin,    Reads;
    ResumeRoll:              POST   "/v1/roll/resume",                 Admin,    Changes;
    AbortRoll:               POST   "/v1/roll/abort",                  Admin,    Changes;
    RollOutput:              GET    "/v1/roll/output/{name}",          Admin,    Reads;

    // Maintenance.
    Maintenance:             GET    "/v1/maintenance",                 Viewer,   Reads;
    BeginMaintenance:        POST   "/v1/maintenance",                 Admin,    Changes;
    EndMaintenance:          DELETE "/v1/maintenance",                 Admin,    Changes;
    KeepRunning:             GET    "/v1/maintenance/keep-running",    Viewer,   Reads;
    BeginKeepRunning:        POST   "/v1/maintenance/keep-running",    Admin,    Changes;
    BeginNodeMaintenance:    POST   "/v1/nodes/{name}/maintenance",    Admin,    Changes;
    EndNodeMaintenance:      DELETE "/v1/nodes/{name}/maintenance",    Admin,    Changes;
    BeginPackageMaintenance: POST   "/v1/packages/{name}/maintenance", Operator, Changes;
    EndPackageMaintenance:   DELETE "/v1/packages/{name}/maintenance", Operator, Changes;

    // Membership and settings.
    InitCluster:             POST   "/v1/cluster/init",                Admin,    Changes;
    JoinCluster:             POST   "/v1/cluster/join",                Admin,    Changes;
    RemoveNode:              POST   "/v1/cluster/remove",              Admin,    Changes;
    KeepNode:                POST   "/v1/cluster/keep",                Admin,    Changes;
    LeavePlan:               GET    "/v1/cluster/leave",               Admin,    Reads;
    LeaveKeys:               GET    "/v1/cluster/leave/keys",          Admin,    Exports;
    LeaveCluster:            POST   "/v1/cluster/leave",               Admin,    Changes;
    Erase:                   POST   "/v1/cluster/erase",               Admin,    Changes;
    Backup:                  GET    "/v1/cluster/backup",              Admin,    Exports;
    Restore:                 POST   "/v1/cluster/restore",             Admin,    Changes;
    SetProfile:              PUT    "/v1/cluster/profile",             Admin,    Changes;
    TwoNode:                 GET    "/v1/cluster/two-node",            Viewer,   Reads;
    SetTwoNode:              PUT    "/v1/cluster/two-node",            Admin,    Changes;
    PairGateways:            GET    "/v1/cluster/two-node/gateways",   Admin,    Reads;

    // Credentials.
    Tokens:                  GET    "/v1/cluster/tokens",              Admin,    Reads;
    IssueToken:              POST   "/v1/cluster/token",               Admin,    Changes;
    CancelToken:             DELETE "/v1/cluster/tokens/{name}",       Admin,    Changes;
    RotateKey:               POST   "/v1/cluster/rotate-key",          Admin,    Changes;
    CaRotation:              GET    "/v1/cluster/rotate-ca",           Admin,    Reads;
    RotateCa:                POST   "/v1/cluster/rotate-ca",           Admin,    Changes;
    Clients:                 GET    "/v1/cluster/clients",             Admin,    Reads;
    IssueClient:             PUT    "/v1/cluster/clients/{name}",      Admin,    Changes;
    RevokeClient:            DELETE "/v1/cluster/clients/{name}",      Admin,    Changes;
    SetClientRole:           PUT    "/v1/cluster/clients/{name}/role", Admin,    Changes;

    // Raft.
    Raft:                    GET    "/v1/raft",                        Viewer,   Reads;
    StepDown:                POST   "/v1/raft/step-down",              Admin,    Changes;
    StartElection:           POST   "/v1/raft/start-election",         Admin,    Changes;
    StandalonePlan:          GET    "/v1/raft/force-standalone",       Admin,    Reads;
    ForceStandalone:         POST   "/v1/raft/force-standalone",       Admin,    Changes;
    ConfirmUnlistedOff:      POST   "/v1/raft/unlisted-off",           Admin,    Changes;
    EndStandalone:           POST   "/v1/raft/whole",                  Admin,    Changes;

    // Fencing.
    Fences:                  GET    "/v1/fences",                      Viewer,   Reads;
    SetFence:                PUT    "/v1/fences/{name}",               Admin,    Changes;
    DeleteFence:             DELETE "/v1/fences/{name}",               Admin,    Changes;
    FenceDevices:            GET    "/v1/fences/{name}/devices",       Viewer,   Reads;
    AddFenceDevice:          POST   "/v1/fences/{name}/devices",       Admin,    Changes;
    TestFence:               POST   "/v1/fences/{name}/test",          Admin,    Reads;
    PowerOn:                 POST   "/v1/fences/{name}/on",            Admin,    Changes;
    OrderFence:              POST   "/v1/fences/{name}/order",         Admin,    Changes;
    ConfirmFence:            POST   "/v1/fences/{name}/confirm",       Admin,    Changes;

    // The key/value store.
    KvTransaction:           POST   "/v1/kv",                          Admin,    Changes;
    KvList:                  GET    "/v1/kv/",                         Admin,    Reads;
    KvGet:                   GET    "/v1/kv/{*key}",                   Admin,    Reads;
    KvPut:                   PUT    "/v1/kv/{*key}",                   Admin,    Changes;
    KvDelete:                DELETE "/v1/kv/{*key}",                   Admin,    Changes;
    KvSaveAll:               GET    "/v1/save/",                       Admin,    Exports;
    KvSave:                  GET    "/v1/save/{*key}",                 Admin,    Exports;
    KvWatchAll:              GET    "/v1/watch/",                      Admin,    Reads;
    KvWatch:                 GET    "/v1/watch/{*key}",                Admin,    Reads;

    // Compatibility with raftdb and raftd.
    RaftdbSet:               POST   "/key",                            Admin,    Changes;
    RaftdbGet:               GET    "/key/{*key}",                     Admin,    Reads;
    RaftdbDelete:            DELETE "/key/{*key}",                     Admin,    Changes;
    RaftdRead:               GET    "/db/{*key}",                      Admin,    Reads;
    RaftdWrite:              POST   "/db/{*key}",                      Admin,    Changes;
    RaftStoreJoin:           POST   "/join",                           Admin,    Changes;
}

impl Route {
    /// The route that a router has matched. A GET route also serves HEAD.
    pub(super) fn with_pattern(method: &Method, pattern: &str) -> Option<Self> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        Self::ALL.iter().copied().find(|route| route.pattern() == pattern && route.method() == method)
    }

    /// The route that serves a client's request.
    pub(crate) fn serving(call: &Call) -> Option<Self> {
        let path = call.path.split_once('?').map_or(call.path.as_str(), |(path, _query)| path);
        Self::ALL.iter().copied().find(|route| route.method() == call.method && route.matches(path))
    }

    fn matches(self, path: &str) -> bool {
        let Some((before, after)) = self.around_parameter() else { return path == self.pattern() };
        let Some(value) = path.strip_circumfix(before, after) else { return false };
        !value.is_empty() && (self.pattern().contains("{*") || !value.contains('/'))
    }

    /// The parts of the pattern before and after its parameter. No route has more than one.
    fn around_parameter(self) -> Option<(&'static str, &'static str)> {
        let (before, rest) = self.pattern().split_once('{')?;
        let (_name, after) = rest.split_once('}')?;
        Some((before, after))
    }

    /// The target for one package, node, user or key. `value` must be valid in a URL.
    pub(crate) fn of(self, value: &(impl Display + ?Sized)) -> Target {
        let (before, after) = self.around_parameter().expect("the route has a parameter");
        Target { method: self.method(), path: format!("{before}{value}{after}") }
    }

    /// See [`Target::query`].
    pub(crate) fn query(self, parameters: &str) -> Target {
        Target::from(self).query(parameters)
    }
}

/// A route with its parameter and query filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub method: Method,
    /// The path and query string.
    pub path: String,
}

impl Target {
    /// Appends `parameters`, such as `a=1&b=2`, to the query. They may be empty, or begin with `?` or `&`.
    pub(crate) fn query(mut self, parameters: &str) -> Self {
        let parameters = parameters.trim_start_matches(['?', '&']);
        if !parameters.is_empty() {
            self.path.push(if self.path.contains('?') { '&' } else { '?' });
            self.path.push_str(parameters);
        }
        self
    }

    /// A request with no body and the default timeouts.
    pub(crate) fn call(self) -> Call {
        Call::new(self.method, self.path)
    }
}

impl From<Route> for Target {
    fn from(route: Route) -> Self {
        debug_assert!(route.around_parameter().is_none(), "{route:?} needs `Route::of`");
        Self { method: route.method(), path: route.pattern().to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_target_leads_back_to_its_route() {
        for &route in Route::ALL {
            // The name is also the last segment of other routes.
            let target = if route.around_parameter().is_some() { route.of("test") } else { route.into() };
            assert_eq!(Route::serving(&target.query("a=/b").call()), Some(route));
            assert_eq!(Route::with_pattern(&route.method(), route.pattern()), Some(route));
        }
    }

    #[test]
    fn only_a_key_spans_segments() {
        assert_eq!(Route::serving(&Route::KvPut.of("a/b").call()), Some(Route::KvPut));
        assert_eq!(Route::serving(&Route::DefinePackage.of("a/b").call()), None);
    }

    #[test]
    fn queries_are_joined() {
        let target = Route::PackageLog.of("web").query("").query("a=1").query("?b=2").query("&c=3");
        assert_eq!(target.path, "/v1/packages/web/log?a=1&b=2&c=3");
    }

    #[test]
    fn an_operators_route_names_a_package() {
        for route in Route::ALL.iter().filter(|route| route.role() == Role::Operator) {
            assert!(route.pattern().starts_with("/v1/packages/{name}/"), "{route:?}");
        }
    }
}
