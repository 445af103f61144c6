//! Waits for the packages that a move, drain or leave restarts, and verifies the result.

use serde::Serialize;

use super::client::Client;
use super::exit::Failed;
use super::forced::ForcedStops;
use super::print::Out;
use crate::api::route::Route;
use crate::api::routes::WithEffects;
use crate::api::types::{PackageDetail, Status};
use crate::engine::LogIndex;
use crate::engine::reporting::outcome::node::{not_empty, why_left};
use crate::engine::reporting::outcome::switchover::{self, restarted, stopped};
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::forecast::Forecast;
use crate::package::{NodeName, PackageName};

/// Follows every affected package, even after one has missed its goal. `since` precedes all of the restarts.
pub(super) async fn wait<T>(
    client: &Client,
    out: &Out,
    forced: &mut ForcedStops,
    effects: &WithEffects<T>,
    since: LogIndex,
) -> Result<(), Failed> {
    for warning in &effects.warnings {
        out.warn(warning);
    }
    let mut result = Ok(());
    for package in &effects.restarting {
        let followed = forced.follow(client, out, package, since, |view| restarted(view, since)).await;
        result = both(result, followed.map(drop));
    }
    for package in &effects.stopping {
        let followed = forced.follow(client, out, package, since, |view| stopped(view, since)).await;
        result = both(result, followed.map(drop));
    }
    result
}

/// Follows the packages that a finished move has displaced. A fault or maintenance during the move may have left them no node.
pub(super) async fn wait_for_displaced(
    client: &Client,
    out: &Out,
    forced: &mut ForcedStops,
    displaced: &[PackageName],
    since: LogIndex,
) -> Result<(), Failed> {
    let mut result = Ok(());
    for package in displaced {
        let forecast: Forecast = client.after_change().get(Route::Plan.query("pending=true")).await?;
        let has_target = forecast.packages.iter().any(|one| one.package == *package && one.to.is_some());
        let goal = |view: &PackageView| switchover::displaced(view, since, has_target);
        result = both(result, forced.follow(client, out, package, since, goal).await.map(drop));
    }
    result
}

/// Combines two results, keeping the first exit code and both messages.
pub(super) fn both(first: Result<(), Failed>, second: Result<(), Failed>) -> Result<(), Failed> {
    match (first, second) {
        (Err(first), Err(second)) => Err(first.and(&second.message)),
        (first, second) => first.and(second),
    }
}

/// Fails if a package other than those in `leaving` is still on the node, with the reason for each.
pub(super) async fn verify_empty(
    client: &Client,
    node: &NodeName,
    leaving: &[&PackageName],
    since: LogIndex,
) -> Result<(), Failed> {
    let status: Status = client.after_change().get(Route::Status).await?;
    let is_left = |view: &&PackageView| view.owner.as_ref() == Some(node) && !leaving.contains(&&view.name);
    let mut left = Vec::new();
    for view in status.packages.iter().filter(is_left) {
        let name = &view.name;
        let refusal = client.get::<Forecast>(Route::Plan.query(&format!("move={name}"))).await.err();
        // The events only add a detail to the reason.
        let events = client.get::<PackageDetail>(Route::Package.of(name)).await.map_or_default(|detail| detail.events);
        left.push((name.clone(), why_left(view, &events, since, refusal.map(|refusal| refusal.message))));
    }
    if left.is_empty() { Ok(()) } else { Err(Failed::outcome(not_empty(node, &left))) }
}

/// A JSON answer, with the key `warnings` if there are any.
#[derive(Serialize)]
pub(super) struct Warned<'w, T> {
    #[serde(flatten)]
    pub answer: T,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    pub warnings: &'w [String],
}

/// Prints the answer for `--json`, or adds it to the failure.
pub(super) fn conclude(out: &Out, result: Result<(), Failed>, answer: &impl Serialize) -> Result<(), Failed> {
    result.map_err(|failed| failed.with_found(answer))?;
    out.value(answer);
    Ok(())
}
