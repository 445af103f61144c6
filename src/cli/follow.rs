//! Waits for a package to reach a goal, and prints each state change.

use std::time::Duration;

use futures::FutureExt;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::exit::Failed;
use super::print::Out;
use crate::api::route::Route;
use crate::api::types::{PackageDetail, Progress};
use crate::engine::LogIndex;
use crate::engine::event::Event;
use crate::engine::view::PackageView;
use crate::package::{Package, PackageName};

/// Added to a package's start and stop timeouts when waiting for a goal.
const SLACK: Duration = Duration::from_secs(30);
/// Timeout of one long poll of `/v1/changes`.
const POLL_MS: u64 = 1000;
/// How long a running package may be unavailable to clients, while a service settles or the leader finds a better node.
const UNAVAILABLE_GRACE: Duration = Duration::from_secs(5);

/// Whether a package has reached a command's goal. The strings are the messages to print.
pub enum GoalStatus {
    Wait,
    Reached(String),
    /// The package ended up in another state.
    Missed(String),
    /// The package runs, but serves no clients. This is a failure only if it lasts.
    Unavailable(String),
}

/// Whether the current owner was assigned after the log entry `index`.
pub fn is_owned_since(view: &PackageView, index: LogIndex) -> bool {
    view.token.is_some_and(|token| token.is_issued_after(index))
}

/// The owner's name, or an empty string.
pub fn owner_name(view: &PackageView) -> String {
    view.owner.as_ref().map_or_default(ToString::to_string)
}

/// Waits until `judge` has a verdict. The timeout is derived from the package's start and stop timeouts.
pub async fn follow(
    client: &Client,
    out: &Out,
    package: &PackageName,
    judge: impl Fn(&PackageView) -> GoalStatus,
) -> Result<PackageView, Failed> {
    follow_events(client, out, package, None, judge, |_| ()).await
}

/// Like [`follow`]; every poll also passes all of the package's events to `on_event`. `since` is the command's log entry.
pub(super) async fn follow_events(
    client: &Client,
    out: &Out,
    package: &PackageName,
    since: Option<LogIndex>,
    judge: impl Fn(&PackageView) -> GoalStatus,
    on_event: impl FnMut(&Event),
) -> Result<PackageView, Failed> {
    let client = &client.after_change();
    let first: PackageDetail = client.get(Route::Package.of(package)).await?;
    match timeout(wait_limit(&first.definition), watch(client, out, package, judge, on_event)).await {
        Ok(Err(failed)) if failed.is_outcome() => {
            super::last_output::print(client, out, package, since).await;
            Err(failed)
        }
        Ok(outcome) => outcome,
        Err(_elapsed) => {
            let now: PackageDetail = client.get(Route::Package.of(package)).await?;
            let state = now.view.headline();
            Err(Failed::waiting(format!(
                "package '{package}' is {state}; the operation continues in the background, see `pkgctl status \
                 {package}`"
            )))
        }
    }
}

async fn watch(
    client: &Client,
    out: &Out,
    package: &PackageName,
    judge: impl Fn(&PackageView) -> GoalStatus,
    mut on_event: impl FnMut(&Event),
) -> Result<PackageView, Failed> {
    let mut shown = String::new();
    let mut seen = LogIndex(0);
    let mut grace = None;
    loop {
        let detail: PackageDetail = client.get(Route::Package.of(package)).await?;
        for event in &detail.events {
            on_event(event);
        }
        let line = progress_line(out, &detail.view);
        if line != shown && out.shows_steps() {
            out.progress(&line);
            shown = line;
        }
        match judge(&detail.view) {
            GoalStatus::Wait => {}
            GoalStatus::Reached(text) => {
                out.say(&text);
                return Ok(detail.view);
            }
            GoalStatus::Missed(text) => return Err(Failed::outcome(text)),
            GoalStatus::Unavailable(text) => {
                if grace.get_or_insert_with(|| Box::pin(sleep(UNAVAILABLE_GRACE))).now_or_never().is_some() {
                    return Err(Failed::outcome(text));
                }
            }
        }
        let next: Progress = client.get(Route::Changes.query(&format!("after={seen}&within_ms={POLL_MS}"))).await?;
        seen = next.applied;
    }
}

fn progress_line(out: &Out, view: &PackageView) -> String {
    let name = if out.names_packages() { format!("{}: ", view.name) } else { String::new() };
    let owner = view.owner.as_ref().map_or_default(|o| format!(" on {o}"));
    format!("  {name}{}{owner}{}", view.state.word(), reason(view))
}

fn reason(view: &PackageView) -> String {
    if view.reason.is_empty() { String::new() } else { format!(" ({})", view.reason) }
}

/// Enough time to start and stop every resource twice (on the owner and on a standby), plus `SLACK`.
pub(super) fn wait_limit(package: &Package) -> Duration {
    let each = package.resources.iter().map(|r| r.start_timeout.duration() + r.stop_timeout.duration());
    each.sum::<Duration>() * 2 + SLACK
}
