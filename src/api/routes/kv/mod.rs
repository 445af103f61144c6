//! The key/value routes `/v1/kv`, `/v1/watch` and `/v1/save` (docs/reference/kv.md).
//!
//! - `params`: request parameters.
//! - `raft_stores`: routes compatible with raftdb and raftd.
//! - `read`: single keys and directory listings.
//! - `write`: single writes and transactions.
//! - `watch`: change streams.
//! - `save`: point-in-time export of a range.

mod params;
mod raft_stores;
mod read;
mod save;
mod watch;
mod write;

use axum::{Extension, Router};

use super::methods::Serve;
use crate::api::backend::Backend;
use crate::api::route::Route;
use crate::api::types::kv::TXN_TEXT_MAX_BYTES;
use crate::engine::kv::VALUE_MAX_BYTES;

pub(crate) use read::APPLIED;
pub(super) use save::saved;

pub(super) fn routes<D: Backend>() -> Router<D> {
    Router::new()
        .serve(Route::KvWatchAll, watch::watch::<D>)
        .serve(Route::KvWatch, watch::watch::<D>)
        .layer(Extension(watch::Watches::default()))
        .serve_limited(Route::KvTransaction, TXN_TEXT_MAX_BYTES, write::txn::<D>)
        .serve(Route::KvSaveAll, save::save::<D>)
        .serve(Route::KvSave, save::save::<D>)
        .serve(Route::KvList, read::read::<D>)
        .serve(Route::KvGet, read::read::<D>)
        .serve_limited(Route::KvPut, VALUE_MAX_BYTES, write::put::<D>)
        .serve(Route::KvDelete, write::delete::<D>)
}

/// Routes compatible with raftdb and raftd.
pub(super) fn raft_stores<D: Backend>() -> Router<D> {
    Router::new()
        .serve_limited(Route::RaftdbSet, TXN_TEXT_MAX_BYTES, raft_stores::set::<D>)
        .serve(Route::RaftdbDelete, raft_stores::delete::<D>)
        .serve(Route::RaftdbGet, raft_stores::get::<D>)
        .serve(Route::RaftdRead, raft_stores::read::<D>)
        .serve_limited(Route::RaftdWrite, VALUE_MAX_BYTES, raft_stores::write::<D>)
        .serve(Route::RaftStoreJoin, raft_stores::join)
}
