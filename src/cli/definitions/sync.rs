//! `pkgctl sync P --from NODE [PATH...]`: copies a package's files from one node to its others.

use clap::Parser;

use crate::api::route::Route;
use crate::api::types::sync::{INSTALL_WITHIN, LIST_WITHIN, NodeSync, SyncOrder, SyncReport};
use crate::cli::changed;
use crate::cli::client::Client;
use crate::cli::confirm::{ask_to_continue, can_ask};
use crate::cli::exit::Failed;
use crate::cli::print::{Out, count};
use crate::engine::reporting::drift::sync::{SkipCause, SyncOutcome, Write};
use crate::package::{NodeName, PackageName};

pub(in crate::cli) const EXAMPLES: &str = "\
Examples:
  pkgctl sync web --from n1                    list the files, and ask
  pkgctl sync web --from n1 /etc/nginx/tls     only the files below this path
  pkgctl sync web --from n1 web.service --yes  only this unit, without asking";

/// `pkgctl sync`.
#[derive(Clone, Debug, Parser)]
pub struct SyncFiles {
    /// The package
    pub package: PackageName,
    /// The node that has the intended files
    #[arg(long, value_name = "NODE")]
    pub from: NodeName,
    /// Copy only these absolute paths, or the files of these units
    #[arg(value_name = "PATH", value_parser = path_or_unit)]
    pub paths: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Only list the files that would be written
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
}

fn path_or_unit(given: &str) -> Result<String, &'static str> {
    let is_unit = !given.contains('/') && (given.ends_with(".service") || given.ends_with(".timer"));
    if given.starts_with('/') || is_unit {
        Ok(given.to_owned())
    } else {
        Err("give an absolute path, or a unit such as web.service")
    }
}

pub async fn sync(client: &Client, out: &Out, verb: &SyncFiles) -> Result<(), Failed> {
    let SyncFiles { package, from, .. } = verb;
    changed::note(false);
    let mut order = SyncOrder { from: from.clone(), paths: verb.paths.clone(), plan: None };
    // The source lists its files before the others compare theirs.
    let plan_within = LIST_WITHIN * 3;
    let plan: SyncReport = client.call_within(plan_within, Route::PlanSync.of(package), &order).await?;
    show_plan(out, &plan);
    let targets = plan.nodes.iter().filter(|target| !target.writes.is_empty()).count() as u32;
    if targets == 0 || verb.dry_run {
        return conclude(out, &plan);
    }
    if !verb.yes {
        if !can_ask(out) {
            return Err(
                Failed::usage("nothing was changed; add --yes to write these files".to_owned()).with_found(&plan)
            );
        }
        ask_to_continue()?;
    }
    out.progress(&format!("copying from {from}"));
    order.plan = Some(plan.digest);
    let within = plan_within + INSTALL_WITHIN * targets;
    let report: SyncReport = client.call_within(within, Route::SyncFiles.of(package), &order).await?;
    report.nodes.iter().for_each(|target| show_result(out, target));
    if report.changed {
        let apply = if report.changes_units {
            format!("`pkgctl restart {package}`")
        } else {
            format!("`pkgctl reload {package}` or `pkgctl restart {package}`")
        };
        out.say(&format!("no service was restarted; {apply} makes a running one use the new files"));
    }
    conclude(out, &report)
}

fn show_plan(out: &Out, plan: &SyncReport) {
    let from = &plan.from;
    for (path, cause) in &plan.skipped {
        let why = match cause {
            SkipCause::Storage => "it is on a package's storage",
            SkipCause::Pkgctl => "it belongs to pkgctl",
            SkipCause::Special => "it is not a regular file",
        };
        out.say(&format!("skipping {}: {why}", path.escape_debug()));
    }
    if plan.nodes.is_empty() && plan.unreachable.is_empty() {
        out.say(&format!("the package has no member other than {from}; there is nothing to write"));
    }
    for NodeSync { node, writes, extra, .. } in &plan.nodes {
        if writes.is_empty() {
            out.say(&format!("{node}: nothing to write"));
        }
        for (path, write) in writes {
            let action = if *write == Write::Create { "create" } else { "replace" };
            out.say(&format!("{node}: {action} {}", path.escape_debug()));
        }
        for path in extra {
            out.say(&format!("{node}: keep {}, which {from} lacks", path.escape_debug()));
        }
    }
}

fn show_result(out: &Out, NodeSync { node, writes, result, .. }: &NodeSync) {
    let Some(SyncOutcome::Written { kept, unverified }) = result else { return };
    let place = kept.as_ref().map_or_default(|kept| format!("; the replaced versions are in {kept}"));
    out.say(&format!("{node}: wrote {}{place}", count(writes.len(), "path", "paths")));
    for why in unverified {
        out.warn(&format!("the files on {node} were not validated: {why}"));
    }
}

/// Succeeds only if every node was reached, and none has failed.
fn conclude(out: &Out, report: &SyncReport) -> Result<(), Failed> {
    let mut problems = Vec::new();
    for NodeSync { node, writes, result, .. } in &report.nodes {
        match result {
            Some(SyncOutcome::Failed { why }) => {
                problems.push(format!("cannot sync {node}: {why}; it has its previous files"))
            }
            Some(SyncOutcome::Unknown { why }) => {
                problems.push(format!("cannot tell which files {node} has now: {why}; run the command again"));
            }
            None if !writes.is_empty() && !problems.is_empty() => problems.push(format!("{node} was left as it is")),
            Some(SyncOutcome::Written { .. }) | None => {}
        }
    }
    for (node, why) in &report.unreachable {
        problems.push(format!("cannot reach {node}: {why}; run the command again when it responds"));
    }
    if !problems.is_empty() {
        return Err(Failed::outcome(problems.join("\n")).with_found(report));
    }
    out.value(report);
    Ok(())
}
