//! Recommends timing profiles based on measurements of the nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::Profile;
use crate::package::{Millis, NodeName};

/// One node's measurements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMeasurement {
    /// The duration of the measurement.
    pub over: Millis,
    /// The longest time for which a CPU core stalled or was preempted.
    pub stall: Millis,
    /// Whether the keeper can run with SCHED_FIFO.
    pub fifo: bool,
    /// The 99th percentile of other members' response times.
    pub answer: Millis,
    /// The 99th percentile of the disk's sync times.
    pub sync: Millis,
}

/// The assessment of one profile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProfileAdvice {
    pub profile: Profile,
    /// The expected downtime when an owner is lost, excluding resource starts.
    pub outage: Millis,
    /// The objections, each naming a node; empty if the profile is suitable.
    pub against: Vec<String>,
}

/// The share of a profile's limits that measurements may use, because a short measurement misses the worst case.
const USED_MAX_PERCENT: u64 = 60;

/// The 99th percentile of `times`.
pub(crate) fn all_but_the_slowest(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    let last = times.len().saturating_sub(1 + times.len() / 100);
    times.get(last).copied().unwrap_or_default()
}

/// How long an owner may stall before the kernel blocks its addresses (docs/internals/leases.md, Profiles).
fn stall_limit(profile: Profile) -> Millis {
    Millis(profile.ttl().0 * 2 / 5)
}

/// Assesses each profile, shortest lease first, with or without a witness. An unmeasured node counts against all of them.
pub(crate) fn advise(witness: bool, nodes: &[(NodeName, Option<NodeMeasurement>)]) -> Vec<ProfileAdvice> {
    Profile::BY_LEASE.into_iter().map(|profile| judge(profile, witness, nodes)).collect()
}

fn judge(profile: Profile, witness: bool, nodes: &[(NodeName, Option<NodeMeasurement>)]) -> ProfileAdvice {
    let usable = |whole: Millis| Millis(whole.0 * USED_MAX_PERCENT / 100);
    let stall = usable(stall_limit(profile));
    let heartbeat = Millis::from(profile.heartbeat_with(witness));
    let election = usable(Millis::from(profile.election().0));
    let mut against = Vec::new();
    for (node, measured) in nodes {
        let Some(seen) = measured else {
            against.push(format!("{node} was not measured"));
            continue;
        };
        if seen.stall > stall {
            against.push(format!("a CPU core of {node} stalled for {}; the safe limit is {}", seen.stall, stall));
        }
        if profile.needs_real_time() && !seen.fifo {
            against.push(format!("{node} is not permitted to run its keeper with real-time priority (CAP_SYS_NICE)"));
        }
        if seen.answer > heartbeat {
            against.push(format!(
                "other members take {} to respond to {node}, but the heartbeat interval is {heartbeat}",
                seen.answer
            ));
        }
        if seen.sync > election {
            against.push(format!(
                "the disk of {node} takes {} to sync a write; the safe limit for leader elections is {election}",
                seen.sync
            ));
        }
    }
    let slowest = |of: fn(&NodeMeasurement) -> Millis| {
        nodes.iter().filter_map(|(_, seen)| seen.as_ref().map(of)).max().unwrap_or_default()
    };
    let outage =
        Duration::from_millis(profile.ttl().0 + 3 * slowest(|seen| seen.answer).0 + slowest(|seen| seen.sync).0);
    ProfileAdvice { profile, outage: outage.into(), against }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_profile_is_judged_by_the_worst_node_and_says_which_and_why() {
        let node = |name: &str, stall, fifo, answer, sync| {
            let [over, stall, answer, sync] = [60_000, stall, answer, sync].map(Millis);
            (NodeName::new(name).unwrap(), Some(NodeMeasurement { over, stall, fifo, answer, sync }))
        };
        let good = [node("n1", 4, true, 1, 3), node("n2", 20, true, 1, 2)];
        assert!(advise(false, &good).iter().all(|advice| advice.against.is_empty()));
        assert_eq!(advise(false, &good)[1].outage, Millis(406));
        let busy = [node("n1", 4, true, 1, 3), node("n2", 300, false, 1, 2)];
        let said = advise(false, &busy);
        assert_eq!(said[1].against.len(), 2, "{said:?}");
        assert!(said[1].against[0].contains("a CPU core of n2 stalled for 300ms"), "{said:?}");
        let bearable: Vec<Profile> = said.iter().filter(|one| one.against.is_empty()).map(|one| one.profile).collect();
        assert_eq!(bearable, [Profile::Default, Profile::Vm, Profile::Wan]);
        let absent = [good[0].clone(), (NodeName::new("n2").unwrap(), None)];
        assert!(advise(false, &absent).iter().all(|advice| advice.against == ["n2 was not measured"]));
        let far = [node("n1", 4, true, 110, 3)];
        let bearable = advise(false, &far).into_iter().find(|one| one.against.is_empty()).unwrap().profile;
        assert_eq!(bearable, Profile::Vm);
        let with_witness = advise(true, &far).into_iter().find(|one| one.against.is_empty());
        assert_eq!(with_witness.unwrap().profile, Profile::Default);
        let best = |stall| advise(false, &[node("n1", stall, true, 1, 3)]).into_iter().find(|it| it.against.is_empty());
        assert_eq!([60, 61].map(|stall| best(stall).unwrap().profile), [Profile::Fastest, Profile::Fast]);
    }
}
