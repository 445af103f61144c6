//! Prints the last lines of a service's output after a failed start. They can hold secrets, so they are fetched with the caller's
//! permissions and are no part of the error.

use super::client::Client;
use super::print::Out;
use crate::api::route::Route;
use crate::api::types::PackageDetail;
use crate::engine::reporting::event::{Event, EventKind, StepEnd};
use crate::engine::reporting::output::plain_text;
use crate::engine::reporting::package_log::{format_timestamp, own_timestamp, timestamp};
use crate::engine::{LogIndex, WallMillis};
use crate::package::{NodeName, PackageName};

const LINES_MAX: usize = 15;
const TAIL_BYTES: u64 = 16_384;
/// A service can write its first lines before the node reports the start.
const REPORT_DELAY_MS: u64 = 1000;

/// Prints the output on the node where a resource last failed, if that was after the entry `since` or, without one, if the package has
/// failed on every node. Errors are ignored, because the command has already failed.
pub(super) async fn print(client: &Client, out: &Out, package: &PackageName, since: Option<LogIndex>) {
    if out.is_json() {
        return;
    }
    let Ok(detail) = client.get::<PackageDetail>(Route::Package.of(package)).await else { return };
    let Some(node) = failed_node(&detail, since) else { return };
    let target = Route::PackageLog.of(package).query(&format!("tail={TAIL_BYTES}&journal=true&node={node}"));
    let Ok(answer) = client.get_raw(target).await else { return };
    let log = String::from_utf8_lossy(&answer.body);
    let began = since.and_then(|since| first_report(&detail, node, since)).unwrap_or_default();
    let lines = output_since(&log, &began);
    if !lines.is_empty() {
        out.progress(&format!("last output of '{package}' on {node}:"));
    }
    for line in &lines[lines.len().saturating_sub(LINES_MAX)..] {
        out.progress(&format!("  | {}", plain_text(line)));
    }
}

fn failed_node(detail: &PackageDetail, since: Option<LogIndex>) -> Option<&NodeName> {
    let is_current = |event: &&Event| since.map_or(detail.view.was_failed_by_all(), |since| event.index > since);
    let is_failure = |event: &&Event| {
        matches!(event.kind(), EventKind::Failed | EventKind::RestartFailed | EventKind::UpdateFailed)
            || event.steps.iter().any(|step| step.end == StepEnd::Failed)
    };
    detail.events.iter().rev().filter(is_current).find(is_failure)?.node.as_ref()
}

/// The timestamp at which the node began to act on the command. A report carries the time of the node's own clock, as its log does.
fn first_report(detail: &PackageDetail, node: &NodeName, since: LogIndex) -> Option<String> {
    let is_report = |event: &&Event| event.index > since && event.after.is_some() && event.node.as_ref() == Some(node);
    let millis = detail.events.iter().find(is_report)?.wall.0.saturating_sub(REPORT_DELAY_MS);
    Some(format_timestamp(WallMillis(millis)))
}

/// The service's lines, without those of earlier runs, which would suggest a wrong cause.
fn output_since<'l>(log: &'l str, began: &str) -> Vec<&'l str> {
    let mut lines = Vec::new();
    let mut is_current = true;
    for line in log.lines() {
        if let Some(time) = timestamp(line.as_bytes()) {
            is_current = time >= began.as_bytes();
        }
        if !is_current {
            lines.clear();
        } else if own_timestamp(line.as_bytes()).is_none() {
            lines.push(line);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    #[test]
    fn output_of_earlier_runs_and_the_agents_lines_are_omitted() {
        let log =
            "old\n2027-01-03T05:00:00.000Z pkgctl: starting\nold\n2027-01-03T06:00:01.000Z pkgctl: starting\nnew\n";
        assert_eq!(super::output_since(log, "2027-01-03T06:00:00.000Z"), ["new"]);
    }
}
