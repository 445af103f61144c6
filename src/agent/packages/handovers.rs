//! Tracks packages that other nodes release gracefully. The previous owner held their addresses until the release, so
//! the new owner can skip duplicate address detection. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::model::changed::Changed;
use crate::engine::model::state::{Ownership, PackageEntry, ResourceReport, ResourceState};
use crate::engine::{NodeId, SessionId, State, Token, VoterTime};
use crate::package::PackageName;

/// How long a released address is assumed to remain unused.
const VACATED_FOR: Duration = Duration::from_secs(1);

/// Packages that run on other nodes, or recently did.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    held: BTreeMap<PackageName, Held>,
}

#[derive(Debug)]
struct Held {
    token: Token,
    /// The owner's session. An ownership ends with a release or with its session.
    by: SessionId,
    /// When the release was first observed.
    released_at: Option<VoterTime>,
}

impl Handovers {
    pub(super) fn update(&mut self, state: &State, me: NodeId, changed: &Changed, now: VoterTime) {
        if changed.affects_configuration() {
            // An owner that failed before releasing a package may have left its addresses behind.
            self.held.retain(|name, held| state.packages.contains_key(name) && state.sessions.contains_key(&held.by));
        }
        for (name, entry) in changed.entries(state) {
            match entry.owner.as_ref().filter(|owner| owner.node != me) {
                None => {
                    if let Some(held) = self.held.get_mut(name) {
                        held.released_at.get_or_insert(now);
                    }
                }
                Some(owner) if self.held.get(name).is_some_and(|held| held.token == owner.token) => {}
                Some(owner) if is_up(entry, owner) => {
                    self.held.insert(name.clone(), Held { token: owner.token, by: owner.session, released_at: None });
                }
                Some(_) => drop(self.held.remove(name)),
            }
        }
    }

    /// Whether another node has just released this package. Returns true at most once per release.
    pub(super) fn take(&mut self, package: &PackageName, now: VoterTime) -> bool {
        let held = self.held.remove(package);
        held.is_some_and(|held| held.released_at.is_none_or(|at| now.since(at) < VACATED_FOR))
    }
}

/// Whether all resources are up. An owner that never got that far may have failed on an address conflict.
fn is_up(entry: &PackageEntry, owner: &Ownership) -> bool {
    let is_up = |report: &ResourceReport| report.state == ResourceState::Up;
    entry.report.as_ref().is_some_and(|said| said.token == owner.token && said.resources.iter().all(is_up))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::engine::Reply;
    use crate::engine::apply::tests::Log;
    use crate::engine::model::command::{Command, ReleaseOutcome, StopScope};
    use crate::engine::model::state::Phase;
    use crate::package::{Millis, ResourceName};

    fn p1() -> PackageName {
        PackageName::new("p1").unwrap()
    }

    fn at(ms: u64) -> VoterTime {
        VoterTime::from_millis(ms)
    }

    /// A move from the first node to the second, as seen by the second after the first has reported that it is
    /// stopping.
    fn moving(address: ResourceState) -> (Log, Token, Handovers) {
        let mut log = Log::three();
        let mut handovers = Handovers::default();
        log.run();
        let token = log.assign(0);
        let to = log.nodes[1];
        assert_eq!(log.say(Command::MovePackage { package: p1(), token, to, why: "asked".into() }), Reply::Done);
        let name = ResourceName::new("ip").unwrap();
        let resources = vec![ResourceReport { name, state: address, detail: String::new() }];
        let phase = Phase::Stopping;
        let after = Millis(1);
        let note = String::new();
        log.say(Command::Report { package: p1(), token, phase, resources, after, note, steps: Vec::new() });
        handovers.update(&log.state, to, &Changed::ALL, at(0));
        (log, token, handovers)
    }

    #[test]
    fn switchover_skips_the_address_check_once() {
        let (mut log, token, mut handovers) = moving(ResourceState::Up);
        assert_matches!(log.release(0, token, ReleaseOutcome::Stopped), Reply::Token(_));
        handovers.update(&log.state, log.nodes[1], &Changed::ALL, at(0));
        assert!(handovers.take(&p1(), at(999)));
        log.up(2);
        handovers.update(&log.state, log.nodes[1], &Changed::ALL, at(0));
        assert!(!handovers.take(&p1(), at(999)), "later starts here ask");
    }

    #[test]
    fn released_address_counts_as_free_for_one_second() {
        for (ms, is_free) in [(999, true), (1000, false)] {
            let (mut log, token, mut handovers) = moving(ResourceState::Up);
            log.stop(StopScope::Owner);
            log.release(0, token, ReleaseOutcome::Stopped);
            handovers.update(&log.state, log.nodes[1], &Changed::ALL, at(0));
            assert_eq!(handovers.take(&p1(), at(ms)), is_free, "{ms}");
        }
    }

    #[test]
    fn address_is_checked_after_a_reassignment_that_never_started() {
        let (mut log, token, mut handovers) = moving(ResourceState::Up);
        log.stop(StopScope::Everywhere);
        log.release(0, token, ReleaseOutcome::Stopped);
        handovers.update(&log.state, log.nodes[1], &Changed::ALL, at(0));
        log.run();
        if log.owner().is_none() {
            log.assign(0);
        }
        assert_eq!(log.owner().map(|(node, _)| node), Some(log.nodes[0]));
        handovers.update(&log.state, log.nodes[1], &Changed::ALL, at(1));
        assert!(!handovers.take(&p1(), at(2)));
    }

    #[test]
    fn address_is_checked_after_a_failed_start_or_a_failover() {
        let (log, token, mut handovers) = moving(ResourceState::Failed);
        assert!(!handovers.take(&p1(), at(999)), "{token:?} {:?}", log.owner());
        let (mut log, token, mut handovers) = moving(ResourceState::Up);
        let dies = log.expire(0, &[1, 2], vec![log.takeover(token, 1)]);
        log.say(dies);
        assert_eq!(log.owner().map(|(node, _)| node), Some(log.nodes[1]));
        handovers.update(&log.state, log.nodes[1], &Changed::ALL, at(0));
        assert!(!handovers.take(&p1(), at(999)));
    }
}
