//! Tests of the checkers with constructed histories.

mod keys;
mod linear;
