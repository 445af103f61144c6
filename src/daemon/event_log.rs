//! Writes the cluster's events to the agent's log, so that the journal of any surviving node shows them.

use std::time::Duration;

use tracing::Level;

use crate::engine::reporting::event::Event;
use crate::engine::reporting::notice::Severity;
use crate::engine::reporting::output::plain_text;
use crate::package::{NodeName, PackageName};

/// A failover of many packages is logged in bursts of this size, which fit in the log's queue.
const BURST_MAX: usize = 200;
const BURST_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn log(events: &[&Event]) {
    for (number, burst) in events.chunks(BURST_MAX).enumerate() {
        if number > 0 {
            tokio::time::sleep(BURST_PAUSE).await;
        }
        for event in burst {
            log_one(event);
        }
    }
}

fn log_one(event: &Event) {
    let kind = event.word();
    let package = event.package.as_ref().map(PackageName::as_str);
    let node = event.node.as_ref().map(NodeName::as_str);
    let subject = package.or(node).map_or_default(|subject| format!("{subject}: "));
    let why = plain_text(&event.why.to_string()).replace('\n', " ");
    let by = event.by.as_str();
    let index = event.index.0;
    // A level must be a constant.
    macro_rules! log_at {
        ($level:expr) => {
            tracing::event!($level, event = kind, package, node, by, index, "{subject}{why}")
        };
    }
    match event.severity() {
        Severity::Info => log_at!(Level::INFO),
        Severity::Warning => log_at!(Level::WARN),
        Severity::Critical => log_at!(Level::ERROR),
    }
}
