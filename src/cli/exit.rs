//! Exit codes and the error type of subcommands.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | the operation failed or had a different outcome than requested |
//! | 2 | invalid command line or file; nothing was changed |
//! | 3 | no agent or no leader is reachable; nothing was changed |
//! | 4 | the cluster refused the request; nothing was changed |
//! | 5 | the operation is in progress or incomplete, usually after a timeout |
//! | 6 | the outcome is unknown because the response was lost |
//! | 7 | the printed manual step is required first; nothing was changed |
//! | 10 | `kv`: no such key; nothing was changed |
//! | 11 | `kv set --new`: the key already exists; nothing was changed |
//! | 12 | `kv`, `status --here`: the condition is not met |

use std::process::ExitCode;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::net::introduction::SecretError;

/// The failure of a subcommand.
#[derive(Debug)]
pub struct Failed {
    code: u8,
    /// States the failure, the resulting state and the remedy.
    pub message: String,
    /// The API error code, if an agent refused the request.
    refused: Option<String>,
    /// Results obtained despite the failure, for `--json`.
    found: Value,
    /// Whether a mutating command changed anything before it failed.
    changed: Option<bool>,
}

impl From<SecretError> for Failed {
    fn from(error: SecretError) -> Self {
        Self::usage(error.to_string())
    }
}

impl Failed {
    fn new(code: u8, message: String) -> Self {
        Self { code, message, refused: None, found: Value::Null, changed: None }
    }

    /// The operation failed or had a different outcome than requested.
    pub fn outcome(message: String) -> Self {
        Self::new(1, message)
    }

    pub(super) fn is_outcome(&self) -> bool {
        self.code == 1
    }

    /// The command line or a file is invalid.
    pub fn usage(message: String) -> Self {
        Self::new(2, message)
    }

    /// No agent or no leader is reachable.
    pub fn unreachable(message: String) -> Self {
        Self::new(3, message)
    }

    pub fn is_unreachable(&self) -> bool {
        self.code == 3
    }

    /// The cluster refused the request.
    pub(crate) fn rejected(message: String) -> Self {
        Self::new(4, message)
    }

    /// The operation is still in progress.
    pub fn waiting(message: String) -> Self {
        Self::new(5, message)
    }

    /// The outcome is not known.
    pub fn unknown(message: String) -> Self {
        Self::new(6, message)
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.code == 6
    }

    /// The manual step in the message is required first.
    pub(crate) fn by_hand(message: String) -> Self {
        Self::new(7, message)
    }

    /// Appends to the message.
    pub fn and(mut self, more: &str) -> Self {
        self.message = format!("{}; {more}", self.message);
        self
    }

    /// The message for a step of a larger command, whose other steps may have changed something.
    pub(super) fn message_without_no_change_claim(&self) -> String {
        // The API has no field for this claim.
        self.message.replace("; nothing was changed", "")
    }

    /// The same failure after an earlier step has changed something, so that it cannot claim that nothing was changed.
    pub(super) fn after(mut self, done: &str) -> Self {
        self.message = format!("{done}: {}", self.message_without_no_change_claim());
        if matches!(self.code, 2 | 3 | 4 | 7) {
            self.code = 1;
        }
        self
    }

    pub(crate) fn no_such_key(message: String) -> Self {
        Self::new(10, message)
    }

    /// A key that must be new already exists.
    pub(crate) fn already_set(message: String) -> Self {
        Self::new(11, message)
    }

    /// A condition does not hold.
    pub fn unmet(message: String) -> Self {
        Self::new(12, message)
    }

    /// Attaches an API error code.
    pub(crate) fn with_code(mut self, code: Option<String>) -> Self {
        self.refused = code;
        self
    }

    /// Attaches results, so that `--json` prints them in the same document as the error.
    pub(crate) fn with_found(mut self, found: &impl Serialize) -> Self {
        self.found = serde_json::to_value(found).unwrap_or_default();
        self
    }

    /// Adds the key `warnings` to the JSON, if there are any.
    pub(super) fn with_warnings(mut self, warnings: &[String]) -> Self {
        if !warnings.is_empty() && (self.found.is_null() || self.found.is_object()) {
            self.found["warnings"] = warnings.into();
        }
        self
    }

    /// Records whether the command changed anything. If the outcome is unknown, "no" would be a guess.
    pub(super) fn with_changed(mut self, changed: Option<bool>) -> Self {
        self.changed = changed.filter(|changed| *changed || self.code != 6);
        self
    }

    pub(super) fn changed(&self) -> Option<bool> {
        self.changed
    }

    /// The `--json` document. Attached results are merged into it if they are an object, and otherwise appear under
    /// `found`.
    pub(crate) fn as_json(&self) -> Value {
        let mut object = match &self.found {
            Value::Null => Map::new(),
            Value::Object(found) => found.clone(),
            found => Map::from_iter([("found".to_owned(), found.clone())]),
        };
        object.insert("ok".to_owned(), false.into());
        object.insert("exit".to_owned(), self.number().into());
        object.insert("code".to_owned(), self.word().into());
        object.insert("message".to_owned(), self.message.as_str().into());
        object.into()
    }

    /// The machine-readable error code: the agent's if there is one, otherwise one derived from the exit code.
    pub fn word(&self) -> &str {
        match (self.refused.as_deref(), self.code) {
            (Some(word), _) => word,
            (_, 2) => "usage",
            (_, 3) => "unreachable",
            (_, 4) => "refused",
            (_, 5) => "under_way",
            (_, 6) => "unknown_outcome",
            (_, 7) => "by_hand",
            (_, 10) => "no_such_key",
            (_, 11) => "exists",
            (_, 12) => "unmet",
            (_, _) => "outcome",
        }
    }

    /// Whether an agent refused the request with one of these codes.
    pub(crate) fn is_any_of(&self, codes: &[&str]) -> bool {
        self.refused.as_deref().is_some_and(|code| codes.contains(&code))
    }

    /// Whether the cluster refused the request.
    pub(crate) fn is_refusal(&self) -> bool {
        self.code == 4
    }

    /// The process's exit code.
    pub fn code(&self) -> ExitCode {
        ExitCode::from(self.code)
    }

    /// The exit code as a number, for `--json`.
    pub fn number(&self) -> u8 {
        self.code
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_failure_and_its_results_form_one_json_document() {
        let failed = || Failed::outcome("no".to_owned());
        assert_eq!(failed().as_json(), json!({"ok": false, "exit": 1, "code": "outcome", "message": "no"}));
        assert_eq!(failed().with_found(&["n1"]).as_json()["found"], json!(["n1"]));
        let beside = failed().with_found(&json!({"revision": 7, "ok": true})).as_json();
        assert_eq!((&beside["revision"], &beside["ok"]), (&json!(7), &json!(false)));
    }

    #[test]
    fn a_refusal_after_a_change_no_longer_says_that_nothing_was_changed() {
        let refused = Failed::rejected("n1 is drained; nothing was changed".to_owned()).after("moved");
        assert_eq!((refused.number(), refused.message.as_str()), (1, "moved: n1 is drained"));
        assert_eq!(Failed::waiting(String::new()).after("moved").number(), 5);
    }
    #[test]
    fn the_claim_of_no_change_is_removed_from_an_agents_refusal() {
        let refusal = crate::engine::Rejected::NobodyWaits { node: "n1".parse().unwrap() }.to_string();
        assert_eq!(refusal, "no package is waiting for n1 to be fenced; nothing was changed");
        assert_eq!(
            Failed::rejected(refusal).message_without_no_change_claim(),
            "no package is waiting for n1 to be fenced"
        );
    }
}
