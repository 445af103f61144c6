//! Findings about the cluster's modes, watchdogs and notifications, and about the work of operators.

use super::voters::present;
use super::{Inputs, names};
use crate::api::local::Local;
use crate::api::types::health::{Finding, FindingKind};
use crate::api::types::keep_running::KeepRunning;
use crate::engine::membership::roll::{Roll, RollState};
use crate::engine::model::state::Watchdog;
use crate::engine::reporting::notice::{Lost, Severity};
use crate::engine::scheduling::maintenance::{Directive, Scope};
use crate::engine::{NodeId, State};

/// The modes that affect the meaning of all other findings.
pub(super) fn modes(state: &State) -> impl Iterator<Item = Finding> {
    let failover_off = KeepRunning::of(state).warning().map(|cause| {
        let finding = Finding::new(FindingKind::FailoverOff, cause);
        if state.coverage.is_on() { finding.hint("run `pkgctl maintenance off --all`") } else { finding }
    });
    let rotation = state.ca_rotation_progress().map(|progress| format!("the CA is being replaced ({progress})"));
    failover_off
        .into_iter()
        .chain(standalone(state))
        .chain(rotation.map(|it| Finding::new(FindingKind::ClusterChange, it)))
        .chain(state.roll.as_ref().and_then(roll))
}

fn roll(roll: &Roll) -> Option<Finding> {
    let step = roll.describe_step();
    let finding = match &roll.state {
        RollState::Active { waits_for } => {
            let wait = waits_for.as_ref().map_or_default(|why| format!(": {why}"));
            Finding::new(FindingKind::Roll, format!("a roll is {step}{wait}"))
        }
        RollState::Stopped { why, .. } => {
            let finding = Finding::new(FindingKind::Roll, format!("a roll has stopped while {step}: {why}"));
            Finding { severity: Severity::Warning, ..finding.remedy(roll.remedy()) }
        }
        RollState::Finished | RollState::Aborted => return None,
    };
    Some(finding.nodes([roll.node()]))
}

pub(super) fn findings(state: &State, inputs: &Inputs) -> Vec<Finding> {
    let mut all = watchdogs(state, &inputs.local);
    all.extend(state.told.iter().filter_map(|(target, delivery)| {
        let Lost { count, why, .. } = delivery.lost.as_ref()?;
        let notices = if *count == 1 { "a notification".to_owned() } else { format!("{count} notifications") };
        let finding =
            Finding::new(FindingKind::NotificationLost, format!("{notices} to {target} could not be delivered: {why}"));
        Some(finding.remedy_within(". ", "Test the target with `pkgctl notify test`", ""))
    }));
    all.extend(without_notify_target(state));
    all.extend(state.drained.iter().map(|(id, directive)| {
        let name = state.name_of(*id);
        let cause = format!("{name} was drained {}: no packages are assigned to it", by_whom(directive));
        Finding::new(FindingKind::Drained, cause)
            .aside(format!("undo with `pkgctl node undrain {name}`"))
            .members(state, [*id])
    }));
    all.extend(state.worked_on().into_iter().map(|(scope, directive)| {
        let cause =
            format!("{scope} is in maintenance, set {}: nothing is started, stopped or moved", by_whom(directive));
        let remedy = format!("end maintenance with `pkgctl maintenance off {}`", scope.arguments());
        let finding = Finding::new(FindingKind::Maintenance, cause).aside(remedy);
        match &scope {
            Scope::Everything => finding.packages(state.packages.keys()),
            Scope::Node(node) => {
                let covered = state.node_named(node).and_then(|id| state.maintenance.nodes.get(&id));
                finding.packages(covered.into_iter().flat_map(|covered| &covered.packages)).nodes([node])
            }
            Scope::Package(package) => finding.packages([package]),
        }
    }));
    if state.lease_sets.len() > 1 || state.lease_sets.values().any(|set| *set != state.raft_voters) {
        let cause = "the voters are changing: a node is gaining or losing its vote, and the change is not complete yet";
        all.push(Finding::new(FindingKind::ClusterChange, cause).hint("`pkgctl cluster status` shows the progress"));
    }
    let pending = |why| Finding::new(FindingKind::ClusterChange, format!("a cluster change is pending: {why}"));
    all.extend(inputs.waits.iter().map(pending));
    all
}

fn by_whom(Directive { by, since, until, .. }: &Directive) -> String {
    let until = until.map_or_default(|until| format!(" until {}", until.utc()));
    format!("by {by} at {}{until}", since.utc())
}

/// Voters that would send no notifications as the leader, although other nodes would.
fn without_notify_target(state: &State) -> Option<Finding> {
    let lacking = state.raft_voters.difference(&state.notifiers).copied();
    let lacking: Vec<NodeId> = lacking.filter(|id| state.session_of(*id).is_some()).collect();
    if lacking.is_empty() {
        return None;
    }
    let example = state.name_of(*state.notifiers.first()?);
    let cause = format!(
        "there is no notification target on {}, so failures are not notified while the leader is there",
        names(state, &lacking)
    );
    let remedy = format!("copy the [[notify]] sections from the agent.toml of {example}, and restart pkgctl-agent");
    Some(Finding::new(FindingKind::NoNotifyTarget, cause).remedy(remedy).members(state, lacking))
}

/// A down node's report may be stale, so an unusable watchdog is omitted and a pending reset is presented as the node's last
/// report.
fn watchdogs(state: &State, local: &Local) -> Vec<Finding> {
    let present = present(state, local);
    let finding = |(id, watchdog): (&NodeId, &Watchdog)| {
        let name = state.name_of(*id);
        let sentence = watchdog.sentence();
        let cause = match (watchdog, present.contains(id)) {
            (Watchdog::Armed { .. }, _) | (Watchdog::Unusable { .. }, false) => return None,
            (Watchdog::Unusable { .. } | Watchdog::Starved { .. }, true) => format!("{name} {sentence}"),
            (Watchdog::Starved { .. }, false) => format!("{name} is down; it last reported that it {sentence}"),
        };
        Some(Finding::new(FindingKind::Watchdog, cause).members(state, [*id]))
    };
    state.watchdogs.iter().filter_map(finding).collect()
}

/// Lasts from force-standalone until an operator runs `pkgctl raft whole`.
fn standalone(state: &State) -> Option<Finding> {
    let standalone = state.standalone.as_ref()?;
    let from = standalone.from;
    let by = &standalone.by;
    if let Some(wait) = standalone.wait() {
        let cause = format!("{wait}. No package is assigned until then (force-standalone by {by})");
        return Some(Finding::new(FindingKind::Standalone, cause));
    }
    let formers: Vec<&str> = standalone.formers.values().map(|former| former.name.as_str()).collect();
    let cause = format!(
        "this cluster was split from cluster {from} (force-standalone by {by}): to prevent split-brain, the old cluster's \
         nodes ({}) must stay powered off or have left it",
        formers.join(", ")
    );
    let remedy = "Once the old cluster cannot return, run `pkgctl raft whole` (docs/guides/standalone.md)";
    Some(Finding::new(FindingKind::Standalone, cause).remedy_within(". ", remedy, ""))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::engine::model::state::Session;
    use crate::engine::{Nonce, SessionId};
    use crate::package::Millis;

    fn start(state: &mut State, nodes: &[u64]) {
        for &node in nodes {
            let session = Session { node: NodeId(node), nonce: Nonce(node), ttl: Millis(1500) };
            state.sessions.insert(SessionId(node), session);
        }
    }

    #[test]
    fn watchdog_report_of_a_down_node_is_omitted_or_marked_stale() {
        let mut state = State::default();
        let why = || "no reason".to_owned();
        state.watchdogs.insert(NodeId(1), Watchdog::Unusable { why: why() });
        state.watchdogs.insert(NodeId(2), Watchdog::Starved { why: why() });
        let all = watchdogs(&state, &Local::default());
        assert_matches!(&all[..], [one] if one.cause.contains("it last reported that it is being reset"), "{all:?}");
        start(&mut state, &[1, 2]);
        let all = watchdogs(&state, &Local::default());
        assert!(all.len() == 2 && all.iter().all(|one| !one.cause.contains("last reported")), "{all:?}");
    }

    #[test]
    fn only_running_voters_lack_a_notification_target_and_only_if_another_node_has_one() {
        let mut state = State { raft_voters: [1, 2, 3].map(NodeId).into(), ..State::default() };
        start(&mut state, &[1, 2, 4]);
        assert_eq!(without_notify_target(&state), None);
        state.notifiers.insert(NodeId(1));
        assert!(without_notify_target(&state).unwrap().cause.contains("target on node 2, so"));
        state.notifiers.insert(NodeId(2));
        assert_eq!(without_notify_target(&state), None);
    }
}
