//! `pkgctl apply`: makes the stored definitions match a directory of package files.
//!
//! `files` reads the directory, and `plan` validates and orders all changes before the first one is made.

pub(in crate::cli) mod files;
mod plan;

use std::path::PathBuf;

use clap::Parser;
use serde_json::{Value, json};

use self::plan::{Action, Plan, Step};
use super::edit::update;
use super::init::{self, Delete};
use crate::cli::client::Client;
use crate::cli::everyday::rollout;
use crate::cli::exit::Failed;
use crate::cli::forced::ForcedStops;
use crate::cli::print::{Out, count};
use crate::package::PackageName;

/// `pkgctl apply`.
#[derive(Clone, Debug, Parser)]
pub struct Apply {
    /// A directory of package files (*.toml), or one file
    #[arg(value_name = "DIR")]
    pub path: PathBuf,
    /// Validate the files and show the changes without making them
    #[arg(long)]
    pub dry_run: bool,
    /// Allow updates to stop or restart running resources
    #[arg(long)]
    pub restart: bool,
    /// Delete stored packages that have no file in the directory; you must `halt` them first
    #[arg(long)]
    pub prune: bool,
    /// Update running packages even if they or dependent packages are not expected to run afterwards
    #[arg(long)]
    pub force: bool,
}

pub(in crate::cli) async fn apply(client: &Client, out: &Out, verb: &Apply) -> Result<(), Failed> {
    let plan = plan::plan(client, out, verb).await?;
    if verb.dry_run {
        for step in &plan.steps {
            preview(out, step, verb);
        }
    } else {
        if !verb.restart {
            refuse_restarts(&plan).map_err(|failed| failed.with_found(&summary(&plan, verb, 0)))?;
        }
        let stopped_at = |failed: Failed, name: &PackageName, done: usize| {
            let total = plan.steps.len();
            let progress =
                format!("apply stopped at package '{name}' after {done} of {total} changes; run it again to continue");
            failed.and(&progress).with_found(&summary(&plan, verb, done))
        };
        // An earlier command may have left an update in progress.
        for view in &plan.unchanged {
            let ended = rollout::wait_if_pending(client, &out.nested(), view, &mut ForcedStops::default()).await;
            ended.map_err(|failed| stopped_at(failed, &view.name, 0))?;
        }
        for (done, step) in plan.steps.iter().enumerate() {
            execute(client, &out.nested(), step, verb).await.map_err(|failed| stopped_at(failed, &step.name, done))?;
        }
    }
    if !plan.unlisted.is_empty() {
        let names: Vec<&str> = plan.unlisted.iter().map(|name| name.as_str()).collect();
        out.say(&format!(
            "stored packages kept without a file: {}; to delete them, halt them and add --prune",
            names.join(", ")
        ));
    }
    let total = |action| plan.steps.iter().filter(|step| step.action == action).count();
    let created = total(Action::Create);
    let updated = total(Action::Update);
    let deleted = total(Action::Delete);
    let unchanged = plan.unchanged.len();
    out.say(&if verb.dry_run {
        format!("dry run: {created} to create, {updated} to update, {deleted} to delete, {unchanged} unchanged")
    } else {
        format!("{created} created, {updated} updated, {deleted} deleted, {unchanged} unchanged")
    });
    out.value(&summary(&plan, verb, if verb.dry_run { 0 } else { plan.steps.len() }));
    Ok(())
}

fn preview(out: &Out, step: &Step, verb: &Apply) {
    out.say(&format!("would {} package '{}'", step.action.word(), step.name));
    if !step.diff.is_empty() {
        out.say(&step.diff);
    }
    if !step.restarts.is_empty() {
        let flag = if verb.restart { "" } else { ", which requires --restart" };
        out.warn(&format!("this would {} of '{}'{flag}: {}", step.interruption, step.name, step.restarts.join("; ")));
    }
}

fn refuse_restarts(plan: &Plan) -> Result<(), Failed> {
    let restarting = plan.steps.iter().filter(|step| !step.restarts.is_empty());
    let line = |step: &Step| format!("  {} of '{}': {}", step.interruption, step.name, step.restarts.join("; "));
    let lines: Vec<String> = restarting.map(line).collect();
    if lines.is_empty() {
        return Ok(());
    }
    Err(Failed::rejected(format!(
        "in {}, the changes would:\n{}\nnothing was changed; add --restart to allow it",
        count(lines.len(), "running package", "running packages"),
        lines.join("\n")
    )))
}

async fn execute(client: &Client, out: &Out, step: &Step, verb: &Apply) -> Result<(), Failed> {
    match &step.file {
        Some(file) => init::init(client, out, &update(&step.name, file, verb.restart, verb.force)).await,
        None => init::delete(client, out, &Delete { package: step.name.clone() }).await,
    }
}

/// The JSON output after `done` steps.
fn summary(plan: &Plan, verb: &Apply, done: usize) -> Value {
    let step = |(at, step): (usize, &Step)| {
        json!({
            "package": step.name, "action": step.action.word(), "file": step.file.as_ref().map(|f| f.to_string_lossy()),
            "restart": !step.restarts.is_empty(), "done": at < done,
        })
    };
    let changes: Vec<Value> = plan.steps.iter().enumerate().map(step).collect();
    let unchanged: Vec<&PackageName> = plan.unchanged.iter().map(|view| &view.name).collect();
    json!({"dry_run": verb.dry_run, "changes": changes, "unchanged": unchanged, "unlisted": plan.unlisted})
}
