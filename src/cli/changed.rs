//! The `changed` key in the JSON of mutating commands.
//!
//! The client passes every response to [`observe`], and the output adds the result with [`annotate`]. A command that sends a
//! mutating request therefore reports `changed` without any code of its own.

use std::cell::Cell;

use serde_json::Value;

use super::exit::Failed;
use crate::api::route::{Effect, Route};
use crate::net::http::{Call, HttpResponse, Method};

tokio::task_local! {
    /// Whether the command has changed anything; `None` while it has only read.
    static CHANGED: Cell<Option<bool>>;
}

/// Runs one command and tracks its changes.
pub(super) async fn track(command: impl Future<Output = Result<(), Failed>>) -> Result<(), Failed> {
    let tracked = async { command.await.map_err(|failed| failed.with_changed(current())) };
    CHANGED.scope(Cell::new(None), tracked).await
}

/// Marks the command as mutating. Once it has changed something, `note(false)` has no effect.
pub(super) fn note(changed: bool) {
    set(changed || current() == Some(true));
}

/// Overrides the result, for a command whose response does not show whether it had an effect.
pub(super) fn set(changed: bool) {
    // Requests outside a command, such as those of a node that is starting, are not tracked.
    let _ = CHANGED.try_with(|cell| cell.set(Some(changed)));
}

/// The result so far.
pub(super) fn current() -> Option<bool> {
    CHANGED.try_with(Cell::get).ok().flatten()
}

/// Notes the effect of a request.
pub(super) fn observe(call: &Call, response: &HttpResponse) {
    if may_change(call) {
        note(response.status == 200 && had_effect(&response.body));
    }
}

/// Whether a request may change something. Some routes only read, although their method is POST.
fn may_change(call: &Call) -> bool {
    match Route::serving(call) {
        Some(route) => route.effect() == Effect::Changes,
        None => call.method != Method::GET,
    }
}

/// A successful request had an effect unless its response says otherwise.
fn had_effect(body: &[u8]) -> bool {
    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    match &response["changed"] {
        Value::Bool(changed) => *changed,
        // The steps of a key-value transaction.
        Value::Array(steps) => steps.iter().any(|step| step["deleted"]["keys"] != 0),
        _ => response["reply"] != "already" && response["deleted"] != 0,
    }
}

/// Adds the result to a JSON object. Where `changed` already is a list or a count, the key is `any_changed`.
pub(super) fn annotate(json: String, changed: Option<bool>) -> String {
    let Some(changed) = changed else { return json };
    let Ok(Value::Object(object)) = serde_json::from_str(&json) else { return json };
    let Some(open) = json.strip_suffix('}') else { return json };
    let key = match object.get("changed") {
        None => "changed",
        Some(Value::Bool(_)) => return json,
        Some(_) => "any_changed",
    };
    // Appending to the text preserves the order of the existing keys.
    format!("{open}{}\"{key}\":{changed}}}", if object.is_empty() { "" } else { "," })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_appended_to_objects_and_never_replaces_an_existing_one() {
        for (json, expected) in [
            (r#"{"b":1,"a":2}"#, r#"{"b":1,"a":2,"changed":true}"#),
            ("{}", r#"{"changed":true}"#),
            (r#"{"changed":false}"#, r#"{"changed":false}"#),
            (r#"{"changed":0}"#, r#"{"changed":0,"any_changed":true}"#),
            ("[{}]", "[{}]"),
        ] {
            assert_eq!(annotate(json.to_owned(), Some(true)), expected);
            assert_eq!(annotate(json.to_owned(), None), json);
        }
    }

    #[test]
    fn names_chosen_by_users_do_not_make_a_route_read_only() {
        let is_query = |path| !may_change(&Call::new(Method::POST, path));
        assert!(is_query("/v1/packages/web/check") && is_query("/v1/plan"));
        assert!(!is_query("/v1/packages/check") && !is_query("/v1/kv/plan") && !is_query("/v1/fences/test"));
    }
}
