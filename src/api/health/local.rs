//! Findings about the responding node's keeper and store, which only it knows.

use super::Inputs;
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::State;
use crate::package::Millis;

pub(super) fn findings(state: &State, Inputs { node, local, raft, .. }: &Inputs) -> Vec<Finding> {
    let keeper = |cause: &str| Finding::new(FindingKind::Keeper, cause);
    let is_pair = state.peer_of(local.node).is_some();
    let mut all = Vec::new();
    if raft.leader.is_none() && !state.coverage.is_on() && !is_pair {
        let cause = "no leader is known to this node: changes are blocked, but packages keep running while a majority of \
                     keepers is reachable";
        all.push(Finding::new(FindingKind::NoLeader, cause));
    }
    let is_witness = state.nodes.get(&local.node).is_some_and(|node| node.witness);
    if local.scheduling.as_deref() == Some("best-effort") && !is_witness {
        let cause = "scheduling is best-effort on this node, not real-time: under heavy load the node may lose its lease and \
                     stop its packages";
        all.push(keeper(cause).remedy("check `scheduling` in agent.toml and that the keeper has CAP_SYS_NICE"));
    }
    all.extend(local.lease.skew_ppm.map(|ppm| {
        let percent = f64::from(ppm.unsigned_abs()) / 10_000.0;
        let cause = format!(
            "this node's NTP-adjusted and raw clocks differ in rate by {percent:.1} %: its leases may expire early"
        );
        keeper(&cause).remedy("check time synchronization (chronyc tracking, timedatectl)")
    }));
    all.extend(local.keeper_waits.iter().map(|what| keeper(&format!("this node's keeper is not ready yet: {what}"))));
    if local.keeper_version.is_none() {
        let cause = "this node's keeper is not connected: the node holds no lease and cannot own packages";
        all.push(keeper(cause).remedy("check `systemctl status pkgctl-keeper`"));
    } else if !local.lease.is_live() || local.lease.left == Millis(0) {
        all.push(keeper(
            "this node's keeper holds no lease: the node cannot run packages until a majority of voters grants it one",
        ));
    }
    all.extend(local.keeper_version.iter().filter(|version| **version != local.agent_version).map(|version| {
        let cause = format!(
            "this node's keeper is version {version} but its agent is {}: the keeper should switch versions within a minute",
            local.agent_version
        );
        keeper(&cause).remedy("if it does not, run `pkgctl node leave`, then `systemctl restart pkgctl-keeper`")
    }));
    let effect = if is_pair { "" } else { ", so the node has taken itself out of service" };
    let failed = |why| Finding::new(FindingKind::Agent, format!("this node's store has failed{effect}: {why}"));
    all.extend(raft.fatal.iter().map(failed));
    all.into_iter().map(|finding| finding.nodes([node])).collect()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::api::local::Local;

    use crate::keeper_protocol::LeaseView;

    fn warned(lease: LeaseView) -> bool {
        let all = findings(&State::default(), &Inputs::of_test(Local { lease, ..Local::default() }));
        all.iter().any(|finding| finding.cause.contains("clocks differ in rate by 5.0 %"))
    }

    #[test]
    fn clock_skew_warns_per_rule_2() {
        assert!(warned(LeaseView { skew_ppm: Some(-50_000), ..LeaseView::default() }));
        assert!(!warned(LeaseView::default()));
    }
}
