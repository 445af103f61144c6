//! `pkgctl restart`, and the wait for a restart or an update.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Parser;
use serde_json::json;
use tokio::time::timeout;

use crate::api::route::Route;
use crate::api::routes::WithEffects;
use crate::api::types::operations::RestartRequest;
use crate::api::types::{Changed, PackageDetail, Progress};
use crate::cli::client::Client;
use crate::cli::effects::Warned;
use crate::cli::exit::Failed;
use crate::cli::follow::{failure, follow, wait_limit};
use crate::cli::forced::ForcedStops;
use crate::cli::print::Out;
use crate::engine::LogIndex;
use crate::engine::reporting::outcome::rollout::RolloutStatus;
use crate::engine::reporting::outcome::start::running;
use crate::engine::reporting::view::PackageView;
use crate::package::{Check, Package, PackageName, Resource};

/// `pkgctl restart`.
#[derive(Clone, Debug, Parser)]
pub struct Restart {
    /// The package
    pub package: PackageName,
    /// Restart even if the package or a dependent package is not expected to start again
    #[arg(long)]
    pub force: bool,
    /// Do not wait for the restart to finish
    #[arg(long)]
    pub no_wait: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

/// `pkgctl restart P`.
pub async fn restart(client: &Client, out: &Out, verb: &Restart) -> Result<(), Failed> {
    let name = &verb.package;
    let request = RestartRequest { force: verb.force };
    let started: WithEffects<Changed> = client.call(Route::RestartPackage.of(name), &request).await?;
    let Changed { index, reply } = started.answer;
    let warnings = &started.warnings;
    for warning in warnings {
        out.warn(warning);
    }
    if verb.no_wait {
        out.say(&format!("restart of package '{name}' was requested; `pkgctl status {name}` shows the progress"));
        out.value(&Warned { answer: json!({"changed": true, "index": index, "reply": reply}), warnings });
        return Ok(());
    }
    let mut forced = ForcedStops::default();
    let ended = wait(client, &out.brief(), ("restart", name, index), &mut forced).await;
    let view = ended.map_err(|failed| failed.with_warnings(warnings))?;
    let mut value = json!(Warned { answer: forced.added_to(view), warnings });
    value["changed"] = true.into();
    out.value(&value);
    Ok(())
}

/// A package's rollout; the default if there is no such package.
pub(in crate::cli) async fn status(client: &Client, name: &PackageName) -> Result<RolloutStatus, Failed> {
    Ok(client.get_if_any(Route::PackageRollout.of(name)).await?.unwrap_or_default())
}

/// Waits until the rollout that began with `index` has ended, and the package and its dependents run again.
pub(in crate::cli) async fn wait(
    client: &Client,
    out: &Out,
    (action, name, index): (&str, &PackageName, LogIndex),
    forced: &mut ForcedStops,
) -> Result<PackageView, Failed> {
    let Ended { dependents, rolled_back } = wait_for_steps(client, out, (action, name, index)).await?;
    let recovery = async {
        let view = forced.follow(client, out, name, index, running).await?;
        for dependent in &dependents {
            follow(client, out, dependent, running).await?;
        }
        Ok::<_, Failed>(view)
    };
    match (rolled_back, recovery.await) {
        (None, recovered) => recovered,
        (Some(failed), Ok(_)) => Err(failed),
        (Some(failed), Err(further)) => Err(failed.and(&further.message)),
    }
}

/// A rollout that has succeeded or was rolled back.
struct Ended {
    dependents: BTreeSet<PackageName>,
    /// The failure that caused the rollback.
    rolled_back: Option<Failed>,
}

/// Waits until the rollout that began with `index` has ended.
async fn wait_for_steps(
    client: &Client,
    out: &Out,
    (action, name, index): (&str, &PackageName, LogIndex),
) -> Result<Ended, Failed> {
    let status = follow_steps(&client.after_change(), out, action, name).await?;
    let Some(failed) = failure(status.outcome(action, name, index)) else {
        return Ok(Ended { dependents: status.dependents, rolled_back: None });
    };
    // The rollout is suspended or superseded, so the rest of its status says nothing about this request.
    if status.step.is_some() || status.began != Some(index) {
        return Err(failed);
    }
    crate::cli::last_output::print(client, out, name, Some(index)).await;
    let failed = failed.with_found(&json!({"restored": status.restored}));
    if !status.restored {
        return Err(failed);
    }
    Ok(Ended { dependents: status.dependents, rolled_back: Some(failed) })
}

/// Waits for the update that has stored `revision`. A package that was down `before` need not run afterwards.
pub(in crate::cli) async fn wait_for_update(
    client: &Client,
    out: &Out,
    before: &PackageView,
    revision: LogIndex,
    forced: &mut ForcedStops,
) -> Result<(), Failed> {
    let update = ("update", &before.name, revision);
    if before.owner.is_some() {
        wait(client, out, update, forced).await?;
        return Ok(());
    }
    wait_for_steps(client, out, update).await?.rolled_back.map_or(Ok(()), Err)
}

/// Waits for the update that has stored the package's definition, if it has not ended. Until then, it can still be rolled back.
pub(in crate::cli) async fn wait_if_pending(
    client: &Client,
    out: &Out,
    stored: &PackageView,
    forced: &mut ForcedStops,
) -> Result<(), Failed> {
    let PackageView { name, revision, .. } = stored;
    let current = status(client, name).await?;
    // A rollback may have replaced the revision since the caller read it.
    let is_open = current.restored || (current.step.is_some() && current.maintenance.is_none());
    if current.began == Some(*revision) && is_open {
        out.progress(&format!("package '{name}' is still being updated to this definition"));
        wait_for_update(client, out, stored, *revision, forced).await?;
    }
    Ok(())
}

/// Shows each step until there is none left, or maintenance suspends them.
async fn follow_steps(client: &Client, out: &Out, action: &str, name: &PackageName) -> Result<RolloutStatus, Failed> {
    let detail: PackageDetail = client.get(Route::Package.of(name)).await?;
    let mut current = status(client, name).await?;
    while let Some(step) = current.step.clone() {
        if current.maintenance.is_some() {
            break;
        }
        let next = async {
            let mut seen = LogIndex(0);
            let mut is_shown = false;
            loop {
                if !is_shown && out.shows_steps() {
                    out.progress(&format!("  {step}"));
                    is_shown = true;
                }
                seen = client
                    .get::<Progress>(Route::Changes.query(&format!("after={seen}&within_ms=1000")))
                    .await?
                    .applied;
                let now = status(client, name).await?;
                if now.step.as_ref() != Some(&step) || now.maintenance.is_some() {
                    return Ok::<_, Failed>(now);
                }
            }
        };
        current = timeout(step_limit(&detail.definition), next).await.map_err(|_elapsed| {
            Failed::waiting(format!(
                "still {step}; the {action} continues in the background, see `pkgctl status {name}`"
            ))
        })??;
    }
    Ok(current)
}

/// A step stops and starts resources, and waits for the verdict of changed checks.
fn step_limit(package: &Package) -> Duration {
    let verdict = |check: &Check| (check.every.duration() + check.timeout.duration()) * check.failures;
    let watch = package.resources.iter().map(Resource::update_watch).max().unwrap_or_default();
    watch
        + wait_limit(package)
        + package.resources.iter().filter_map(|one| one.check.as_ref()).map(verdict).sum::<Duration>()
}
