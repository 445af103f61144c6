//! Point-in-time export of a key range as JSON lines, for `pkgctl kv save`.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures::stream;
use serde::Deserialize;

use super::params::{KeyPath, ReadConsistency};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::routes::body::QueryParams;
use crate::api::types::kv::{KvItem, KvSaved, Meant};
use crate::engine::State as ClusterState;
use crate::engine::kv::{Key, Range, Tree};

/// Approximate chunk size. The next chunk is generated when the client has consumed the previous one.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Query {
    #[serde(default)]
    level: ReadConsistency,
}

/// `GET /v1/save/DIR/`, `GET /v1/save/`: a [`KvSaved`], then a [`KvItem`] for each key. The export reads a cheap clone
/// of the tree, so it excludes later changes. Replaced values stay in memory until the response ends.
pub(super) async fn save<D: Backend>(
    State(backend): State<D>,
    KeyPath(target): KeyPath,
    QueryParams(query): QueryParams<Query>,
) -> Result<Response, ApiError> {
    let Meant::Below(range) = target else {
        return Err(ApiError::bad_request("only a directory can be saved; add a trailing slash"));
    };
    query.level.reached(&backend).await?;
    Ok(backend.read(|state| saved(state, range)))
}

/// Streams the keys of `range` in `state`.
pub(in crate::api::routes) fn saved(state: &ClusterState, range: Range) -> Response {
    let tree = state.kv.clone();
    let cluster = state.cluster.as_ref().map_or_default(|cluster| cluster.id);
    let head = KvSaved { cluster, revision: state.applied, keys: tree.range(&range).count() as u64 };
    let rest = Export { tree, range: Some(range), head: Some(head) };
    let body = Body::from_stream(stream::unfold(rest, async |rest| rest.next()));
    ([(CONTENT_TYPE, "application/x-ndjson"), (CACHE_CONTROL, "no-store")], body).into_response()
}

/// The part of an export that has not been sent yet.
struct Export {
    tree: Tree,
    /// `None` once everything has been sent.
    range: Option<Range>,
    head: Option<KvSaved>,
}

impl Export {
    fn next(mut self) -> Option<(Result<Vec<u8>, Infallible>, Self)> {
        let range = self.range.take()?;
        let mut out = Vec::new();
        if let Some(head) = self.head.take() {
            line(&mut out, &head);
        }
        let within = |key: &Key| range.contains(key);
        let items = self.tree.range(&range).take_while(|(key, _)| within(key));
        let mut last = None;
        for (key, item) in items {
            if out.len() >= CHUNK_BYTES {
                last = Some(key.clone());
                break;
            }
            line(&mut out, &KvItem::new(key.clone(), item.clone()));
        }
        self.range = last.map(|from| rest_of(&range, from));
        Some((Ok(out), self))
    }
}

/// The remainder of `range`, starting at `from`.
fn rest_of(range: &Range, from: Key) -> Range {
    let to = match range {
        Range::All => None,
        // '0' follows '/'.
        Range::Below(dir) => Key::new(&format!("{dir}0")).ok(),
        Range::Between { to, .. } => to.clone(),
    };
    Range::Between { from: Some(from), to }
}

fn line(out: &mut Vec<u8>, value: &impl serde::Serialize) {
    // Our own types always serialize into memory.
    let _ = serde_json::to_writer(&mut *out, value);
    out.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::kv::{Change, Txn};
    use crate::engine::{ClusterId, LogIndex};

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    #[test]
    fn chunks_contain_every_key_once_and_in_order() {
        let mut tree = Tree::default();
        let names = ["a", "a/b", "a/c/d", "a/e", "a0", "b"];
        for (index, name) in (1..).zip(names) {
            let put = Change::Put { key: key(name), value: "x".repeat(CHUNK_BYTES / 2 + 1).as_bytes().into() };
            tree.carry_out(&Txn { then: vec![put], ..Txn::default() }, LogIndex(index)).unwrap();
        }
        for (range, wanted) in [(Range::Below(key("a")), &names[1..4]), (Range::All, &names[..])] {
            let head = KvSaved { cluster: ClusterId(1), revision: LogIndex(9), keys: wanted.len() as u64 };
            let mut rest = Export { tree: tree.clone(), range: Some(range), head: Some(head.clone()) };
            let mut output = Vec::new();
            let mut pieces = 0;
            while let Some((Ok(piece), next)) = rest.next() {
                output.extend(piece);
                (rest, pieces) = (next, pieces + 1);
            }
            assert!(pieces > 1);
            let mut lines = std::str::from_utf8(&output).unwrap().lines();
            assert_eq!(serde_json::from_str::<KvSaved>(lines.next().unwrap()).unwrap(), head);
            let keys: Vec<String> =
                lines.map(|line| serde_json::from_str::<KvItem>(line).unwrap().key.to_string()).collect();
            assert_eq!(keys, wanted);
        }
    }
}
