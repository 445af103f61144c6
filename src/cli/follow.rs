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
use crate::engine::reporting::event::Event;
use crate::engine::reporting::outcome::{Outcome, UNSERVED_GRACE, progress};
use crate::engine::reporting::view::PackageView;
use crate::package::{Package, PackageName};

/// Added to a package's start and stop timeouts when waiting for a goal.
const SLACK: Duration = Duration::from_secs(30);
/// Timeout of one long poll of `/v1/changes`.
const POLL_MS: u64 = 1000;

/// The error that a command exits with for an outcome. `None` for a success.
pub(super) fn failure(outcome: Outcome) -> Option<Failed> {
    match outcome {
        Outcome::Succeeded(_) | Outcome::NoTakeover(_) => None,
        Outcome::InProgress => Some(Failed::waiting("the operation continues in the background".to_owned())),
        Outcome::Suspended(why) => Some(Failed::waiting(why)),
        Outcome::Unserved(why) | Outcome::RolledBack(why) | Outcome::Failed(why) => Some(Failed::outcome(why)),
        Outcome::Refused(why) => Some(Failed::rejected(why)),
    }
}

/// Prints a success, or returns the failure.
pub(super) fn report(out: &Out, outcome: Outcome) -> Result<(), Failed> {
    if let Outcome::Succeeded(text) | Outcome::NoTakeover(text) = &outcome {
        out.say(text);
    }
    failure(outcome).map_or(Ok(()), Err)
}

/// Waits until `judge` has a verdict. The timeout is derived from the package's start and stop timeouts.
pub async fn follow(
    client: &Client,
    out: &Out,
    package: &PackageName,
    judge: impl Fn(&PackageView) -> Outcome,
) -> Result<PackageView, Failed> {
    follow_events(client, out, package, None, judge, |_| ()).await
}

/// Like [`follow`]; every poll also passes all of the package's events to `on_event`. `since` is the command's log entry.
pub(super) async fn follow_events(
    client: &Client,
    out: &Out,
    package: &PackageName,
    since: Option<LogIndex>,
    judge: impl Fn(&PackageView) -> Outcome,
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
    judge: impl Fn(&PackageView) -> Outcome,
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
            Outcome::InProgress => {}
            Outcome::Unserved(text) => {
                if grace.get_or_insert_with(|| Box::pin(sleep(UNSERVED_GRACE))).now_or_never().is_some() {
                    return Err(Failed::outcome(text));
                }
            }
            ended => return report(out, ended).map(|()| detail.view),
        }
        let next: Progress = client.get(Route::Changes.query(&format!("after={seen}&within_ms={POLL_MS}"))).await?;
        seen = next.applied;
    }
}

fn progress_line(out: &Out, view: &PackageView) -> String {
    let name = if out.names_packages() { format!("{}: ", view.name) } else { String::new() };
    format!("  {name}{}", progress(view))
}

/// Enough time to start and stop every resource twice (on the owner and on a standby), plus `SLACK`.
pub(super) fn wait_limit(package: &Package) -> Duration {
    let each = package.resources.iter().map(|r| r.start_timeout.duration() + r.stop_timeout.duration());
    each.sum::<Duration>() * 2 + SLACK
}
