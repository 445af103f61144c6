//! The planner: text scenarios, and `pkgctl plan` compared with the actual outcome in random clusters.

mod foresight;
mod plan;
