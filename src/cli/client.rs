//! The CLI's API client, which converts responses to values or `Failed` errors.
//!
//! Agents are tried in turn, starting with the one that responded last. After a lost response, only idempotent requests
//! are retried: GETs, and changes with an idempotency key. While the local agent restarts itself, requests are held back.
//! Of several members, one that has a leader is preferred (`leader`).

mod leader;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::changed;
use super::exit::Failed;
use super::grammar::GlobalOptions;
use super::print::{Out, when};
use super::reach::{Endpoints, Way};
use crate::api::route::Target;
use crate::api::types::Failure;
use crate::config::Places;
use crate::net::http::{ANSWER_TIME_MAX, Call, Endpoint, HttpError, HttpResponse, Lines, Method, RestartMarker};
use crate::net::tls::Expect;

/// The header that carries a change's idempotency key.
pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Overall timeout of a GET. No GET asks the agent to wait for more than a few seconds.
const GET_WITHIN: Duration = Duration::from_secs(20);
/// Timeout of one GET attempt if there are several agents. An agent waits up to three seconds for a leader.
const GET_TRY_WITHIN: Duration = Duration::from_secs(6);
/// Timeout of one attempt at an idempotent change. The agent waits up to ten seconds for a leader.
pub(crate) const CHANGE_TRY_WITHIN: Duration = Duration::from_secs(12);
/// Connection timeout if there are several agents.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// How long a change is retried after a lost response.
const REPEAT_WITHIN: Duration = Duration::from_secs(30);
/// How long a query about an accepted change is retried, to outlast an election or an agent restart.
const FOLLOW_WITHIN: Duration = Duration::from_secs(60);
/// Pause between two rounds of the same request.
const PAUSE: Duration = Duration::from_millis(200);
/// How often a client looks whether the local agent has completed its restart.
const RESTART_POLL: Duration = Duration::from_millis(50);
/// A progress message is printed after this delay.
const PROGRESS_DELAY: Duration = Duration::from_secs(3);

/// An API client for one or more agents.
#[derive(Clone, Debug)]
pub struct Client {
    endpoints: Endpoints,
    /// Index of the agent that responded last.
    current: Arc<AtomicUsize>,
    /// The last search for a member that has a leader.
    last_search: Arc<tokio::sync::Mutex<Option<leader::Search>>>,
    /// See [`Client::after_change`].
    after_change: bool,
    /// See [`Client::without_retries`].
    single_attempt_within: Option<Duration>,
    out: Out,
    /// The paths of this installation.
    pub places: Places,
}

impl Client {
    /// Finds the agents (`cli::reach`).
    pub(super) fn select(options: &GlobalOptions) -> Result<Self, Failed> {
        let places = Places::under(options.root.as_deref());
        let endpoints = Endpoints::select(options, &places)?;
        Ok(Self {
            endpoints,
            current: Arc::default(),
            last_search: Arc::default(),
            after_change: false,
            single_attempt_within: None,
            out: options.out(),
            places,
        })
    }

    /// Fails unless the user selected a single agent. For subcommands that apply to one node.
    pub(crate) fn named_one(&self, verb: &str) -> Result<(), Failed> {
        if self.endpoints.one_named {
            return Ok(());
        }
        Err(Failed::usage(format!(
            "`pkgctl {verb}` applies to one node, but client.toml or --endpoint selects a whole cluster; run it on \
             that node, or give only that node with --endpoint; nothing was sent"
        )))
    }

    /// Fails unless the local agent is selected. For subcommands that use this machine's files.
    pub(crate) fn on_this_node(&self, verb: &str) -> Result<(), Failed> {
        if self.is_on_this_node() {
            return Ok(());
        }
        Err(Failed::usage(format!(
            "`pkgctl {verb}` must be run as root on the node itself, without --endpoint or --client; nothing was sent"
        )))
    }

    /// Whether requests go only to the local agent.
    pub(crate) fn is_on_this_node(&self) -> bool {
        self.endpoints.ways.iter().all(|way| matches!(way, Way::Socket(_)))
    }

    /// A client that is pinned to the agent that responded last.
    pub fn settled(&self) -> Self {
        let way = self.endpoints.ways.get(self.current.load(Ordering::Relaxed)).cloned();
        let ways = way.map_or_else(|| self.endpoints.ways.clone(), |way| vec![way]);
        Self { endpoints: Endpoints { ways, one_named: true }, current: Arc::default(), ..self.clone() }
    }

    /// A client that prints no progress messages.
    pub fn quiet(&self) -> Self {
        Self { out: Out::new(true), ..self.clone() }
    }

    /// A client for following an accepted change. An unreachable agent or a missing leader does not mean that the
    /// change failed, so queries are retried, and a timeout reports the change as still in progress.
    pub(crate) fn after_change(&self) -> Self {
        Self { after_change: true, ..self.clone() }
    }

    /// A silent client that tries each agent once, does not wait for a restart, and gives up after `within`.
    pub(super) fn without_retries(&self, within: Duration) -> Self {
        Self { single_attempt_within: Some(within), ..self.quiet() }
    }

    /// Sends a GET and parses the JSON response.
    pub(super) async fn get<T: DeserializeOwned>(&self, target: impl Into<Target>) -> Result<T, Failed> {
        value(self.send(get_request(target.into())).await?)
    }

    /// Like `get`, but returns `None` for a 404.
    pub(super) async fn get_if_any<T: DeserializeOwned>(&self, target: impl Into<Target>) -> Result<Option<T>, Failed> {
        let answer = self.send(get_request(target.into())).await?;
        if answer.status == 404 { Ok(None) } else { value(answer).map(Some) }
    }

    /// Sends a GET and returns the unparsed response with its headers.
    pub(super) async fn get_raw(&self, target: impl Into<Target>) -> Result<HttpResponse, Failed> {
        let answer = self.send(get_request(target.into())).await?;
        if answer.status == 200 { Ok(answer) } else { Err(refused(&answer)) }
    }

    /// Sends a JSON request and parses the JSON response.
    pub(super) async fn call<B: Serialize, T: DeserializeOwned>(
        &self,
        target: impl Into<Target>,
        body: &B,
    ) -> Result<T, Failed> {
        self.call_within(ANSWER_TIME_MAX, target.into(), body).await
    }

    /// Like `call`, with the response timeout `within`.
    pub(super) async fn call_within<B: Serialize, T: DeserializeOwned>(
        &self,
        within: Duration,
        target: impl Into<Target>,
        body: &B,
    ) -> Result<T, Failed> {
        let body = serde_json::to_vec(body).map_err(|e| Failed::usage(e.to_string()))?;
        value(self.send(Call { body: Some(body), within, ..target.into().call() }).await?)
    }

    /// Opens a streaming response, and returns its status and lines.
    pub async fn lines(&self, call: &Call) -> Result<(u16, Lines), Failed> {
        self.wait_for_restart().await;
        self.prefer_leader().await;
        let mut errors = Vec::new();
        for at in self.order() {
            match self.open(at, call).await {
                Ok(opened) => {
                    self.current.store(at, Ordering::Relaxed);
                    return Ok(opened);
                }
                Err(error) => errors.push(error.to_string()),
            }
        }
        Err(Failed::unreachable(errors.join("; ")))
    }

    /// Sends a request and returns the response, even if it has an error status.
    pub async fn send(&self, call: Call) -> Result<HttpResponse, Failed> {
        let answer = match self.single_attempt_within {
            Some(within) => self.single_round(&call, within).await,
            None => self.send_across_restart(&call).await,
        };
        answer.inspect(|response| changed::observe(&call, response))
    }

    async fn single_round(&self, call: &Call, within: Duration) -> Result<HttpResponse, Failed> {
        let mut attempts = Attempts::default();
        match timeout(within, self.round(call, is_idempotent(call), &mut attempts)).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) | Err(_) => attempts.failed(call, self.agent_hint().as_deref()),
        }
    }

    async fn send_across_restart(&self, call: &Call) -> Result<HttpResponse, Failed> {
        self.wait_for_restart().await;
        let answer = self.send_with_progress(call).await;
        // The restart may have begun while the request was on its way.
        if !(is_safe_to_repeat(call, &answer) && self.is_agent_restarting()) {
            return answer;
        }
        self.wait_for_restart().await;
        self.send_with_progress(call).await
    }

    /// Waits while the local agent restarts itself. The wait is bounded, because the marker expires.
    async fn wait_for_restart(&self) {
        if !self.is_agent_restarting() {
            return;
        }
        self.out.progress("(waiting for the agent to restart)");
        while self.is_agent_restarting() {
            sleep(RESTART_POLL).await;
        }
    }

    fn is_agent_restarting(&self) -> bool {
        self.endpoints.ways.iter().any(|way| match way {
            Way::Socket(socket) => RestartMarker::beside(socket).is_set(),
            Way::Member { .. } => false,
        })
    }

    async fn send_with_progress(&self, call: &Call) -> Result<HttpResponse, Failed> {
        let asking = self.send_preferring_leader(call);
        tokio::pin!(asking);
        match timeout(PROGRESS_DELAY, &mut asking).await {
            Ok(answer) => answer,
            Err(_elapsed) => {
                self.out.progress("(waiting for the agent to respond)");
                asking.await
            }
        }
    }

    async fn rounds(&self, call: &Call) -> Result<HttpResponse, Failed> {
        let is_idempotent = is_idempotent(call);
        let mut attempts = Attempts::default();
        let again = async {
            loop {
                if let Some(answer) = self.round(call, is_idempotent, &mut attempts).await {
                    return Some(answer);
                }
                if !(is_idempotent && (attempts.uncertain || (self.after_change && !attempts.is_forbidden()))) {
                    return None;
                }
                sleep(PAUSE).await;
            }
        };
        let all = match (call.method == Method::GET, is_idempotent) {
            (true, _) if self.after_change => FOLLOW_WITHIN,
            (true, _) => GET_WITHIN,
            (false, true) => REPEAT_WITHIN,
            (false, false) => call.within * 2,
        };
        match timeout(all, again).await {
            Ok(Some(answer)) => Ok(answer),
            Err(_elapsed) if self.after_change => Err(attempts.still_in_progress()),
            Ok(None) | Err(_) => attempts.failed(call, self.agent_hint().as_deref()),
        }
    }

    /// A troubleshooting hint, if the client uses the local agent or an expired certificate.
    fn agent_hint(&self) -> Option<String> {
        if let Some(Way::Member { credentials, .. }) = self.endpoints.ways.first() {
            let expires = credentials.expired_at()?;
            return Some(format!(
                "The certificate of {} expired at {}; `pkgctl cluster clients` shows an admin how to renew it",
                credentials.bearer(),
                when(Some(expires))
            ));
        }
        self.is_on_this_node().then(|| agent_hint(&self.places, self.places.config_file().exists()))
    }

    /// Tries each agent once, until one gives a definitive response.
    async fn round(&self, call: &Call, is_idempotent: bool, attempts: &mut Attempts) -> Option<HttpResponse> {
        attempts.errors.clear();
        for at in self.order() {
            let uncertain = std::mem::replace(&mut attempts.uncertain, true);
            let outcome = self.call_endpoint(at, call, is_idempotent).await;
            attempts.uncertain = uncertain;
            match outcome {
                Ok(answer) if should_try_next(answer.status, is_idempotent) => {
                    attempts.uncertain |= answer.status == 504;
                    attempts.refusal = Some(answer);
                }
                Ok(answer) => {
                    self.current.store(at, Ordering::Relaxed);
                    return Some(answer);
                }
                Err(HttpError::Unreachable { why }) => attempts.errors.push(why),
                Err(HttpError::Lost { why }) => {
                    attempts.uncertain = true;
                    attempts.errors.push(why);
                    if !is_idempotent {
                        return None;
                    }
                }
            }
        }
        None
    }

    /// The agents, beginning with the one that answered last.
    fn order(&self) -> impl Iterator<Item = usize> {
        let count = self.endpoints.ways.len();
        let first = self.current.load(Ordering::Relaxed);
        (0..count).map(move |step| (first + step) % count)
    }

    async fn call_endpoint(&self, at: usize, call: &Call, is_idempotent: bool) -> Result<HttpResponse, HttpError> {
        let several = self.endpoints.ways.len() > 1;
        let within = match (is_idempotent, call.method == Method::GET) {
            (true, true) if several => GET_TRY_WITHIN,
            (true, false) => CHANGE_TRY_WITHIN,
            (true, true) | (false, _) => call.within,
        };
        let call = Call { connect_within: self.connect_within(), within, ..call.clone() };
        self.try_addresses(at, call.connect_within, async |endpoint: Endpoint| endpoint.call(&call).await).await
    }

    async fn open(&self, at: usize, call: &Call) -> Result<(u16, Lines), HttpError> {
        let call = Call { connect_within: self.connect_within(), within: GET_WITHIN, ..call.clone() };
        self.try_addresses(at, call.connect_within, async |endpoint: Endpoint| endpoint.lines(&call).await).await
    }

    /// Tries the addresses of one agent in turn, until one of them is reached.
    async fn try_addresses<T>(
        &self,
        at: usize,
        within: Duration,
        attempt: impl AsyncFn(Endpoint) -> Result<T, HttpError>,
    ) -> Result<T, HttpError> {
        let way = &self.endpoints.ways[at];
        let mut last_error = no_address(way);
        for endpoint in endpoints(way, within).await? {
            match attempt(endpoint).await {
                Err(unreachable @ HttpError::Unreachable { .. }) => last_error = unreachable,
                other => return other,
            }
        }
        Err(last_error)
    }

    fn connect_within(&self) -> Duration {
        if self.endpoints.ways.len() > 1 { CONNECT_WITHIN } else { crate::net::http::CONNECT_TIME_MAX }
    }
}

/// A GET request with the standard timeout.
fn get_request(target: Target) -> Call {
    debug_assert_eq!(target.method, Method::GET, "{}", target.path);
    Call { within: GET_WITHIN, ..target.call() }
}

fn is_idempotent(call: &Call) -> bool {
    call.method == Method::GET || call.headers.iter().any(|(name, _)| *name == IDEMPOTENCY_KEY)
}

/// Whether a request has failed, and either only reads or is known not to have been carried out.
fn is_safe_to_repeat(call: &Call, answer: &Result<HttpResponse, Failed>) -> bool {
    match answer {
        Ok(response) if call.method == Method::GET => response.status >= 500,
        Ok(response) => response.status == 503,
        Err(failed) => failed.is_unreachable(),
    }
}

/// Whether another agent might succeed: this one cannot reach a leader, or does not know the client yet.
fn should_try_next(status: u16, is_idempotent: bool) -> bool {
    matches!(status, 403 | 503) || (status == 504 && is_idempotent)
}

/// A troubleshooting hint. systemd runs the agent only if the root is `/`; a node in another directory has its own
/// process.
fn agent_hint(places: &Places, is_set_up: bool) -> String {
    if places.root() == Path::new("/") {
        let remedy = if is_set_up {
            "Check the agent with `systemctl status pkgctl-agent`"
        } else {
            "Run `pkgctl setup` as root to set up this machine as a node, or pass `--root DIR` for a node that was \
             started with `pkgctl serve DIR`. To manage a cluster from this machine, create a client certificate with \
             `pkgctl cluster client NAME` on a member, and copy the files to ~/.config/pkgctl"
        };
        return remedy.to_owned();
    }
    let root = places.root().display();
    format!("Run `pkgctl --root {root} node start` to start the node if it is not running")
}

/// The results of a request's attempts so far.
#[derive(Default)]
struct Attempts {
    /// The errors from agents that were unreachable or did not respond.
    errors: Vec<String>,
    /// The latest error response that was not definitive.
    refusal: Option<HttpResponse>,
    /// Whether the request may have been executed. Also true while an attempt is in flight.
    uncertain: bool,
}

impl Attempts {
    /// Whether an agent does not know the client, which retrying does not fix.
    fn is_forbidden(&self) -> bool {
        self.refusal.as_ref().is_some_and(|answer| answer.status == 403)
    }

    fn why(&self) -> String {
        if self.errors.is_empty() { "no agent answered in time".to_owned() } else { self.errors.join("; ") }
    }

    /// The error when no agent reported the progress of an accepted change in time.
    fn still_in_progress(self) -> Failed {
        let why = self.refusal.as_ref().map_or_else(|| self.why(), |answer| refused(answer).message);
        Failed::waiting(format!(
            "the request was accepted, but no agent has reported its progress for {FOLLOW_WITHIN:?} ({why}); the \
             operation continues in the background, see `pkgctl status`"
        ))
    }

    /// The result when no attempt succeeded. `agent_hint` is the troubleshooting hint for the local agent.
    fn failed(self, call: &Call, agent_hint: Option<&str>) -> Result<HttpResponse, Failed> {
        let errors = self.why();
        match (self.uncertain, call.method == Method::GET, self.refusal) {
            (false, _, Some(refusal)) | (true, true, Some(refusal)) => Ok(refusal),
            (false, _, None) => Err(Failed::unreachable(match agent_hint {
                Some(agent_hint) => format!("{errors}. {agent_hint}"),
                None => errors,
            })),
            (true, true, None) => Err(Failed::unreachable(format!(
                "{errors}; nothing was changed. Is the agent stuck? {}",
                agent_hint.unwrap_or_default()
            ))),
            (true, false, _) => {
                let lost = HttpError::Lost { why: errors };
                Err(Failed::unknown(lost.to_string()))
            }
        }
    }
}

fn no_address(way: &Way) -> HttpError {
    let at = match way {
        Way::Socket(path) => path.display().to_string(),
        Way::Member { at, .. } => at.clone(),
    };
    HttpError::Unreachable { why: format!("{at} has no address") }
}

/// Resolves an agent's addresses; a host name may have several.
async fn endpoints(way: &Way, within: Duration) -> Result<Vec<Endpoint>, HttpError> {
    let (at, credentials) = match way {
        Way::Socket(path) => return Ok(vec![Endpoint::Unix(path.clone())]),
        Way::Member { at, credentials } => (at, credentials),
    };
    let bad = |why: String| HttpError::Unreachable { why: format!("cannot resolve {at}: {why}") };
    let found = timeout(within, tokio::net::lookup_host(at)).await;
    let found = found.map_err(|_| bad(format!("no answer within {within:?}")))?.map_err(|e| bad(e.to_string()))?;
    let expect = Expect::Member(credentials.bearer().cluster);
    Ok(found.map(|address| Endpoint::Tls { address, expect, credentials: credentials.clone() }).collect())
}

/// Parses a successful response, or converts an error response to `Failed`.
pub fn value<T: DeserializeOwned>(answer: HttpResponse) -> Result<T, Failed> {
    if answer.status != 200 {
        return Err(refused(&answer));
    }
    let bad = |e| {
        Failed::outcome(format!(
            "cannot parse the agent's response: {e}; check that the agent runs the same version of pkgctl"
        ))
    };
    serde_json::from_slice(&answer.body).map_err(bad)
}

/// Converts an error response to `Failed`.
pub fn refused(answer: &HttpResponse) -> Failed {
    let text = || String::from_utf8_lossy(&answer.body).into_owned();
    let (code, message) = match serde_json::from_slice::<Failure>(&answer.body) {
        Ok(failure) => (Some(failure.code), failure.message),
        Err(_) => (None, text()),
    };
    let failed = match answer.status {
        400 | 422 => Failed::usage(message),
        502 => Failed::outcome(message),
        503 => Failed::unreachable(message),
        504 => Failed::unknown(message),
        _ => Failed::rejected(message),
    };
    failed.with_code(code)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;
    use crate::api::route::Route;

    /// A mock agent that records each request and sends the next of `answers`. `None` closes the connection instead.
    fn agent(path: &Path, answers: Vec<Option<&'static str>>, requests: &Arc<Mutex<Vec<String>>>) {
        let listener = UnixListener::bind(path).unwrap();
        let requests = requests.clone();
        tokio::spawn(async move {
            for answer in answers {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = vec![0; 4096];
                let length = stream.read(&mut head).await.unwrap();
                requests.lock().unwrap().push(String::from_utf8_lossy(&head[..length]).into_owned());
                if let Some(answer) = answer {
                    stream.write_all(answer.as_bytes()).await.unwrap();
                }
            }
        });
    }

    fn client(paths: &[&Path]) -> Client {
        let ways = paths.iter().map(|path| Way::Socket(path.to_path_buf())).collect();
        let endpoints = Endpoints { ways, one_named: false };
        let places = Places::under(None);
        Client {
            endpoints,
            current: Arc::default(),
            last_search: Arc::default(),
            after_change: false,
            single_attempt_within: None,
            out: Out::new(true),
            places,
        }
    }

    const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
    const NO_LEADER: &str = "HTTP/1.1 503 x\r\ncontent-length: 35\r\n\r\n{\"code\":\"unavailable\",\"message\":\"\"}";

    fn named() -> Call {
        let headers = vec![(IDEMPOTENCY_KEY, "7".to_owned())];
        Call { headers, body: Some(b"x".to_vec()), ..Call::new(Method::PUT, "/v1/kv/a") }
    }

    #[test]
    fn systemd_is_named_only_where_it_runs_the_agent() {
        assert!(agent_hint(&Places::under(None), true).contains("systemctl status pkgctl-agent"));
        let laptop = agent_hint(&Places::under(None), false);
        assert!(laptop.contains("pkgctl setup") && laptop.contains("pkgctl cluster client NAME"), "{laptop}");
        let own = agent_hint(&Places::under(Some(Path::new("/srv/n1"))), true);
        assert!(own.contains("pkgctl --root /srv/n1 node start") && !own.contains("systemctl"), "{own}");
    }

    #[tokio::test]
    async fn a_lost_idempotent_change_is_retried_on_another_agent_with_the_same_key() {
        let dir = tempfile::tempdir().unwrap();
        let requests = Arc::default();
        let one = dir.path().join("1");
        let two = dir.path().join("2");
        let none = dir.path().join("none");
        agent(&one, vec![None], &requests);
        agent(&two, vec![Some(OK)], &requests);
        let answer = client(&[&none, &one, &two]).send(named()).await.unwrap();
        assert_eq!(answer.status, 200);
        let requests = requests.lock().unwrap();
        assert_eq!(requests.len(), 2);
        assert!(requests.iter().all(|head| head.contains("idempotency-key: 7")), "{requests:?}");
    }

    #[tokio::test]
    async fn an_idempotent_change_is_retried_until_the_only_agent_responds() {
        let dir = tempfile::tempdir().unwrap();
        let requests = Arc::default();
        let one = dir.path().join("1");
        agent(&one, vec![None, None, Some(OK)], &requests);
        assert_eq!(client(&[&one]).send(named()).await.unwrap().status, 200);
        assert_eq!(requests.lock().unwrap().len(), 3);
    }

    #[tokio::test]
    async fn a_change_without_an_idempotency_key_is_not_retried_after_a_lost_response() {
        let dir = tempfile::tempdir().unwrap();
        let requests = Arc::default();
        let one = dir.path().join("1");
        let two = dir.path().join("2");
        agent(&one, vec![None], &requests);
        agent(&two, vec![Some(OK)], &requests);
        let failed = client(&[&one, &two]).send(Call::new(Method::POST, "/x")).await.unwrap_err();
        assert_eq!((failed.number(), requests.lock().unwrap().len()), (6, 1), "{}", failed.message);
    }

    #[tokio::test]
    async fn an_agent_without_a_leader_is_skipped_and_the_last_responder_is_tried_first() {
        let dir = tempfile::tempdir().unwrap();
        let requests = Arc::default();
        let one = dir.path().join("1");
        let two = dir.path().join("2");
        agent(&one, vec![Some(NO_LEADER)], &requests);
        agent(&two, vec![Some(OK), Some(OK)], &requests);
        let client = client(&[&one, &two]);
        for _ in 0..2 {
            assert_eq!(client.send(Call::new(Method::POST, "/x")).await.unwrap().status, 200);
        }
        assert_eq!(requests.lock().unwrap().len(), 3);
    }

    #[tokio::test]
    async fn queries_after_a_change_are_retried_through_elections_and_agent_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let requests = Arc::default();
        let one = dir.path().join("1");
        agent(&one, vec![Some(NO_LEADER), None, Some(NO_LEADER), Some(OK)], &requests);
        let asked = client(&[&one]).after_change().get::<serde_json::Value>(Route::Status).await;
        assert_eq!(asked.unwrap(), serde_json::json!({}));
        // The socket is absent while an agent restarts.
        let two = dir.path().join("2");
        let asking = client(&[&two]).after_change();
        let comes = async {
            sleep(PAUSE * 2).await;
            agent(&two, vec![Some(OK)], &requests);
        };
        tokio::join!(asking.get::<serde_json::Value>(Route::Status), comes).0.unwrap();
        assert_eq!(requests.lock().unwrap().len(), 5);
    }

    #[tokio::test]
    async fn a_change_is_held_back_until_the_agent_has_restarted() {
        let dir = tempfile::tempdir().unwrap();
        let requests = Arc::default();
        let socket = dir.path().join("1");
        let marker = RestartMarker::beside(&socket);
        marker.set().unwrap();
        let client = client(&[&socket]);
        let mut sending = Box::pin(client.send(Call::new(Method::POST, "/x")));
        assert!(futures::FutureExt::now_or_never(&mut sending).is_none());
        let impatient = client.without_retries(GET_WITHIN).send(named()).await;
        assert_eq!(impatient.unwrap_err().number(), 3);
        agent(&socket, vec![Some(OK)], &requests);
        marker.clear();
        assert_eq!(sending.await.unwrap().status, 200);
        assert_eq!(requests.lock().unwrap().len(), 1);
    }

    #[test]
    fn after_a_restart_only_reads_and_changes_that_were_not_carried_out_are_repeated() {
        let response = |status| Ok(HttpResponse { status, headers: hyper::HeaderMap::new(), body: Vec::new() });
        for (method, answer, is_repeated) in [
            (Method::GET, response(500), true),
            (Method::GET, response(404), false),
            (Method::POST, response(503), true),
            (Method::POST, Err(Failed::unreachable(String::new())), true),
            (Method::POST, response(200), false),
            (Method::POST, response(500), false),
            (Method::POST, response(504), false),
            (Method::POST, Err(Failed::unknown(String::new())), false),
        ] {
            let call = Call::new(method, "/x");
            assert_eq!(is_safe_to_repeat(&call, &answer), is_repeated, "{call:?}: {answer:?}");
        }
    }

    #[test]
    fn an_accepted_change_without_progress_reports_is_still_in_progress() {
        let errors = vec!["nobody listens".to_owned()];
        let failed = Attempts { errors, ..Attempts::default() }.still_in_progress();
        assert_eq!(failed.number(), 5);
        assert!(failed.message.contains("was accepted") && failed.message.contains("nobody listens"), "{failed:?}");
    }

    #[tokio::test]
    async fn a_missing_agent_is_reported_as_unreachable() {
        let dir = tempfile::tempdir().unwrap();
        let failed = client(&[&dir.path().join("none")]).send(named()).await.unwrap_err();
        assert_eq!(failed.number(), 3, "{}", failed.message);
    }
}
