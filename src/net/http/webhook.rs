//! Posts to webhooks. Proxy variables are honoured, and credentials in the URL become an `Authorization` header.

use std::time::{Duration, SystemTime};

use reqwest::header::{CONTENT_TYPE, DATE, HeaderMap, RETRY_AFTER};
use reqwest::{StatusCode, Url};
use tokio::time::timeout;

use super::outbound::{self, Roots, cause};

/// The content of a POST request.
pub(crate) struct Payload {
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Vec<u8>,
}

impl Payload {
    pub(crate) fn json(body: impl Into<Vec<u8>>) -> Self {
        Self { headers: vec![(CONTENT_TYPE.as_str(), "application/json".to_owned())], body: body.into() }
    }
}

/// A failed delivery.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Undelivered {
    /// Names at most the host, because the rest of the URL may be a secret.
    pub(crate) why: String,
    /// The minimum delay before a retry; none if a retry cannot succeed.
    pub(crate) retry_after: Option<Duration>,
}

impl From<String> for Undelivered {
    fn from(why: String) -> Self {
        Self { why, retry_after: Some(Duration::ZERO) }
    }
}

/// Posts once. `now` is needed only for a `Retry-After` date in a response that has no `Date` header.
pub(crate) async fn send(
    url: &str,
    payload: Payload,
    within: Duration,
    now: Option<SystemTime>,
) -> Result<(), Undelivered> {
    let permanent = |why| Undelivered { why, retry_after: None };
    let url = Url::parse(url).map_err(|error| permanent(format!("invalid URL: {error}")))?;
    let host = url.host_str().unwrap_or_default().to_owned();
    let exchange = async {
        // An https:// proxy needs the system's CAs even for an http:// URL, but most machines need none for that.
        let builder = match outbound::client(Roots::System).await {
            Err(_) if url.scheme() == "http" => outbound::client(Roots::None).await?,
            builder => builder?,
        };
        let mut request = builder.build().map_err(cause)?.post(url).body(payload.body);
        for (name, value) in payload.headers {
            request = request.header(name, value);
        }
        request.send().await.map_err(|error| {
            if error.is_builder() {
                permanent(format!("cannot build the request to {host}: {}", cause(error)))
            } else {
                format!("{host} cannot be reached: {}", cause(error)).into()
            }
        })
    };
    let response = timeout(within, exchange).await.map_err(|_| format!("no response within {within:?}"))??;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let temporary = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_EARLY, StatusCode::TOO_MANY_REQUESTS];
    let is_temporary = status.is_server_error() || temporary.contains(&status);
    let retry_after = is_temporary.then(|| requested_delay(response.headers(), now).unwrap_or_default());
    Err(Undelivered { why: format!("{host} answered {status}"), retry_after })
}

/// `Retry-After` holds either seconds or a date.
fn requested_delay(headers: &HeaderMap, now: Option<SystemTime>) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = value.parse() {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let sent = headers.get(DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    httpdate::parse_http_date(value).ok()?.duration_since(sent.or(now)?).ok()
}

#[cfg(test)]
mod tests {
    use super::super::mock;
    use super::*;

    const WITHIN: Duration = Duration::from_secs(60);

    async fn post(url: &str, body: Vec<u8>, within: Duration) -> Result<(), String> {
        send(url, Payload::json(body), within, None).await.map_err(|failure| failure.why)
    }

    #[tokio::test]
    async fn credentials_become_a_header_and_a_query_needs_no_path() {
        let (address, mut requests) = mock::serve(&["HTTP/1.1 204 x\r\n\r\n"], None).await;
        post(&format!("http://bot:p%40ss@{address}?x=y"), b"{\"a\":1}".to_vec(), WITHIN).await.unwrap();
        let request = requests.recv().await.unwrap();
        assert!(request.starts_with("POST /?x=y HTTP/1.1") && request.ends_with("{\"a\":1}"), "{request}");
        assert!(request.contains("authorization: Basic Ym90OnBAc3M=\r\n"), "{request}");
        assert!(request.contains(&format!("host: {address}\r\n")), "{request}");
    }

    #[tokio::test]
    async fn only_temporary_failures_are_retried_and_errors_omit_the_url() {
        for (head, seconds) in [
            ("400 x", None),
            ("404 x", None),
            ("302 x\r\nlocation: /other", None),
            ("500 x", Some(0)),
            ("429 x\r\nretry-after: 7", Some(7)),
            ("429 x\r\nretry-after: -1", Some(0)),
            ("503 x\r\nretry-after: Thu, 01 Jan 1970 00:01:00 GMT", Some(60)),
            ("503 x\r\ndate: Thu, 01 Jan 1970 00:00:50 GMT\r\nretry-after: Thu, 01 Jan 1970 00:01:00 GMT", Some(10)),
        ] {
            let (address, _) = mock::serve(&[&format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n")], None).await;
            let url = format!("http://u:SECRET@{address}/SECRET?key=SECRET");
            let failure = send(&url, Payload::json("{}"), WITHIN, Some(SystemTime::UNIX_EPOCH)).await.unwrap_err();
            assert_eq!(failure.retry_after, seconds.map(Duration::from_secs), "{head}");
            assert!(failure.why.contains(&head[..3]) && !failure.why.contains("SECRET"), "{failure:?}");
        }
    }

    #[tokio::test]
    async fn nothing_is_sent_to_a_server_with_an_untrusted_certificate() {
        let (tls, _) = mock::self_signed("localhost");
        let (address, mut requests) = mock::serve(&["HTTP/1.1 204 x\r\n\r\n"], Some(tls)).await;
        let why = post(&format!("https://{address}/SECRET"), b"{}".to_vec(), WITHIN).await.unwrap_err();
        assert!(why.contains("certificate") && !why.contains("SECRET"), "{why}");
        assert!(requests.try_recv().is_err());
    }
}
