//! `pkgctl drill`: tests a switchover, which briefly interrupts the package, and measures the downtime from the client.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use futures::FutureExt;
use futures::future::select_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::prober::Prober;
use crate::api::route::Route;
use crate::api::types::{Asker, Moving, PackageDetail};
use crate::cli::administration::{replica, standalone};
use crate::cli::client::Client;
use crate::cli::confirm::Typed;
use crate::cli::everyday::switch;
use crate::cli::exit::Failed;
use crate::cli::new_file;
use crate::cli::print::{Out, when};
use crate::engine::replication::{ReplicaView, Role};
use crate::engine::reporting::incident::{Incident, IncidentKind};
use crate::engine::reporting::view::StateWord;
use crate::engine::scheduling::forecast::{Forecast, PackageForecast};
use crate::package::{Millis, NodeName, PackageName};

/// `pkgctl drill`.
#[derive(Clone, Debug, Parser)]
pub struct DrillArgs {
    /// The package to move and move back; each move briefly interrupts its service
    pub package: PackageName,
    /// The target node [default: the standby that `pkgctl move` would choose]
    #[arg(long, value_name = "NODE")]
    pub to: Option<NodeName>,
    /// The maximum acceptable downtime of each move; the drill exits with 1 if it is exceeded
    #[arg(long, value_name = "TIME", default_value = TARGET_DEFAULT)]
    pub target: Millis,
    /// Measure downtime by opening a TCP connection from this machine to this address every 10 ms [default: the first
    /// non-loopback address in the package's health checks; if there is none or it is unreachable, the times that the
    /// cluster recorded are used]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub probe: Option<SocketAddr>,
    /// Also write the report to this file, which must not exist
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Run the drill even if the package or a dependent package is not expected to run after either move
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub typed: Typed,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

const TARGET_DEFAULT: &str = "2s";
/// How long a failed or aborted drill waits for the planner's answer before it reports.
const ADVICE_WITHIN: Duration = Duration::from_secs(2);
/// How far back the history is searched for the drill's incidents.
const LOOK_BACK_MS: u64 = 60 * 60 * 1000;

/// Moves the package to a standby and back, and reports the downtime.
pub async fn drill(client: &Client, out: &Out, verb: &DrillArgs) -> Result<(), Failed> {
    let name = &verb.package;
    let detail: PackageDetail = client.get(Route::Package.of(name)).await?;
    let origin = if detail.view.state == StateWord::Running { detail.view.owner.clone() } else { None };
    let origin = origin.ok_or_else(|| {
        Failed::rejected(format!(
            "cannot run a drill: package '{name}' is {}, and must be running; nothing was changed",
            detail.view.headline()
        ))
    })?;
    let at = verb.to.as_ref().map_or_default(|to| format!("&node={to}"));
    let force = if verb.force { "&force=true" } else { "" };
    let forecast: Forecast = client.get(Route::Plan.query(&format!("move={name}{at}{force}"))).await?;
    if !verb.force {
        check_can_move_back(client, &detail, &origin).await?;
    }
    for one in &forecast.packages {
        out.say(&announcement(name, one));
    }
    out.say(&format!("the drill fails if a move's downtime exceeds {}", described(verb.target)));
    standalone::typed(out, &verb.typed, "package", name.as_str(), "To start the drill")?;
    let Asker { who, now, .. } = client.get(Route::Whoami).await?;
    let prober = match verb.probe.or_else(|| checked_address(&detail)) {
        None => None,
        Some(address) => Prober::begin(address).await.map(|prober| (address, prober)),
    };
    if let (Some(address), None) = (verb.probe, &prober) {
        return Err(Failed::rejected(format!(
            "cannot reach the probe address {address} from this machine; nothing was changed"
        )));
    }
    let mut report = verb.report.as_deref().map(ReportFile::create).transpose()?;
    let title = format!("Switchover drill of package '{name}', run by {who}");
    let there = match there_and_back(client, out, verb, &origin, &forecast).await {
        Ok(there) => there,
        Err(failed) => {
            let text = format!("{title}\n  {}  FAILED: {}", when(Some(now)), failed.message);
            return report.as_mut().map_or(Ok(()), |report| report.write(&text)).and(Err(failed));
        }
    };
    let (probe, seen) = match prober {
        None => (None, None),
        Some((address, prober)) => (Some(address), Some(Millis::from(prober.end().await))),
    };
    let past: Vec<Incident> =
        client.get(Route::Incidents.query(&format!("package={name}&last_ms={LOOK_BACK_MS}"))).await?;
    let moves: Vec<Incident> =
        past.into_iter().filter(|one| one.kind == IncidentKind::Move && one.id >= there.index).collect();
    // These times combine two nodes' clocks, so the probe's measurement takes precedence.
    let own: Option<Vec<Millis>> = moves.iter().map(|one| one.away).collect();
    let own = own.filter(|away| away.len() > 1).and_then(|away| away.into_iter().max());
    let longest = seen.or(own).ok_or_else(|| {
        Failed::outcome(format!(
            "package '{name}' moved and moved back, but its downtime was not measured; specify --probe ADDRESS:PORT, \
             and see `pkgctl history {name}`"
        ))
    })?;
    let good = longest <= verb.target;
    let text = format!("{title}\n{}", text(&moves, probe, longest, verb.target));
    out.say(&text);
    let found = serde_json::json!({
        "package": name, "by": who, "at": now, "home": origin, "moves": moves, "probe": probe, "outage": seen,
        "longest": longest, "target": verb.target, "good": good,
    });
    let written = report.as_mut().map_or(Ok(()), |report| report.write(&text));
    written.map_err(|failed| failed.with_found(&found))?;
    if good {
        out.value(&found);
        Ok(())
    } else {
        let text = format!("the longest outage was {longest}, which exceeds {}", described(verb.target));
        Err(Failed::outcome(text).with_found(&found))
    }
}

/// The planner's prediction for one package. It covers the first move, so only `drilled` is known to return.
fn announcement(drilled: &PackageName, one: &PackageForecast) -> String {
    match (&one.from, &one.to) {
        (Some(from), Some(to)) if one.package == *drilled && from != to => {
            format!("{drilled} will move from {from} to {to} and back; each move briefly interrupts its service")
        }
        _ => format!("when {drilled} moves, {} {}", one.package, one.effect()),
    }
}

/// The target, and where it comes from.
fn described(target: Millis) -> String {
    let is_default = TARGET_DEFAULT.parse::<Millis>().is_ok_and(|default| default == target);
    let source = if is_default { "the default; set another with --target TIME" } else { "set with --target" };
    format!("the target of {target} ({source})")
}

/// Advice after a failed or aborted drill. It suggests moving the package back only if the planner allows that.
async fn move_back_hint(client: &Client, verb: &DrillArgs, origin: &NodeName) -> String {
    let name = &verb.package;
    let (query, flag) = if verb.force { ("&force=true", " --force") } else { ("", "") };
    let client = client.after_change();
    let target = Route::Plan.query(&format!("move={name}&node={origin}{query}"));
    let status = format!("`pkgctl status {name}` shows where the package runs");
    match timeout(ADVICE_WITHIN, client.get::<Forecast>(target)).await {
        Ok(Ok(_)) => format!("{status}, and `pkgctl move {name} --to {origin}{flag}` moves it back"),
        Ok(Err(_)) | Err(_) => format!("{status}; before the drill, it ran on {origin}"),
    }
}

/// Refuses a drill after which the package could not move back to `origin`.
async fn check_can_move_back(client: &Client, detail: &PackageDetail, origin: &NodeName) -> Result<(), Failed> {
    let name = &detail.view.name;
    let excluded = detail.view.nodes.iter().find(|node| node.name == *origin && !node.eligible);
    let unmet = replica::start_blocker(client, name, origin).await?.map(|why| format!("cannot start it: {why}"));
    let Some(why) = excluded.map(|node| node.why.clone()).or(unmet) else { return Ok(()) };
    Err(Failed::rejected(format!(
        "cannot run a drill: package '{name}' could not move back afterwards, because {origin} {why}; use --force to \
         try anyway; nothing was changed"
    )))
}

/// Performs both moves and returns the first. The package is moved back even after a failure or a first signal.
async fn there_and_back(
    client: &Client,
    out: &Out,
    verb: &DrillArgs,
    origin: &NodeName,
    forecast: &Forecast,
) -> Result<Moving, Failed> {
    let name = &verb.package;
    let signal_error =
        |e: std::io::Error| Failed::usage(format!("cannot install signal handlers: {e}; nothing was changed"));
    let mut signals = Vec::new();
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        signals.push(signal(kind).map_err(signal_error)?);
    }
    let round_trip = async {
        let there = switch::moved(client, out, name, verb.to.clone(), verb.force).await;
        // If a copy does not return, the refusal of the move gives the reason.
        let _ = await_copies(&client.after_change(), out, origin, forecast).await;
        let back = switch::moved(client, out, name, Some(origin.clone()), verb.force).await;
        let back = back.map_err(|failed| failed.after("the package moved, but did not move back"));
        match there.and_then(|there| back.map(|_| there)) {
            Ok(there) => Ok(there),
            Err(failed) => Err(failed.and(&move_back_hint(client, verb, origin).await)),
        }
    };
    tokio::pin!(round_trip);
    let mut is_interrupted = false;
    loop {
        let interrupt = select_all(signals.iter_mut().map(|signal| signal.recv().boxed()));
        tokio::select! {
            both = &mut round_trip => return both,
            _ = interrupt => {}
        }
        if is_interrupted {
            return Err(Failed::waiting(format!("drill aborted: {}", move_back_hint(client, verb, origin).await)));
        }
        is_interrupted = true;
        out.progress("(moving the package back first; interrupt again to abort)");
    }
}

/// Waits until the former primaries of the moved packages can take over again.
async fn await_copies(client: &Client, out: &Out, origin: &NodeName, forecast: &Forecast) -> Result<(), Failed> {
    let copies: Vec<ReplicaView> = client.get(Route::Replicas).await?;
    for copy in copies.iter().filter(|copy| copy.node == *origin && copy.role != Role::Primary) {
        if forecast.packages.iter().any(|one| one.package == copy.package && one.from.as_ref() == Some(origin)) {
            replica::until_in_sync(client, out, &copy.package, origin).await?;
        }
    }
    Ok(())
}

/// The report file, which is created before the package is moved.
struct ReportFile<'a> {
    path: &'a Path,
    file: File,
}

impl<'a> ReportFile<'a> {
    fn create(path: &'a Path) -> Result<Self, Failed> {
        let file = new_file::create(path, new_file::PRIVATE).map_err(|e| {
            Failed::usage(format!("cannot write the report to {}: {e}; nothing was changed", path.display()))
        })?;
        Ok(Self { path, file })
    }

    fn write(&mut self, text: &str) -> Result<(), Failed> {
        let written = writeln!(self.file, "{text}").and_then(|()| self.file.sync_all());
        written.map_err(|e| Failed::outcome(format!("cannot write the report to {}: {e}", self.path.display())))
    }
}

fn text(moves: &[Incident], probe: Option<SocketAddr>, longest: Millis, target: Millis) -> String {
    let mut lines = Vec::new();
    for one in moves {
        let from = one.from.as_ref().map_or("-", NodeName::as_str);
        let to = one.to.as_ref().map_or("-", NodeName::as_str);
        lines.push(format!("  {}  {from} to {to}: down for {}", when(Some(one.since)), one.away.unwrap_or_default()));
        for phase in &one.phases {
            let of = phase.resource.as_ref().map_or_default(|resource| format!("{resource} "));
            lines.push(format!("    {of}{}: took {}, began at +{}", phase.what.word(), phase.took, phase.began));
        }
    }
    lines.push(match probe {
        Some(address) => format!(
            "  {address}, probed from this machine every 10 ms, was down for at most {longest}; this value decides \
             the result. The times above run from the first stop to the last health check"
        ),
        None => {
            "  measured by the cluster's own clocks; use --probe ADDRESS:PORT to measure from this machine".to_owned()
        }
    });
    let verdict = if longest <= target { "within" } else { "NOT within" };
    lines.push(format!("  longest outage {longest}: {verdict} the target of {target}"));
    lines.join("\n")
}

/// The first address in the package's health checks. Loopback addresses are skipped, because here they would reach
/// another program.
fn checked_address(detail: &PackageDetail) -> Option<SocketAddr> {
    let mut asked =
        detail.definition.resources.iter().filter_map(|resource| resource.check.as_ref()?.question.address());
    asked.find(|address| !address.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_package_is_announced_as_the_planner_predicts_it() {
        let said = |package: &str, from: Option<&str>, to: Option<&str>| {
            let [from, to] = [from, to].map(|node| node.map(|node| NodeName::new(node).unwrap()));
            let one = PackageForecast { package: package.parse().unwrap(), from, to, why: String::new() };
            announcement(&"db".parse().unwrap(), &one)
        };
        assert!(said("db", Some("n1"), Some("n2")).starts_with("db will move from n1 to n2 and back"));
        assert_eq!(said("app", Some("n3"), Some("n3")), "when db moves, app restarts on n3");
        assert_eq!(said("app", Some("n3"), Some("n2")), "when db moves, app moves from n3 to n2");
        assert_eq!(said("app", None, Some("n2")), "when db moves, app starts on n2");
        assert_eq!(said("app", Some("n1"), None), "when db moves, app stops on n1 and does not start elsewhere");
    }

    #[test]
    fn the_target_is_named_with_its_source() {
        let default = DrillArgs::parse_from(["drill", "db"]).target;
        assert_eq!(described(default), "the target of 2s (the default; set another with --target TIME)");
        assert_eq!(described(Millis(500)), "the target of 500ms (set with --target)");
    }
}
