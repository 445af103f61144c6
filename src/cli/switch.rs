//! `pkgctl move`: a planned switchover, one act.

use clap::Parser;

use super::client::Client;
use super::exit::Failed;
use super::follow::{GoalStatus, is_owned_since, owner_name};
use super::forced::ForcedStops;
use super::print::Out;
use crate::api::types::{MoveRequest, Moving};
use crate::engine::view::{PackageView, StateWord};
use crate::package::{NodeName, PackageName};

/// `pkgctl move`.
#[derive(Debug, Parser)]
pub struct Move {
    /// The package
    pub package: PackageName,
    /// The target node [default: the next eligible node in the package's list]
    #[arg(long, value_name = "NODE")]
    pub to: Option<NodeName>,
    /// Same as --to
    #[arg(value_name = "NODE", conflicts_with = "to", hide = true)]
    pub node: Option<NodeName>,
    /// Do not wait for the outcome
    #[arg(long)]
    pub no_wait: bool,
}

/// `pkgctl move P [--to N]`.
pub async fn switch(client: &Client, out: &Out, verb: &Move) -> Result<(), Failed> {
    let package = &verb.package;
    let request = MoveRequest { to: verb.to.clone().or_else(|| verb.node.clone()) };
    let moving: Moving = client.call("POST", &format!("/v1/packages/{package}/move"), &request).await?;
    if verb.no_wait {
        out.say(&format!("package '{package}' is moving from {} to {}", moving.from, moving.to));
        out.value(&moving);
        return Ok(());
    }
    let mut forced = ForcedStops::default();
    let view = forced.follow(client, out, package, moving.index, |view| goal_status(view, &moving)).await?;
    out.value(&forced.added_to(view));
    Ok(())
}

/// The same for another verb, which prints the outcome itself.
pub async fn moved(client: &Client, out: &Out, package: &PackageName, to: Option<NodeName>) -> Result<Moving, Failed> {
    let moving: Moving = client.call("POST", &format!("/v1/packages/{package}/move"), &MoveRequest { to }).await?;
    ForcedStops::default().follow(client, out, package, moving.index, |view| goal_status(view, &moving)).await?;
    Ok(moving)
}

fn goal_status(view: &PackageView, moving: &Moving) -> GoalStatus {
    let name = &view.name;
    let reason = &view.reason;
    match view.state {
        StateWord::Running if !is_owned_since(view, moving.index) => GoalStatus::Missed(format!(
            "package '{name}' stays on {}: the move was cancelled by a later change",
            moving.from
        )),
        StateWord::Running if view.owner.as_ref() == Some(&moving.to) => {
            GoalStatus::Reached(format!("package '{name}' moved from {} to {}", moving.from, moving.to))
        }
        StateWord::Running => {
            let (to, owner) = (&moving.to, owner_name(view));
            GoalStatus::Missed(format!(
                "package '{name}' did not start on {to} or has since left it; it runs on {owner} ({reason})"
            ))
        }
        StateWord::Halted | StateWord::Held | StateWord::Awaiting => {
            GoalStatus::Missed(format!("package '{name}' is {}", view.headline()))
        }
        StateWord::FailingOver if view.failed_everywhere() => {
            GoalStatus::Missed(format!("package '{name}' is {}", view.headline()))
        }
        StateWord::Starting | StateWord::Stopping | StateWord::Moving | StateWord::FailingOver => GoalStatus::Wait,
    }
}
