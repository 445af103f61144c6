//! `pkgctl node roll`: begins, follows, resumes or aborts the maintenance of every node in turn.

use std::time::Duration;

use clap::Parser;
use itertools::Itertools;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::api::route::Route;
use crate::api::types::Changed;
use crate::api::types::roll::{RollBegun, RollOutput, RollPlan, RollRequest, RollView};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::Reply;
use crate::engine::membership::roll::{RollState, RollStep};
use crate::package::{Millis, NodeName};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The options of a new roll.
const NEW: [&str; 5] = ["command", "reboot", "timeout", "wait_timeout", "dry_run"];

pub(in crate::cli) const EXAMPLES: &str = "\
Examples:
  pkgctl node roll --reboot -- apt-get -y upgrade
  pkgctl node roll --reboot --dry-run   show the order and the switchovers
  pkgctl node roll --follow             watch a roll from any node
  pkgctl node roll --output n2          print the command's output on n2";

/// `pkgctl node roll`.
#[derive(Clone, Debug, Parser)]
#[command(override_usage = "pkgctl node roll [OPTIONS] [--reboot] [-- <COMMAND>...]")]
#[command(group = clap::ArgGroup::new("work").required(true).multiple(true))]
#[command(group = clap::ArgGroup::new("existing").args(["follow", "resume", "abort", "output"]).conflicts_with_all(NEW))]
pub struct NodeRoll {
    /// Reboot each node, after the command if there is one
    #[arg(long, group = "work")]
    pub reboot: bool,
    /// Stop the roll if the command takes longer on a node; it is not killed [default: 1h]
    #[arg(long, value_name = "TIME", requires = "command")]
    pub timeout: Option<Millis>,
    /// Stop the roll if a drain, a reboot or any other wait takes longer [default: 15m]
    #[arg(long, value_name = "TIME")]
    pub wait_timeout: Option<Millis>,
    /// Only show the order of the nodes and the switchovers
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the roll to end
    #[arg(long, conflicts_with_all = ["dry_run", "follow", "abort", "output"])]
    pub no_wait: bool,
    /// Show the progress of the current roll until it ends, or the result of the latest
    #[arg(long, group = "work")]
    pub follow: bool,
    /// Continue a roll that has stopped. A command that has failed is not repeated on that node
    #[arg(long, group = "work")]
    pub resume: bool,
    /// End the roll. Its current node stays drained, and a running command is not killed
    #[arg(long, group = "work")]
    pub abort: bool,
    /// Print the output of the latest roll's command on this node
    #[arg(long, value_name = "NODE", group = "work")]
    pub output: Option<NodeName>,
    /// The program to run as root on each node, and its arguments. It gets no input and no shell
    #[arg(last = true, value_name = "COMMAND", group = "work")]
    pub command: Vec<String>,
}

pub(super) async fn roll(client: &Client, out: &Out, verb: &NodeRoll) -> Result<(), Failed> {
    if let Some(node) = &verb.output {
        return print_output(client, out, node).await;
    }
    if verb.abort {
        return abort(client, out).await;
    }
    if verb.resume {
        let _: Changed = client.call(Route::ResumeRoll, &json!({})).await?;
    } else if !verb.follow {
        let request = RollRequest {
            command: verb.command.clone(),
            reboot: verb.reboot,
            timeout_ms: verb.timeout.map(|time| time.0),
            wait_timeout_ms: verb.wait_timeout.map(|time| time.0),
        };
        if verb.dry_run {
            let plan: RollPlan = client.call(Route::PlanRoll, &request).await?;
            show_plan(out, &plan);
            out.value(&plan);
            return Ok(());
        }
        let begun: RollBegun = client.call(Route::BeginRoll, &request).await?;
        show_plan(out, &begun.plan);
    }
    let client = client.after_change();
    let view: RollView = client.get(Route::Roll).await?;
    if !verb.follow {
        out.say("the roll continues without this command; `pkgctl node roll --follow` shows it on any node");
    }
    if verb.no_wait {
        out.value(&view);
        return Ok(());
    }
    follow(&client, out, view).await
}

fn show_plan(out: &Out, plan: &RollPlan) {
    for (number, turn) in (1..).zip(&plan.nodes) {
        let moves = turn.switchovers.iter().map(|one| format!("'{}' moves to {}", one.package, one.to)).join(", ");
        out.say(&format!("{number}. {}: {}", turn.node, if moves.is_empty() { "no switchover" } else { &moves }));
    }
    for witness in &plan.witnesses {
        out.say(&format!("the witness {witness} is skipped; maintain it separately"));
    }
}

async fn follow(client: &Client, out: &Out, mut view: RollView) -> Result<(), Failed> {
    let mut shown = String::new();
    while let RollState::Active { waits_for } = &view.state {
        let line = format!("{}{}", view.progress, waits_for.as_ref().map_or_default(|why| format!(": {why}")));
        if line != shown {
            out.progress(&line);
            shown = line;
        }
        view = next_view(client, &view).await?;
    }
    let failure = match &view.state {
        RollState::Stopped { why, .. } => {
            let remedy = view.remedy.as_deref().unwrap_or_default();
            let drained = if view.is_drained { format!("{} stays drained; ", view.node) } else { String::new() };
            format!("the roll has stopped while {}: {why}\n{drained}{remedy}", view.progress)
        }
        RollState::Aborted => format!("the roll was aborted while {}", view.progress),
        RollState::Finished | RollState::Active { .. } => {
            out.say(&format!("the roll has finished on {}", view.nodes.iter().join(", ")));
            out.value(&view);
            return Ok(());
        }
    };
    Err(Failed::outcome(failure).with_found(&view))
}

/// The roll itself restarts agents and moves the leadership, so a request that fails is repeated.
async fn next_view(client: &Client, before: &RollView) -> Result<RollView, Failed> {
    let answer = async {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Ok(view) = client.quiet().get::<RollView>(Route::Roll).await {
                return view;
            }
        }
    };
    let view = match timeout(Duration::from_millis(before.wait_timeout_ms), answer).await {
        Ok(view) => view,
        Err(_) => client.get(Route::Roll).await.map_err(|failed| failed.and("the roll may still be in progress"))?,
    };
    if view.id != before.id {
        return Err(Failed::outcome("the roll has ended, and another has begun; see `pkgctl history`".to_owned()));
    }
    Ok(view)
}

async fn abort(client: &Client, out: &Out) -> Result<(), Failed> {
    let changed: Changed = client.call(Route::AbortRoll, &json!({})).await?;
    if changed.reply == Reply::Already {
        out.say("no roll is in progress");
    } else {
        let RollView { node, step, is_drained, progress, .. } = client.after_change().get(Route::Roll).await?;
        out.say(&format!("the roll was aborted while {progress}"));
        if step == RollStep::Running {
            out.say(&format!("a command that still runs is not killed; see `pkgctl node roll --output {node}`"));
        }
        if is_drained {
            out.say(&format!("{node} stays drained until `pkgctl node undrain {node}`"));
        }
    }
    out.value(&changed);
    Ok(())
}

async fn print_output(client: &Client, out: &Out, node: &NodeName) -> Result<(), Failed> {
    let output: RollOutput = client.get(Route::RollOutput.of(node)).await?;
    if output.is_truncated {
        out.warn(&format!("this is only the end; {} on {node} has all of it", output.file));
    }
    output.text.lines().for_each(|line| out.say(line));
    out.value(&output);
    Ok(())
}
