//! `pkgctl halt --all`: halts every package, and says how to return to the previous state.

use itertools::Itertools;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use super::several;
use super::status::outside;
use super::stop::HaltCommand;
use crate::api::route::Route;
use crate::api::types::PackageDetail;
use crate::api::types::{Asker, Status, WorkedOn};
use crate::cli::changed;
use crate::cli::client::Client;
use crate::cli::confirm::{ask_to_continue, can_ask};
use crate::cli::exit::Failed;
use crate::cli::print::{Out, count};
use crate::engine::access::operator::{Grant, Role};
use crate::engine::model::state::Desired;
use crate::engine::reporting::view::{PackageView, StateWord};
use crate::engine::scheduling::maintenance::Scope;
use crate::package::{NodeName, PackageName};

pub(in crate::cli) async fn halt_all(client: &Client, out: &Out, verb: &HaltCommand) -> Result<(), Failed> {
    changed::note(false);
    let mut views = packages_to_halt(client).await?;
    if !views.is_empty() && !verb.yes && can_ask(out) {
        let names = views.iter().map(|view| &view.name).join(", ");
        out.progress(&format!("this stops {} on all nodes: {names}", count(views.len(), "package", "packages")));
        ask_to_continue()?;
        // The cluster may have changed while the prompt was open.
        views = packages_to_halt(client).await?;
    }
    let undo = Undo::read(client, &views).await?;
    if views.is_empty() {
        out.say("there is no package to halt; nothing was changed");
        out.value(&undo.to_json());
        return Ok(());
    }
    let signal_error = |error| Failed::outcome(format!("cannot install signal handlers: {error}; nothing was changed"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(signal_error)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(signal_error)?;
    // The first halt destroys this information, so it must not depend on how the command ends.
    undo.print(out);
    let packages: Vec<PackageName> = views.into_iter().map(|view| view.name).collect();
    tokio::select! {
        result = several::halt_each(client, out, &packages, verb, undo.to_json()) => return result,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    let text = "interrupted; the halts that were already requested continue in the background, see `pkgctl status`";
    Err(Failed::waiting(text.to_owned()).with_found(&undo.to_json()))
}

/// The packages that have not halted yet. Fails if one of them would be refused, so that the cluster is not left half stopped.
async fn packages_to_halt(client: &Client) -> Result<Vec<PackageView>, Failed> {
    let status: Status = client.get(Route::Status).await?;
    if status.cluster.is_none() {
        return Err(Failed::rejected(outside(&status)));
    }
    if status.stale {
        let text = "cannot halt all packages: no leader is reachable; nothing was changed. See `pkgctl status`";
        return Err(Failed::unreachable(text.to_owned()));
    }
    let views: Vec<PackageView> = status.packages.into_iter().filter(|view| !has_halted(view)).collect();
    let asker: Asker = client.get(Route::Whoami).await?;
    check_role(&asker.grant, &views)?;
    let maintenance: Vec<WorkedOn> = client.get(Route::Maintenance).await?;
    check_maintenance(&maintenance, &views)?;
    Ok(views)
}

fn has_halted(view: &PackageView) -> bool {
    let has_every_node_resources = view.nodes.iter().any(|node| !node.resources.is_empty());
    view.desired == Desired::Halted && view.state == StateWord::Halted && !has_every_node_resources
}

fn check_role(grant: &Grant, views: &[PackageView]) -> Result<(), Failed> {
    let is_covered = |name: &&PackageName| match grant.role {
        Role::Viewer => false,
        Role::Operator => grant.covers(name),
        Role::Admin => true,
    };
    let (covered, others): (Vec<_>, Vec<_>) = views.iter().map(|view| &view.name).partition(is_covered);
    if others.is_empty() {
        return Ok(());
    }
    let remedy = if covered.is_empty() {
        "An admin can grant access with `pkgctl cluster role`".to_owned()
    } else {
        format!("To halt the others, run `pkgctl halt {}`", covered.iter().join(" "))
    };
    let others = others.iter().join(", ");
    let text = format!("cannot halt all packages: your role may not halt {others}; nothing was changed. {remedy}");
    Err(Failed::rejected(text).with_code(Some("not_permitted".to_owned())))
}

fn check_maintenance(maintenance: &[WorkedOn], views: &[PackageView]) -> Result<(), Failed> {
    let scopes = maintenance.iter().map(|one| &one.scope);
    let in_the_way: Vec<&Scope> = scopes.filter(|scope| views.iter().any(|view| covers(scope, view))).collect();
    if in_the_way.is_empty() {
        return Ok(());
    }
    Err(Failed::rejected(format!(
        "cannot halt all packages: maintenance is on for {}; nothing was changed. End it with {}, or name the packages \
         to halt",
        in_the_way.iter().join(", "),
        in_the_way.iter().map(|scope| format!("`pkgctl maintenance off {}`", scope.arguments())).join(" and ")
    )))
}

fn covers(scope: &Scope, view: &PackageView) -> bool {
    match scope {
        Scope::Everything => true,
        Scope::Node(node) => view.owner.as_ref() == Some(node),
        Scope::Package(package) => view.name == *package,
    }
}

/// How to return to the state before the halt.
#[derive(Default)]
struct Undo {
    /// The packages that were set to run.
    wanted: Vec<PackageName>,
    /// The disabled nodes of those packages, which `run` enables.
    disabled: Vec<(PackageName, NodeName)>,
}

impl Undo {
    async fn read(client: &Client, views: &[PackageView]) -> Result<Self, Failed> {
        let mut undo = Self::default();
        for view in views.iter().filter(|view| view.desired == Desired::Running) {
            let PackageDetail { disabled_nodes, .. } = client.get(Route::Package.of(&view.name)).await?;
            // `stop` has disabled every node, so the package was not meant to run.
            if disabled_nodes.len() == view.nodes.len() {
                continue;
            }
            undo.disabled.extend(disabled_nodes.into_iter().map(|node| (view.name.clone(), node)));
            undo.wanted.push(view.name.clone());
        }
        Ok(undo)
    }

    fn run_command(&self) -> Option<String> {
        if self.wanted.is_empty() {
            return None;
        }
        Some(format!("pkgctl run {}", self.wanted.iter().join(" ")))
    }

    fn stop_commands(&self) -> Vec<String> {
        self.disabled.iter().map(|(package, node)| format!("pkgctl stop {package} --node {node}")).collect()
    }

    fn print(&self, out: &Out) {
        let Some(run) = self.run_command() else { return };
        out.say(&format!("to start these packages again, run:\n  {run}"));
        if !self.disabled.is_empty() {
            let stops = self.stop_commands().join("\n  ");
            out.say(&format!(
                "that also re-enables nodes that are disabled now; to disable them again, run:\n  {stops}"
            ));
        }
    }

    fn to_json(&self) -> Value {
        json!({
            "packages": [],
            "run_command": self.run_command(),
            "stop_commands": self.stop_commands(),
            "warnings": [],
        })
    }
}
