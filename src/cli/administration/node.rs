//! `pkgctl node leave` moves all packages off this node before it goes down. `node drain`, `undrain` and `set` control
//! which packages a node accepts.
//!
//! Nodes that shut down together wait for each other, because graceful stops need quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Parser;
use tokio::time::{sleep, timeout};

use super::two_node::release_vote;
use super::unit_jobs::is_node_stopping;
use super::{node_list, quorum, reboot};
use crate::api::route::{Route, Target};
use crate::api::routes::{Leaving, TermRequest, WithEffects};
use crate::api::types::{Changed, NodeStatus, Progress, Status};
use crate::cli::client::Client;
use crate::cli::effects;
use crate::cli::exit::Failed;
use crate::cli::follow::report;
use crate::cli::forced::ForcedStops;
use crate::cli::grammar::NodeCommand;
use crate::cli::print::Out;
use crate::engine::reporting::outcome::node::undrained;
use crate::engine::reporting::outcome::switchover::evacuated;
use crate::package::constraints::{CAPACITY_RULE, is_capacity};
use crate::package::{Millis, NodeName};

/// How long a node waits for others that are also shutting down, in addition to their packages' stop timeouts.
const PEER_SHUTDOWN_MARGIN: Duration = Duration::from_secs(60);
/// How often a waiting node repeats its leave request. Otherwise the request would expire, and the node would receive
/// packages again.
const RENEW_LEAVE_EVERY: Duration = Duration::from_secs(60);
/// Polling interval for the cluster's status.
const POLL_MS: u64 = 500;

/// `pkgctl node drain`.
#[derive(Clone, Debug, Parser)]
pub struct Drain {
    /// The node
    pub node: NodeName,
    /// Undrain the node automatically after this time [default: stay drained until `undrain`]
    #[arg(long = "for", value_name = "TIME")]
    pub time: Option<Millis>,
    /// Do not wait for the packages to move
    #[arg(long)]
    pub no_wait: bool,
    /// Move a package even if the target node fails `pkgctl check`, and stop packages that cannot move. A stopped
    /// package may then start elsewhere by displacing lower-priority packages
    #[arg(long)]
    pub force: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
    /// Succeed only if the node can then be shut down without losing quorum or a package. Other drained nodes
    /// count as down
    #[arg(long, conflicts_with_all = ["force", "no_wait"])]
    pub reboot_safe: bool,
}

pub(in crate::cli) fn capacity(given: &str) -> Result<(String, Option<u32>), String> {
    let bad = || format!("expected NAME=NUMBER or NAME=none, such as memory=64; {CAPACITY_RULE}");
    let (name, count) = given.trim().split_once('=').ok_or_else(bad)?;
    let name = name.trim().to_lowercase();
    let count = count.trim();
    let count = if count == "none" { None } else { Some(count.parse().map_err(|_| bad())?) };
    if is_capacity(&name) { Ok((name, count)) } else { Err(bad()) }
}

/// `pkgctl node leave`.
#[derive(Clone, Debug, Parser)]
pub struct Leave {
    /// Act only if the system is shutting down or the keeper is being stopped (used by pkgctl's systemd units)
    #[arg(long)]
    pub when_stopping: bool,
    /// Whether its agent and keeper end right after it.
    #[arg(skip)]
    pub ends: bool,
    /// Move a package even if the target node fails `pkgctl check`, and stop packages that cannot move. A stopped
    /// package may then start elsewhere by displacing lower-priority packages
    #[arg(long)]
    pub force: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

/// `pkgctl node stop`.
#[derive(Clone, Debug, Parser)]
pub struct NodeStop {
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

/// Runs the `node` subcommands that call an agent.
pub(in crate::cli) async fn node(client: &Client, out: &Out, verb: &NodeCommand) -> Result<(), Failed> {
    let leave = match verb {
        NodeCommand::Leave(leave) => leave,
        NodeCommand::Drain(args) => return drain(client, out, args).await,
        NodeCommand::Roll(args) => return super::roll::roll(client, out, args).await,
        NodeCommand::List => return node_list::list(client, out).await,
        NodeCommand::Undrain { node } => {
            let changed: Changed = client.call(Route::UndrainNode.of(&node), &serde_json::json!({})).await?;
            let status: Status = client.get(Route::Status).await?;
            let ends = |member: &NodeStatus| member.name == *node && member.ending;
            let is_shutting_down = status.cluster.is_some_and(|cluster| cluster.nodes.iter().any(ends));
            report(out, undrained(node, is_shutting_down)).map_err(|failed| failed.with_found(&changed))?;
            out.value(&changed);
            return Ok(());
        }
        NodeCommand::Set { node, capacities } => {
            let request: BTreeMap<&String, Option<u32>> =
                capacities.iter().map(|(name, count)| (name, *count)).collect();
            let changed: Changed = client.call(Route::SetCapacities.of(&node), &request).await?;
            let each: Vec<String> = capacities
                .iter()
                .map(|(name, count)| {
                    count.map_or_else(|| format!("{name} without a limit"), |count| format!("{name} = {count}"))
                })
                .collect();
            out.say(&format!("{node} has {}", each.join(", ")));
            out.value(&changed);
            return Ok(());
        }
        NodeCommand::Start | NodeCommand::Stop(_) => {
            return Err(Failed::usage("this subcommand cannot be sent to an agent".to_owned()));
        }
    };
    if leave.when_stopping {
        client.on_this_node("node leave --when-stopping")?;
    }
    if leave.when_stopping && !is_node_stopping().await {
        out.say("the system is not shutting down, and the keeper keeps running; no packages were moved");
        return Ok(());
    }
    client.named_one("node leave")?;
    if !leave.ends && !leave.when_stopping {
        return evacuate(client, out, leave.force).await;
    }
    match shut_down(client, out).await {
        // As the agent's ExecStop, a failure would leave the unit failed although nothing had to move.
        Err(failed) if leave.when_stopping && failed.is_any_of(&["no_cluster", "removed"]) => {
            out.say("this node is not a member of a cluster; no packages were moved");
            Ok(())
        }
        result => result,
    }
}

/// Moves what can be moved before a shutdown. The remaining packages stop gracefully, which is no failure.
async fn shut_down(client: &Client, out: &Out) -> Result<(), Failed> {
    let target = Route::EvacuateNode.query("ends=true");
    let leave = async || client.call::<_, Leaving>(target.clone(), &serde_json::json!({})).await;
    let leaving = match leave().await {
        // A keeper that is already stopping makes this node hand over the leadership, which interrupts the request.
        Err(failed) if failed.is_unknown() => leave().await?,
        outcome => outcome?,
    };
    for (package, why) in &leaving.staying {
        out.warn(&format!("{package} will stop with this node: {why}"));
    }
    let mut forced = ForcedStops::default();
    let steps = &out.brief().naming_packages();
    let moves = async {
        for moving in &leaving.moving {
            forced.follow(client, steps, &moving.package, moving.index, |view| evacuated(view, &moving.from)).await?;
        }
        tokio::select! {
            () = wait_for_peer_shutdown(client) => {}
            () = renew_leave(client, &target) => {}
        }
        Ok::<(), Failed>(())
    };
    let demoted = async {
        let result = moves.await;
        release_vote(client, out).await;
        result
    };
    tokio::select! {
        done = demoted => done?,
        warning = quorum::until_in_doubt(client) => out.warn(&warning),
    }
    out.value(&forced.added_to(leaving));
    Ok(())
}

/// `node leave` on a node that keeps running.
async fn evacuate(client: &Client, out: &Out, force: bool) -> Result<(), Failed> {
    let before: Status = client.get(Route::Status).await?;
    let target = Route::EvacuateNode.query(if force { "force=true" } else { "" });
    let mut started: WithEffects<Leaving> = client.call(target.clone(), &serde_json::json!({})).await?;
    let mut forced = ForcedStops::default();
    let since = before.applied;
    let moves = async {
        let waited = effects::wait(client, &out.brief(), &mut forced, &started, since).await;
        effects::both(waited, effects::verify_empty(client, &before.node, &[], since).await)
    };
    let result = tokio::select! {
        result = moves => result,
        () = quorum::until_lost(client) => Err(Failed::outcome(quorum::LOST.to_owned())),
    };
    if result.is_ok() {
        release_vote(client, out).await;
        out.say(
            "no packages remain on this node. It accepts no packages for two minutes, and then returns to service \
             automatically, or earlier with `pkgctl node undrain NODE`",
        );
        started.warnings.extend(advise_on_shutdown(client, out, &before.node).await);
    }
    effects::conclude(out, result, &forced.added_to(started))
}

/// Drains a node, and waits for the packages that can move.
pub(in crate::cli) async fn drain(client: &Client, out: &Out, verb: &Drain) -> Result<(), Failed> {
    let node = &verb.node;
    if verb.reboot_safe {
        reboot::preflight(client, node).await?;
    }
    let query = if verb.force { "?force=true" } else { "" };
    let request = TermRequest { for_ms: verb.time.map(|time| time.0) };
    // On a node that is already drained, a move can begin before the request is recorded.
    let since = client.get::<Status>(Route::Status).await?.applied;
    let mut started: WithEffects<Changed> = client.call(Route::DrainNode.of(node).query(query), &request).await?;
    let mut forced = ForcedStops::default();
    let (waited, leaving) = if verb.no_wait {
        (Ok(()), started.restarting.iter().chain(&started.stopping).collect())
    } else {
        (effects::wait(client, &out.brief(), &mut forced, &started, since).await, Vec::new())
    };
    let result = effects::both(waited, effects::verify_empty(client, node, &leaving, since).await);
    let until = match verb.time {
        Some(time) => format!("for {}", humantime::format_duration(time.duration())),
        None => format!("until `pkgctl node undrain {node}`"),
    };
    let state = match (&result, leaving.is_empty()) {
        (Err(_), _) => "is not empty",
        (Ok(()), false) => "is being drained",
        (Ok(()), true) => "is drained",
    };
    out.say(&format!("{node} {state}: it accepts no packages {until}"));
    let result = match result {
        Ok(()) if verb.reboot_safe => reboot::verify_safe(&client.after_change(), out, node).await,
        Ok(()) if leaving.is_empty() => {
            started.warnings.extend(advise_on_shutdown(client, out, node).await);
            Ok(())
        }
        result => result,
    };
    effects::conclude(out, result, &forced.added_to(&started))
}

/// Prints whether the cluster can spare an empty node. Returns the warning, if there is one, for the JSON result.
async fn advise_on_shutdown(client: &Client, out: &Out, node: &NodeName) -> Option<String> {
    let status = client.get::<Status>(Route::Status).await.ok();
    let warning = match status.and_then(|status| status.needed_voters) {
        Some(needed) if needed.contains(node) => format!(
            "do not shut down {node} or restart its keeper while other nodes run packages: the cluster needs its vote \
             for quorum. Too few other voters are up and not about to shut down; see `pkgctl cluster status`"
        ),
        Some(_) => {
            out.say(&format!("you can shut down {node} or restart its keeper"));
            return None;
        }
        None => format!("cannot tell whether quorum depends on {node}; check `pkgctl status` before shutting it down"),
    };
    out.warn(&warning);
    Some(warning)
}

/// Waits until no node that is shutting down still runs a package. Exiting earlier would remove a vote that the others
/// need to stop gracefully.
async fn wait_for_peer_shutdown(client: &Client) {
    let runs = |node: &NodeStatus| node.ending && !node.silent && !node.owns.is_empty();
    let longest = match client.get::<Status>(Route::Status).await {
        Ok(status) => longest_stop(&status, runs),
        Err(_) => Duration::ZERO,
    };
    let ended = async {
        while let Ok(status) = client.get::<Status>(Route::Status).await {
            if status.stale || !status.cluster.is_some_and(|cluster| cluster.nodes.iter().any(runs)) {
                return;
            }
            let next = Route::Changes.query(&format!("after={}&within_ms={POLL_MS}", status.applied));
            if client.get::<Progress>(next).await.is_err() {
                return;
            }
        }
    };
    // After the timeout, any remaining packages are stopped by their own keepers.
    let _ = timeout(PEER_SHUTDOWN_MARGIN + longest, ended).await;
}

/// The longest total stop timeout of any package on the nodes that match `runs`.
fn longest_stop(status: &Status, runs: impl Fn(&NodeStatus) -> bool) -> Duration {
    let owners: Vec<&NodeName> = status
        .cluster
        .iter()
        .flat_map(|cluster| &cluster.nodes)
        .filter(|node| runs(node))
        .map(|node| &node.name)
        .collect();
    let owned =
        status.packages.iter().filter(|package| package.owner.as_ref().is_some_and(|owner| owners.contains(&owner)));
    let times = owned.map(|package| package.resources.iter().map(|held| held.resource.stop_timeout.duration()).sum());
    times.max().unwrap_or_default()
}

async fn renew_leave(client: &Client, target: &Target) {
    loop {
        sleep(RENEW_LEAVE_EVERY).await;
        // A failed request is retried in the next round.
        let _ = client.call::<_, Leaving>(target.clone(), &serde_json::json!({})).await;
    }
}
