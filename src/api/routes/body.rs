//! Extractors for the caller, path, query and body of a request. They reject with an [`ApiError`].

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, QueryRejection};
use axum::extract::{FromRequest, FromRequestParts, Query, RawPathParams, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::net::http::{Caller, Login};
use crate::package::{NodeName, PackageName};

/// How long a body may take to arrive.
const BODY_TIME_MAX: Duration = Duration::from_secs(30);

/// The caller that the listener identified, as recorded in the ledger: `root`, `root (login anna)`, `user 1000`,
/// `operator anna`.
#[derive(Clone, Debug)]
pub struct By(pub String);

impl By {
    pub(super) async fn of(caller: Option<&Caller>, login: Option<Login>) -> Self {
        let who = match caller {
            Some(Caller::Local { uid: 0 }) => "root".to_owned(),
            Some(caller @ (Caller::Local { .. } | Caller::Remote(_) | Caller::Plain { .. })) => caller.to_string(),
            None => "unknown user".to_owned(),
        };
        match login {
            Some(login) => Self(format!("{who} (login {})", login.name().await)),
            None => Self(who),
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for By {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, ApiError> {
        Ok(Self::of(parts.extensions.get(), parts.extensions.get().copied()).await)
    }
}

/// The name in the path, decoded once.
pub struct PathName(pub String);

impl<S: Send + Sync> FromRequestParts<S> for PathName {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let bad = |why: String| ApiError::bad_request(format!("invalid request path: {why}"));
        let params = RawPathParams::from_request_parts(parts, state).await.map_err(|e| bad(e.to_string()))?;
        Ok(Self(params.iter().next().map_or_default(|(_, name)| name.to_owned())))
    }
}

/// Like [`By`], but admits only local root and the agent's own user. Guards requests that access this node's files.
#[derive(Clone, Debug)]
pub struct Root(pub String);

impl<S: Send + Sync> FromRequestParts<S> for Root {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let own = nix::unistd::geteuid().as_raw();
        let is_root = match parts.extensions.get::<Caller>() {
            Some(Caller::Local { uid }) => *uid == 0 || *uid == own,
            Some(Caller::Remote(_) | Caller::Plain { .. }) | None => false,
        };
        let By(who) = By::from_request_parts(parts, state).await?;
        if is_root {
            return Ok(Self(who));
        }
        let text =
            format!("permission denied for {who}: this request requires root on the node itself; nothing was changed");
        Err(ApiError::new(StatusCode::FORBIDDEN, "not_root", text))
    }
}

/// The parsed query string.
pub struct QueryParams<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for QueryParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, ApiError> {
        let bad = |why: &str| ApiError::bad_request(format!("invalid query string: {why}"));
        if !is_utf8(parts.uri.query().unwrap_or_default()) {
            return Err(bad("not UTF-8 (for binary data, use a transaction with `base64`)"));
        }
        Query::try_from_uri(&parts.uri).map(|Query(asked)| Self(asked)).map_err(|e: QueryRejection| bad(&e.body_text()))
    }
}

/// The query of a read that needs quorum, unless it asks for this node's copy.
#[derive(Debug, Default, serde::Deserialize)]
pub(crate) struct Freshness {
    #[serde(default)]
    stale: bool,
}

impl Freshness {
    pub(super) async fn reached(&self, backend: &impl Backend) -> Result<(), ApiError> {
        if !self.stale {
            backend.linearize().await?;
        }
        Ok(())
    }
}

/// Whether a query is valid UTF-8 after percent-decoding. Otherwise the parser would insert replacement characters.
fn is_utf8(query: &str) -> bool {
    percent_encoding::percent_decode_str(query).decode_utf8().is_ok()
}

/// The unparsed body.
pub struct Raw(pub Bytes);

impl<S: Send + Sync> FromRequest<S> for Raw {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let late = |_| {
            let text = format!("the body did not arrive within {BODY_TIME_MAX:?}; nothing was changed");
            ApiError::new(StatusCode::REQUEST_TIMEOUT, "too_slow", text)
        };
        let refused = |e: BytesRejection| match e.status() {
            StatusCode::PAYLOAD_TOO_LARGE => {
                let text = "the request body exceeds this route's size limit; nothing was changed";
                ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", text)
            }
            _ => ApiError::bad_request(format!("cannot read the request body: {}", e.body_text())),
        };
        timeout(BODY_TIME_MAX, Bytes::from_request(request, state)).await.map_err(late)?.map(Self).map_err(refused)
    }
}

/// A JSON body; an empty one is `{}`.
pub struct Body<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let Raw(bytes) = Raw::from_request(request, state).await?;
        Self::parse(&bytes)
    }
}

impl<T: DeserializeOwned> Body<T> {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, ApiError> {
        let text: &[u8] = if bytes.is_empty() { b"{}" } else { bytes };
        let bad = |why: String| ApiError::bad_request(format!("invalid request body: {why}"));
        // Serde would accept an array as positional fields, and an empty array as all defaults.
        if text.trim_ascii_start().first() != Some(&b'{') {
            return Err(bad("expected a JSON object".to_owned()));
        }
        let parsed = serde_json::from_slice(text).or_else(|_| serde_json::from_slice(&without_zero_fractions(text)));
        parsed.map(Body).map_err(|e| bad(e.to_string()))
    }
}

/// Rewrites `7.0`, an integer in JSON Schema but not for serde, as `7` and spaces. Going through `serde_json::Value`
/// would round large numbers, hide duplicate keys and lose the positions of errors.
pub(super) fn without_zero_fractions(json: &[u8]) -> Vec<u8> {
    let mut json = json.to_vec();
    let mut at = 0;
    let mut in_string = false;
    while let Some(&byte) = json.get(at) {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => at += 1,
            b'0'..=b'9' if !in_string && json[at + 1..].starts_with(b".0") => {
                let end = at + 2 + json[at + 2..].iter().take_while(|&&digit| digit == b'0').count();
                if !json.get(end).is_some_and(u8::is_ascii_alphanumeric) {
                    json[at + 1..end].fill(b' ');
                }
            }
            _ => {}
        }
        at += 1;
    }
    json
}

/// Parses a node name from the path or query.
pub fn node(given: &str) -> Result<NodeName, ApiError> {
    NodeName::new(given).map_err(|e| ApiError::bad_request(e.to_string()))
}

/// Parses a package name from the path or query.
pub fn name(given: &str) -> Result<PackageName, ApiError> {
    PackageName::new(given).map_err(|e| ApiError::bad_request(e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::identity::{ClientName, Subject};

    #[test]
    fn query_must_be_utf8_after_percent_decoding() {
        for text in ["", "if_value=%C3%A9", "from=a+b&to=%3C", "a=%", "a=%zz", "a=%2", "é"] {
            assert!(is_utf8(text), "{text}");
        }
        for bytes in ["if_value=%ff", "if_value=%C3", "from=a%80b"] {
            assert!(!is_utf8(bytes), "{bytes}");
        }
    }

    #[tokio::test]
    async fn an_integer_may_have_a_zero_fraction() {
        let parse = |json: String| {
            Body::<std::collections::BTreeMap<String, u64>>::from_request(Request::new(json.into()), &())
        };
        let Body(parsed) = parse(r#"{"\"1.0\\": 7.00, "2.0": 9007199254740993.0}"#.to_owned()).await.unwrap();
        assert_eq!(parsed, [(r#""1.0\"#.to_owned(), 7), ("2.0".to_owned(), 9_007_199_254_740_993)].into());
        for number in ["7.5", "7.05", "7.0e-1", "7.", "7.0.0", ".0", "-7.0", "\"7.0\""] {
            assert!(parse(format!("{{\"n\": {number}}}")).await.is_err(), "{number}");
        }
    }

    #[tokio::test]
    async fn only_root_on_the_node_itself_is_root() {
        let own = nix::unistd::geteuid().as_raw();
        let operator = Subject::Client(ClientName::new("root").unwrap());
        let remote = [Caller::Remote(operator), Caller::Remote(Subject::Node(crate::engine::NodeId(1)))];
        let plain = Caller::Plain { from: "127.0.0.1:5".parse().unwrap() };
        let others = remote.into_iter().chain([plain, Caller::Local { uid: own + 1 }]).map(|caller| (caller, false));
        let roots = [0, own].map(|uid| (Caller::Local { uid }, true));
        for (caller, admitted) in others.chain(roots) {
            let request = axum::http::Request::builder().extension(caller.clone()).body(()).unwrap();
            let root = Root::from_request_parts(&mut request.into_parts().0, &()).await;
            assert_eq!(root.is_ok(), admitted, "{caller}");
        }
        let nobody = axum::http::Request::new(());
        assert!(Root::from_request_parts(&mut nobody.into_parts().0, &()).await.is_err());
    }
}
