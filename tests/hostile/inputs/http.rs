//! The API: arbitrary bytes on a connection, and well-formed requests with an arbitrary query and body.

use std::assert_matches;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use pkgctl::api::backend::{Backend, BackendError, TokenOffer};
use pkgctl::api::figures::Figures;
use pkgctl::api::local::Local;
use pkgctl::api::routes::{LocalBackend, local_routes, routes};
use pkgctl::api::types::raft::{LeavePlan, LeaveRequest, Left, StandaloneBegun, StandalonePlan, StandaloneRequest};
use pkgctl::api::types::roll::RollOutput;
use pkgctl::api::types::sync::SyncError;
use pkgctl::api::types::{Examined, Failure, LogPart, LogWindow, MeasuredNode, NotifyOutcome};
use pkgctl::engine::check::consistent;
use pkgctl::engine::kv::Range;
use pkgctl::engine::membership::fence::call::{CommandOutcome, FenceAsk};
use pkgctl::engine::reporting::drift::sync::{Changes, Manifest, Selection, SyncOutcome, Transfer};
use pkgctl::engine::reporting::scan::{EventStream, Scan};
use pkgctl::engine::scheduling::planner::Note;
use pkgctl::engine::{Command, LogIndex, NodeId, Reply, State, WallMillis, apply};
use pkgctl::net::http::{Caller, serve_stream};
use pkgctl::net::identity::Authority;
use pkgctl::package::{Millis, NodeName, Package, PackageName};
use pkgctl::raft::status::Role;
use pkgctl::raft::watched::Watched;
use pkgctl::raft::{RaftStatus, Watch};

use tokio::io::{AsyncRead, ReadBuf};

use super::{scene, split_selector, with_selector};

/// An API backend that applies commands immediately, without Raft.
#[derive(Clone)]
struct StubBackend(Arc<Mutex<State>>);

impl StubBackend {
    fn new() -> Self {
        // The API signs certificates, so the state needs a real CA key.
        static AUTHORITY: LazyLock<Authority> =
            LazyLock::new(|| Authority::create(scene::CLUSTER, "test").expect("an authority can be made"));
        let mut state = State::clone(&scene::state());
        if let Some(cluster) = &mut state.cluster {
            AUTHORITY.certificate_pem().clone_into(&mut cluster.ca_certificate);
            cluster.ca_key = AUTHORITY.key_pem();
        }
        Self(Arc::new(Mutex::new(state)))
    }
}

impl Backend for StubBackend {
    async fn submit(&self, command: Command, by: String) -> Result<(LogIndex, Reply), BackendError> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let index = LogIndex(state.applied.0 + 1);
        let entry = pkgctl::engine::model::command::Entry { by, ..scene::entry(command) };
        Ok((index, apply(&mut state, index, &entry).reply))
    }

    async fn fence_ask(&self, _: NodeId, _: FenceAsk) -> CommandOutcome {
        CommandOutcome::Absent
    }

    async fn file_manifest(&self, _: NodeId, _: Selection) -> Result<Manifest, SyncError> {
        Ok(Manifest::default())
    }

    async fn file_changes(&self, _: NodeId, _: Selection, _: Manifest) -> Result<Changes, SyncError> {
        Ok(Changes::default())
    }

    async fn install_files(&self, _: NodeId, _: NodeId, _: Transfer) -> SyncOutcome {
        SyncOutcome::Failed { why: "no files".to_owned() }
    }

    async fn roll_output(&self, _: NodeId, _: LogIndex) -> Result<RollOutput, String> {
        Err("no output".to_owned())
    }

    async fn examine(&self, _: Package) -> Vec<Examined> {
        Vec::new()
    }

    async fn linearize(&self) -> Result<LogIndex, BackendError> {
        Ok(self.read(|state| state.applied))
    }

    async fn catch_up(&self) -> Result<LogIndex, BackendError> {
        self.linearize().await
    }

    fn watch(&self, range: Range, after: LogIndex) -> Watch {
        Watched::new(self.read(|state| state.applied)).watch(range, after)
    }

    async fn applied_after(&self, _: LogIndex, _: Duration) -> LogIndex {
        self.read(|state| state.applied)
    }

    fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn raft(&self) -> RaftStatus {
        let founder = pkgctl::engine::FOUNDER;
        let voters = [founder].into();
        RaftStatus { voters, majority_heard: Some(Millis(0)), ..RaftStatus::empty(founder, Role::Leader) }
    }

    fn local(&self) -> Local {
        Local { node: pkgctl::engine::FOUNDER, ..Local::default() }
    }

    fn wall(&self) -> WallMillis {
        WallMillis(1_000_000)
    }

    fn history(&self, scan: Scan) -> EventStream {
        let events = self.read(|state| state.events.iter().filter(|event| scan.selects(event)).cloned().collect());
        Box::pin(futures::stream::iter([Ok(events)]))
    }

    fn figures(&self) -> Figures {
        Figures::default()
    }

    fn node_name(&self) -> NodeName {
        NodeName::new("n1").expect("it is a name")
    }

    async fn change_waits(&self) -> Option<String> {
        None
    }

    async fn leaders_raft(&self) -> Option<RaftStatus> {
        Some(self.raft())
    }

    async fn step_down(&self, _to: Option<NodeId>) -> Result<(), BackendError> {
        Err(alone())
    }

    async fn answers(&self, _address: SocketAddr) -> bool {
        false
    }

    async fn stand(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn notes(&self) -> Vec<Note> {
        Vec::new()
    }

    fn new_token(&self, _: u64) -> Result<TokenOffer, BackendError> {
        Ok(TokenOffer { token: "t".to_owned(), digest: "1".repeat(64), expires: WallMillis(9), valid_s: 1 })
    }

    async fn test_notices(&self) -> Vec<NotifyOutcome> {
        Vec::new()
    }

    async fn measure(&self, _: Millis) -> Vec<MeasuredNode> {
        Vec::new()
    }

    async fn log_of(&self, _: NodeId, _: PackageName, _: LogWindow) -> Result<LogPart, BackendError> {
        Err(alone())
    }

    fn log_file(&self, package: &PackageName) -> PathBuf {
        PathBuf::from("/nonexistent").join(package.as_str())
    }
}

impl LocalBackend for StubBackend {
    async fn standalone_plan(&self) -> Result<StandalonePlan, BackendError> {
        Err(alone())
    }

    async fn go_standalone(&self, _: StandaloneRequest, _: String) -> Result<StandaloneBegun, BackendError> {
        Err(alone())
    }

    fn whole_log(&self) -> Result<Arc<State>, BackendError> {
        Ok(Arc::new(self.read(State::clone)))
    }

    async fn leave_plan(&self) -> Result<LeavePlan, BackendError> {
        Err(alone())
    }

    async fn leave(&self, _: LeaveRequest, _: String) -> Result<Left, BackendError> {
        Err(alone())
    }
}

fn alone() -> BackendError {
    BackendError::Refused("it is alone".to_owned())
}

/// Runs a future with a short timeout. Returns `None` if it is still waiting, as a long poll would be.
pub fn run_with_timeout<T>(future: impl Future<Output = T>) -> Option<T> {
    const TIMEOUT: Duration = Duration::from_millis(50);
    /// Polls after the timeout, so that a stall of the machine does not cut off a future that merely yields.
    const LATE_POLLS: u32 = 1000;
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime without I/O can be made");
    }
    let mut future = std::pin::pin!(future);
    let bounded = async {
        if let Ok(output) = tokio::time::timeout(TIMEOUT, &mut future).await {
            return Some(output);
        }
        for _ in 0..LATE_POLLS {
            if let Poll::Ready(output) = std::future::poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await {
                return Some(output);
            }
            tokio::task::yield_now().await;
        }
        None
    };
    RUNTIME.with(|runtime| runtime.block_on(bounded))
}

/// How many reads past the end of the input return `Pending` before the end of file is reported.
const POLLS_BEFORE_EOF: u8 = 16;

/// A client's bytes. The end of file is delayed, because the server does not answer a client that has disconnected.
struct ClientBytes<'a> {
    bytes: &'a [u8],
    polls_left: u8,
}

impl AsyncRead for ClientBytes<'_> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.bytes.is_empty() && self.polls_left > 0 {
            self.polls_left -= 1;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let (now, later) = self.bytes.split_at(into.remaining().min(self.bytes.len()));
        into.put_slice(now);
        self.bytes = later;
        Poll::Ready(Ok(()))
    }
}

/// The API's response to these bytes from local root.
fn response_to(bytes: &[u8]) -> Vec<u8> {
    let (mut response, backend) = (Vec::new(), StubBackend::new());
    let stream = tokio::io::join(ClientBytes { bytes, polls_left: POLLS_BEFORE_EOF }, &mut response);
    let all = routes(backend.clone()).merge(local_routes(backend.clone()));
    run_with_timeout(serve_stream(all, stream, Caller::Local { uid: 0 }));
    backend.read(consistent).expect("the state stays consistent");
    response
}

/// Any response to arbitrary bytes is HTTP, and never a 5xx.
pub fn run(bytes: &[u8]) -> bool {
    let response = response_to(bytes);
    if response.is_empty() {
        return false;
    }
    let status = response.strip_prefix(b"HTTP/1.1 ").or(response.strip_prefix(b"HTTP/1.0 "));
    let status = status.unwrap_or_else(|| panic!("not HTTP: {}", String::from_utf8_lossy(&response)));
    assert_matches!(status.first(), Some(b'1'..=b'4'), "{}", String::from_utf8_lossy(&response));
    if status.first() == Some(&b'4') {
        assert_json_error(&response);
    }
    status.first() == Some(&b'2')
}

/// Asserts that an error has a JSON body with a code and a message. Only malformed HTTP gets a bare status.
fn assert_json_error(response: &[u8]) {
    let text = String::from_utf8_lossy(response);
    let (head, body) = text.split_once("\r\n\r\n").expect("an answer has a head");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    let length = length.unwrap_or_else(|| panic!("a refusal is no stream: {text}"));
    if length == 0 {
        assert!(["400", "414", "431"].iter().any(|status| head[9..].starts_with(status)), "{text}");
        return;
    }
    assert!(head.contains("content-type: application/json"), "{text}");
    // The response to a HEAD request has no body.
    if let Some(body) = body.get(..length) {
        let failure: Failure = serde_json::from_str(body).unwrap_or_else(|e| panic!("{e}: {text}"));
        assert!(!failure.code.is_empty() && !failure.message.is_empty(), "{text}");
    }
}

/// A route of the API, and a path that matches it.
struct Route {
    method: String,
    /// The path in the OpenAPI description.
    template: String,
    path: String,
}

/// Every route in the OpenAPI description. Another test keeps the description complete, so new routes are covered
/// automatically.
static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let described: serde_json::Value =
        serde_json::from_str(include_str!("../../../src/api/openapi.json")).expect("the description is JSON");
    let paths = described["paths"].as_object().expect("it has paths");
    let routes = paths.iter().flat_map(|(template, methods)| {
        let methods = methods.as_object().expect("a path has methods").keys();
        methods.map(|method| Route {
            method: method.to_uppercase(),
            template: template.clone(),
            path: example_path(template),
        })
    });
    // Only the daemon serves this route, which reads no part of a request. tests/cluster/access/credentials.rs calls it.
    routes.filter(|route| route.template != "/v1/cluster/erase").collect()
});

/// Replaces a path template's parameters with example values.
fn example_path(template: &str) -> String {
    let name = match template.split('/').nth(2) {
        Some("packages") => "p1",
        Some("fences" | "nodes" | "roll") => "n2",
        Some("cluster") => "alice",
        _ => "{name}",
    };
    let key = if template.starts_with("/v1/save/") { "a/" } else { "a%2Fb" };
    let path = template.replace("{name}", name).replace("{key}", key);
    assert!(!path.contains('{'), "nobody has said what stands for a name in {template}");
    path
}

/// The input consists of a route index, the length of the query, the query and the body.
pub fn request(bytes: &[u8]) -> bool {
    let (route, rest) = split_selector(bytes);
    let (length, rest) = split_selector(rest);
    let (query, body) = rest.split_at(usize::from(length).min(rest.len()));
    let route = &ROUTES[usize::from(route) % ROUTES.len()];
    run(&encode_request(&route.method, &route.path, query, body))
}

fn encode_request(method: &str, path: &str, query: &[u8], body: &[u8]) -> Vec<u8> {
    let mut out = format!("{method} {path}").into_bytes();
    if !query.is_empty() {
        out.push(b'?');
        out.extend(query);
    }
    let length = body.len();
    out.extend(format!(" HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n").as_bytes());
    out.extend(body);
    out
}

/// The query and body of a well-formed request. Each is empty if the route takes none.
fn example(method: &str, template: &str) -> (&'static str, String) {
    let text = |body: &str| body.to_owned();
    let node = || text(r#"{"node":"n2"}"#);
    match (method, template) {
        ("GET", "/v1/changes") => ("after=3&within_ms=5", text("")),
        ("GET", "/metrics") => ("names=ha_cluster_exporter", text("")),
        ("GET", "/v1/overview") => ("within_ms=5", text("")),
        ("GET", "/v1/plan") => ("lose=n2", text("")),
        ("POST", "/v1/plan") => ("", serde_json::json!({ "definition": scene::package() }).to_string()),
        ("POST", "/v1/maintenance" | "/v1/nodes/{name}/maintenance" | "/v1/packages/{name}/maintenance") => {
            ("", text(r#"{"for_ms":60000}"#))
        }
        ("POST", "/v1/nodes/{name}/drain" | "/v1/maintenance/keep-running") => ("", text(r#"{"for_ms":60000}"#)),
        ("PUT", "/v1/nodes/{name}/capacities") => ("", text(r#"{"memory":64,"cpu":null}"#)),
        ("GET", "/v1/incidents") => ("last_ms=0&package=p1&node=n1&id=7&limit=5", text("")),
        ("POST", "/v1/outcome") => ("", text(r#"{"operation":"move","package":"p1","from":"n1","to":"n2","index":7}"#)),
        ("PUT", "/v1/packages/{name}") => ("", serde_json::json!({ "definition": scene::package() }).to_string()),
        ("DELETE", "/v1/packages/{name}") => ("revision=7", text("")),
        ("POST", "/v1/packages/{name}/run" | "/v1/packages/{name}/clear") => ("", node()),
        ("POST", "/v1/packages/{name}/seed" | "/v1/packages/{name}/rebuild" | "/v1/packages/{name}/adopt") => {
            ("", node())
        }
        ("POST", "/v1/packages/{name}/stop") => ("", text(r#"{"scope":"everywhere"}"#)),
        ("POST", "/v1/packages/{name}/move" | "/v1/raft/step-down") => ("", text(r#"{"to":"n2"}"#)),
        ("GET", "/v1/packages/{name}/log") => ("offset=1&tail=2&within_ms=0&node=n1", text("")),
        ("POST", "/v1/packages/{name}/sync" | "/v1/packages/{name}/sync/plan") => {
            ("", text(r#"{"from":"n1","paths":["/etc/a"]}"#))
        }
        ("POST", "/v1/roll" | "/v1/roll/plan") => ("", text(r#"{"command":["true"],"reboot":true,"timeout_ms":1000}"#)),
        ("PUT", "/v1/cluster/profile") => ("", text(r#"{"profile":"vm"}"#)),
        ("PUT", "/v1/cluster/two-node") => ("", text(r#"{"on":false}"#)),
        ("POST", "/v1/cluster/restore") => {
            let settings = serde_json::json!({
                "cluster": "00000000000000ab", "level": 3, "profile": "default", "token": 7, "nodes": {},
                "packages": [scene::package()],
            });
            ("", serde_json::json!({ "settings": settings }).to_string())
        }
        ("POST", "/v1/diagnostics/redact") => ("", text(r#"{"text":"password=secret"}"#)),
        ("POST", "/v1/tune") => ("", text(r#"{"seconds":1}"#)),
        ("POST", "/v1/cluster/remove" | "/v1/cluster/keep") => ("", node()),
        ("PUT", "/v1/cluster/clients/{name}") => (
            "",
            serde_json::json!({ "request": REQUEST, "grant": { "role": "operator", "packages": ["p1"] } }).to_string(),
        ),
        ("PUT", "/v1/cluster/clients/{name}/role") => ("", text(r#"{"role":"viewer"}"#)),
        ("POST", "/v1/raft/force-standalone") => ("", text(r#"{"cluster":"test","fence":true}"#)),
        ("POST", "/v1/cluster/leave") => ("", text(r#"{"cluster":"test","exported":7}"#)),
        ("PUT", "/v1/fences/{name}") => ("", text(FENCE)),
        ("POST", "/v1/fences/{name}/devices") => ("", FENCE.replacen('{', r#"{"level":2,"#, 1)),
        ("POST", "/v1/fences/{name}/order") => ("", text(r#"{"action":"off","force":true}"#)),
        ("GET", "/v1/kv/") => ("level=stale&limit=3&from=a&to=b&keys&depth=1", text("")),
        ("GET", "/v1/kv/{key}") => ("json&level=consistent", text("")),
        ("PUT", "/v1/kv/{key}") => ("if_revision=0&if_value=3&op=%3C&package=p1&token=7", text("5")),
        ("POST", "/v1/kv") => ("", text(TXN)),
        ("POST", "/key") => ("", text(r#"{"a":"1"}"#)),
        ("POST", "/db/{key}") => ("", text("5")),
        _ => ("", text("")),
    }
}

/// A certificate signing request whose private key was discarded.
const REQUEST: &str = "-----BEGIN CERTIFICATE REQUEST-----\n\
MIHKMHICAQAwEDEOMAwGA1UEAwwFYWxpY2UwWTATBgcqhkjOPQIBBggqhkjOPQMB\n\
BwNCAAT9Z9AzoulAuxdhc2da0UUd8KJwf3JosOnV7J4NYcnzM0CjqOtpEKOya3nP\n\
KWOob+LqcCbvKvOZz0btOZwuISVcoAAwCgYIKoZIzj0EAwIDSAAwRQIgJVu9E4U3\n\
iKrfnPeYHzA3YM8gF9nbX6YrWrh2sFGpJQECIQCz3H4cOZkNOB8P5nMHFwn3HI0W\n\
Ufy5Qi4BqtvqgDhJlQ==\n\
-----END CERTIFICATE REQUEST-----\n";
const FENCE: &str = r#"{"unchecked":true,"device":{"agent":"/usr/sbin/fence_x","options":{"ip":"10.9.0.1"},"action":"off","timeout":60000,"delay":0}}"#;
const TXN: &str = r#"{"when":[{"key":"a","op":"<","value":"3"}],"then":[{"put":"a/b","base64":"/w=="}],"else":[{"delete":{"from":"a"}}]}"#;

/// Route, query and body of well-formed requests.
fn requests() -> Vec<(u8, &'static str, String)> {
    let all = (0u8..).zip(ROUTES.iter());
    all.map(|(at, route)| {
        let (query, body) = example(&route.method, &route.template);
        (at, query, body)
    })
    .collect()
}

pub fn seeds() -> Vec<Vec<u8>> {
    let all = requests().into_iter().map(|(route, query, body)| {
        let route = &ROUTES[usize::from(route)];
        encode_request(&route.method, &route.path, query.as_bytes(), body.as_bytes())
    });
    let chunked = "PUT /v1/packages/p1 HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
    let mut another = serde_json::json!({ "definition": scene::package() });
    another["definition"]["name"] = "p2".into();
    let another = encode_request("PUT", "/v1/packages/p2", b"", another.to_string().as_bytes());
    all.chain([chunked.into(), another]).collect()
}

pub fn request_seeds() -> Vec<Vec<u8>> {
    let seed = |(route, query, body): (u8, &str, String)| {
        let length = u8::try_from(query.len()).expect("seeds are short");
        with_selector(route, &with_selector(length, &[query.as_bytes(), body.as_bytes()].concat()))
    };
    requests().into_iter().map(seed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_described_route_has_a_valid_example_and_is_served() {
        let (mut taken, mut wrong) = (Vec::new(), Vec::new());
        for (at, query, body) in requests() {
            let route = &ROUTES[usize::from(at)];
            let shown = format!("{} {}", route.method, route.path);
            let response = response_to(&encode_request(&route.method, &route.path, query.as_bytes(), body.as_bytes()));
            let response = String::from_utf8_lossy(&response).into_owned();
            // A long poll has no response yet. Match the `code` field, because the OpenAPI route's body mentions every
            // code.
            let codes = ["no_such_route", "no_such_method", "bad_request"];
            if codes.iter().any(|code| response.contains(&format!("{{\"code\":\"{code}\""))) {
                wrong.push(format!("{shown}: {response}"));
            }
            if response.starts_with("HTTP/1.1 2") {
                taken.push(shown);
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
        assert!(ROUTES.len() > 50 && 2 * taken.len() > ROUTES.len(), "of {} are taken: {taken:?}", ROUTES.len());
        assert!(taken.iter().any(|route| route == "POST /v1/cluster/keep"), "{taken:?}");
    }
}
