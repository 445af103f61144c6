//! `pkgctl kv set`, `unset`, `if` and `txn`: each is one entry of the log.

use std::path::Path;

use super::verbs::{ConditionalChange, If, OwnerArgs, Set, TxnFile, Unset};
use super::{Client, Failed, Out, change, current_value, directory, named, outcome, query, url_encode};
use crate::api::route::Route;
use crate::api::types::kv::{KvDeleted, KvOutcome, KvPut, KvTxn, TXN_TEXT_MAX_BYTES};
use crate::bounded::{self, Limit, TooLarge};
use crate::cli::print::count;
use crate::engine::kv::{
    Change, Changed, Condition, Guard, Key, Range, RequestId, Test, Txn, VALUE_MAX_BYTES, check_size,
};
use crate::engine::{LogIndex, Token};

const VALUE_LIMIT: Limit = Limit { of: "the value", bytes: VALUE_MAX_BYTES };
/// The limit for a transaction's JSON text.
const TXN_LIMIT: Limit = Limit { of: "the transaction's text", bytes: TXN_TEXT_MAX_BYTES };

/// `pkgctl kv set K V`.
pub async fn set(client: &Client, out: &Out, verb: &Set) -> Result<(), Failed> {
    let value = value(&verb.value, verb.literal)?;
    let revision = if verb.new { Some(LogIndex(0)) } else { verb.revision };
    let target = Route::KvPut.of(&url_encode(verb.key.as_str())).query(&condition_query(revision, &verb.owner)?);
    let put: KvPut = outcome(client.send(change(target, Some(value))).await?)?;
    out.progress(&format!("'{}' is set (revision {})", verb.key, put.revision));
    out.value(&put);
    Ok(())
}

/// `pkgctl kv unset K [--below]`.
pub async fn unset(client: &Client, out: &Out, verb: &Unset) -> Result<(), Failed> {
    let Some(given) = &verb.key else {
        let range = Range::Between { from: verb.from.clone(), to: verb.to.clone() };
        return unset_range(client, out, range, "in the range", &verb.owner).await;
    };
    if verb.below {
        let range = directory(Some(given))?;
        return unset_range(client, out, range, &format!("below '{given}'"), &verb.owner).await;
    }
    if given.ends_with('/') {
        let text = format!("'{given}' is a directory; add --below to delete all keys in it");
        return Err(Failed::usage(text));
    }
    let key = Key::new(given).map_err(|e| Failed::usage(e.to_string()))?;
    let target = Route::KvDelete.of(&url_encode(key.as_str())).query(&condition_query(verb.revision, &verb.owner)?);
    let deleted: KvDeleted = outcome(client.send(change(target, None)).await?)?;
    if deleted.deleted == 0 {
        return Err(Failed::no_such_key(format!("key '{key}' does not exist; nothing was changed")));
    }
    out.progress(&format!("'{key}' is unset"));
    out.value(&deleted);
    Ok(())
}

/// `pkgctl kv noop`: a transaction without conditions and changes; its revision is the entry's index.
pub(crate) async fn noop(client: &Client, out: &Out) -> Result<(), Failed> {
    let done = carry_out(client, Txn::default().into()).await?;
    out.say(&done.revision.to_string());
    out.value(&serde_json::json!({"index": done.revision}));
    Ok(())
}

async fn unset_range(client: &Client, out: &Out, range: Range, which: &str, owner: &OwnerArgs) -> Result<(), Failed> {
    let txn = Txn { then: vec![Change::DeleteRange { range }], guard: guard(owner)?, ..Txn::default() };
    let done = carry_out(client, txn.into()).await?;
    let gone = |changed: &Changed| match changed {
        Changed::Deleted { keys } => *keys,
        Changed::Put { .. } => 0,
    };
    let keys: u64 = done.changed.iter().map(gone).sum();
    let are = if keys == 1 { "is" } else { "are" };
    out.progress(&format!("{} {which} {are} unset", count(keys, "key", "keys")));
    out.value(&KvDeleted { revision: done.revision, deleted: keys });
    Ok(())
}

/// `pkgctl kv if K OP V set NEW`.
pub(crate) async fn change_if(client: &Client, out: &Out, verb: &If) -> Result<(), Failed> {
    let key = verb.key.clone();
    let when = vec![Condition { key: key.clone(), test: Test::Value(verb.sign, verb.value.clone().into()) }];
    let then = match (verb.act, &verb.new) {
        (ConditionalChange::Set, Some(new)) => Change::Put { key, value: new.clone().into() },
        (ConditionalChange::Unset, None) => Change::Delete { key },
        (ConditionalChange::Set, None) | (ConditionalChange::Unset, Some(_)) => {
            return Err(Failed::usage("expected `if KEY OP VALUE set NEW` or `if KEY OP VALUE unset`".to_owned()));
        }
    };
    let txn = Txn { when, then: vec![then], guard: guard(&verb.owner)?, ..Txn::default() };
    let done = carry_out(client, txn.into()).await?;
    let result = judge(&done, || format!("the condition '{}' {} '{}' is not met", verb.key, verb.sign, verb.value));
    if result.is_ok() {
        let word = if verb.act == ConditionalChange::Set { "set" } else { "unset" };
        out.progress(&format!("'{}' is {word} (revision {})", verb.key, done.revision));
        out.value(&done);
    }
    result
}

/// `pkgctl kv txn [-f FILE]`.
pub async fn txn(client: &Client, out: &Out, verb: &TxnFile) -> Result<(), Failed> {
    let text = input(verb.file.as_deref(), TXN_LIMIT)?;
    let bad =
        |why: String| Failed::usage(format!("invalid transaction: {why}; see docs/reference/http.md for an example"));
    let given: KvTxn = serde_json::from_slice(&text).map_err(|e| bad(e.to_string()))?;
    check_size(&given.clone().read().map_err(bad)?).map_err(bad)?;
    let done = carry_out(client, given).await?;
    let result = judge(&done, || "a condition is not met".to_owned());
    let changes = count(done.changed.len(), "change", "changes");
    if result.is_ok() {
        out.value(&done);
        out.say(&format!("done: {changes} (revision {})", done.revision));
    } else if !done.changed.is_empty() {
        out.say(&format!("else: {changes} (revision {})", done.revision));
    }
    result.map_err(|unmet| unmet.with_found(&done))
}

/// Sends a transaction. Its request ID is the idempotency key; a random one is used if it has none.
pub async fn carry_out(client: &Client, mut txn: KvTxn) -> Result<KvOutcome, Failed> {
    let call = |body, name: Option<RequestId>| match name {
        Some(name) => named(Route::KvTransaction.into(), Some(body), name),
        None => change(Route::KvTransaction.into(), Some(body)),
    };
    let name = txn.request.take();
    let body = serde_json::to_vec(&txn).map_err(|e| Failed::usage(e.to_string()))?;
    outcome(client.send(call(body, name)).await?)
}

/// Converts an unmet condition to a failure with the matching exit code.
fn judge(done: &KvOutcome, what: impl Fn() -> String) -> Result<(), Failed> {
    let Some(unmet) = &done.unmet else { return Ok(()) };
    let changed = if done.changed.is_empty() { "nothing was changed" } else { "the `else` branch was applied" };
    let key = &unmet.key;
    match &unmet.found {
        None if done.changed.is_empty() => Err(Failed::no_such_key(format!("key '{key}' does not exist; {changed}"))),
        None => Err(Failed::unmet(format!("{}: key '{key}' does not exist; {changed}", what()))),
        Some(found) => Err(Failed::unmet(format!("{}: '{key}': {}; {changed}", what(), current_value(found)))),
    }
}

/// Reads a value argument: `@FILE`, `-` for standard input, or the value itself.
fn value(given: &str, literal: bool) -> Result<Vec<u8>, Failed> {
    if !literal && let Some(file) = given.strip_prefix('@') {
        return input(Some(Path::new(file)), VALUE_LIMIT);
    }
    if !literal && given == "-" {
        return input(None, VALUE_LIMIT);
    }
    if given.len() > VALUE_LIMIT.bytes {
        let why = TooLarge { limit: VALUE_LIMIT, size: Some(given.len() as u64) };
        return Err(Failed::usage(format!("{why}; nothing was changed")));
    }
    Ok(given.as_bytes().to_vec())
}

/// A file, or the standard input.
fn input(file: Option<&Path>, limit: Limit) -> Result<Vec<u8>, Failed> {
    let (shown, read) = match file {
        Some(file) => (file.display().to_string(), bounded::read_file(file, limit)),
        None => ("the standard input".to_owned(), bounded::read(std::io::stdin().lock(), limit)),
    };
    read.map_err(|e| Failed::usage(format!("cannot read {shown}: {e}; nothing was changed")))
}

/// The conditions of a single change as a query.
fn condition_query(revision: Option<LogIndex>, owner: &OwnerArgs) -> Result<String, Failed> {
    let guard = guard(owner)?;
    Ok(query(&[
        ("if_revision", revision.map(|revision| revision.to_string())),
        ("package", guard.as_ref().map(|guard| guard.package.to_string())),
        ("token", guard.as_ref().map(|guard| guard.token.to_string())),
    ]))
}

/// The ownership condition for `--package`, with the token from `--token` or the environment.
fn guard(owner: &OwnerArgs) -> Result<Option<Guard>, Failed> {
    let Some(package) = owner.package.clone() else { return Ok(None) };
    let token = owner.token.map_or_else(|| own_token(std::env::var("PKG_TOKEN").ok().as_deref()), Ok)?;
    Ok(Some(Guard { package, token }))
}

/// The token in the environment of a package's program.
fn own_token(given: Option<&str>) -> Result<Token, Failed> {
    let bad = |why: String| Failed::usage(format!("--package needs --token: PKG_TOKEN is {why}; nothing was changed"));
    let given = given.ok_or_else(|| bad("not set (pkgctl sets it only for a package's programs)".to_owned()))?;
    given.parse().map(Token).map_err(|_| bad(format!("'{given}', which is not a number")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_too_large_is_refused_with_limit_and_size_before_anything_is_sent() {
        let limit = "the maximum is 131072 (128 KiB); nothing was changed";
        let file = tempfile::NamedTempFile::new().unwrap();
        let named = format!("@{}", file.path().display());
        file.as_file().set_len(VALUE_MAX_BYTES as u64).unwrap();
        assert_eq!(value(&named, false).unwrap().len(), VALUE_MAX_BYTES);
        file.as_file().set_len(VALUE_MAX_BYTES as u64 + 1).unwrap();
        let refused = |given: &str, literal| value(given, literal).unwrap_err();
        let said = refused(&named, false).message;
        assert!(said.contains("the value has 131073 bytes") && said.ends_with(limit), "{said}");
        let failed = refused("@/dev/zero", false);
        assert_eq!(failed.number(), 2);
        assert!(failed.message.contains("more than 131072 bytes") && failed.message.ends_with(limit), "{failed:?}");
        let long = "x".repeat(VALUE_MAX_BYTES + 1);
        assert!(refused(&long, false).message.ends_with(limit) && refused(&long, true).message.ends_with(limit));
    }

    #[test]
    fn missing_and_invalid_tokens_have_different_errors() {
        assert_eq!(own_token(Some("7")).unwrap(), Token(7));
        let why = |given| own_token(given).unwrap_err().message;
        assert!(why(None).contains("not set") && why(Some("zzz")).contains("'zzz', which is not a number"));
        assert!(why(Some("")).contains("'', which is not a number"));
    }

    #[test]
    fn a_literal_value_is_not_read_from_a_file_or_stdin() {
        assert_eq!(value("@/dev/zero", true).unwrap(), b"@/dev/zero");
        assert_eq!(value("-", true).unwrap(), b"-");
    }

    #[test]
    fn endless_transaction_input_stops_at_the_limit() {
        let said = input(Some(Path::new("/dev/zero")), TXN_LIMIT).unwrap_err().message;
        assert!(said.contains("the transaction's text has more than 1572864 bytes"), "{said}");
    }
}
