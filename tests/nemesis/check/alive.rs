//! I4: when everything has healed, every package that a healthy node may own runs again, and is answered, within a bound.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail};
use pkgctl::api::types::Status;
use pkgctl::engine::model::state::Desired;
use pkgctl::engine::reporting::view::PackageView;
use pkgctl::lab::wait_until;

use crate::api_client::{ApiClient, Response};
use crate::testbed::{NODES, Testbed};
use crate::timeline::Timeline;

/// Forty lease durations, which is ample for a loaded machine.
pub const ALIVE_WITHIN: Duration = Duration::from_secs(60);
/// The time for every node to become a member with a session again, including any join.
const WHOLE_WITHIN: Duration = Duration::from_secs(180);

/// The status from the first node whose view is not stale.
pub fn status(testbed: &Testbed, api: &ApiClient) -> Option<Status> {
    NODES.iter().filter(|node| testbed.is_on(node)).find_map(|node| api.status(&testbed.socket(node)))
}

fn eligible(view: &PackageView, out: &BTreeSet<&'static str>) -> bool {
    view.desired == Desired::Running && view.nodes.iter().any(|n| n.permitted && !out.contains(n.name.as_str()))
}

/// Waits until every package is reported as running. Returns how many needed `run` because they had failed on all of
/// their nodes.
///
/// `commanded` are the packages that operators may have stopped, which are run again. `out` are the nodes that are
/// currently not members.
pub fn check(
    testbed: &Testbed,
    api: &ApiClient,
    commanded: &BTreeSet<usize>,
    out: &BTreeSet<&'static str>,
    timeline: &Timeline,
) -> Result<usize> {
    let mut left = commanded.clone();
    left.retain(|number| !run(testbed, api, *number));
    let mut waiting = Vec::new();
    let alive = wait_until(ALIVE_WITHIN, || {
        left.retain(|number| !run(testbed, api, *number));
        let views = status(testbed, api)?.packages;
        let mut due = testbed.targets.iter().filter_map(|t| views.iter().find(|v| v.name.as_str() == t.name));
        waiting = due.by_ref().filter(|v| eligible(v, out) && v.state.word() != "running").map(headline).collect();
        (waiting.is_empty() && left.is_empty()).then_some(())
    });
    if alive.is_none() {
        bail!("not alive {ALIVE_WITHIN:?} after the heal: {waiting:?}; commands not taken for {left:?}");
    }
    revive(testbed, api, out, timeline)
}

/// A package's state, and each node's eligibility.
pub fn headline(view: &PackageView) -> String {
    let nodes: Vec<String> = view.nodes.iter().map(|n| format!("{} {}", n.name, n.why)).collect();
    format!("{} is {} ({})", view.name, view.headline(), nodes.join(", "))
}

fn run(testbed: &Testbed, api: &ApiClient, number: usize) -> bool {
    let path = format!("/v1/packages/{}/run", testbed.targets[number].name);
    let mut on = NODES.iter().filter(|node| testbed.is_on(node));
    on.any(|node| {
        let response = api.request(&testbed.socket(node), "POST", &path, Some(b"{}".to_vec()));
        matches!(response, Response::Answer { status: 200, .. })
    })
}

/// Issues `run`, as an operator would, for packages that have no eligible node after failed starts. They must then
/// start.
fn revive(testbed: &Testbed, api: &ApiClient, out: &BTreeSet<&'static str>, timeline: &Timeline) -> Result<usize> {
    let mut revived = BTreeSet::new();
    let mut waiting = Vec::new();
    let all = wait_until(ALIVE_WITHIN, || {
        let views = status(testbed, api)?.packages;
        waiting.clear();
        for (number, target) in testbed.targets.iter().enumerate() {
            let view = views.iter().find(|v| v.name.as_str() == target.name)?;
            if view.state.word() == "running" {
                continue;
            }
            waiting.push(headline(view));
            let ownable = target.nodes.iter().any(|node| !out.contains(node));
            if !eligible(view, out) && ownable && run(testbed, api, number) && revived.insert(number) {
                timeline.log(format!("run again: {}", headline(view)));
            }
        }
        let no_node = |t: &&crate::testbed::Target| t.nodes.iter().all(|node| out.contains(node));
        (waiting.len() <= testbed.targets.iter().filter(no_node).count()).then_some(())
    });
    match all {
        Some(()) => Ok(revived.len()),
        None => bail!("not running {ALIVE_WITHIN:?} after `run`: {waiting:?}"),
    }
}

/// Waits until every node is a responsive member with a session. Removed nodes are joined again.
pub fn wait_for_all_members(
    testbed: &Testbed,
    api: &ApiClient,
    removed: &mut BTreeSet<&'static str>,
    timeline: &Timeline,
) -> Result<()> {
    let mut why = String::new();
    let whole = wait_until(WHOLE_WITHIN, || {
        match missing(testbed, api) {
            None => "no leader vouches for anybody".clone_into(&mut why),
            Some(Missing::Nothing) => return Some(Ok(())),
            Some(Missing::Waiting(what)) => why = what,
            Some(Missing::IncompleteJoin(node)) => {
                timeline.log(format!("{node} is a member and does not know it: it is removed, to join again"));
                remove(testbed, api, node);
            }
            Some(Missing::Member(node)) => {
                timeline.log(format!("{node} joins again"));
                removed.remove(node);
                if let Err(e) = rejoin(testbed, api, node) {
                    return Some(Err(e));
                }
            }
        }
        None
    });
    whole.unwrap_or_else(|| bail!("not whole {WHOLE_WITHIN:?} after the heal: {why}"))
}

enum Missing {
    Nothing,
    /// The cluster will recover automatically.
    Waiting(String),
    /// This node must join again.
    Member(&'static str),
    /// This node was admitted, but lost power before it learned of that.
    IncompleteJoin(&'static str),
}

fn missing(testbed: &Testbed, api: &ApiClient) -> Option<Missing> {
    let cluster = status(testbed, api)?.cluster?;
    for node in NODES {
        match cluster.nodes.iter().find(|n| n.name.as_str() == node) {
            None => return Some(Missing::Member(node)),
            Some(n) if n.leaving => return Some(Missing::Waiting(format!("{node} is being removed"))),
            Some(n) if n.session.is_none() && is_unconfigured(testbed, api, node) => {
                return Some(Missing::IncompleteJoin(node));
            }
            Some(n) if n.session.is_none() || n.silent || !n.voter || !n.lease_voter => {
                return Some(Missing::Waiting(format!("{n:?}")));
            }
            Some(_) => {}
        }
    }
    let changing = cluster.lease_sets_changing.then(|| "the lease sets are changing".to_owned());
    Some(changing.map_or(Missing::Nothing, Missing::Waiting))
}

/// Whether a node's own agent is in no cluster.
fn is_unconfigured(testbed: &Testbed, api: &ApiClient, node: &str) -> bool {
    // Only an agent outside any cluster answers a package query with `no_cluster`.
    let response = api.request(&testbed.socket(node), "GET", "/v1/packages/none", None);
    matches!(response, Response::Answer { status: 409, body } if String::from_utf8_lossy(&body).contains("\"no_cluster\""))
}

/// Tries to remove a node. If the request is refused, the caller's next poll retries it.
fn remove(testbed: &Testbed, api: &ApiClient, node: &str) {
    let body = serde_json::json!({ "node": node }).to_string();
    for other in NODES.iter().filter(|other| **other != node) {
        let response =
            api.request(&testbed.socket(other), "POST", "/v1/cluster/remove", Some(body.clone().into_bytes()));
        if matches!(response, Response::Answer { status: 200, .. }) {
            return;
        }
    }
}

fn rejoin(testbed: &Testbed, api: &ApiClient, node: &str) -> Result<()> {
    if testbed.is_on(node) {
        testbed.lab.power_off(node)?;
    }
    testbed.discard_state(node)?;
    testbed.lab.power_on(node)?;
    testbed.join(node, api)
}
