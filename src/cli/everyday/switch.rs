//! `pkgctl move`: a planned switchover.

use clap::Parser;

use crate::api::route::Route;
use crate::api::routes::WithEffects;
use crate::api::types::{MoveRequest, Moving, PackageDetail};
use crate::cli::client::Client;
use crate::cli::effects::{self, Warned};
use crate::cli::exit::Failed;
use crate::cli::forced::ForcedStops;
use crate::cli::print::Out;
use crate::engine::reporting::outcome::switchover;
use crate::engine::reporting::view::PackageView;
use crate::package::kind::ReplicationMode;
use crate::package::{NodeName, PackageName};

/// `pkgctl move`.
#[derive(Clone, Debug, Parser)]
pub struct Move {
    /// The package
    pub package: PackageName,
    /// The target node [default: the first eligible standby in the package's order of preference, avoiding recent failures]
    #[arg(long, value_name = "NODE")]
    pub to: Option<NodeName>,
    /// Same as --to
    #[arg(value_name = "NODE", conflicts_with = "to", hide = true)]
    pub node: Option<NodeName>,
    /// Do not wait for the outcome
    #[arg(long)]
    pub no_wait: bool,
    /// Move even if the package or a dependent package is not expected to run afterwards
    #[arg(long)]
    pub force: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

/// `pkgctl move P [--to N]`.
pub async fn switch(client: &Client, out: &Out, verb: &Move) -> Result<(), Failed> {
    let package = &verb.package;
    let started = request(client, package, verb.to.clone().or_else(|| verb.node.clone()), verb.force).await?;
    note_unverified_position(client, out, &started.answer).await;
    if verb.no_wait {
        for warning in &started.warnings {
            out.warn(warning);
        }
        out.say(&format!("package '{package}' is moving from {} to {}", started.answer.from, started.answer.to));
        out.value(&started);
        return Ok(());
    }
    let mut forced = ForcedStops::default();
    let warnings = &started.warnings;
    let view = complete(client, out, &mut forced, &started).await.map_err(|failed| failed.with_warnings(warnings))?;
    out.value(&Warned { answer: forced.added_to(view), warnings });
    Ok(())
}

/// Says so if the move can lose writes, because a script or OCF agent does not report how far an asynchronous copy has got.
async fn note_unverified_position(client: &Client, out: &Out, moving: &Moving) {
    let Ok(detail) = client.get::<PackageDetail>(Route::Package.of(&moving.package)).await else { return };
    let Some((resource, service)) = detail.definition.replicated() else { return };
    let capabilities = service.capabilities();
    if capabilities.mode == ReplicationMode::Async && !capabilities.promotes_by_position {
        out.progress(&format!(
            "note: pkgctl cannot verify the position of the asynchronous copy of '{}' on {}, so this move can lose the \
             latest writes",
            resource.name, moving.to
        ));
    }
}

/// Moves a package and waits, as a step of another subcommand that prints its own result.
pub async fn moved(
    client: &Client,
    out: &Out,
    package: &PackageName,
    to: Option<NodeName>,
    force: bool,
) -> Result<Moving, Failed> {
    let started = request(client, package, to, force).await?;
    complete(client, out, &mut ForcedStops::default(), &started).await?;
    Ok(started.answer)
}

async fn request(
    client: &Client,
    package: &PackageName,
    to: Option<NodeName>,
    force: bool,
) -> Result<WithEffects<Moving>, Failed> {
    let query = if force { "?force=true" } else { "" };
    client.call(Route::MovePackage.of(package).query(query), &MoveRequest { to }).await
}

/// Waits for the package and its dependents.
async fn complete(
    client: &Client,
    out: &Out,
    forced: &mut ForcedStops,
    started: &WithEffects<Moving>,
) -> Result<PackageView, Failed> {
    let moving = &started.answer;
    let out = &out.brief();
    // The dependents come first: if one fails to start, the package moves back.
    let dependents = effects::wait(client, out, forced, started, moving.index).await;
    let judge = |view: &PackageView| switchover::moved(view, &moving.from, &moving.to, moving.index);
    let moved = forced.follow(client, out, &moving.package, moving.index, judge).await;
    let displaced = effects::wait_for_displaced(client, out, forced, &started.displaced, moving.index).await;
    let dependents = effects::both(dependents, displaced);
    match moved {
        Ok(view) => dependents.map(|()| view),
        Err(failed) => {
            let more = failure(client, moving).await.into_iter().chain(dependents.err().map(|more| more.message));
            Err(more.fold(failed, |failed, more| failed.and(&more)))
        }
    }
}

/// Why the package failed on the target, if it did.
async fn failure(client: &Client, moving: &Moving) -> Option<String> {
    let detail: PackageDetail = client.get(Route::Package.of(&moving.package)).await.ok()?;
    switchover::failure_on(&detail.view, &detail.events, &moving.to, moving.index)
}
