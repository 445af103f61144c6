//! Reading a single key, or listing a directory in key order.

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use super::params::{KeyPath, ReadConsistency, flag};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::routes::body::QueryParams;
use crate::api::types::kv::{KvItem, KvList, KvOne, Meant};
use crate::engine::LogIndex;
use crate::engine::kv::{Item, Key, Range, Tree, Value};

/// Header with the log index of the key's last write.
pub(crate) const REVISION: HeaderName = HeaderName::from_static("x-pkgctl-revision");
/// Header with the log index at which the key was created.
pub(crate) const CREATED: HeaderName = HeaderName::from_static("x-pkgctl-created");
/// Header with the last log index that the response reflects.
pub(crate) const APPLIED: HeaderName = HeaderName::from_static("x-pkgctl-applied");

/// Default number of items per page.
const LIMIT_DEFAULT: usize = 1000;
/// Maximum number of items per page.
const LIMIT_MAX: usize = 10_000;
/// Approximate limit on the bytes of keys and values per page. JSON encoding expands them at most sixfold.
const LIST_MAX_BYTES: usize = 2 << 20;

/// The query of a read.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Query {
    #[serde(default)]
    level: ReadConsistency,
    #[serde(default, deserialize_with = "flag")]
    json: bool,
    limit: Option<usize>,
    from: Option<Key>,
    to: Option<Key>,
    #[serde(default, deserialize_with = "flag")]
    keys: bool,
    depth: Option<u8>,
}

/// `GET /v1/kv/KEY`, `GET /v1/kv/DIR/`, `GET /v1/kv/`.
pub(super) async fn read<D: Backend>(
    State(backend): State<D>,
    KeyPath(target): KeyPath,
    QueryParams(query): QueryParams<Query>,
) -> Result<Response, ApiError> {
    match target {
        Meant::Key(key) => {
            if query.limit.is_some()
                || query.from.is_some()
                || query.to.is_some()
                || query.keys
                || query.depth.is_some()
            {
                let why = format!("'{key}' is a single key; to list a directory, add a trailing slash: '{key}/'");
                return Err(ApiError::bad_request(why));
            }
            query.level.reached(&backend).await?;
            Ok(one(&backend, key, query.json))
        }
        Meant::Below(range) => {
            let window = Window::new(range, &query)?;
            query.level.reached(&backend).await?;
            // Cloning the tree is cheap, and avoids locking the state while the list is built.
            let (applied, tree) = backend.read(|state| (state.applied, state.kv.clone()));
            Ok(Json(window.list(applied, &tree)).into_response())
        }
    }
}

/// Returns the applied index and the key's item, read atomically.
pub(super) fn lookup<D: Backend>(backend: &D, key: &Key) -> (LogIndex, Option<Item>) {
    backend.read(|state| (state.applied, state.kv.get(key).cloned()))
}

fn one<D: Backend>(backend: &D, key: Key, json: bool) -> Response {
    let (applied, item) = lookup(backend, &key);
    let at = (APPLIED, HeaderValue::from(applied.0));
    match item {
        None => ([at], no_such_key(&key)).into_response(),
        Some(item) => {
            let headers =
                [at, (REVISION, HeaderValue::from(item.revision.0)), (CREATED, HeaderValue::from(item.created.0))];
            if json {
                (headers, Json(KvOne { applied, item: KvItem::new(key, item) })).into_response()
            } else {
                (headers, raw(item.value)).into_response()
            }
        }
    }
}

pub(super) fn no_such_key(key: &Key) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "no_such_key", format!("key '{key}' does not exist"))
}

/// Responds with the raw value, without copying it. The headers keep browsers from rendering it as a page.
pub(super) fn raw(value: Value) -> Response {
    struct Owned(Value);
    impl AsRef<[u8]> for Owned {
        fn as_ref(&self) -> &[u8] {
            self.0.bytes()
        }
    }
    let headers = [(CONTENT_TYPE, "application/octet-stream"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, Body::from(Bytes::from_owner(Owned(value)))).into_response()
}

/// The bounds and options of a listing.
struct Window {
    range: Range,
    from: Option<Key>,
    to: Option<Key>,
    limit: usize,
    with_values: bool,
    /// List subdirectories by name instead of descending into them.
    flat: bool,
}

impl Window {
    fn new(range: Range, query: &Query) -> Result<Self, ApiError> {
        let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX).contains(&limit) {
            return Err(ApiError::bad_request(format!("'limit' must be between 1 and {LIMIT_MAX}, not {limit}")));
        }
        if query.depth.is_some_and(|depth| depth != 1) {
            return Err(ApiError::bad_request("'depth' can only be 1, which lists direct children"));
        }
        let from = query.from.clone();
        let to = query.to.clone();
        Ok(Self { range, from, to, limit, with_values: !query.keys, flat: query.depth.is_some() })
    }

    /// Iterates over the items from `from`, or from the start of the range.
    fn walk<'a>(&'a self, tree: &'a Tree, from: Option<&Key>) -> impl Iterator<Item = (&'a Key, &'a Item)> + use<'a> {
        let inside = |from: &Key| match &self.range {
            Range::Below(dir) => from > dir && *from.as_str() > *format!("{dir}/"),
            Range::All | Range::Between { .. } => true,
        };
        let start = match from {
            Some(from) if inside(from) => Range::Between { from: Some(from.clone()), to: None },
            Some(_) | None => self.range.clone(),
        };
        let wanted = |key: &Key| self.range.contains(key) && self.to.as_ref().is_none_or(|to| key < to);
        tree.range(&start).take_while(move |(key, _)| wanted(key))
    }

    fn list(&self, applied: LogIndex, tree: &Tree) -> KvList {
        let mut list = KvList { applied, items: Vec::new(), dirs: Vec::new(), more: false, next: None };
        let mut bytes = 0;
        let mut from = self.from.clone();
        'jumped: loop {
            for (key, item) in self.walk(tree, from.as_ref()) {
                let length = key.as_str().len() + if self.with_values { item.value.bytes().len() } else { 0 };
                let held = list.items.len() + list.dirs.len();
                if held >= self.limit || (held > 0 && bytes + length > LIST_MAX_BYTES) {
                    (list.more, list.next) = (true, Some(key.clone()));
                    return list;
                }
                bytes += length;
                if let Some((dir, after)) = self.subdirectory(key) {
                    list.dirs.push(dir);
                    from = Some(after);
                    continue 'jumped;
                }
                let value = self.with_values.then(|| item.value.clone().into());
                let created = item.created;
                let revision = item.revision;
                list.items.push(KvItem { key: key.clone(), value, created, revision });
            }
            return list;
        }
    }

    /// The immediate subdirectory that contains `key`, and a key that sorts after all its contents. `None` if the key
    /// is a direct child or the listing is recursive.
    fn subdirectory(&self, key: &Key) -> Option<(String, Key)> {
        if !self.flat {
            return None;
        }
        let skip = match &self.range {
            Range::Below(dir) => dir.as_str().len() + 1,
            Range::All | Range::Between { .. } => 0,
        };
        let end = skip + key.as_str().get(skip..)?.find('/')?;
        let dir = &key.as_str()[..end];
        // '0' follows '/'.
        Some((format!("{dir}/"), Key::new(&format!("{dir}0")).ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::kv::{Change, Txn, VALUE_MAX_BYTES};

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    fn tree(keys: &[&str], value: &str) -> Tree {
        let mut tree = Tree::default();
        for (index, name) in (1..).zip(keys) {
            let put = Change::Put { key: key(name), value: value.into() };
            tree.carry_out(&Txn { then: vec![put], ..Txn::default() }, LogIndex(index)).unwrap();
        }
        tree
    }

    fn window(range: Range) -> Window {
        Window { range, from: None, to: None, limit: LIMIT_DEFAULT, with_values: true, flat: false }
    }

    fn names(list: &KvList) -> Vec<&str> {
        list.items.iter().map(|item| item.key.as_str()).collect()
    }

    /// Every page of a list, one after another.
    fn paged(mut window: Window, tree: &Tree) -> Vec<String> {
        let mut all = Vec::new();
        loop {
            let page = window.list(LogIndex(9), tree);
            assert_eq!(page.more, page.next.is_some());
            all.extend(page.items.iter().map(|item| item.key.to_string()).chain(page.dirs));
            match page.next {
                None => return all,
                next => window.from = next,
            }
        }
    }

    #[test]
    fn listing_respects_bounds_and_pages_cover_each_key_once() {
        let tree = tree(&["a", "a-b", "a/b", "a/b-c", "a/b/c", "a/b/d/e", "a/b0", "a/c", "b"], "v");
        let below = || window(Range::Below(key("a")));
        assert_eq!(names(&below().list(LogIndex(9), &tree)), ["a/b", "a/b-c", "a/b/c", "a/b/d/e", "a/b0", "a/c"]);
        let from = |from: &str| Window { from: Some(key(from)), ..below() };
        assert_eq!(names(&from("a/b0").list(LogIndex(9), &tree)), ["a/b0", "a/c"]);
        assert_eq!(names(&from("a").list(LogIndex(9), &tree)).len(), 6);
        assert_eq!(names(&from("b").list(LogIndex(9), &tree)), [""; 0]);
        let until = Window { to: Some(key("a/b/d")), ..below() };
        assert_eq!(names(&until.list(LogIndex(9), &tree)), ["a/b", "a/b-c", "a/b/c"]);
        for limit in 1..8 {
            assert_eq!(paged(Window { limit, ..below() }, &tree).len(), 6, "limit {limit}");
            assert_eq!(paged(Window { limit, ..window(Range::All) }, &tree).len(), 9, "limit {limit}");
            let flat = Window { limit, flat: true, ..below() };
            let mut seen = paged(flat, &tree);
            seen.sort();
            assert_eq!(seen, ["a/b", "a/b-c", "a/b/", "a/b0", "a/c"], "limit {limit}");
        }
        let top = Window { flat: true, ..window(Range::All) }.list(LogIndex(9), &tree);
        assert_eq!((names(&top), top.dirs.clone()), (vec!["a", "a-b", "b"], vec!["a/".to_owned()]));
    }

    #[test]
    fn listing_of_large_values_is_paginated_by_size() {
        let keys: Vec<String> = (10..30).map(|at| format!("k{at}")).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let tree = tree(&keys, &"x".repeat(VALUE_MAX_BYTES));
        let list = window(Range::All).list(LogIndex(9), &tree);
        assert_eq!((names(&list).len(), list.next.clone()), (LIST_MAX_BYTES / VALUE_MAX_BYTES - 1, Some(key("k25"))));
        assert_eq!(paged(window(Range::All), &tree), keys);
        let keys_only = Window { with_values: false, ..window(Range::All) };
        assert_eq!(names(&keys_only.list(LogIndex(9), &tree)).len(), 20);
    }
}
