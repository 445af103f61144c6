//! `pkgctl maintenance`: suspends the management of a package, a node or the cluster.

use std::pin::pin;

use clap::{ArgGroup, Parser, Subcommand};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use super::rollout;
use crate::api::route::{self, Route};
use crate::api::routes::TermRequest;
use crate::api::types::keep_running::KeepRunning;
use crate::api::types::{Changed, Progress, Status, WorkedOn};
use crate::cli::client::Client;
use crate::cli::effects;
use crate::cli::exit::Failed;
use crate::cli::forced::ForcedStops;
use crate::cli::print::{Out, when};
use crate::engine::LogIndex;
use crate::engine::reporting::outcome::node::{maintenance_ended, still_covered};
use crate::engine::scheduling::maintenance::Scope;
use crate::package::{Millis, NodeName, PackageName};

pub const EXAMPLES: &str = "\
Examples:
  pkgctl maintenance                     list what is in maintenance
  pkgctl maintenance on web --for 30m    stop managing web for 30 minutes
  pkgctl maintenance on --node n1        stop managing the packages on n1
  pkgctl maintenance off --node n1
  pkgctl maintenance on --all --keep-running
                                         survive a planned network outage

Without --keep-running, leases and fencing still apply: a node that loses its
lease kills its packages. Exit code 5 from `on --keep-running` means that an
owner has not confirmed yet, so its packages may still be killed if quorum is
lost.";

/// Timeout of one long poll of `/v1/changes`.
const POLL_MS: u64 = 1000;
/// Packages that are queried for a deferred update at the same time.
const CONCURRENT_QUERIES: usize = 8;

/// `pkgctl maintenance`.
#[derive(Clone, Debug, Parser)]
pub struct MaintenanceArgs {
    /// The subcommand [default: list what is in maintenance]
    #[command(subcommand)]
    pub verb: Option<MaintenanceVerb>,
}

/// `pkgctl maintenance …`.
#[derive(Clone, Debug, Subcommand)]
pub enum MaintenanceVerb {
    /// Enter maintenance mode: keep monitoring, but do not start, stop, restart, move or fail over anything
    ///
    /// Without --keep-running, a node that loses its lease still kills its packages and may be fenced. The packages
    /// stay down until maintenance ends.
    On(Begin),
    /// Leave maintenance mode, and wait for the package updates that it deferred
    ///
    /// `off --all` ends only `on --all`. Maintenance of a single package or node must be ended separately.
    Off(End),
}

/// `pkgctl maintenance on`.
#[derive(Clone, Debug, Parser)]
pub struct Begin {
    /// The scope
    #[command(flatten)]
    pub target: Target,
    /// End maintenance mode automatically after this time; repeating the command restarts the timer [default: until
    /// `maintenance off`, or 2h with --keep-running]
    #[arg(long = "for", value_name = "TIME")]
    pub time: Option<Millis>,
    /// With --all: turn failover off, so that packages keep running even if quorum is lost
    #[arg(long, conflicts_with_all = ["package", "node"])]
    keep_running: bool,
    /// How long to wait for every node that runs a package to confirm --keep-running
    #[arg(long, value_name = "TIME", default_value = "30s")]
    timeout: Millis,
}

/// `pkgctl maintenance off`.
#[derive(Clone, Debug, Parser)]
pub struct End {
    #[command(flatten)]
    target: Target,
    /// How long to wait for every node that runs a package to acknowledge the end of --keep-running
    #[arg(long, value_name = "TIME", default_value = "30s")]
    timeout: Millis,
    /// Do not wait for the package updates that maintenance deferred
    #[arg(long)]
    no_wait: bool,
}

/// What is worked on.
#[derive(Clone, Debug, Parser)]
#[command(group(ArgGroup::new("scope").required(true).args(["package", "node", "all"])))]
pub struct Target {
    /// A package
    pub package: Option<PackageName>,
    /// A node, with the packages that it owns when maintenance begins. A node in maintenance receives no new packages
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

fn begin_route(scope: &Scope) -> route::Target {
    match scope {
        Scope::Everything => Route::BeginMaintenance.into(),
        Scope::Node(node) => Route::BeginNodeMaintenance.of(node),
        Scope::Package(package) => Route::BeginPackageMaintenance.of(package),
    }
}

fn end_route(scope: &Scope) -> route::Target {
    match scope {
        Scope::Everything => Route::EndMaintenance.into(),
        Scope::Node(node) => Route::EndNodeMaintenance.of(node),
        Scope::Package(package) => Route::EndPackageMaintenance.of(package),
    }
}

pub async fn maintenance(client: &Client, out: &Out, args: &MaintenanceArgs) -> Result<(), Failed> {
    match &args.verb {
        None => {
            let all: Vec<WorkedOn> = client.get(Route::Maintenance).await?;
            out.value(&all);
            if all.is_empty() {
                out.say("nothing is in maintenance");
                return Ok(());
            }
            let row = |one: &WorkedOn| {
                let since = when(Some(one.word.since));
                let until = when(one.word.until);
                vec![one.scope.to_string(), one.word.by.clone(), since, until]
            };
            out.table(&["WHAT", "BY", "SINCE", "UNTIL"], &all.iter().map(row).collect::<Vec<_>>());
        }
        Some(MaintenanceVerb::On(begin)) => on(client, out, begin).await?,
        Some(MaintenanceVerb::Off(end)) => off(client, out, end).await?,
    }
    Ok(())
}

async fn on(client: &Client, out: &Out, begin: &Begin) -> Result<(), Failed> {
    let scope = begin.target.scope();
    let request = TermRequest { for_ms: begin.time.map(|time| time.0) };
    let target = if begin.keep_running { Route::BeginKeepRunning.into() } else { begin_route(&scope) };
    let changed: Changed = client.call(target, &request).await?;
    if begin.keep_running {
        wait_for_owners(client, out, changed.index, true, begin.timeout).await?;
    }
    // An earlier --keep-running stays in effect.
    let keeps_running =
        begin.keep_running || client.get::<KeepRunning>(Route::KeepRunning).await.is_ok_and(|mode| mode.on);
    let leases = if keeps_running {
        "and failover is off: packages keep running even if quorum is lost"
    } else {
        "but leases still apply: a node that loses quorum kills its packages"
    };
    let period = match begin.time {
        Some(time) => format!("for {}", humantime::format_duration(time.duration())),
        None => {
            let all: Vec<WorkedOn> = client.after_change().get(Route::Maintenance).await?;
            match all.iter().find(|one| one.scope == scope).and_then(|one| one.word.until) {
                Some(until) => format!("until {}", when(Some(until))),
                None => "until you end it".to_owned(),
            }
        }
    };
    out.say(&format!("{scope} is in maintenance {period}: nothing is started, stopped or moved, {leases}"));
    out.value(&changed);
    Ok(())
}

async fn off(client: &Client, out: &Out, end: &End) -> Result<(), Failed> {
    let scope = end.target.scope();
    let deferred = if end.no_wait { Vec::new() } else { deferred_updates(client, &scope).await? };
    let changed: Changed = client.call(end_route(&scope), &serde_json::json!({})).await?;
    if scope == Scope::Everything {
        wait_for_owners(client, out, changed.index, false, end.timeout).await?;
    }
    let is_unchanged = crate::cli::changed::current() == Some(false);
    out.say(&match scope {
        Scope::Everything if is_unchanged => "cluster-wide maintenance was not on".to_owned(),
        Scope::Node(_) | Scope::Package(_) if is_unchanged => format!("maintenance was not on for {scope}"),
        Scope::Everything | Scope::Node(_) | Scope::Package(_) => maintenance_ended(&scope),
    });
    if let Scope::Package(name) = &scope
        && rollout::status(&client.after_change(), name).await.is_ok_and(|status| status.maintenance.is_some())
    {
        out.warn(&still_covered(name));
    }
    let mut forced = ForcedStops::default();
    let mut result = Ok(());
    for (name, began) in &deferred {
        // Maintenance of another scope can still cover the package.
        if rollout::status(&client.after_change(), name).await?.maintenance.is_none() {
            let updated = rollout::wait(client, out, ("update", name, *began), &mut forced).await;
            result = effects::both(result, updated.map(|_| out.say(&format!("package '{name}' is updated"))));
        }
    }
    effects::conclude(out, result, &forced.added_to(changed))
}

/// The updates that maintenance suspends, each with the log entry that requested it.
async fn deferred_updates(client: &Client, scope: &Scope) -> Result<Vec<(PackageName, LogIndex)>, Failed> {
    let names = match scope {
        Scope::Package(name) => vec![name.clone()],
        Scope::Everything | Scope::Node(_) => {
            client.get::<Status>(Route::Status).await?.packages.into_iter().map(|view| view.name).collect()
        }
    };
    let deferred = async |name: PackageName| {
        let status = rollout::status(client, &name).await?;
        Ok::<_, Failed>(status.deferred().map(|began| (name, began)))
    };
    let found: Vec<_> = stream::iter(names).map(deferred).buffered(CONCURRENT_QUERIES).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Waits until every owner has confirmed that `--keep-running` was turned `on` or off by the entry at `index`.
async fn wait_for_owners(client: &Client, out: &Out, index: LogIndex, on: bool, limit: Millis) -> Result<(), Failed> {
    let client = client.after_change();
    let mut deadline = pin!(sleep(limit.duration()));
    let mut is_late = false;
    let mut announced = String::new();
    loop {
        let mode: KeepRunning = client.get(Route::KeepRunning).await?;
        let is_current = mode.applied >= index;
        if is_current && mode.on != on {
            let cause = if on { "has already expired or been ended" } else { "was turned on again" };
            return Err(Failed::outcome(format!("--keep-running {cause}; see `pkgctl maintenance`")));
        }
        if is_current && mode.waiting_for.is_empty() {
            return Ok(());
        }
        if is_late {
            let why = match mode.warning() {
                Some(warning) if is_current => warning,
                _ => "this node has not applied the change yet; check `pkgctl status`".to_owned(),
            };
            return Err(Failed::waiting(why).with_found(&mode));
        }
        if is_current && announced != mode.names() {
            announced = mode.names();
            out.progress(&format!("waiting for confirmation from {announced}"));
        }
        let changes = Route::Changes.query(&format!("after={}&within_ms={POLL_MS}", mode.applied));
        is_late = tokio::select! {
            () = &mut deadline => true,
            progress = client.get::<Progress>(changes) => progress.map(|_| false)?,
        };
    }
}
