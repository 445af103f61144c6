//! Answers requests from the API and from other agents, outside the event loop.
//!
//! - `backend`: the API's interface to the agent.
//! - `examine`: `check`. `diagnostics`: `doctor`. `tuning`: latency measurements. `log`: package logs with secrets masked.
//! - `processes`: `reload` and `exec`. `sync`: `sync`. `leadership`: step-downs and elections.

mod backend;
mod diagnostics;
mod examine;
mod history;
mod leadership;
mod log;
mod processes;
pub(super) mod sync;
mod tuning;
