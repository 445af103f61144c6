//! `pkgctl logs P`: prints a package's program output, its units' journal and pkgctl's messages, from one node or from all.

mod printer;
mod select;
mod since;
mod source;

use clap::Parser;
use futures::future::join_all;
use serde_json::json;

use self::printer::{Format, Printer, READER_GONE};
use self::select::{Line, Selection, keep_last, merge_by_time};
use self::since::Since;
use self::source::{Excerpt, Position, Source};
use crate::api::route::Route;
use crate::api::types::Status;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::reporting::package_log::format_timestamp;
use crate::package::{NodeName, PackageName};

/// The lines of each node that `--all-nodes` prints by default. A limit on the total would let a busy node hide the others.
const LINES_PER_NODE: usize = 100;
/// A smaller `--tail` was probably meant as a number of lines.
const PLAUSIBLE_TAIL_BYTES: u64 = 1024;

/// `pkgctl logs`.
#[derive(Clone, Debug, Parser)]
pub struct Logs {
    /// The package
    pub package: PackageName,
    /// Read the log on this node [default: the node that pkgctl connects to or, if it has no log, the owner]
    #[arg(long, value_name = "NODE")]
    pub node: Option<NodeName>,
    /// Keep printing new output
    #[arg(short, long)]
    pub follow: bool,
    /// Start about this many bytes before the end of the log
    #[arg(long, default_value_t = 16_384, value_name = "BYTES")]
    pub tail: u64,
    /// Print the last LINES lines
    #[arg(short = 'n', long, value_name = "LINES", conflicts_with = "tail")]
    lines: Option<usize>,
    /// Print the lines since a time, such as 10m, today, 14:30 or "2027-01-04 14:30:00". Times are in UTC, like the
    /// log, unless they end with an offset such as +02:00
    #[arg(long, value_name = "TIME", value_parser = since::from_argument, allow_hyphen_values = true, conflicts_with = "tail")]
    since: Option<Since>,
    /// Merge the logs of all nodes by time [default: the last 100 lines of each]
    #[arg(long, conflicts_with_all = ["node", "follow", "tail"])]
    all_nodes: bool,
    /// Print before each line when it was captured, in UTC
    #[arg(short, long)]
    timestamps: bool,
}

impl Logs {
    fn selection(&self) -> Selection {
        let needs_times = self.all_nodes || self.timestamps;
        Selection { lines: self.lines, since: self.since.map(|since| since.time), needs_times }
    }
}

/// Prints the selected part of the log and, with `-f`, follows it.
pub(in crate::cli) async fn logs(client: &Client, out: &Out, verb: &Logs) -> Result<(), Failed> {
    match print_log(client, out, verb).await {
        Err(failed) if failed.is_any_of(&[READER_GONE]) => Ok(()),
        result => result,
    }
}

async fn print_log(client: &Client, out: &Out, verb: &Logs) -> Result<(), Failed> {
    if let Some(Since { time, assumes_utc: true }) = verb.since {
        note(&format!("showing the lines since {} (UTC)", format_timestamp(time)));
    }
    let mut printer = Printer::new(Format { json: out.is_json(), timestamps: verb.timestamps });
    if verb.all_nodes {
        return print_all_nodes(client, &mut printer, &verb.package, verb.selection()).await;
    }
    let node = choose_node(client, verb).await?;
    // Offsets are valid only on one node, but any member can read the log of a node that is named.
    let client = if node.is_some() { client.clone() } else { client.settled() };
    let source = Source { client: &client, package: &verb.package, node: node.as_ref() };
    let (position, gaps) = if verb.lines.is_some() || verb.since.is_some() {
        print_selection(&source, &mut printer, verb.selection(), verb.follow).await?
    } else {
        (print_tail(&source, &mut printer, verb).await?, Vec::new())
    };
    if (1..PLAUSIBLE_TAIL_BYTES).contains(&verb.tail) {
        note(&format!("--tail counts bytes; for the last {0} lines, use `-n {0}`", verb.tail));
    }
    let mut owner_note = OwnerNote { is_wanted: verb.node.is_none(), named: None };
    owner_note.update(&source).await;
    warn(&gaps);
    if verb.follow {
        return follow(&source, &mut printer, position, owner_note).await;
    }
    require_complete(&gaps)
}

/// The node whose log to print; `None` for the node that pkgctl connects to. Each node has only the output written on it.
async fn choose_node(client: &Client, verb: &Logs) -> Result<Option<NodeName>, Failed> {
    if verb.node.is_some() {
        return Ok(verb.node.clone());
    }
    let package = &verb.package;
    let local = Source { client, package, node: None };
    if !local.is_empty().await? {
        return Ok(None);
    }
    let owner = owner_elsewhere(&local).await;
    match &owner {
        Some(owner) => {
            note(&format!("package '{package}' has no log on this node; showing that of its owner, {owner}"))
        }
        None => {
            note(&format!("package '{package}' has not run on this node, or has written nothing here; try --all-nodes"))
        }
    }
    Ok(owner)
}

/// The package's owner, if it is known and is not the source's node.
async fn owner_elsewhere(source: &Source<'_>) -> Option<NodeName> {
    let status: Status = source.client.get(Route::Status).await.ok()?;
    let owner = status.packages.into_iter().find(|view| view.name == *source.package)?.owner?;
    (owner != *source.node.unwrap_or(&status.node)).then_some(owner)
}

/// Says where the package runs, once for each owner other than the node whose log is shown.
struct OwnerNote {
    /// False if the user chose the node.
    is_wanted: bool,
    named: Option<NodeName>,
}

impl OwnerNote {
    async fn update(&mut self, source: &Source<'_>) {
        if !self.is_wanted {
            return;
        }
        let owner = owner_elsewhere(source).await;
        if owner != self.named
            && let Some(owner) = &owner
        {
            let package = source.package;
            note(&format!("package '{package}' is now on {owner}; see `pkgctl logs {package} --node {owner}`"));
        }
        self.named = owner;
    }
}

/// Prints the last `--tail` bytes.
async fn print_tail(source: &Source<'_>, printer: &mut Printer, verb: &Logs) -> Result<Position, Failed> {
    let mut part = source.tail(verb.tail).await?;
    printer.chunk(&part.bytes, &part.times)?;
    if verb.follow {
        return Ok(part.next);
    }
    // A long tail spans several responses.
    let mut printed = 0;
    while !part.bytes.is_empty() && printed < verb.tail {
        part = source.file_from(part.next.offset).await?;
        printer.chunk(&part.bytes, &part.times)?;
        printed += part.bytes.len() as u64;
    }
    printer.end()?;
    Ok(part.next)
}

/// Prints what `-n` and `--since` select. Returns where the log continues, and what is missing.
async fn print_selection(
    source: &Source<'_>,
    printer: &mut Printer,
    selection: Selection,
    will_follow: bool,
) -> Result<(Position, Vec<String>), Failed> {
    let mut excerpt = source.excerpt(selection).await?;
    let open_line = if will_follow { excerpt.take_open_line() } else { None };
    for line in &excerpt.lines {
        printer.line(line, b"\n")?;
    }
    if let Some(line) = open_line {
        printer.line(&line, b"")?;
    }
    if excerpt.omits_latest_output {
        note_untimed_output("");
    }
    Ok((excerpt.end, excerpt.gaps))
}

async fn follow(
    source: &Source<'_>,
    printer: &mut Printer,
    mut position: Position,
    mut owner_note: OwnerNote,
) -> Result<(), Failed> {
    loop {
        let part = source.wait_for_more(&position).await?;
        printer.chunk(&part.bytes, &part.times)?;
        // The log falls silent once the package has left.
        if part.bytes.is_empty() {
            owner_note.update(source).await;
        }
        position = Position { offset: part.next.offset, cursor: part.next.cursor.or(position.cursor) };
    }
}

async fn print_all_nodes(
    client: &Client,
    printer: &mut Printer,
    package: &PackageName,
    selection: Selection,
) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    let nodes: Vec<&NodeName> = match &status.cluster {
        Some(cluster) => cluster.nodes.iter().filter(|node| !node.witness).map(|node| &node.name).collect(),
        None => vec![&status.node],
    };
    let mut per_node = selection;
    if selection.lines.is_none() && selection.since.is_none() {
        per_node.lines = Some(LINES_PER_NODE);
    }
    let sources: Vec<Source<'_>> = nodes.iter().map(|node| Source { client, package, node: Some(*node) }).collect();
    let excerpts = join_all(sources.iter().map(|source| source.excerpt(per_node))).await;

    let mut merged: Vec<(&NodeName, Line)> = Vec::new();
    let mut all_gaps = Vec::new();
    for (node, excerpt) in nodes.iter().copied().zip(excerpts) {
        match excerpt {
            Ok(Excerpt { lines, gaps, omits_latest_output, .. }) => {
                let lines = lines.into_iter().map(|line| (node, line)).collect();
                merged = merge_by_time(merged, lines, |(_, line)| line.time);
                all_gaps.extend(gaps.iter().map(|gap| format!("{node}: {gap}")));
                if omits_latest_output {
                    note_untimed_output(&format!(" on {node}"));
                }
            }
            // An unknown package or a denied request is no fault of one node.
            Err(failed) if failed.is_refusal() => return Err(failed),
            Err(failed) => all_gaps.push(format!("{node}: {}", failed.message_without_no_change_claim())),
        }
    }
    keep_last(&mut merged, selection.lines);
    let width = nodes.iter().map(|node| node.as_str().len()).max().unwrap_or(0);
    for (node, line) in &merged {
        printer.line_of(node, width, line)?;
    }
    warn(&all_gaps);
    require_complete(&all_gaps)
}

fn note_untimed_output(place: &str) {
    note(&format!(
        "the latest output{place} has no timestamps, and follows a line older than --since; use -n to see it"
    ));
}

fn warn(gaps: &[String]) {
    for gap in gaps {
        note(&format!("warning: {gap}"));
    }
}

fn require_complete(gaps: &[String]) -> Result<(), Failed> {
    if gaps.is_empty() {
        return Ok(());
    }
    let failed = Failed::waiting("the output is incomplete; see the warnings".to_owned());
    Err(failed.with_code(Some("incomplete".to_owned())).with_found(&json!({"warnings": gaps})))
}

/// Prints to standard error, even with `--json`, whose lines cannot say whose log they are or what is missing.
fn note(text: &str) {
    Out::new(false).progress(text);
}
