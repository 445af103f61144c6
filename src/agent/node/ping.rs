//! Pings the addresses that this node's packages list in `ping`, and decides which of them are unreachable.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::{join, join_all};
use openraft::AsyncRuntime;

use super::{NodeEvent, NodeReports};
use crate::agent::context::{Pass, packages_of};
use crate::agent::event_loop::Event;
use crate::agent::platform::Platform;
use crate::engine::network::interfaces::DeadInterfaces;
use crate::engine::{NodeId, State};

const INTERVAL: Duration = Duration::from_secs(1);
/// This many equal results in a row change the verdict.
const STREAK: i8 = 3;
/// Leaves room for interfaces in the node's report.
const REPORTED_MAX: usize = 32;

/// The latest results.
#[derive(Debug, Default)]
pub(super) struct Pings {
    /// Replies in a row, or timeouts in a row if negative.
    streaks: BTreeMap<IpAddr, i8>,
    /// The addresses for the next round.
    targets: Vec<IpAddr>,
    is_in_progress: bool,
}

impl Pings {
    pub(super) fn record(&mut self, results: &[(IpAddr, bool)]) {
        self.is_in_progress = false;
        for (address, is_answered) in results {
            let streak = self.streaks.entry(*address).or_default();
            *streak =
                if *is_answered { (*streak).max(0).saturating_add(1) } else { (*streak).min(0).saturating_sub(1) };
        }
    }

    /// The last report stands until a streak contradicts it, also across a restart of the agent.
    pub(super) fn unreachable(&self, reported: Option<&DeadInterfaces>) -> Vec<IpAddr> {
        let was_silent = |address: IpAddr| reported.is_some_and(|dead| dead.is_ping_unanswered(address));
        let silent =
            self.streaks.iter().filter(|(it, streak)| **streak <= -STREAK || (**streak < STREAK && was_silent(**it)));
        silent.map(|(address, _)| *address).take(REPORTED_MAX).collect()
    }
}

/// The `ping` targets of the packages that the node can run.
pub(in crate::agent) fn ping_targets(state: &State, node: NodeId) -> impl Iterator<Item = IpAddr> {
    let listed = packages_of(state, node).filter_map(|entry| entry.definition.ping());
    listed.flat_map(|(_, targets)| targets).copied()
}

impl<P: Platform> NodeReports<P> {
    /// Begins the next round when the previous one has ended.
    pub(super) fn ping(&mut self, pass: &Pass) {
        let pings = &mut self.pings;
        if pass.changed.affects_configuration() {
            pings.targets = self.cx.read(|state| ping_targets(state, self.cx.me).collect());
        }
        if pings.is_in_progress {
            return;
        }
        let streak = |address: &IpAddr| (*address, pings.streaks.get(address).copied().unwrap_or_default());
        pings.streaks = pings.targets.iter().map(streak).collect();
        if pings.streaks.is_empty() {
            return;
        }
        pings.is_in_progress = true;
        let targets: Vec<IpAddr> = pings.streaks.keys().copied().collect();
        self.cx.spawn("pings", |cx| async move {
            let pings = join_all(targets.iter().map(|target| cx.platform.ping(*target)));
            let (answers, ()) = join(pings, P::Rt::sleep(INTERVAL)).await;
            cx.send(Event::Node(NodeEvent::Pinged(targets.into_iter().zip(answers).collect())));
        });
    }

    pub(crate) fn has_unanswered_pings(&self) -> bool {
        self.cx.read(|state| !self.pings.unreachable(state.interfaces.get(&self.cx.me)).is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_three_equal_results_in_a_row_change_the_verdict() {
        let gateway = IpAddr::from([10, 0, 0, 1]);
        let mut pings = Pings::default();
        let mut reported = DeadInterfaces::default();
        let verdicts = "..!...!!.!!!".chars().map(|result| {
            pings.record(&[(gateway, result == '!')]);
            reported = DeadInterfaces::default().with_unanswered_pings(pings.unreachable(Some(&reported)));
            if reported.is_ping_unanswered(gateway) { 'x' } else { '-' }
        });
        assert_eq!(verdicts.collect::<String>(), "-----xxxxxx-");
    }
}
