//! `pkgctl maintenance`: keeps pkgctl's hands off what somebody works on.

use clap::{ArgGroup, Parser, Subcommand};

use super::client::Client;
use super::exit::Failed;
use super::print::{Out, when};
use crate::api::routes::TermRequest;
use crate::api::types::{Changed, WorkedOn};
use crate::engine::maintenance::Scope;
use crate::package::{Millis, NodeName, PackageName};

/// In its help.
pub const EXAMPLES: &str = "\
Examples:
  pkgctl maintenance                     list what is in maintenance
  pkgctl maintenance on web --for 30m    stop managing web for 30 minutes
  pkgctl maintenance on --node n1        stop managing the packages on n1
  pkgctl maintenance off --node n1

Leases still apply: a node that loses its lease kills its packages.";

/// `pkgctl maintenance`.
#[derive(Debug, Parser)]
pub struct MaintenanceArgs {
    /// The subcommand [default: list what is in maintenance]
    #[command(subcommand)]
    pub verb: Option<MaintenanceVerb>,
}

/// `pkgctl maintenance …`.
#[derive(Debug, Subcommand)]
pub enum MaintenanceVerb {
    /// Enter maintenance mode: keep monitoring, but do not start, stop, restart or move anything
    On(Begin),
    /// Leave maintenance mode
    Off(Target),
}

/// `pkgctl maintenance on`.
#[derive(Debug, Parser)]
pub struct Begin {
    /// The scope
    #[command(flatten)]
    pub target: Target,
    /// End maintenance mode automatically after this time; repeating the command restarts the timer
    #[arg(long = "for", value_name = "TIME", default_value = "2h")]
    pub time: Millis,
}

/// What is worked on.
#[derive(Debug, Parser)]
#[command(group(ArgGroup::new("scope").required(true).args(["package", "node", "all"])))]
pub struct Target {
    /// A package
    pub package: Option<PackageName>,
    /// All packages on this node; the node also receives no new packages
    #[arg(long)]
    pub node: Option<NodeName>,
    /// Every package
    #[arg(long)]
    pub all: bool,
}

impl Target {
    fn scope(&self) -> Scope {
        match (&self.package, &self.node) {
            (Some(package), _) => Scope::Package(package.clone()),
            (None, Some(node)) => Scope::Node(node.clone()),
            (None, None) => Scope::Everything,
        }
    }
}

fn path(scope: &Scope) -> String {
    match scope {
        Scope::Everything => "/v1/maintenance".to_owned(),
        Scope::Node(node) => format!("/v1/nodes/{node}/maintenance"),
        Scope::Package(package) => format!("/v1/packages/{package}/maintenance"),
    }
}

/// Asks and prints.
pub async fn maintenance(client: &Client, out: &Out, verb: &MaintenanceArgs) -> Result<(), Failed> {
    match &verb.verb {
        None => {
            let all: Vec<WorkedOn> = client.get("/v1/maintenance").await?;
            out.value(&all);
            if all.is_empty() {
                out.say("nothing is in maintenance");
                return Ok(());
            }
            let row = |one: &WorkedOn| {
                let (since, until) = (when(Some(one.word.since)), when(one.word.until));
                vec![one.scope.to_string(), one.word.by.clone(), since, until]
            };
            out.table(&["WHAT", "BY", "SINCE", "UNTIL"], &all.iter().map(row).collect::<Vec<_>>());
        }
        Some(MaintenanceVerb::On(begin)) => {
            let scope = begin.target.scope();
            let request = TermRequest { for_ms: Some(begin.time.0) };
            let changed: Changed = client.call("POST", &path(&scope), &request).await?;
            let time = humantime::format_duration(begin.time.duration());
            out.say(&format!(
                "{scope} is in maintenance for {time}: nothing is started, stopped or moved, but leases still apply"
            ));
            out.value(&changed);
        }
        Some(MaintenanceVerb::Off(target)) => {
            let scope = target.scope();
            let changed: Changed = client.call("DELETE", &path(&scope), &serde_json::json!({})).await?;
            out.say(&format!("maintenance has ended for {scope}"));
            out.value(&changed);
        }
    }
    Ok(())
}
