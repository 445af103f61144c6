//! Recovery from lost quorum: `pkgctl raft force-standalone` makes a node a new cluster, `fence confirm` asserts that
//! the old cluster's nodes are off, and `raft whole` ends standalone mode.

use std::io::{BufRead, IsTerminal, stdin};
use std::time::Duration;

use clap::Parser;
use tokio::time::{sleep, timeout};

use crate::api::route::Route;
use crate::api::types::raft::{OtherMember, StandaloneBegun, StandalonePlan, StandaloneRequest};
use crate::api::types::{Changed, ClusterStatus, Status};
use crate::cli::client::Client;
use crate::cli::confirm::Typed;
use crate::cli::everyday::status::outside;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::ClusterId;
use crate::engine::membership::standalone::Standalone;
use crate::package::NodeName;

/// How long the agent may take to stop its keeper and restart as the new cluster.
const UP_WITHIN: Duration = Duration::from_secs(60);
/// How long the restarted keeper may take to get a session.
const KEEPER_WITHIN: Duration = Duration::from_secs(15);
/// The API error code when there is no leader.
const UNAVAILABLE: &str = "unavailable";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(in crate::cli) const EXAMPLES: &str = "\
Examples:
  pkgctl raft force-standalone               show the risks, then prompt
  pkgctl raft force-standalone --dry-run     only show the risks
  pkgctl raft force-standalone --yes-i-know prod --fence
  pkgctl fence confirm n2                    confirm that n2 will stay off
  pkgctl fence confirm --unlisted            confirm that no unknown node runs

Until all other nodes are fenced or confirmed off and you have run
`fence confirm --unlisted`, only every-node resources run.

Exit codes: 0 success, 2 the cluster's name was not entered at the prompt,
4 refused (a quorum is reachable, this node is not a voter or is the
only voter, or --yes-i-know has the wrong name), 5 still in progress.";

/// `pkgctl raft force-standalone`.
#[derive(Clone, Debug, Parser)]
pub struct ForceStandalone {
    #[command(flatten)]
    pub typed: Typed,
    /// Immediately fence the other nodes that have a fence device
    #[arg(long)]
    pub fence: bool,
    /// Show the consequences without changing anything
    #[arg(long, conflicts_with_all = ["fence", "name"])]
    pub dry_run: bool,
}

/// Shows the consequences, prompts for the cluster's name, and waits until the node is a single-node cluster.
pub async fn go_standalone(client: &Client, out: &Out, verb: &ForceStandalone) -> Result<(), Failed> {
    client.on_this_node("raft force-standalone")?;
    let plan: StandalonePlan = client.get(Route::StandalonePlan).await?;
    // Check this first, because a refused plan is incomplete; for example, it may list no other nodes.
    if let Some(why) = &plan.refused {
        return Err(Failed::rejected(why.clone()));
    }
    show(out, &plan);
    if verb.dry_run {
        out.value(&plan);
        return Ok(());
    }
    let ask = "To force this node standalone and take responsibility for keeping all other nodes off";
    let cluster = typed(out, &verb.typed, CLUSTER, &plan.cluster, ask)?;
    let request = StandaloneRequest { cluster, fence: verb.fence };
    let begun: StandaloneBegun = client.call(Route::ForceStandalone, &request).await?;
    out.progress(&format!("the new cluster's data is ready; the agent is restarting as cluster {}", begun.cluster));
    let leads = |cluster: &ClusterStatus| cluster.leader.is_some();
    let up = timeout(UP_WITHIN, wait_until_up(client, begun.cluster, leads)).await;
    let up = up.map_err(|_| {
        Failed::waiting(format!(
            "this node has not restarted as the new cluster {} after {UP_WITHIN:?}; check `pkgctl cluster status` and \
             the agent's log. If a leader contacted this node meanwhile, force-standalone was cancelled",
            begun.cluster
        ))
    })?;
    // The new cluster exists even if the keeper is late; its warnings then report that.
    let has_session = |cluster: &ClusterStatus| cluster.nodes.iter().any(|node| node.session.is_some());
    let up = timeout(KEEPER_WITHIN, wait_until_up(client, begun.cluster, has_session)).await.unwrap_or(up);
    out.say(&format!("{} is now the single-node cluster {} ({})", plan.node, up.name, up.id));
    out.say(&format!("its data from cluster {} is kept in {}", begun.from, begun.kept));
    for text in &up.warnings {
        out.warn(text);
    }
    out.value(
        &serde_json::json!({"cluster": begun.cluster, "from": begun.from, "kept": begun.kept, "fallback": up.standalone}),
    );
    Ok(())
}

/// Waits until the agent reports the cluster `id` and `is_up` holds.
async fn wait_until_up(client: &Client, id: ClusterId, is_up: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
    wait_for_status(client, |status| status.cluster.filter(|cluster| cluster.id == id && is_up(cluster))).await
}

/// Polls the agent's status until `wanted` returns a value.
pub(crate) async fn wait_for_status<T>(client: &Client, wanted: impl Fn(Status) -> Option<T>) -> T {
    loop {
        // Errors are expected while the agent restarts.
        if let Ok(Some(status)) = client.get_if_any(Route::Status).await
            && let Some(found) = wanted(status)
        {
            return found;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn show(out: &Out, plan: &StandalonePlan) {
    let upto = plan.last_log.map_or_else(|| "none".to_owned(), |last| format!("index {last}"));
    out.say(&format!(
        "{} is one of {} voters of cluster {} ({}); its last log entry: {upto}. The other nodes are:",
        plan.node, plan.voters, plan.cluster, plan.id
    ));
    let row = |other: &OtherMember| {
        let word = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
        let owned: Vec<&str> = other.owned.iter().map(|package| package.as_str()).collect();
        vec![
            other.name.to_string(),
            other.address.to_string(),
            word(other.voter),
            word(other.answers),
            word(other.fence_device),
            owned.join(" "),
        ]
    };
    let rows: Vec<Vec<String>> = plan.others.iter().map(row).collect();
    out.table(&["NODE", "ADDRESS", "VOTE", "RESPONDS", "FENCE DEVICE", "OWNED"], &rows);
    out.say("\nIf this node is forced standalone:");
    for text in &plan.gives_up {
        out.say(&format!("  - {text}"));
    }
}

/// Values for the `of` argument of [`typed`].
pub const CLUSTER: &str = "cluster";
pub(super) const NODE: &str = "node";

/// Requires the user to confirm by entering `name`, with `--yes-i-know` or at a prompt. `of` is the kind of object that
/// it names.
pub fn typed(out: &Out, given: &Typed, of: &str, name: &str, ask: &str) -> Result<String, Failed> {
    if let Some(given) = &given.name {
        let wrong = || Failed::rejected(format!("the {of} is called '{name}', not '{given}'; nothing was changed"));
        return if given == name { Ok(given.clone()) } else { Err(wrong()) };
    }
    if out.is_json() || !stdin().is_terminal() {
        return Err(Failed::usage(format!(
            "nothing was changed: cannot prompt for the {of}'s name in non-interactive mode; add --yes-i-know {name} \
             to confirm"
        )));
    }
    out.say(&format!("\n{ask}, type the name of the {of}:"));
    let mut line = String::new();
    stdin().lock().read_line(&mut line).map_err(|e| Failed::usage(format!("nothing was changed: {e}")))?;
    match line.trim() {
        typed if typed == name => Ok(typed.to_owned()),
        other => Err(Failed::usage(format!("nothing was changed: '{other}' is not '{name}'"))),
    }
}

/// In standalone mode, explains what `fence confirm` asserts and prompts for confirmation, because it lets packages
/// start here. Does nothing unless this confirmation is outstanding.
pub(crate) async fn confirm_old_cluster_off(
    client: &Client,
    out: &Out,
    node: Option<&NodeName>,
    given: &Typed,
) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    let Some(cluster) = &status.cluster else { return Ok(()) };
    let Some(claims) = cluster.standalone.as_ref().and_then(|standalone| claims(standalone, node)) else {
        return Ok(());
    };
    for text in &claims {
        out.say(text);
    }
    let (of, name) = node.map_or((CLUSTER, cluster.name.as_str()), |node| (NODE, node.as_str()));
    typed(out, given, of, name, "To confirm this and accept the risk").map(drop)
}

/// The user's assertion about a former member (or, without `node`, about unlisted nodes), and the consequence if it is
/// false. Returns `None` unless that confirmation is outstanding.
fn claims(standalone: &Standalone, node: Option<&NodeName>) -> Option<[String; 2]> {
    let from = standalone.from;
    let (claim, who) = match node {
        Some(node) => {
            let (_, former) = standalone.unconfirmed().find(|(_, former)| former.name == *node)?;
            let claim = format!(
                "You are confirming that {node} ({}), a node of cluster {from}, is off and will stay off, or has \
                 left that cluster.",
                former.address
            );
            (claim, node.as_str())
        }
        None if standalone.unlisted.is_some() => return None,
        None => {
            let formers: Vec<&str> = standalone.formers.values().map(|former| former.name.as_str()).collect();
            let claim = format!(
                "You are confirming that, apart from {}, cluster {from} has no active nodes: either none has joined \
                 since this node lost contact, or those that joined are off.",
                formers.join(", ")
            );
            (claim, "an unlisted node")
        }
    };
    let risk = format!(
        "If this is wrong, {who} may run the same packages as this node (split-brain): two nodes would write to the \
         same data, and pkgctl cannot prevent it."
    );
    Some([claim, risk])
}

/// Describes the effect of a `fence confirm` on waiting packages.
pub(crate) async fn confirmation_effect(client: &Client) -> String {
    match client.after_change().get::<Status>(Route::Status).await {
        Ok(status) => effect_text(status.cluster.and_then(|cluster| cluster.standalone).as_ref()),
        Err(_) => "`pkgctl status` shows what packages wait for".to_owned(),
    }
}

/// Packages keep waiting until every outstanding confirmation has been given.
fn effect_text(standalone: Option<&Standalone>) -> String {
    match standalone.and_then(Standalone::wait) {
        Some(wait) => format!("no package starts yet: {wait}"),
        None => "packages that were waiting for this confirmation will now start".to_owned(),
    }
}

/// The remedy when a confirmation fails for lack of quorum.
const STANDALONE_HINT: &str = "if quorum cannot be restored in time, first run `pkgctl raft force-standalone` on a surviving node, then repeat \
     this command there (docs/guides/standalone.md)";

/// Adds [`STANDALONE_HINT`] to a failure that was caused by a missing leader.
pub(crate) fn with_standalone_hint(failed: Failed) -> Failed {
    if failed.is_any_of(&[UNAVAILABLE]) { failed.and(STANDALONE_HINT) } else { failed }
}

/// The error of `raft whole` outside standalone mode.
fn nothing_to_declare(has_leader: bool) -> String {
    let nothing = "this cluster was not forced standalone, or has already been declared whole: there is nothing to declare, \
         and nothing was changed";
    if has_leader { nothing.to_owned() } else { format!("{nothing}. The cluster has no leader: {STANDALONE_HINT}") }
}

/// `pkgctl raft whole`.
pub async fn whole(client: &Client, out: &Out, given: &Typed) -> Result<(), Failed> {
    client.on_this_node("raft whole")?;
    let status: Status = client.get(Route::Status).await?;
    let Some(cluster) = &status.cluster else { return Err(Failed::rejected(outside(&status))) };
    let has_leader = cluster.leader.is_some() && !status.stale;
    let Some(standalone) = &cluster.standalone else { return Err(Failed::rejected(nothing_to_declare(has_leader))) };
    let formers: Vec<&str> = standalone.formers.values().map(|former| former.name.as_str()).collect();
    out.say(&format!(
        "this cluster was split from cluster {} by force-standalone. Continue only if none of these nodes will ever be started \
         with its old cluster data: {}",
        standalone.from,
        formers.join(", ")
    ));
    typed(out, given, CLUSTER, &cluster.name, "To confirm this")?;
    let changed: Changed = client.call(Route::EndStandalone, &serde_json::json!({})).await?;
    out.say("the cluster is whole: standalone mode has ended, and the old cluster's members are no longer tracked");
    out.value(&changed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::engine::membership::standalone::{Confirmation, Former};
    use crate::engine::{LogIndex, NodeId, WallMillis};

    fn name(of: &str) -> NodeName {
        NodeName::new(of).unwrap()
    }

    fn standalone() -> Standalone {
        let former = |of: &str, off| Former { name: name(of), address: "10.0.0.9:7420".parse().unwrap(), off };
        let word = Confirmation { at: WallMillis(5), how: "root".to_owned() };
        Standalone {
            from: ClusterId(7),
            begun: LogIndex(9),
            since: WallMillis(5),
            by: "root".to_owned(),
            formers: BTreeMap::from([(NodeId(2), former("n2", None)), (NodeId(3), former("n3", Some(word)))]),
            unlisted: None,
        }
    }

    #[test]
    fn only_outstanding_confirmations_are_explained() {
        let mut standalone = standalone();
        let [claim, risk] = claims(&standalone, Some(&name("n2"))).unwrap();
        assert!(claim.contains("n2 (10.0.0.9:7420)") && claim.contains("will stay off"), "{claim}");
        assert!(risk.contains("n2 may run") && risk.contains("two nodes"), "{risk}");
        let [claim, _] = claims(&standalone, None).unwrap();
        assert!(claim.contains("apart from n2, n3"), "{claim}");
        assert_eq!(claims(&standalone, Some(&name("n3"))), None, "it was said before");
        assert_eq!(claims(&standalone, Some(&name("n4"))), None, "it is nobody of the old cluster");
        standalone.unlisted = Some(Confirmation { at: WallMillis(6), how: "root".to_owned() });
        assert_eq!(claims(&standalone, None), None);
    }

    #[test]
    fn package_starts_are_announced_only_after_the_last_confirmation() {
        let mut standalone = standalone();
        let word = Confirmation { at: WallMillis(6), how: "root".to_owned() };
        let then = effect_text(Some(&standalone));
        assert!(
            then.starts_with("no package starts yet") && then.contains("on n2") && then.contains("--unlisted"),
            "{then}"
        );
        standalone.unlisted = Some(word.clone());
        assert!(effect_text(Some(&standalone)).starts_with("no package starts yet"));
        standalone.formers.get_mut(&NodeId(2)).unwrap().off = Some(word);
        assert_eq!(effect_text(Some(&standalone)), "packages that were waiting for this confirmation will now start");
        assert_eq!(effect_text(None), "packages that were waiting for this confirmation will now start");
    }

    #[test]
    fn a_confirmation_without_quorum_suggests_force_standalone() {
        let lost =
            with_standalone_hint(Failed::unreachable("no leader".to_owned()).with_code(Some(UNAVAILABLE.to_owned())));
        assert!(lost.message.starts_with("no leader; ") && lost.message.contains("force-standalone"), "{lost:?}");
        assert_eq!(lost.number(), 3);
        let refused = with_standalone_hint(
            Failed::rejected("no such node".to_owned()).with_code(Some("no_such_node".to_owned())),
        );
        assert_eq!(refused.message, "no such node");
        assert!(nothing_to_declare(true).contains("nothing to declare"));
        assert!(!nothing_to_declare(true).contains("force-standalone"));
        assert!(nothing_to_declare(false).contains("force-standalone"));
    }

    #[test]
    fn a_confirmation_requires_the_exact_name() {
        let out = Out::new(true);
        let given = |given: Option<&str>| Typed { name: given.map(str::to_owned) };
        let ask = |words: &Typed| typed(&out, words, NODE, "n2", "To say so");
        assert_eq!(ask(&given(Some("n2"))).ok().as_deref(), Some("n2"));
        let refused = |words| ask(&given(words)).unwrap_err().message;
        assert!(refused(Some("n3")).contains("the node is called 'n2', not 'n3'; nothing was changed"));
        assert!(refused(None).contains("--yes-i-know n2"));
    }
}
