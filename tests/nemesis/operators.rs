//! Simulated operators, who move, stop and run packages through random nodes during faults.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use crate::api_client::{ApiClient, Response};
use crate::clients::REQUEST_TIMEOUT;
use crate::latch::Latch;
use crate::testbed::{NODES, PACKAGES, Testbed};
use crate::timeline::Timeline;
use test_support::Random;

/// The maximum number of packages that receive commands in one round. The others must be unaffected.
const TOUCHED: usize = 3;

/// Chooses the packages that will receive commands, before the round begins.
pub fn choose_packages(random: &mut Random) -> BTreeSet<usize> {
    (0..TOUCHED).map(|_| random.index(PACKAGES)).collect()
}

/// Sends commands for these packages until `stop` is set. Returns the number that were acknowledged.
pub fn work(
    testbed: &Testbed,
    packages: &BTreeSet<usize>,
    mut random: Random,
    stop: &Latch,
    timeline: &Timeline,
) -> usize {
    let api = ApiClient::new(REQUEST_TIMEOUT);
    let packages: Vec<usize> = packages.iter().copied().collect();
    let mut acknowledged = 0;
    while !stop.wait(Duration::from_millis(random.between(300, 2500))) {
        let target = &testbed.targets[packages[random.index(packages.len())]];
        let to = target.nodes[random.index(target.nodes.len())];
        let (verb, body): (&str, Value) = match random.below(10) {
            0..3 => ("move", json!({})),
            3..5 => ("move", json!({ "to": to })),
            5..6 => ("stop", json!({ "scope": "owner" })),
            6..7 => ("stop", json!({ "scope": { "node": to } })),
            7..8 => ("stop", json!({ "scope": "everywhere" })),
            _ => ("run", json!({})),
        };
        let node = NODES[random.index(NODES.len())];
        let path = format!("/v1/packages/{}/{verb}", target.name);
        let response = api.request(&testbed.socket(node), "POST", &path, Some(body.to_string().into_bytes()));
        let status = match response {
            Response::Answer { status, .. } => i32::from(status),
            Response::Unsent => 0,
            Response::Lost => -1,
        };
        acknowledged += usize::from(status == 200);
        timeline.log(format!("operator at {node}: {verb} {} {body}: {status}", target.name));
    }
    acknowledged
}
