//! TCP and HTTP health checks.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::{Duration, UNIX_EPOCH};

use reqwest::header::{CONNECTION, HOST, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING};
use reqwest::{RequestBuilder, Response};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::http::outbound::{self, Roots, cause};
use crate::engine::WallMillis;
use crate::package::check::{HttpCheck, Login, Trust};
use crate::package::{CheckMethod, Millis, NodeProblem, Package, Page, Resource};

/// The rest of a longer response body is ignored.
const BODY_MAX_BYTES: usize = 1 << 20;
/// Later than ACME clients renew a certificate, so a warning means that the renewal has failed.
const EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(50);

/// Checks that `address` accepts a connection.
pub async fn tcp(address: SocketAddr, within: Duration) -> Result<(), String> {
    connect(address, within).await.map(|_| ())
}

/// Checks that a page returns the expected status.
pub async fn http(page: &Page, within: Duration) -> Result<(), String> {
    request(&page.clone().into(), &BTreeMap::new(), within).await
}

/// Runs an HTTP check. `files` has the contents of the files that it refers to.
///
/// The error becomes a failure reason that every viewer can read, so it contains no path, header or response body.
pub(crate) async fn request(
    check: &HttpCheck,
    files: &BTreeMap<String, String>,
    within: Duration,
) -> Result<(), String> {
    let origin = format!("{}://{}", check.scheme(), check.address);
    let mut late = "did not respond";
    let exchange = async {
        let request = prepare(check, files).await.map_err(|why| format!("cannot request {origin}: {why}"))?;
        let response = request.send().await.map_err(|error| describe(check.address, &origin, error))?;
        let status = response.status().as_u16();
        if !check.status.iter().any(|(low, high)| (*low..=*high).contains(&status)) {
            return Err(format!("{origin} returned {status} instead of {}", check.statuses().join(" or ")));
        }
        late = "did not finish its response";
        let body =
            body(response).await.map_err(|error| format!("{origin} sent an incomplete response: {}", cause(error)))?;
        if check.body.as_ref().is_some_and(|text| !body.contains(text)) {
            return Err(format!("the response of {origin} does not contain the text in 'body'"));
        }
        let matches = |pattern: &String| regex_lite::Regex::new(pattern).is_ok_and(|regex| regex.is_match(&body));
        if !check.body_regex.as_ref().is_none_or(matches) {
            return Err(format!("the response of {origin} does not match 'body_regex'"));
        }
        Ok(())
    };
    let result = timeout_without_stalls(within, exchange).await;
    result.unwrap_or_else(|| Err(format!("{origin} {late} within {}", Millis::from(within))))
}

/// A timeout that a stall of this process extends. It is counted in ticks, and a stall takes only one of them.
async fn timeout_without_stalls<T>(within: Duration, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    let mut left = within;
    while !left.is_zero() {
        let tick = left.min(TICK);
        if let Ok(result) = timeout(tick, work.as_mut()).await {
            return Some(result);
        }
        left = left.saturating_sub(tick);
    }
    None
}

/// Warns of server certificates whose expiry is about to fail a check. Neither a restart nor a failover would help then.
pub(crate) async fn certificate_warnings(package: &Package, now: WallMillis) -> Vec<NodeProblem> {
    let probes: Vec<_> = package.resources.iter().map(|one| certificate_warning(one, now, HANDSHAKE_WITHIN)).collect();
    futures::future::join_all(probes).await.into_iter().flatten().collect()
}

async fn certificate_warning(resource: &Resource, now: WallMillis, within: Duration) -> Option<NodeProblem> {
    let CheckMethod::Request(check) = &resource.check.as_ref()?.question else { return None };
    let Some(Trust::System | Trust::CaFile(_)) = check.tls else { return None };
    let expiry = timeout(within, outbound::certificate_expiry(check.address, check.server_name.as_deref())).await;
    let expiry = Duration::from_secs(expiry.ok()??);
    (expiry < Duration::from_millis(now.0) + EXPIRY_WARNING).then(|| {
        let what = format!(
            "the certificate of https://{} is valid only until {}; after that the health check fails and stops the service",
            check.address,
            humantime::format_rfc3339_seconds(UNIX_EPOCH + expiry)
        );
        let remedy = "renew the certificate on every node and reload the service, or use insecure = true in the check";
        NodeProblem::warning(resource.name.clone(), "check", &what, remedy)
    })
}

async fn prepare(check: &HttpCheck, files: &BTreeMap<String, String>) -> Result<RequestBuilder, String> {
    let roots = match &check.tls {
        None => Roots::None,
        Some(Trust::System) => Roots::System,
        Some(Trust::CaFile(path)) => Roots::Pem(files.get(path).map_or("", String::as_str)),
        Some(Trust::Insecure) => Roots::Any,
    };
    // A proxy would report on its own health, or on another node's.
    let mut client = outbound::client(roots).await?.no_proxy();
    let mut authority = check.address.to_string();
    let mut headers = HeaderMap::from_iter([(CONNECTION, HeaderValue::from_static("close"))]);
    if check.server_name.is_none() {
        headers.extend(HeaderValue::from_str(&authority).ok().map(|host| (HOST, host)));
    }
    // A URL cannot express the scope of a link-local address, but a name can resolve to it.
    let is_scoped = matches!(check.address, SocketAddr::V6(address) if address.scope_id() != 0);
    if let Some(name) = check.server_name.as_deref().or(is_scoped.then_some("localhost")) {
        client = client.resolve(name, check.address);
        authority = format!("{name}:{}", check.address.port());
    }
    for (name, value) in &check.headers {
        let invalid = || format!("the header {name} contains invalid characters");
        let value = HeaderValue::from_bytes(value.resolve(files).as_bytes()).map_err(|_| invalid())?;
        headers.insert(HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?, value);
    }
    let url = format!("{}://{authority}{}", check.scheme(), check.path);
    let request = client.build().map_err(cause)?.get(url).headers(headers);
    Ok(match &check.login {
        Some(Login::Basic { username, password }) => request.basic_auth(username, Some(password.resolve(files))),
        Some(Login::Bearer { token }) => request.bearer_auth(token.resolve(files)),
        None => request,
    })
}

async fn body(mut response: Response) -> reqwest::Result<String> {
    // Without framing, the body ends with the connection. Simple servers reset it, or omit the TLS closure alert.
    let is_framed = response.content_length().is_some() || response.headers().contains_key(TRANSFER_ENCODING);
    let mut body = Vec::new();
    while body.len() < BODY_MAX_BYTES {
        match response.chunk().await {
            Ok(Some(chunk)) => body.extend_from_slice(&chunk),
            Err(error) if is_framed => return Err(error),
            Ok(None) | Err(_) => break,
        }
    }
    body.truncate(BODY_MAX_BYTES);
    Ok(String::from_utf8_lossy_owned(body))
}

fn describe(address: SocketAddr, origin: &str, error: reqwest::Error) -> String {
    let is_refused = std::iter::successors(error.source(), |error| (*error).source())
        .any(|error| error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::ConnectionRefused));
    if is_refused {
        format!("nothing is listening on {address}")
    } else if error.is_connect() || error.is_builder() {
        format!("{origin} cannot be reached: {}", cause(error))
    } else {
        format!("{origin} did not return a valid HTTP response: {}", cause(error))
    }
}

async fn connect(address: SocketAddr, within: Duration) -> Result<TcpStream, String> {
    match timeout_without_stalls(within, TcpStream::connect(address)).await {
        // A connection to an unused local port in the ephemeral range can connect to itself.
        Some(Ok(stream)) if stream.local_addr().ok() == Some(address) => {
            Err(format!("nothing is listening on {address}"))
        }
        Some(Ok(stream)) => Ok(stream),
        Some(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Err(format!("nothing is listening on {address}"))
        }
        Some(Err(error)) => Err(format!("{address} cannot be reached: {error}")),
        None => Err(format!("{address} did not respond within {}", Millis::from(within))),
    }
}

#[cfg(test)]
mod tests;
