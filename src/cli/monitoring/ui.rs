//! `pkgctl ui`: serves the web UI on a loopback address, and forwards its API requests through the CLI's client.
//!
//! Other local users can reach a loopback address, and so can other sites' pages in a browser. The printed URL
//! therefore contains a one-time token, which the web UI exchanges for a secret. An API request is accepted only with
//! that secret in a header, and with this server's own `Host` and `Origin`. A cookie would be unsafe, because browsers
//! send it to every port of the host.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, DATE, ETAG, HOST, HeaderName, HeaderValue, IF_NONE_MATCH, ORIGIN};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use clap::Parser;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ring::digest::{SHA256, digest};
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use super::abandoned::abandoned;
use crate::api::route::Route;
use crate::api::routes::{NEXT_OFFSET, page_routes};
use crate::api::types::Failure;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::net::http::{Call, Caller, HttpResponse, serve_stream};
use crate::net::random;

/// `pkgctl ui`.
#[derive(Clone, Debug, Parser)]
pub struct UiArgs {
    /// The loopback port to listen on [default: any free port]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    pub port: u16,
    /// Print the URL without opening a browser
    #[arg(long)]
    pub no_browser: bool,
}

/// The largest request body that is forwarded. The agent's own limit is smaller.
const BODY_MAX_BYTES: usize = 4 << 20;
/// Capacity of the request queue. A browser opens six connections.
const REQUESTS_MAX: usize = 64;
/// Carries the one-time token to `POST /session`, and the secret with every API request.
const SECRET: HeaderName = HeaderName::from_static("x-pkgctl-secret");
/// The response headers that are forwarded to the browser.
const FORWARDED_HEADERS: [HeaderName; 3] = [CONTENT_TYPE, DATE, ETAG];

/// A request for the agent, and the channel for its response.
type PendingRequest = (Call, oneshot::Sender<Result<HttpResponse, Failed>>);

/// The state for authenticating requests, and the queue for forwarding them.
#[derive(Clone)]
struct Backend {
    requests: mpsc::Sender<PendingRequest>,
    address: SocketAddr,
    token: Arc<str>,
    opened: Arc<AtomicBool>,
    secret: Arc<str>,
}

/// Serves the web UI until the command is interrupted or its user disconnects.
pub async fn ui(client: &Client, out: &Out, verb: &UiArgs) -> Result<(), Failed> {
    // Check that the agent responds before opening a browser.
    client.get::<serde_json::Value>(Route::Overview).await?;
    let wanted = SocketAddr::from((Ipv4Addr::LOCALHOST, verb.port));
    let listen_error =
        |e: std::io::Error| Failed::usage(format!("cannot listen on {wanted}: {e}; choose another port with --port"));
    let listener = TcpListener::bind(wanted).await.map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    let token = secret();
    let secret = secret();
    let url = format!("http://{address}/?token={token}");
    out.say(&url);
    out.value(&serde_json::json!({"url": url}));
    let opened_by = if verb.no_browser || out.is_json() { None } else { open(&url) };
    let next = if opened_by.is_some() {
        "opening this URL in your browser"
    } else {
        "open this URL in a browser on this machine"
    };
    let port = address.port();
    out.progress(&format!(
        "({next}; it works only once. From another machine, first run `ssh -L {port}:127.0.0.1:{port} THIS-MACHINE`. \
         Press Ctrl-C to stop)"
    ));
    let opened = Arc::default();
    let (requests, mut queued) = mpsc::channel::<PendingRequest>(REQUESTS_MAX);
    let backend = Backend { requests, address, token: token.into(), opened, secret: secret.into() };
    let pages: Router<Backend> = page_routes();
    let router =
        pages.fallback(forward).layer(middleware::from_fn_with_state(backend.clone(), admit)).with_state(backend);
    let client = client.quiet();
    let mut in_flight = FuturesUnordered::new();
    let input = std::io::stdin();
    let output = std::io::stdout();
    let gone = abandoned(input.as_fd(), output.as_fd());
    tokio::pin!(gone);
    loop {
        tokio::select! {
            () = &mut gone => return Ok(()),
            accepted = listener.accept() => {
                let (stream, from) = accepted.map_err(listen_error)?;
                tokio::spawn(serve_stream(router.clone(), stream, Caller::Plain { from }));
            }
            Some((call, answer)) = queued.recv() => {
                let client = &client;
                in_flight.push(async move { drop(answer.send(client.send(call).await)) });
            }
            Some(()) = in_flight.next() => {}
        }
    }
}

fn secret() -> String {
    hex::encode(random::bytes::<16>())
}

/// Opens the URL in a browser through a private redirect file, because other users can see command-line arguments.
/// Returns `None` if there is no display or the browser cannot be started.
fn open(url: &str) -> Option<NamedTempFile> {
    let has_screen = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
    if !has_screen {
        return None;
    }
    let mut file = tempfile::Builder::new().prefix("pkgctl-ui-").suffix(".html").tempfile().ok()?;
    write!(file, "<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={url}\">").ok()?;
    let mut browser = Command::new("xdg-open");
    browser.arg(file.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    browser.spawn().ok().map(|_| file)
}

/// Admits API requests only from the browser session that redeemed the token.
async fn admit(State(backend): State<Backend>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let address = backend.address.to_string();
    let port = backend.address.port();
    let host = text(HOST);
    // Refuse other host names that resolve to this address (DNS rebinding): their pages could read the responses.
    if host != address && host != format!("localhost:{port}") {
        return refused(
            StatusCode::MISDIRECTED_REQUEST,
            "unexpected Host header; use the URL that `pkgctl ui` printed",
        );
    }
    let origin = text(ORIGIN);
    let changes = !matches!(*request.method(), Method::GET | Method::HEAD);
    let is_ours = origin == format!("http://{host}") || (origin.is_empty() && !changes);
    // Comparing digests keeps the response time independent of how much of a guess is right.
    let sum = |text: &str| digest(&SHA256, text.as_bytes());
    let presents = |expected: &str| is_ours && sum(text(SECRET)).as_ref() == sum(expected).as_ref();
    let used = || refused(StatusCode::FORBIDDEN, "this one-time URL has already been used; run `pkgctl ui` again");
    let path = request.uri().path();
    if path == "/session" && changes && presents(&backend.token) {
        let is_used = backend.opened.swap(true, Ordering::Relaxed);
        return if is_used { used() } else { backend.secret.to_string().into_response() };
    }
    let has_token = request.uri().query().is_some_and(|query| query.starts_with("token="));
    if path == "/" && has_token && backend.opened.load(Ordering::Relaxed) {
        return used();
    }
    // The static files contain no secrets, and a browser cannot add a header when it loads them.
    let is_public = path == "/" || path.starts_with("/page/");
    if !is_public && !presents(&backend.secret) {
        return refused(
            StatusCode::FORBIDDEN,
            "access denied; open the URL that `pkgctl ui` printed, or run `pkgctl ui` again",
        );
    }
    next.run(request).await
}

fn refused(status: StatusCode, why: &str) -> Response {
    (status, [(CONTENT_TYPE, "text/plain; charset=utf-8")], format!("{why}\n")).into_response()
}

/// Forwards a request to the agent and returns the response.
async fn forward(State(backend): State<Backend>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let path = head.uri.path_and_query().map_or_default(ToString::to_string);
    if !path.starts_with(crate::api::route::PREFIX) {
        return refused(StatusCode::NOT_FOUND, "there is no such page");
    }
    let Ok(body) = to_bytes(body, BODY_MAX_BYTES).await else {
        return failure(StatusCode::PAYLOAD_TOO_LARGE, "too_large", "the request body is too large".to_owned());
    };
    let known = head.headers.get(IF_NONE_MATCH).and_then(|tag| tag.to_str().ok());
    let headers = known.map(|tag| ("if-none-match", tag.to_owned())).into_iter().collect();
    let call = Call { headers, body: (!body.is_empty()).then(|| body.to_vec()), ..Call::new(head.method, path) };
    let (answer, answered) = oneshot::channel();
    // These channels close only when the command exits.
    let Ok(()) = backend.requests.send((call, answer)).await else { return ended() };
    let Ok(answer) = answered.await else { return ended() };
    match answer {
        Ok(answer) => {
            let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
            let next = HeaderName::from_static(NEXT_OFFSET);
            let kept = FORWARDED_HEADERS.into_iter().chain([next]);
            let headers: HeaderMap =
                kept.filter_map(|name| Some((name.clone(), answer.headers.get(&name)?.clone()))).collect();
            (status, headers, answer.body).into_response()
        }
        Err(failed) if failed.is_unreachable() => {
            failure(StatusCode::SERVICE_UNAVAILABLE, "unreachable", failed.message)
        }
        Err(failed) => failure(StatusCode::GATEWAY_TIMEOUT, failed.word(), failed.message.clone()),
    }
}

fn ended() -> Response {
    failure(StatusCode::SERVICE_UNAVAILABLE, "unreachable", "`pkgctl ui` has exited; run it again".to_owned())
}

fn failure(status: StatusCode, code: &str, message: String) -> Response {
    let body = Failure { code: code.to_owned(), message, found: None };
    let json = HeaderValue::from_static("application/json");
    (status, [(CONTENT_TYPE, json)], serde_json::to_vec(&body).unwrap_or_default()).into_response()
}
