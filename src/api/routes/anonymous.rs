//! Removes from the responses of the unauthenticated listeners what only users may see: who has done something, and the names of the
//! variables, parameters and headers in a definition.
//!
//! The state stores a user as part of a sentence, so names are found by the forms that [`super::By`] gives them.

use std::sync::LazyLock;

use axum::body::{Body, to_bytes};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use regex_lite::{Captures, Regex};
use serde_json::Value;

use super::permits::WholeValues;
use crate::api::failure::ApiError;
use crate::engine::reporting::marker::Author;

const SOMEONE: &str = "a user";
/// The tables of a resource whose keys its author has chosen.
const NAMED_TABLES: [&str; 4] = ["environment", "parameters", "headers", "settings"];

/// A user after "by", a user as the subject of a sentence, or a remote user in a finding and its remedy.
static USER: LazyLock<Regex> = LazyLock::new(|| {
    let user = r"(?:root|user \d+|operator [a-z0-9-]+)\b(?: \(login [^)]*\))?(?:@[\w.-]*\w)?";
    let verb = "has confirmed|has cleared|requested fencing|forced this|set for";
    let forms = [
        r"(?<file>owned by root\b)".to_owned(),
        format!(r"\bby {user}"),
        format!(r"\b{user}(?<verb> (?:{verb}))"),
        "(?<remote>of remote user |cluster client )[a-z0-9][a-z0-9-]*".to_owned(),
    ];
    Regex::new(&forms.join("|")).expect("the pattern is valid")
});

pub(super) async fn anonymize(response: Response) -> Response {
    if response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != "application/json") {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    if parts.extensions.get::<WholeValues>().is_some() {
        let chunks = body.into_data_stream().map(|chunk| anonymize_items(&chunk?).map_err(axum::Error::new));
        return Response::from_parts(parts, Body::from_stream(chunks));
    }
    let whole = to_bytes(body, usize::MAX).await.ok();
    let Some(mut document) = whole.and_then(|whole| serde_json::from_slice::<Value>(&whole).ok()) else {
        return ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "the response was truncated")
            .into_response();
    };
    remove_names(&mut document);
    parts.headers.remove(CONTENT_LENGTH);
    Response::from_parts(parts, Body::from(document.to_string()))
}

/// Anonymizes one chunk of a streamed array.
fn anonymize_items(chunk: &[u8]) -> serde_json::Result<Vec<u8>> {
    let Some((&first @ (b'[' | b','), items)) = chunk.split_first() else { return Ok(chunk.to_vec()) };
    let mut array: Value = serde_json::from_slice(&[b"[", items, b"]"].concat())?;
    remove_names(&mut array);
    let mut text = serde_json::to_vec(&array)?;
    text[0] = first;
    text.pop();
    Ok(text)
}

fn remove_names(value: &mut Value) {
    match value {
        Value::String(text) => {
            // Most strings name nobody, and this test is much faster than the pattern.
            if ["root", "user ", "operator ", "client "].iter().any(|word| text.contains(word)) {
                *text = without_users(text);
            }
        }
        Value::Array(items) => {
            for item in items {
                remove_names(item);
            }
        }
        Value::Object(fields) => {
            fields.retain(|key, field| !(field.is_object() && NAMED_TABLES.contains(&key.as_str())));
            if let Some(Value::String(by)) = fields.get_mut("by")
                && Author::decode(by).is_none()
            {
                SOMEONE.clone_into(by);
            }
            for field in fields.values_mut() {
                remove_names(field);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn without_users(text: &str) -> String {
    let replacement = |found: &Captures<'_>| match (found.name("file"), found.name("verb"), found.name("remote")) {
        (Some(file), _, _) => file.as_str().to_owned(),
        (None, Some(verb), _) => format!("{SOMEONE}{}", verb.as_str()),
        (None, None, Some(before)) => format!("{}NAME", before.as_str()),
        (None, None, None) => format!("by {SOMEONE}"),
    };
    USER.replace_all(text, replacement).into_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_form_of_a_user_is_removed_and_other_text_stays() {
        for (text, shown) in [
            ("moved from n1 to n2 by operator anna", "moved from n1 to n2 by a user"),
            ("was drained by root (login anna)@n1.example; n2 is next", "was drained by a user; n2 is next"),
            ("user 1000 (login uid 7)@n1 has confirmed that n2 is off", "a user has confirmed that n2 is off"),
            ("the certificate of remote user anna expires", "the certificate of remote user NAME expires"),
            ("operator anna has confirmed that n2 is off", "a user has confirmed that n2 is off"),
            ("an operator must act; /srv is owned by root", "an operator must act; /srv is owned by root"),
        ] {
            assert_eq!(without_users(text), shown);
        }
    }

    #[test]
    fn only_a_part_of_pkgctl_stays_an_author() {
        let mut incidents = json!([{"by": "operator anna"}, {"by": "planner@n1"}]);
        remove_names(&mut incidents);
        assert_eq!(incidents, json!([{"by": "a user"}, {"by": "planner@n1"}]));
    }

    #[test]
    fn a_resource_keeps_its_kind_and_loses_its_named_tables() {
        let check = json!({"question": {"request": {"headers": {"X-Key": "***"}}}});
        let mut resource = json!({"kind": "program", "environment": {"PASSWORD": "***"}, "check": check});
        remove_names(&mut resource);
        assert_eq!(resource, json!({"kind": "program", "check": {"question": {"request": {}}}}));
    }

    #[tokio::test]
    async fn a_streamed_array_names_no_user() {
        let chunks = [r#"[{"by":"root"},{"by":"agent@n1"}"#, "", r#",{"why":"moved by user 7"}"#, "]"];
        let body = Body::from_stream(futures::stream::iter(chunks.map(Ok::<_, axum::Error>)));
        let response = ([(CONTENT_TYPE, "application/json")], axum::Extension(WholeValues), body).into_response();
        let text = to_bytes(anonymize(response).await.into_body(), usize::MAX).await.unwrap();
        assert_eq!(text, r#"[{"by":"a user"},{"by":"agent@n1"},{"why":"moved by a user"}]"#);
    }
}
