//! Check 5: unaffected packages are not interrupted (I5). If no fault or command affects a program's node or package
//! during a round, the same process still runs at the end.
//!
//! The check applies if at most two of the five nodes are affected. The other three, including the program's node, are
//! a majority, so their leases must not expire. Killing an agent, even the leader's, does not count as affecting its
//! node.

use std::collections::BTreeSet;
use std::time::Duration;

use pkgctl::lab::Moment;

use super::activity::{Instance, Watch};
use crate::fault::Planned;
use crate::testbed::{NODES, Testbed};

/// A program without a heartbeat for this long counts as stopped. This allows for delays on a loaded machine.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// The check is skipped if more nodes than this are affected in a round.
const TOUCHED_MAX: usize = 2;

/// Each package's running instance. The watches must have just read their heartbeats.
pub fn running(watches: &[Watch], now: Moment) -> Vec<Option<Instance>> {
    let newest = |watch: &Watch| {
        let acted = watch.last_heartbeats().max_by_key(|(_, at)| *at).map(|(instance, at)| (instance.clone(), at));
        acted.filter(|(_, at)| now.since(*at) < HEARTBEAT_TIMEOUT).map(|(instance, _)| instance)
    };
    watches.iter().map(newest).collect()
}

/// Compares the instances before and after a round. Returns how many were verified to be uninterrupted.
pub fn check(
    testbed: &Testbed,
    plan: &[Planned],
    commanded: &BTreeSet<usize>,
    before: &[Option<Instance>],
    after: &[Option<Instance>],
) -> Result<usize, String> {
    let touched: BTreeSet<&str> = plan.iter().flat_map(|p| p.fault.touches()).collect();
    if touched.len() > TOUCHED_MAX {
        return Ok(0);
    }
    let packages: BTreeSet<usize> =
        plan.iter().filter_map(|p| p.fault.package()).chain(commanded.iter().copied()).collect();
    let mut kept = 0;
    for (number, (before, after)) in before.iter().zip(after).enumerate() {
        let Some(instance) = before else { continue };
        if packages.contains(&number) || touched.contains(instance.1.as_str()) {
            continue;
        }
        debug_assert!(NODES.contains(&instance.1.as_str()));
        if after.as_ref() != Some(instance) {
            let name = &testbed.targets[number].name;
            return Err(format!(
                "{name} ran on {} (token {}, pid {}), which nothing touched, and now {after:?} runs; touched: {touched:?}",
                instance.1, instance.0, instance.2
            ));
        }
        kept += 1;
    }
    Ok(kept)
}
