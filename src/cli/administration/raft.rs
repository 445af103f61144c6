//! `pkgctl raft …`.

use clap::Parser;

use super::cluster;
use super::members;
use super::standalone;
use crate::api::route::Route;
use crate::api::types::raft::{Leading, RaftMember, RaftView, StepDownRequest};
use crate::cli::changed;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::grammar::RaftCommand;
use crate::cli::print::Out;
use crate::engine::LogIndex;
use crate::package::NodeName;
use crate::raft::Role;

pub(in crate::cli) const EXAMPLES: &str = "\
Examples:
  pkgctl raft status              show terms, indexes and replication progress
  pkgctl raft add n1 10.0.0.1     on n1, not yet in a cluster: create one
  pkgctl raft add n2 10.0.0.2     on a member: add n2, which must be running
                                  with the same secret (pkgctl cluster secret)
  pkgctl raft remove n2           remove n2, online or not; its packages move
  pkgctl raft step-down           make the most up-to-date voter the leader
  pkgctl raft step-down --to n2
  pkgctl raft start-election      make this node the leader
  pkgctl raft force-standalone    continue on this node after quorum is lost
  pkgctl raft whole               declare the old cluster permanently gone

force-standalone prints its risks first. See docs/guides/standalone.md.";

/// `pkgctl raft step-down`.
#[derive(Clone, Debug, Parser)]
pub struct StepDown {
    /// The new leader [default: the most up-to-date voter]
    #[arg(long, value_name = "NODE")]
    pub to: Option<NodeName>,
}

pub(in crate::cli) async fn raft(client: &Client, out: &Out, verb: &RaftCommand) -> Result<(), Failed> {
    match verb {
        RaftCommand::Status => status(client, out).await,
        RaftCommand::Add(verb) => members::add(client, out, verb).await,
        RaftCommand::Remove(verb) => cluster::remove_node(client, out, verb).await,
        RaftCommand::StepDown(verb) => {
            let request = StepDownRequest { to: verb.to.clone() };
            change_leader(client, out, Route::StepDown, &request).await
        }
        RaftCommand::ForceStandalone(verb) => standalone::go_standalone(client, out, verb).await,
        RaftCommand::Whole(typed) => standalone::whole(client, out, typed).await,
        RaftCommand::StartElection => {
            client.named_one("raft start-election")?;
            change_leader(client, out, Route::StartElection, &serde_json::json!({})).await
        }
    }
}

async fn change_leader(client: &Client, out: &Out, route: Route, body: &impl serde::Serialize) -> Result<(), Failed> {
    let before = client.get::<RaftView>(Route::Raft).await.ok().map(|view| (view.leader, view.term));
    let leading: Leading = client.call(route, body).await.inspect_err(|failed| {
        if failed.is_outcome() {
            changed::set(true);
        }
    })?;
    changed::set(before != Some((leading.leader.clone(), leading.term)));
    print_leader(out, &leading);
    Ok(())
}

fn print_leader(out: &Out, leading: &Leading) {
    match &leading.leader {
        Some(leader) => out.say(&format!("{leader} is now the leader (term {})", leading.term)),
        None => out.say(
            "leadership was transferred, but this node does not know the new leader yet; see `pkgctl raft status`",
        ),
    }
    out.value(leading);
}

async fn status(client: &Client, out: &Out) -> Result<(), Failed> {
    let view: RaftView = match client.get(Route::Raft).await {
        Ok(view) => view,
        Err(failed) => return cluster::unconfigured(client, out, failed).await,
    };
    let cluster = view.cluster.map_or("not in a cluster yet".to_owned(), |id| format!("of cluster {id}"));
    out.say(&format!("{} (node {}) {cluster}: {}, term {}", view.node, view.id, role(view.role), view.term));
    if let Some(profile) = view.profile {
        let (min, max) = profile.election();
        let heartbeat = profile.heartbeat();
        out.say(&format!(
            "profile {}: election timeout {} to {} ms, heartbeat {} ms, pre-vote",
            profile.word(),
            min.as_millis(),
            max.as_millis(),
            heartbeat.as_millis()
        ));
    }
    out.say(&format!(
        "last log index {}, committed {}, applied {}, snapshot {}",
        index(view.last_log),
        index(view.committed),
        index(view.applied),
        index(view.snapshot)
    ));
    if view.changing {
        out.say(
            "a membership change is in progress: until it completes, both the old and the new voters must have a \
             quorum",
        );
    }
    let head = ["ID", "NODE", "ADDRESS", "VOTE", "ROLE", "LOG", "LAST CONTACT"];
    let rows: Vec<Vec<String>> = view.members.iter().map(|member| row(member, &view)).collect();
    out.table(&head, &rows);
    if !view.by_the_leader {
        out.warn("cannot reach a leader: the replication progress of the other members is unknown");
    }
    if let Some(text) = quorum_warning(&view) {
        out.warn(&text);
    }
    out.value(&view);
    Ok(())
}

/// A warning if the leader has had no response from a quorum for longer than the election timeout.
fn quorum_warning(view: &RaftView) -> Option<String> {
    let leader = view.leader.as_ref()?;
    let profile = view.profile?;
    let ago = view.majority_heard.filter(|ago| ago.duration() > profile.election().1)?;
    Some(format!(
        "{leader} has had no response from a quorum for {ago} and cannot commit changes. If the network is \
         partitioned, another node may be the leader by now; query the other nodes, or check why they are \
         unresponsive"
    ))
}

fn row(member: &RaftMember, view: &RaftView) -> Vec<String> {
    let heard = member.heard.map_or("-".to_owned(), |ago| format!("{ago} ago"));
    let what = if member.leader {
        "leader"
    } else if member.id == view.id {
        role(view.role)
    } else if member.voter {
        "follower"
    } else {
        "learner"
    };
    vec![
        member.id.to_string(),
        member.name.clone(),
        member.address.to_string(),
        if member.voter { "yes" } else { "no" }.to_owned(),
        what.to_owned(),
        index(member.matched),
        heard,
    ]
}

fn index(index: Option<LogIndex>) -> String {
    index.map_or("-".to_owned(), |index| index.to_string())
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Down => "down",
    }
}
