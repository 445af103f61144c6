//! A key/value store for programs and operators, which is part of the replicated state. It uses only `base`.
//!
//! - [`key`] and [`value`]: the stored types. [`range`]: key ranges.
//! - [`compare`]: comparison operators; numbers compare numerically.
//! - [`txn`]: transactions, each one log entry, and their outcomes.
//! - [`tree`]: the items. [`requests`]: deduplication of repeated requests.

pub mod compare;
pub mod key;
pub mod range;
pub mod requests;
pub mod tree;
pub mod txn;
pub mod value;

#[cfg(test)]
mod tests;

pub use compare::Compare;
pub(crate) use key::KEY_MAX_BYTES;
pub use key::{BadKey, Key};
pub use range::Range;
pub use requests::REQUESTS_MAX_BYTES;
pub(crate) use tree::check_size;
pub use tree::{Item, Tree};
pub use txn::{Change, Changed, Condition, Guard, Kept, Outcome, RequestId, Test, Txn, Unmet};
pub use value::Value;

/// Maximum size of a value, which must fit into a log entry.
pub const VALUE_MAX_BYTES: usize = 128 << 10;
/// Maximum number of conditions and changes in a transaction.
pub(crate) const TXN_STEPS_MAX: usize = 256;
/// Maximum total size of the keys and values that a transaction writes.
pub(crate) const TXN_MAX_BYTES: usize = 192 << 10;
/// The overhead counted per item: the worst case for the allocator and half-empty tree nodes, as measured by
/// `tests/kv_memory.rs`.
pub const ITEM_COST_BYTES: u64 = 256;
/// Maximum size of the tree, including overhead. Every member holds it in memory.
pub(crate) const TREE_MAX_BYTES: u64 = 256 << 20;
