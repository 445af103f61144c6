//! Check 5: unaffected packages are not interrupted (I5). If no fault or command affects a program's node or package
//! during a round, the same process still runs at the end.
//!
//! The check applies if at most two of the five nodes are affected. The other three, including the program's node, are
//! a majority, so their leases must not expire. Killing an agent, even the leader's, does not count as affecting its
//! node.

use std::collections::BTreeSet;
use std::time::Duration;

use pkgctl::lab::Moment;

use super::activity::{Start, Watch};
use crate::fault::Planned;
use crate::field::{Field, NODES};

/// A program without a heartbeat for this long counts as stopped. This allows for delays on a loaded machine.
const LIVELY: Duration = Duration::from_secs(5);
/// The check is skipped if more nodes than this are affected in a round.
const TOUCHED_MAX: usize = 2;

/// Each package's running instance. The watches must have just read their heartbeats.
pub fn running(watches: &[Watch], now: Moment) -> Vec<Option<Start>> {
    let newest = |watch: &Watch| {
        let acted = watch.last_acts().max_by_key(|(_, at)| *at).map(|(start, at)| (start.clone(), at));
        acted.filter(|(_, at)| now.since(*at) < LIVELY).map(|(start, _)| start)
    };
    watches.iter().map(newest).collect()
}

/// Compares the instances before and after a round. Returns how many were verified to be uninterrupted.
pub fn check(
    field: &Field,
    plan: &[Planned],
    commanded: &BTreeSet<usize>,
    before: &[Option<Start>],
    after: &[Option<Start>],
) -> Result<usize, String> {
    let touched: BTreeSet<&str> = plan.iter().flat_map(|p| p.fault.touches()).collect();
    if touched.len() > TOUCHED_MAX {
        return Ok(0);
    }
    let packages: BTreeSet<usize> =
        plan.iter().filter_map(|p| p.fault.package()).chain(commanded.iter().copied()).collect();
    let mut kept = 0;
    for (number, (before, after)) in before.iter().zip(after).enumerate() {
        let Some(start) = before else { continue };
        if packages.contains(&number) || touched.contains(start.1.as_str()) {
            continue;
        }
        debug_assert!(NODES.contains(&start.1.as_str()));
        if after.as_ref() != Some(start) {
            let name = &field.targets[number].name;
            return Err(format!(
                "{name} ran on {} (token {}, pid {}), which nothing touched, and now {after:?} runs; touched: {touched:?}",
                start.1, start.0, start.2
            ));
        }
        kept += 1;
    }
    Ok(kept)
}
