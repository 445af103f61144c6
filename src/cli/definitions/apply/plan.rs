//! Compares package files with the cluster, and collects every problem before anything is changed.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::json;

use super::Apply;
use super::files::{self, Files, PackageFile};
use crate::api::route::Route;
use crate::api::types::{CheckRequest, Examined, PackageDetail, Status};
use crate::cli::client::Client;
use crate::cli::definitions::check::defects;
use crate::cli::definitions::show;
use crate::cli::everyday::status::outside;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::apply::batch::{Batch, BatchPlan};
use crate::engine::reporting::view::PackageView;
use crate::package::parse::take_advice;
use crate::package::text::interruption;
use crate::package::{Conflict, NodeProblem, PackageName, conflicts, diff, restart_needed};

type Stored = BTreeMap<PackageName, PackageDetail>;

#[derive(Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Action {
    Create,
    Update,
    Delete,
}

impl Action {
    pub(super) fn word(self) -> &'static str {
        self.into()
    }
}

/// The change to one package.
pub(super) struct Step {
    pub name: PackageName,
    pub action: Action,
    /// `None` for a deletion.
    pub file: Option<PathBuf>,
    pub diff: String,
    /// Why running resources must stop or restart; empty if none must.
    pub restarts: Vec<String>,
    /// How many of them stop and restart.
    pub interruption: String,
}

pub(super) struct Plan {
    /// In the order of execution.
    pub steps: Vec<Step>,
    pub unchanged: Vec<PackageView>,
    /// Stored packages that have no file and are kept.
    pub unlisted: Vec<PackageName>,
}

pub(super) async fn plan(client: &Client, out: &Out, verb: &Apply) -> Result<Plan, Failed> {
    let Files { mut valid, invalid, mut problems } = files::load(&verb.path)?;
    let is_directory = verb.path.is_dir();
    if verb.prune && !is_directory {
        return Err(Failed::usage("--prune requires a directory, not a single file; nothing was changed".to_owned()));
    }
    let stored = match stored(client).await {
        Ok(stored) => stored,
        Err(failed) if problems.is_empty() => return Err(failed),
        Err(_) => return Err(refusal(&problems)),
    };
    let mut batch = Batch { force: verb.force, ..Batch::default() };
    let mut unchanged = Vec::new();
    let mut warnings = Vec::new();
    for (name, file) in &mut valid {
        let is_stored = |file: &PackageFile| stored.get(name).is_some_and(|old| old.definition == file.definition);
        if !is_stored(file) {
            let found = check_on_nodes(client, file, &stored, verb.force, &mut warnings).await?;
            // The nodes can recommend timeouts, which a previous run has stored too.
            if !is_stored(file) {
                problems.extend(found);
                let mut definition = file.definition.clone();
                definition.constraints.after.retain(|base| !invalid.contains(base));
                definition.constraints.with.retain(|base| !invalid.contains(base));
                batch.define.push(definition);
                continue;
            }
        }
        unchanged.push(stored[name].view.clone());
    }
    let has_no_file = |name: &&PackageName| is_directory && !valid.contains_key(*name) && !invalid.contains(*name);
    let mut unlisted: Vec<PackageName> = stored.keys().filter(has_no_file).cloned().collect();
    if verb.prune {
        batch.delete = std::mem::take(&mut unlisted);
    }
    let planned: BatchPlan = client.call(Route::PlanBatch, &batch).await?;
    for (name, why) in &planned.problems {
        let source = valid.get(name).map_or_else(|| "--prune".to_owned(), |file| file.path.display().to_string());
        problems.extend(why.lines().map(|line| format!("{source}: {line}")));
    }
    // Otherwise each step reports them.
    if verb.dry_run || !problems.is_empty() {
        for line in &warnings {
            out.progress(&format!("warning: {line}"));
        }
    }
    if !problems.is_empty() {
        return Err(refusal(&problems));
    }
    let steps = planned.order.iter().map(|name| step(name, valid.get(name), stored.get(name))).collect();
    Ok(Plan { steps, unchanged, unlisted })
}

fn refusal(problems: &[String]) -> Failed {
    Failed::usage(format!("cannot apply the package files:\n{}\nnothing was changed", problems.join("\n")))
        .with_found(&json!({"problems": problems}))
}

async fn stored(client: &Client) -> Result<Stored, Failed> {
    let status: Status = client.get(Route::Status).await?;
    if status.cluster.is_none() {
        return Err(Failed::rejected(outside(&status)));
    }
    let mut stored = Stored::new();
    for view in status.packages {
        let mut detail = show::stored(client, &view.name).await?;
        detail.definition = detail.definition.into_written();
        stored.insert(view.name, detail);
    }
    Ok(stored)
}

fn step(name: &PackageName, file: Option<&PackageFile>, old: Option<&PackageDetail>) -> Step {
    let (action, diff, restarts) = match (file, old) {
        (Some(file), Some(old)) => (Action::Update, diff(&old.definition, &file.definition), restarts(old, file)),
        (Some(_), None) => (Action::Create, String::new(), Vec::new()),
        (None, _) => (Action::Delete, String::new(), Vec::new()),
    };
    let interruption = file.zip(old).map_or_default(|(file, old)| interruption(&old.definition, &file.definition));
    Step { name: name.clone(), action, file: file.map(|file| file.path.clone()), diff, restarts, interruption }
}

fn restarts(old: &PackageDetail, file: &PackageFile) -> Vec<String> {
    if old.view.owner.is_some() { restart_needed(&old.definition, &file.definition) } else { Vec::new() }
}

/// Runs the package's checks on its nodes, adopts their recommended timeouts as `init` does, and returns the fatal findings.
async fn check_on_nodes(
    client: &Client,
    file: &mut PackageFile,
    stored: &Stored,
    force: bool,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, Failed> {
    let name = file.definition.name.clone();
    let request = CheckRequest { definition: Some(file.definition.clone()) };
    let nodes: Vec<Examined> = client.call(Route::CheckPackage.of(&name), &request).await?;
    let advice: Vec<_> = nodes.iter().flat_map(|node| node.advice.clone()).collect();
    take_advice(&file.text, &mut file.definition, &advice);
    // Another change in the batch may resolve a conflict with a stored package, so the batch plan decides those.
    let taken = conflicts(&file.definition, stored.values().map(|old| &old.definition));
    let taken: Vec<NodeProblem> = taken.iter().map(Conflict::finding).collect();
    let restarted = stored.get(&name).filter(|old| !force && !restarts(old, file).is_empty());
    let owner = restarted.and_then(|old| old.view.owner.as_ref());
    let mut found: BTreeMap<&NodeProblem, (Vec<&str>, bool)> = BTreeMap::new();
    for node in &nodes {
        for finding in defects(node).filter(|finding| !taken.contains(finding)) {
            let (on, is_fatal) = found.entry(finding).or_default();
            on.push(node.node.as_str());
            *is_fatal |= finding.wrong || (finding.prevents_start && owner == Some(&node.node));
        }
    }
    let mut fatal = Vec::new();
    for (finding, (on, is_fatal)) in found {
        let line = format!("{}: on {}: {}; {}", file.path.display(), on.join(", "), finding.what, finding.remedy);
        if is_fatal { fatal.push(line) } else { warnings.push(line) }
    }
    Ok(fatal)
}
