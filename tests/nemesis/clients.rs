//! API clients, one per thread. Several read and write registers through random nodes, and one stores packages that
//! must never be lost.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pkgctl::api::types::{DefineRequest, PackageDetail};
use pkgctl::lab::Moment;
use pkgctl::package::Package;

use crate::api_client::{ApiClient, Response};
use crate::history::{Op, OpKind, Outcome, Value};
use crate::latch::Latch;
use crate::testbed::{NODES, REGISTERS, Testbed};
use test_support::Random;

/// The number of concurrent register clients. The checks could handle more, but the machine is shared.
pub const CLIENTS: usize = 4;
/// After this timeout, a request's outcome is unknown.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Longest time between two requests of a client, in milliseconds.
const THINK_MAX_MS: u64 = 250;

/// Generates unique values.
#[derive(Default)]
pub struct Values(AtomicU64);

impl Values {
    fn fresh(&self) -> Value {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// The registers: two packages that never run, and two that do.
pub fn registers() -> [&'static str; 4] {
    [REGISTERS[0], REGISTERS[1], "pkg0", "pkg1"]
}

/// Reads a register linearizably through a node.
pub fn read(testbed: &Testbed, api: &ApiClient, node: &str, register: &str) -> Option<(Value, PackageDetail)> {
    let path = format!("/v1/packages/{register}");
    let Response::Answer { status: 200, body } = api.request(&testbed.socket(node), "GET", &path, None) else {
        return None;
    };
    let detail: PackageDetail = serde_json::from_slice(&body).expect("an answer that can be read");
    Some((detail.definition.description.parse().expect("a value"), detail))
}

fn outcome(response: &Response) -> Outcome {
    match response {
        Response::Answer { status: 200, .. } => Outcome::Done,
        Response::Answer { status: 409, body } if String::from_utf8_lossy(body).contains("\"revision_moved\"") => {
            Outcome::Refused
        }
        // 500 means that the node has failed, and 504 explicitly reports an unknown outcome.
        Response::Answer { status: 500 | 504, .. } | Response::Lost => Outcome::Open,
        Response::Answer { .. } | Response::Unsent => Outcome::NotTaken,
    }
}

/// Reads and writes registers until `stop` is set.
pub fn use_registers(testbed: &Testbed, client: usize, values: &Values, mut random: Random, stop: &Latch) -> Vec<Op> {
    let api = ApiClient::new(REQUEST_TIMEOUT);
    let mut ops = Vec::new();
    while !stop.wait(Duration::from_millis(random.below(THINK_MAX_MS))) {
        let node = NODES[random.index(NODES.len())];
        let register = registers()[random.index(registers().len())];
        let op = |invoked, what, returned| Op { client, node, register, invoked, returned, what };
        let invoked = Moment::now();
        let Some((from, detail)) = read(testbed, &api, node, register) else { continue };
        ops.push(op(invoked, OpKind::Read(from), Some(Moment::now())));
        if random.chance(400) {
            continue;
        }
        // The write usually goes through a different node than the read.
        let node = NODES[random.index(NODES.len())];
        let to = values.fresh();
        let definition = Package { description: to.to_string(), ..detail.definition };
        let request = DefineRequest { definition, replaces: Some(detail.view.revision) };
        let body = serde_json::to_vec(&request).expect("a definition can be written");
        let invoked = Moment::now();
        let response = api.request(&testbed.socket(node), "PUT", &format!("/v1/packages/{register}"), Some(body));
        let outcome = outcome(&response);
        let returned = (outcome != Outcome::Open).then(Moment::now);
        ops.push(Op { client, node, register, invoked, returned, what: OpKind::Write { from, to, outcome } });
    }
    ops
}

/// Whether a package is known to be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// Acknowledged, so the package must exist.
    Yes,
    /// The outcome is unknown.
    Unknown,
    /// Rejected or deleted, so the package must not exist.
    No,
}

/// Stores new packages until `stop` is set.
pub fn store_packages(testbed: &Testbed, round: usize, mut random: Random, stop: &Latch) -> BTreeMap<String, Stored> {
    let api = ApiClient::new(REQUEST_TIMEOUT);
    let mut stored = BTreeMap::new();
    for number in 0.. {
        if stop.wait(Duration::from_millis(200 + random.below(2 * THINK_MAX_MS))) {
            break;
        }
        let name = format!("kept-{round}-{number}");
        let text = format!(
            "name = {name:?}\nnodes = {NODES:?}\n[[resource]]\nkind = \"program\"\ncommand = [\"/bin/true\"]\n"
        );
        let definition = pkgctl::package::parse("kept.toml", &text).expect("a good package file");
        let body = serde_json::to_vec(&DefineRequest { definition, replaces: None }).expect("it can be written");
        let node = NODES[random.index(NODES.len())];
        let response = api.request(&testbed.socket(node), "PUT", &format!("/v1/packages/{name}"), Some(body));
        let known = match outcome(&response) {
            Outcome::Done => Stored::Yes,
            Outcome::Open => Stored::Unknown,
            Outcome::Refused | Outcome::NotTaken => Stored::No,
        };
        stored.insert(name, known);
    }
    stored
}
