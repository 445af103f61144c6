//! `pkgctl cluster init|join|token|secret|rotate-key|backup|restore|status`.

use std::cell::Cell;
use std::io::{BufRead, IsTerminal, Read, stdin};
use std::time::Duration;

use clap::Parser;
use tokio::time::timeout;

use super::erase::erase;
use super::introduction;
use super::kv::cluster_backup;
use super::leave;
use super::operators;
use super::rotate_ca::rotate_ca;
use super::tokens::{TokenOptions, tokens};
use super::two_node::two_node;
use crate::api::route::Route;
use crate::api::types::credentials::KEPT_SECRETS;
use crate::api::types::{
    Changed, ClusterStatus, DatagramKeys, InitRequest, IssuedToken, JoinRequest, Joined, NodeStatus, Progress,
    RemoveRequest, Status,
};
use crate::cli::client::Client;
use crate::cli::everyday::status::{outside, warnings};
use crate::cli::exit::Failed;
use crate::cli::grammar::ClusterCommand;
use crate::cli::print::{Out, when};
use crate::cli::profile::ProfileArg;
use crate::engine::membership::standalone::{Confirmation, Former, Standalone};
use crate::engine::model::state::Watchdog;
use crate::engine::{NodeId, Reply};
use crate::net::token::TOKEN_PREFIX;
use crate::package::{ClusterName, NodeName, pasted};

/// Far more than a token needs.
const TOKEN_INPUT_MAX_BYTES: u64 = 4096;

/// How long to wait for a joining node to become a voter, or for a removal to finish.
const CHANGE_WITHIN: Duration = Duration::from_secs(60);
/// How long to wait for an unresponsive node's session to expire.
const EXPIRY_WITHIN: Duration = Duration::from_secs(15);
/// How long the cluster may take to detect that a node has just stopped.
const DETECTION_WITHIN: Duration = Duration::from_secs(4);
/// Timeout of one long poll of `/v1/changes`.
const POLL_MS: u64 = 500;

/// `pkgctl cluster remove`.
#[derive(Clone, Debug, Parser)]
pub struct ClusterRemove {
    /// The node
    pub node: NodeName,
    /// Do not wait for the removal to finish
    #[arg(long)]
    pub no_wait: bool,
    /// Cancel a removal that is in progress
    #[arg(long, conflicts_with = "no_wait")]
    pub undo: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

/// `pkgctl cluster init`.
#[derive(Clone, Debug, Parser)]
pub struct ClusterInit {
    /// The cluster's display name
    #[arg(long, default_value_t)]
    pub name: ClusterName,
    /// The timing profile, which sets the lease duration: about how long a failover waits for an unresponsive node
    #[arg(long, value_enum, default_value_t = ProfileArg::Default)]
    pub profile: ProfileArg,
    /// Do not issue a join token; nodes join with the shared secret
    #[arg(long, hide = true)]
    pub no_token: bool,
}

/// `pkgctl cluster join`.
#[derive(Clone, Debug, Parser)]
pub struct ClusterJoin {
    /// A join token from `pkgctl cluster token`; or, if this node has the shared secret, a member's address (its
    /// cluster port or its plain HTTP port). With `-`, it is read from standard input, which the process list does not show
    #[arg(value_name = "TOKEN|HOST[:PORT]", default_value = "-")]
    pub token: String,
    /// The rest of a token that a terminal has wrapped
    #[arg(hide = true)]
    pub rest: Vec<String>,
    /// Join as a witness, which votes but runs no packages; a small or remote machine is sufficient
    #[arg(long)]
    pub witness: bool,
    /// Do not wait for this node to become a voter
    #[arg(long)]
    pub no_wait: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

pub(in crate::cli) async fn cluster(client: &Client, out: &Out, verb: &ClusterCommand) -> Result<(), Failed> {
    match verb {
        ClusterCommand::Init(init) => create(client, out, init).await,
        ClusterCommand::Join(join) => join_cluster(client, out, join).await,
        ClusterCommand::Token(options) if *options == TokenOptions::default() => token(client, out).await,
        ClusterCommand::Token(options) => tokens(client, out, options).await,
        ClusterCommand::Secret(secret) => introduction::secret(client, out, secret),
        ClusterCommand::Remove(remove) => remove_node(client, out, remove).await,
        ClusterCommand::Leave(leave) => leave::leave(client, out, leave).await,
        ClusterCommand::Client(verb) => operators::issue(client, out, verb).await,
        ClusterCommand::Role(client_of) => operators::permit(client, out, client_of).await,
        ClusterCommand::Clients => operators::list(client, out).await,
        ClusterCommand::Revoke(revoke) => operators::revoke(client, out, revoke).await,
        ClusterCommand::RotateKey => rotate_key(client, out).await,
        ClusterCommand::Backup(backup) => cluster_backup::backup(client, out, backup).await,
        ClusterCommand::Restore(restore) => cluster_backup::restore(client, out, restore).await,
        ClusterCommand::Status => members(client, out).await,
        ClusterCommand::TwoNode(verb) => two_node(client, out, verb).await,
        ClusterCommand::RotateCa(verb) => rotate_ca(client, out, verb).await,
        ClusterCommand::Erase(verb) => erase(client, out, verb).await,
    }
}

/// Creates a cluster with this node as its only member.
pub(in crate::cli) async fn create(client: &Client, out: &Out, verb: &ClusterInit) -> Result<(), Failed> {
    client.named_one("cluster init")?;
    let request = InitRequest { name: verb.name.clone(), profile: verb.profile.into() };
    let joined: Joined = client.call(Route::InitCluster, &request).await?;
    let title = crate::cli::everyday::status::title(verb.name.as_str(), &joined.cluster);
    out.progress(&format!("{title} created; this node is its only voter so far"));
    wait_for_vote_of(client, out, None).await?;
    out.say("the cluster is up; it cannot tolerate a node failure until two more nodes have joined");
    if let Some(risk) = crate::cli::virtual_machine::short_lease(client, request.profile) {
        out.progress(&format!("hint: {risk}. To use it, {}", crate::cli::virtual_machine::REMEDY));
    }
    if verb.no_token {
        out.value(&serde_json::json!({"cluster": joined.cluster, "node": joined.node}));
        return Ok(());
    }
    let issued: IssuedToken = client.call(Route::IssueToken, &serde_json::json!({})).await?;
    out.say(&format!(
        "run this on the next node within {} minutes:\n  pkgctl cluster join {}",
        issued.valid_s / 60,
        issued.token
    ));
    out.value(&serde_json::json!({"cluster": joined.cluster, "node": joined.node, "token": issued.token}));
    Ok(())
}

/// Reads one line from a terminal, and otherwise all input, in which a token may be wrapped.
fn read_token(out: &Out) -> Result<String, Failed> {
    let mut input = stdin().lock().take(TOKEN_INPUT_MAX_BYTES);
    let mut text = String::new();
    let read = if stdin().is_terminal() {
        out.progress("paste the join token from `pkgctl cluster token`:");
        input.read_line(&mut text)
    } else {
        input.read_to_string(&mut text)
    };
    read.map_err(|e| Failed::usage(format!("cannot read the join token from standard input: {e}")))?;
    // pkgctl prints a token after a command, or before a sentence.
    let text = text.find(TOKEN_PREFIX).map_or(text.as_str(), |start| &text[start..]);
    let token: String = text.lines().map(str::trim).take_while(|line| !line.contains(' ')).collect();
    if token.is_empty() {
        return Err(
            Failed::usage("standard input has no join token; nothing was changed".to_owned()).and(&token_hint())
        );
    }
    Ok(token)
}

async fn join_cluster(client: &Client, out: &Out, verb: &ClusterJoin) -> Result<(), Failed> {
    client.named_one("cluster join")?;
    let is_wrapped = verb.token.trim().starts_with(TOKEN_PREFIX);
    if !is_wrapped && let Some(word) = verb.rest.first() {
        return Err(Failed::usage(format!(
            "unexpected argument '{word}'; specify only the join token; nothing was changed"
        )));
    }
    let whole = match verb.token.as_str() {
        "-" => read_token(out)?,
        first => first.to_owned() + &verb.rest.concat(),
    };
    let token = match pasted::word(&whole).as_str() {
        token if token.starts_with(TOKEN_PREFIX) => token.to_owned(),
        address => {
            client.on_this_node("cluster join ADDRESS")?;
            let found = introduction::token_from(&client.places, address).await;
            let is_address = address.contains(['.', ':']);
            found.map_err(|failed| if is_address { failed } else { failed.and(&token_hint()) })?.to_string()
        }
    };
    let request = JoinRequest { token, witness: verb.witness };
    let joined: Joined = client.call(Route::JoinCluster, &request).await?;
    if verb.verbose {
        out.progress(&format!("admitted as node {} of cluster {}", joined.node, joined.cluster));
    }
    if !verb.no_wait {
        wait_for_vote_of(client, &out.brief(), None).await?;
    }
    out.say(if verb.witness { "this node has joined as a witness" } else { "this node has joined" });
    warn_if_not_redundant(client, out).await;
    out.progress("next: `pkgctl cluster token` admits another node, and `pkgctl new` writes a package file");
    out.value(&joined);
    Ok(())
}

/// A hint for an argument that may have been intended as a join token.
fn token_hint() -> String {
    format!("a join token begins with {TOKEN_PREFIX}; run `pkgctl cluster token` on a member to create one")
}

async fn token(client: &Client, out: &Out) -> Result<(), Failed> {
    let issued: IssuedToken = client.call(Route::IssueToken, &serde_json::json!({})).await?;
    out.say(&issued.token);
    out.progress(&format!(
        "valid for one node and {} minutes; on the new node, run: pkgctl cluster join TOKEN",
        issued.valid_s / 60
    ));
    out.value(&issued);
    Ok(())
}

async fn rotate_key(client: &Client, out: &Out) -> Result<(), Failed> {
    let changed: Changed = client.call(Route::RotateKey, &serde_json::json!({})).await?;
    out.say("rotating the datagram key, which authenticates heartbeats; `pkgctl cluster status` shows the progress");
    out.value(&changed);
    Ok(())
}

/// Removes a node, or cancels its removal.
pub(super) async fn remove_node(client: &Client, out: &Out, verb: &ClusterRemove) -> Result<(), Failed> {
    if verb.undo {
        return cancel_removal(client, out, &verb.node).await;
    }
    let name = &verb.node;
    let out = &out.brief();
    let shown = Cell::new(String::new());
    let is_witness = Cell::new(false);
    let evaluate = |status: Option<&Status>| {
        is_witness.set(node_named(status, name).is_some_and(|node| node.witness));
        expiry_step(status, name)
    };
    // Removal is refused until an unresponsive node's session expires. After a timeout, the refusal explains the cause.
    let _ = timeout(EXPIRY_WITHIN, watch(client, out, &shown, evaluate)).await;
    let request = RemoveRequest { node: name.clone() };
    let removal = async || client.call::<_, Changed>(Route::RemoveNode, &request).await;
    let changed = match removal().await {
        Err(failed) if failed.is_refusal() && becomes_unresponsive(client, out, name).await => {
            let _ = timeout(EXPIRY_WITHIN, watch(client, out, &shown, |status| expiry_step(status, name))).await;
            removal().await?
        }
        outcome => outcome?,
    };
    if verb.no_wait {
        out.say(&format!("{name} is being removed; `pkgctl cluster status` shows the progress"));
        warn_about_secret(client, out, name, is_witness.get());
        out.value(&changed);
        return Ok(());
    }
    let asking = client.after_change();
    let is_cancelled = Cell::new(false);
    let evaluate = |status: Option<&Status>| {
        let current = status.filter(|status| status.applied >= changed.index);
        is_cancelled.set(node_named(current, name).is_some_and(|node| !node.leaving));
        removal_step(status, name)
    };
    match timeout(CHANGE_WITHIN, watch(&asking, out, &shown, evaluate)).await {
        Ok(Ok(())) if is_cancelled.get() => {
            return Err(Failed::outcome(format!("the removal of {name} was cancelled by a later request")));
        }
        Ok(removed) => removed?,
        Err(_) => {
            return Err(Failed::waiting(format!(
                "{name} is still being removed ({}) after {CHANGE_WITHIN:?}; the operation continues in the \
                 background, see `pkgctl cluster status`; to cancel it, run `pkgctl cluster remove {name} --undo`",
                shown.take()
            )));
        }
    }
    out.say(&format!("{name} is removed; it can rejoin as a new node with `pkgctl cluster join`"));
    warn_about_secret(client, out, name, is_witness.get());
    out.value(&changed);
    Ok(())
}

/// Warns of the removed node's store, and that the node could rejoin with the shared secret, if the cluster uses one.
fn warn_about_secret(client: &Client, out: &Out, name: &NodeName, is_witness: bool) {
    out.warn(&format!(
        "{name} keeps its store, and with it {KEPT_SECRETS}. Run `pkgctl cluster erase` on {name}; if its disk is lost, \
         run `pkgctl cluster rotate-ca` on a member"
    ));
    // Only a node can tell whether there is a secret. An unreadable file must not fail the removal.
    let shared = client.is_on_this_node().then(|| matches!(introduction::read(&client.places), Ok(Some(_))));
    if shared != Some(false) {
        // A witness normally joins with a token, and so never had the secret.
        out.warn(&secret_warning(name, shared.is_some() && !is_witness));
    }
}

/// The warning may be printed on the removed machine, so it must not suggest creating the new secret there.
fn secret_warning(name: &NodeName, is_certain: bool) -> String {
    let has = if is_certain {
        format!("{name} still has the shared secret")
    } else {
        format!("if {name} was given the shared secret, it still has it")
    };
    format!(
        "{has}, and anyone with the secret can join the cluster; on a remaining node, run `pkgctl cluster secret \
         --renew`, then copy the new secret file to the other remaining nodes, never to {name}"
    )
}

async fn cancel_removal(client: &Client, out: &Out, name: &NodeName) -> Result<(), Failed> {
    let request = RemoveRequest { node: name.clone() };
    let changed: Changed = client.call(Route::KeepNode, &request).await?;
    out.say(&if changed.reply == Reply::Already {
        format!("{name} was not being removed; nothing was changed")
    } else {
        format!("the removal of {name} is cancelled; `pkgctl cluster status` shows its state")
    });
    out.value(&changed);
    Ok(())
}

/// The progress line to show, if any, and whether the wait is over.
type WaitStep = (Option<String>, bool);

/// Evaluates the status after every change until the wait is over. Each new step is printed and stored in `shown`.
async fn watch(
    client: &Client,
    out: &Out,
    shown: &Cell<String>,
    evaluate: impl Fn(Option<&Status>) -> WaitStep,
) -> Result<(), Failed> {
    let mut seen = 0;
    let mut printed = shown.take();
    shown.set(printed.clone());
    loop {
        let status: Option<Status> = client.get_if_any(Route::Status).await?;
        let (step, over) = evaluate(status.as_ref());
        if let Some(step) = step {
            if step != printed && out.shows_steps() {
                out.progress(&format!("  {step}"));
                printed.clone_from(&step);
            }
            shown.set(step);
        }
        if over {
            return Ok(());
        }
        let target = Route::Changes.query(&format!("after={seen}&within_ms={POLL_MS}"));
        seen = client.get_if_any::<Progress>(target).await?.map_or(seen, |p| p.applied.0);
    }
}

fn node_named<'a>(status: Option<&'a Status>, name: &NodeName) -> Option<&'a NodeStatus> {
    status?.cluster.as_ref()?.nodes.iter().find(|n| n.name == *name)
}

/// The progress of waiting for an unresponsive node's session to expire.
fn expiry_step(status: Option<&Status>, name: &NodeName) -> WaitStep {
    let silent = node_named(status, name).is_some_and(|n| n.silent);
    (silent.then(|| format!("waiting for the lease of {name} to expire")), !silent)
}

/// Whether a member that appeared to be up is reported as unresponsive or down within `DETECTION_WITHIN`.
async fn becomes_unresponsive(client: &Client, out: &Out, name: &NodeName) -> bool {
    let is_down = Cell::new(false);
    let evaluate = |status: Option<&Status>| {
        let node = node_named(status, name);
        is_down.set(node.is_some_and(|node| node.silent || node.session.is_none()));
        (None, node.is_none() || is_down.get())
    };
    let _ = timeout(DETECTION_WITHIN, watch(client, out, &Cell::default(), evaluate)).await;
    is_down.get()
}

/// The progress of a removal. If the queried node is the one being removed, it finally reports no cluster.
fn removal_step(status: Option<&Status>, name: &NodeName) -> WaitStep {
    // The agent has no status between two incarnations.
    let Some(status) = status else { return (None, false) };
    let Some(node) = node_named(Some(status), name).filter(|n| n.leaving) else { return (None, true) };
    let owns: Vec<&str> = node.owns.iter().map(String::as_str).collect();
    let step = match (&owns[..], node.lease_voter, node.voter) {
        ([_, ..], _, _) => &format!("moving its packages: {}", owns.join(", ")),
        ([], true, _) => "removing it from the voters that renew leases",
        ([], false, true) => "waiting for leases from the previous set of voters to expire",
        ([], false, false) => "the node is no longer a voter",
    };
    (Some(format!("{step}{}", waits(status))), false)
}

/// A suffix for the progress line that explains why a slow membership change is waiting.
fn waits(status: &Status) -> String {
    let waits = status.cluster.as_ref().and_then(|cluster| cluster.change_waits.as_ref());
    waits.map_or_default(|why| format!("; {why}"))
}

/// Waits until `node` (by default the responding node) is a voter and the previous lease set is retired. Prints each
/// step.
pub(in crate::cli) async fn wait_for_vote_of(client: &Client, out: &Out, node: Option<NodeId>) -> Result<(), Failed> {
    let client = &client.after_change();
    let shown = Cell::new(String::new());
    match timeout(CHANGE_WITHIN, watch(client, out, &shown, |status| join_step(status, node))).await {
        Ok(voted) => voted,
        Err(_) => Err(Failed::waiting(format!(
            "{} is {} after {CHANGE_WITHIN:?}; the operation continues in the background, see `pkgctl cluster status`",
            node.map_or_else(|| "this node".to_owned(), |id| format!("node {id}")),
            shown.take()
        ))),
    }
}

/// Prints the cluster's warnings if it cannot tolerate a node failure.
pub(super) async fn warn_if_not_redundant(client: &Client, out: &Out) {
    // The command has already succeeded, so ignore an error here.
    let status = client.get::<Status>(Route::Status).await.ok();
    let cluster = status.and_then(|status| status.cluster).filter(|cluster| cluster.survives == 0);
    for text in cluster.iter().flat_map(|cluster| &cluster.warnings) {
        out.warn(text);
    }
}

/// Reports a node that is in no cluster as unconfigured. Any other failure is returned unchanged.
pub(super) async fn unconfigured(client: &Client, out: &Out, failed: Failed) -> Result<(), Failed> {
    let status = client.get::<Status>(Route::Status).await.ok().filter(|status| status.cluster.is_none());
    let Some(status) = status else { return Err(failed) };
    if !failed.is_refusal() {
        return Err(failed);
    }
    let sentence = outside(&status);
    out.say(&format!("{}: unconfigured; {sentence}", status.node));
    out.value(&serde_json::json!({"node": status.node, "configured": false, "message": sentence}));
    Ok(())
}

fn join_step(status: Option<&Status>, node: Option<NodeId>) -> WaitStep {
    match status.map_or(Some("starting"), |status| pending_step(status, node.unwrap_or(status.local.node))) {
        Some(step) => (Some(format!("{step}{}", status.map_or_default(waits))), false),
        None => (Some("a voter with a lease".to_owned()), true),
    }
}

/// The step that a joining node has reached, or `None` if the join is complete.
fn pending_step(status: &Status, node: NodeId) -> Option<&'static str> {
    let Some(cluster) = &status.cluster else {
        // The request has been accepted, but the agent does not run as a member yet.
        let is_starting = status.local.node == NodeId::default();
        return Some(if is_starting { "starting" } else { "waiting for the cluster state" });
    };
    let changing = cluster.lease_sets_changing;
    let me = cluster.nodes.iter().find(|n| n.id == node);
    match me {
        None => Some("waiting for the cluster state"),
        Some(me) if !me.voter => Some("a learner: copying the cluster state before it can vote"),
        Some(me) if !me.lease_voter => Some("a voter: not yet counted for lease renewals"),
        Some(_) if changing => Some("a voter: waiting for leases from the previous set of voters to expire"),
        Some(me) if me.session.is_none() => Some("a voter: registering its lease"),
        Some(_) => None,
    }
}

async fn members(client: &Client, out: &Out) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    let Some(cluster) = &status.cluster else {
        out.value(&status.removed.as_ref().map(|removed| serde_json::json!({"removed": removed})));
        out.say(&outside(&status));
        return Ok(());
    };
    out.value(&status.cluster);
    out.say(&crate::cli::everyday::status::title(&cluster.name, &cluster.id));
    warnings(out, cluster, status.stale);
    if let Some(line) = cluster.datagram_keys.as_ref().and_then(rotation) {
        out.say(&line);
    }
    out.table(&["NODE", "ID", "ADDRESS", "ROLE", "SESSION", "WATCHDOG", "OWNS"], &rows(cluster));
    for node in cluster.nodes.iter().filter(|node| !node.capacities.is_empty()) {
        let has: Vec<String> = node.capacities.iter().map(|(name, count)| format!("{name} = {count}")).collect();
        out.say(&format!("{} has {} (capacities from `pkgctl node set`)", node.name, has.join(", ")));
    }
    if let Some(standalone) = &cluster.standalone {
        out.say(&format!("\nnodes of the old cluster {}, from before force-standalone:", standalone.from));
        out.table(&["NODE", "ID", "ADDRESS", "OFF", "SINCE"], &former_member_rows(standalone));
    }
    out.progress("`pkgctl node list` shows each node's state and version");
    Ok(())
}

fn former_member_rows(standalone: &Standalone) -> Vec<Vec<String>> {
    let cells = |confirmation: Option<&Confirmation>| match confirmation {
        Some(confirmation) => [confirmation.how.clone(), when(Some(confirmation.at))],
        None => ["not known".to_owned(), String::new()],
    };
    let row = |(id, former): (&NodeId, &Former)| {
        let [off, since] = cells(former.off.as_ref());
        vec![former.name.to_string(), id.to_string(), former.address.to_string(), off, since]
    };
    let [off, since] = cells(standalone.unlisted.as_ref());
    let others = vec!["others".to_owned(), "-".to_owned(), "-".to_owned(), off, since];
    standalone.formers.iter().map(row).chain([others]).collect()
}

/// Describes a datagram key rotation that is in progress.
fn rotation(keys: &DatagramKeys) -> Option<String> {
    let used = keys.used.map_or_else(|| "none".to_owned(), |id| id.to_string());
    let accepted: Vec<String> = keys.accepted.iter().map(u32::to_string).collect();
    let replaced = keys.wanted || accepted.len() > 1;
    replaced.then(|| {
        format!("datagram key rotation is in progress: sending with {used}, accepting {}", accepted.join(" and "))
    })
}

fn rows(cluster: &ClusterStatus) -> Vec<Vec<String>> {
    let row = |n: &crate::api::types::NodeStatus| {
        let role = match (cluster.leader.as_ref() == Some(&n.name), n.voter) {
            _ if n.leaving => "being removed",
            (true, _) if n.witness => "witness, leader",
            (true, _) => "leader",
            (false, true) if n.witness => "witness",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let session = match (n.session, n.silent) {
            (Some(id), true) => format!("{id} (unresponsive)"),
            (Some(id), false) => id.to_string(),
            (None, _) => "down".to_owned(),
        };
        let owns: Vec<&str> = n.owns.iter().map(String::as_str).collect();
        let watchdog = match &n.watchdog {
            None => "-".to_owned(),
            Some(Watchdog::Armed { timeout }) => timeout.to_string(),
            Some(Watchdog::Unusable { .. }) => "not in use".to_owned(),
            Some(Watchdog::Starved { .. }) => "resetting".to_owned(),
        };
        let name = n.name.to_string();
        let id = n.id.to_string();
        let address = n.address.to_string();
        vec![name, id, address, role.to_owned(), session, watchdog, owns.join(" ")]
    };
    cluster.nodes.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_removal_warning_advises_renewing_the_secret_on_a_remaining_node() {
        let name = NodeName::new("n1").unwrap();
        for is_certain in [true, false] {
            let said = secret_warning(&name, is_certain);
            assert!(said.contains("on a remaining node, run `pkgctl cluster secret --renew`"), "{said}");
            assert!(said.contains("never to n1") && !said.contains("/etc"), "{said}");
            assert_eq!(said.contains("if n1 was given the shared secret"), !is_certain);
        }
    }
}
