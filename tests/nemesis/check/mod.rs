//! The invariant checks, one per file.

pub mod activity;
pub mod alive;
pub mod durability;
pub mod idle;
pub mod linear;
pub mod tokens;
