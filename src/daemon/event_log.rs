//! Writes the cluster's events to the agent's log, so that the journal of any surviving node shows them.

use std::time::Duration;

use tracing::Level;

use crate::engine::State;
use crate::engine::event::Event;
use crate::engine::notice::{Severity, severity_of};
use crate::engine::output::plain_text;
use crate::engine::state::Watchdog;
use crate::package::{NodeName, PackageName};

/// A failover of many packages is logged in bursts of this size, which fit in the log's queue.
const BURST_MAX: usize = 200;
const BURST_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn log(events: &[(&Event, Severity)]) {
    for (number, burst) in events.chunks(BURST_MAX).enumerate() {
        if number > 0 {
            tokio::time::sleep(BURST_PAUSE).await;
        }
        for (event, severity) in burst {
            log_one(event, *severity);
        }
    }
}

fn log_one(event: &Event, severity: Severity) {
    let kind = event.kind();
    let package = event.package.as_ref().map(PackageName::as_str);
    let node = event.node.as_ref().map(NodeName::as_str);
    let subject = package.or(node).map(|subject| format!("{subject}: ")).unwrap_or_default();
    let why = plain_text(&event.why.to_string()).replace('\n', " ");
    let by = event.by.as_str();
    let index = event.index.0;
    // A level must be a constant.
    macro_rules! log_at {
        ($level:expr) => {
            tracing::event!($level, event = kind, package, node, by, index, "{subject}{why}")
        };
    }
    match severity {
        Severity::Info => log_at!(Level::INFO),
        Severity::Warning => log_at!(Level::WARN),
        Severity::Critical => log_at!(Level::ERROR),
    }
}

/// As for a notification, but a user's request, an announced shutdown and a recovery are not warnings.
pub(super) fn severity(state: &State, event: &Event) -> Severity {
    let node = event.node.as_ref().and_then(|name| state.node_named(name));
    // These kinds report both a problem and its absence.
    let is_healthy = |node| match event.kind() {
        "watchdog" => matches!(state.watchdogs.get(&node), None | Some(Watchdog::Armed { .. })),
        "interfaces" => !state.interfaces.contains_key(&node),
        _ => false,
    };
    let is_expected = event.is_requested() || event.follows_shutdown(state) || node.is_some_and(is_healthy);
    severity_of(event.kind()).filter(|_| !is_expected).unwrap_or(Severity::Info)
}
