//! `pkgctl history`: lists incidents or users' changes, or shows the timeline of one incident.

use std::time::Duration;

use clap::Parser;
use serde::de::DeserializeOwned;

use super::wrap::{output_width, print_table, wrap};
use crate::api::route::Route;
use crate::api::types::Status;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::{Out, when};
use crate::engine::WallMillis;
use crate::engine::reporting::event::{Event, Gap, Writes};
use crate::engine::reporting::incident::{Incident, IncidentKind, IncidentPhase, PhaseKind};
use crate::engine::reporting::view::PackageView;
use crate::package::{Millis, NodeName, PackageName, Resource};

/// The maximum number of failure causes printed below the bars.
const CAUSES_MAX: usize = 10;
/// The minimum width of the bar area.
const BAR_MIN: usize = 10;

pub const EXAMPLES: &str = "\
Examples:
  pkgctl history                  list the incidents of the last week
  pkgctl history web --since 2d   list only those of package web
  pkgctl history n1               list those that involved node n1
  pkgctl history 4711             show the timeline of incident 4711
  pkgctl history --changes        list the changes that users have made";

/// `pkgctl history`.
#[derive(Clone, Debug, Parser)]
pub struct HistoryArgs {
    /// A package or node whose incidents to list, or the ID of an incident whose phases to show
    #[arg(value_name = "PACKAGE|NODE|ID", value_parser = subject)]
    pub of: Option<HistorySubject>,
    /// How far to look back
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = lookback)]
    pub since: Duration,
    /// List the changes that users have made instead
    #[arg(long)]
    pub changes: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistorySubject {
    /// A package, or a node.
    Name(String),
    Incident(u64),
}

pub(in crate::cli) fn lookback(text: &str) -> Result<Duration, String> {
    crate::package::units::parse_duration(text.trim()).map_err(|_| "expected a duration such as 12h or 30d".to_owned())
}

fn subject(text: &str) -> Result<HistorySubject, String> {
    match text.parse() {
        Ok(id) => Ok(HistorySubject::Incident(id)),
        Err(_) if text.parse::<NodeName>().is_ok() => Ok(HistorySubject::Name(text.to_owned())),
        Err(_) => text
            .parse::<PackageName>()
            .map(|_| HistorySubject::Name(text.to_owned()))
            .map_err(|error| format!("{error}")),
    }
}

/// The results for the package of that name or, if there are none, for the node. Also returns which of the two it is.
async fn of_name<T: DeserializeOwned>(
    client: &Client,
    route: Route,
    last: u64,
    name: &str,
) -> Result<(Vec<T>, &'static str), Failed> {
    let results = async |kind| client.get::<Vec<T>>(route.query(&format!("last_ms={last}&{kind}={name}"))).await;
    let of_package = if name.parse::<PackageName>().is_ok() { results("package").await? } else { Vec::new() };
    if of_package.is_empty() {
        let status: Status = client.get(Route::Status).await?;
        if status.cluster.is_some_and(|cluster| cluster.nodes.iter().any(|node| node.name.as_str() == name)) {
            return Ok((results("node").await?, "node"));
        }
    }
    Ok((of_package, "package"))
}

/// Says when this node may lack events. An agent of 0.7.0 does not know its gaps.
async fn warn_of_gaps(client: &Client, out: &Out, last: u64) -> Result<(), Failed> {
    let gaps: Option<Vec<Gap>> = client.get_if_any(Route::HistoryGaps.query(&format!("last_ms={last}"))).await?;
    for Gap { since, until } in gaps.unwrap_or_default() {
        let period = match since {
            Some(_) => format!("from {} to {}", when(since), when(Some(until))),
            None => format!("before {}", when(Some(until))),
        };
        out.warn(&format!(
            "the history of this node has a gap: events {period} may be missing; ask another node for them"
        ));
    }
    Ok(())
}

/// Prints a table of incidents, or the timeline of one.
pub async fn history(client: &Client, out: &Out, verb: &HistoryArgs) -> Result<(), Failed> {
    let last = u64::try_from(verb.since.as_millis()).unwrap_or(u64::MAX);
    let mut of = String::new();
    let incidents: Vec<Incident> = match &verb.of {
        None => client.get(Route::Incidents.query(&format!("last_ms={last}"))).await?,
        Some(HistorySubject::Name(name)) => {
            let (incidents, kind) = of_name(client, Route::Incidents, last, name).await?;
            of = format!(" for {kind} '{name}'");
            incidents
        }
        Some(HistorySubject::Incident(id)) => client.get(Route::Incidents.query(&format!("id={id}"))).await?,
    };
    if let (Some(HistorySubject::Incident(id)), true) = (&verb.of, incidents.is_empty()) {
        let text =
            format!("this node has no record of incident {id}; list incidents with `pkgctl history --since 90d`");
        return Err(Failed::outcome(text));
    }
    out.value(&incidents);
    match &verb.of {
        Some(HistorySubject::Incident(_)) => {
            let mut each = Vec::new();
            for incident in &incidents {
                each.push(timeline(incident, &resources_of(client, incident).await, output_width()).join("\n"));
            }
            out.say(&each.join("\n\n"));
            return Ok(());
        }
        _ if incidents.is_empty() => {
            let time = humantime::format_duration(Duration::from_secs(verb.since.as_secs()));
            out.say(&format!("this node has recorded no incidents{of} in the last {time}"));
        }
        _ => list(out, &incidents),
    }
    warn_of_gaps(client, out, last).await
}

/// The package's resources, unless its definition has changed since the incident.
async fn resources_of(client: &Client, incident: &Incident) -> Vec<Resource> {
    let view = client.get::<PackageView>(Route::PackageView.of(&incident.package)).await;
    let unchanged = view.into_iter().filter(|view| view.revision < incident.id);
    unchanged.flat_map(|view| view.resources).map(|view| view.resource).collect()
}

/// `pkgctl history --changes`: prints the changes that users have made.
pub(in crate::cli) async fn changes(client: &Client, out: &Out, verb: &HistoryArgs) -> Result<(), Failed> {
    let last = u64::try_from(verb.since.as_millis()).unwrap_or(u64::MAX);
    let events: Vec<Event> = match &verb.of {
        None => client.get(Route::Audit.query(&format!("last_ms={last}"))).await?,
        Some(HistorySubject::Name(name)) => of_name(client, Route::Audit, last, name).await?.0,
        Some(HistorySubject::Incident(number)) => of_name(client, Route::Audit, last, &number.to_string()).await?.0,
    };
    out.value(&events);
    if events.is_empty() {
        let time = humantime::format_duration(Duration::from_secs(verb.since.as_secs()));
        out.say(&format!("this node has recorded no changes in the last {time}"));
        return warn_of_gaps(client, out, last).await;
    }
    let row = |event: &Event| {
        let package = event.package.as_ref().map(ToString::to_string);
        let subject =
            package.or_else(|| event.node.as_ref().map(ToString::to_string)).unwrap_or_else(|| "-".to_owned());
        let details = event.why.to_string().replace('\n', " ");
        vec![event.index.to_string(), when(Some(event.wall)), event.by.clone(), event.what.clone(), subject, details]
    };
    print_table(
        out,
        &["INDEX", "WHEN", "USER", "CHANGE", "SUBJECT", "DETAILS"],
        &events.iter().map(row).collect::<Vec<_>>(),
    );
    warn_of_gaps(client, out, last).await
}

fn list(out: &Out, incidents: &[Incident]) {
    let row = |incident: &Incident| {
        vec![
            incident.id.to_string(),
            when(Some(incident.since)),
            incident.package.to_string(),
            what(incident),
            downtime(incident),
            match incident.writes {
                Some(writes @ (Writes::MayBeLost | Writes::Lost)) => {
                    format!("{}; {}", incident.why, describe_writes(writes))
                }
                Some(Writes::Kept) | None => incident.why.clone(),
            },
        ]
    };
    let rows: Vec<Vec<String>> = incidents.iter().map(row).collect();
    print_table(out, &["ID", "WHEN", "PACKAGE", "EVENT", "DOWNTIME", "REASON"], &rows);
}

fn describe_writes(writes: Writes) -> &'static str {
    match writes {
        Writes::Kept => "no acknowledged write was lost, because the promoted copy was in sync",
        Writes::MayBeLost => "the latest writes may be lost, because replication is asynchronous",
        Writes::Lost => "acknowledged writes were lost, because the promoted copy lacked them",
    }
}

/// `failover n1 → n2`.
fn what(incident: &Incident) -> String {
    let word = incident.label();
    match (&incident.from, &incident.to) {
        (Some(from), Some(to)) if from == to => format!("{word}, back on {to}"),
        (Some(from), Some(to)) => format!("{word} {from} → {to}"),
        (Some(node), None) => format!("{word} on {node}"),
        (None, Some(node)) => format!("{word} on {node}"),
        (None, None) => word.to_owned(),
    }
}

/// The downtime or, for an unfinished incident, its outcome so far.
fn downtime(incident: &Incident) -> String {
    match (incident.away, incident.until) {
        (Some(downtime), _) => format!("{}{}", incident.qualifier(), time(downtime)),
        (None, None) => incident.outcome.word().to_owned(),
        (None, Some(_)) => "-".to_owned(),
    }
}

fn time(time: Millis) -> String {
    match time.0 {
        ms @ 0..10_000 => format!("{ms} ms"),
        ms => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
    }
}

/// A summary of the incident, and a bar for each phase, scaled to `width`.
fn timeline(incident: &Incident, resources: &[Resource], width: usize) -> Vec<String> {
    let total = incident.phases.iter().map(|phase| phase.began.0 + phase.took.0).max().unwrap_or(0).max(1);
    let mut lines = vec![format!("{} of package '{}'", what(incident), incident.package)];
    lines.push(format!("  when     {}", when(Some(incident.since))));
    lines.extend(wrap("  why      ", &incident.why, width));
    lines.push(format!("  by       {}", incident.by));
    let downtime = match (incident.away, incident.kind) {
        (Some(downtime), _) => format!(", down for {}{}", incident.qualifier(), time(downtime)),
        (None, IncidentKind::Start | IncidentKind::Stop) => {
            incident.until.map_or_default(|until| format!(" after {}", since(incident, until)))
        }
        (None, _) => String::new(),
    };
    lines.push(format!("  outcome  {}{downtime}", incident.outcome.word()));
    lines.extend(incident.writes.into_iter().flat_map(|writes| wrap("  data     ", describe_writes(writes), width)));
    if incident.away_is_lower_bound {
        lines.push("  note     the outage may have begun earlier; no surviving node saw its beginning".to_owned());
    }
    // Beside the bars, a long path would leave them no room.
    let services = resources.iter().filter(|resource| resource.subject().is_some());
    lines.extend(services.flat_map(|resource| wrap("  resource ", &resource.label(), width)));
    let texts: Vec<String> = incident.phases.iter().map(phase).collect();
    let longest = texts.iter().map(|text| text.chars().count()).max().unwrap_or(0);
    let room = width.saturating_sub(longest + 4).clamp(BAR_MIN, 60);
    let cells = |ms: u64| usize::try_from(ms * room as u64 / total).unwrap_or(room);
    lines.push(String::new());
    for (phase, text) in incident.phases.iter().zip(texts) {
        let from = cells(phase.began.0).min(room - 1);
        let long = cells(phase.took.0).clamp(1, room - from);
        let bar = format!("{}{}", " ".repeat(from), "█".repeat(long));
        lines.push(format!("  {bar:room$}  {text}"));
    }
    if incident.left_out > 0 {
        lines.push(format!("  ({} similar phases in between were not recorded)", incident.left_out));
    }
    let mut causes: Vec<&String> = incident.phases.iter().filter_map(|phase| phase.why.as_ref()).collect();
    causes.dedup();
    if !causes.is_empty() {
        lines.push(String::new());
        lines.extend(causes.iter().take(CAUSES_MAX).flat_map(|why| wrap("  ", why, width)));
    }
    lines
}

fn since(incident: &Incident, until: WallMillis) -> String {
    time(Millis(until.0.saturating_sub(incident.since.0)))
}

/// `12 ms  app starts on n2`.
fn phase(phase: &IncidentPhase) -> String {
    let node = phase.node.as_ref();
    let text = match (&phase.resource, node) {
        (Some(resource), Some(node)) => format!("{resource} {} on {node}", phase.what.word()),
        (Some(resource), None) => format!("{resource} {}", phase.what.word()),
        (None, Some(node)) => format!("{node}: {}", phase.what.word()),
        (None, None) if phase.what == PhaseKind::Silence && phase.why.is_some() => "no quorum".to_owned(),
        (None, None) => phase.what.word().to_owned(),
    };
    format!("{:>8}  {text}", time(phase.took))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_phases_of_an_incident_are_bars_that_fit_the_terminal() {
        let incident: Incident = serde_json::from_value(serde_json::json!({
            "id": 7, "package": "web", "kind": "failover", "from": "n1", "to": "n2", "since": 0, "until": 1500, "away": 1500,
            "outcome": "running", "why": "n1 is silent", "reason": "silent", "by": "planner@n3",
            "phases": [
                {"what": "silence", "node": "n1", "began": 0, "took": 1000},
                {"what": "agreement", "node": "n1", "began": 1000, "took": 480},
                {"what": "start", "resource": "ip", "node": "n2", "began": 1481, "took": 2},
                {"what": "start", "resource": "app", "node": "n2", "began": 1483, "took": 17},
            ],
        }))
        .unwrap();
        for width in [40, 80, 200] {
            let lines = timeline(&incident, &[], width);
            assert!(lines.iter().skip(6).all(|line| line.chars().count() <= width.max(60)), "{lines:#?}");
            let bar = |line: &String| line.chars().filter(|char| *char == '█').count();
            let bars: Vec<usize> = lines.iter().skip(6).map(bar).collect();
            assert!(bars[0] > bars[1] && bars[1] > bars[2] && bars[2] == 1 && bars[3] == 1, "{lines:#?}");
        }
        assert_eq!(what(&incident), "failover n1 → n2");
        assert_eq!(timeline(&incident, &[], 80)[4], "  outcome  running, down for 1500 ms");
    }
}
