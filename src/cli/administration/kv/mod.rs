//! `pkgctl kv`: the key/value tree (docs/reference/kv.md).
//!
//! - `verbs`: the subcommands and their options.
//! - `read`: get, list. `write`: set, unset, if, txn. `watch`: streams changes.
//! - `backup`: the file format of `save` and `load`.
//! - `cluster_backup`: `pkgctl cluster backup` and `restore`, which use the same format.
//! - `escape`: escapes values for display.

pub mod verbs;

mod backup;
pub(in crate::cli) mod cluster_backup;
mod escape;
mod load;
mod read;
pub(super) mod save;
mod watch;
mod write;

use itertools::Itertools;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::api::route::Target;
use crate::api::types::Failure;
use crate::api::types::kv::{KvFound, Meant};
use crate::cli::client::{CHANGE_TRY_WITHIN, Client, IDEMPOTENCY_KEY, refused, value};
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::kv::{Range, RequestId};
use crate::net::http::{Call, HttpResponse};
use crate::net::random;
use verbs::Kv;

pub async fn kv(client: &Client, out: &Out, verb: &Kv) -> Result<(), Failed> {
    match verb {
        Kv::Get(get) => read::get(client, out, get).await,
        Kv::List(list) => read::list(client, out, list).await,
        Kv::Set(set) => write::set(client, out, set).await,
        Kv::Unset(unset) => write::unset(client, out, unset).await,
        Kv::If(condition) => write::change_if(client, out, condition).await,
        Kv::Watch(watch) => watch::watch(client, out, watch).await,
        Kv::Save(save) => save::save(client, out, save).await,
        Kv::Load(load) => load::load(client, out, load).await,
        Kv::Txn(file) => write::txn(client, out, file).await,
        Kv::Noop => write::noop(client, out).await,
    }
}

/// A request with a random idempotency key, so that it can be retried after a lost response.
fn change(target: Target, body: Option<Vec<u8>>) -> Call {
    named(target, body, RequestId(u128::from_be_bytes(random::bytes())))
}

/// A request with the given idempotency key.
fn named(target: Target, body: Option<Vec<u8>>, name: RequestId) -> Call {
    let headers = vec![(IDEMPOTENCY_KEY, name.to_string())];
    Call { headers, body, within: CHANGE_TRY_WITHIN, ..target.call() }
}

/// Parses a response. The error for a failed condition includes the key's current value.
fn outcome<T: serde::de::DeserializeOwned>(answer: HttpResponse) -> Result<T, Failed> {
    let failure = match answer.status {
        404 | 412 => serde_json::from_slice::<Failure>(&answer.body).ok(),
        _ => None,
    };
    let Some(failure) = failure else { return value(answer) };
    let current_value = failure.found.as_ref().map_or_default(|found| format!("; {}", current_value(found)));
    let message = format!("{}{current_value}", failure.message);
    match failure.code.as_str() {
        "no_such_key" => Err(Failed::no_such_key(message)),
        "exists" => Err(Failed::already_set(message)),
        "mismatch" => Err(Failed::unmet(message)),
        _ => Err(refused(&answer)),
    }
}

/// Describes the current value of a key whose condition failed.
fn current_value(found: &KvFound) -> String {
    format!("the current value is {} (revision {})", escape::quoted(found.value.0.bytes()), found.revision)
}

/// Percent-encodes a key or directory for a URL.
fn url_encode(path: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');
    utf8_percent_encode(path, RESERVED).to_string()
}

/// Parses a directory argument, whose trailing `/` is optional. `None` and `/` mean all keys.
fn directory(given: Option<&str>) -> Result<Range, Failed> {
    let given = given.unwrap_or("/");
    let path = if given.is_empty() || given.ends_with('/') { given.to_owned() } else { format!("{given}/") };
    match meant(&path)? {
        Meant::Below(range) => Ok(range),
        Meant::Key(key) => Ok(Range::Below(key)),
    }
}

/// Parses a key or directory argument. An empty string is probably an unset shell variable, so it does not mean all
/// keys.
fn meant(given: &str) -> Result<Meant, Failed> {
    if given.is_empty() {
        return Err(Failed::usage("the directory name is empty; use / for all keys; nothing was changed".to_owned()));
    }
    Meant::read(given).map_err(Failed::usage)
}

/// The URL path of a directory.
fn below(range: &Range) -> String {
    match range {
        Range::Below(dir) => format!("{}/", url_encode(dir.as_str())),
        // A path cannot express an interval.
        Range::All | Range::Between { .. } => String::new(),
    }
}

/// A query string such as `?a=1&b=2`, or an empty string.
fn query(parts: &[(&str, Option<String>)]) -> String {
    let all =
        parts.iter().filter_map(|(name, value)| Some(format!("{name}={}", url_encode(value.as_ref()?)))).join("&");
    if all.is_empty() { all } else { format!("?{all}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_url_characters_are_escaped() {
        assert_eq!(url_encode("app/a b?c#d%é"), "app/a%20b%3Fc%23d%25%C3%A9");
        let parts = [("level", Some("stale".to_owned())), ("from", None), ("to", Some("a&b".to_owned()))];
        assert_eq!(query(&parts), "?level=stale&to=a%26b");
        assert_eq!(query(&[("from", None)]), "");
    }

    #[test]
    fn the_trailing_slash_of_a_directory_is_optional() {
        for (given, path) in [(None, ""), (Some("/"), ""), (Some("app"), "app/"), (Some("/app/"), "app/")] {
            assert_eq!(below(&directory(given).unwrap()), path, "{given:?}");
        }
        assert!(directory(Some("a//b")).is_err());
        assert!(directory(Some("")).unwrap_err().message.contains("use / for all keys"));
    }
}
