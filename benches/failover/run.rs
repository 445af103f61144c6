//! One run of a fault: the observer's verdict, and the phases according to the cluster's ledger.
//!
//! The ledger records its proposers' wall clocks, and all nodes of the lab share one clock. On separate machines, the
//! phases would be only as accurate as the clock synchronization.

use std::time::Duration;

use anyhow::Result;
use pkgctl::lab::WaitingOutcome;
use pkgctl::lab::demo::cluster::DemoCluster;
use pkgctl::lab::demo::fault::{self, Fault, FaultOutcome};
use serde_json::Value;

/// Names of the phases, in order. A package counts as running once it has stayed up for a second.
pub const PHASES: [&str; 5] = ["noticed", "agreed", "committed", "answering", "running"];

/// The result of one fault and the recovery from it.
pub struct Run {
    pub outcome: FaultOutcome,
    pub waiting: Option<WaitingOutcome>,
    /// Milliseconds from the fault to each of [`PHASES`]; none where there is no such phase.
    pub phases: [Option<f64>; 5],
}

impl Run {
    /// A progress message.
    pub fn line(&self) -> String {
        let (verdict, good) = (&self.outcome.verdict, if self.outcome.good { "" } else { ", NOT HEALED AS IT SHOULD" });
        let (outage, stall) = (ms(verdict.outage), ms(verdict.stall));
        let waiting = self.waiting.map_or_default(|waiting| format!("; {waiting}"));
        format!("outage {outage:.1} ms, {} probes failed, own stall {stall:.1} ms{good}{waiting}", verdict.failed)
    }
}

/// Injects a fault and undoes it.
pub fn once(cluster: &DemoCluster, fault: Fault, connections: usize) -> Result<Run> {
    let (outcome, waiting) = fault::run_with_waiting(cluster, fault, connections, &|_| ())?;
    let answering = outcome.verdict.first_other.map(ms);
    let [noticed, agreed, committed, running] = from_ledger(&cluster.ledger()?, outcome.at.wall());
    Ok(Run { phases: [noticed, agreed, committed, answering, running], outcome, waiting })
}

pub fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// The first occurrence of each phase after the fault. The tolerance of 1 ms is the resolution of the ledger's clock.
fn from_ledger(ledger: &[Value], fault: f64) -> [Option<f64>; 4] {
    let since = |event: &Value| event["wall"].as_f64().map(|wall| wall - fault).filter(|at| *at >= -1.0);
    let first = |what: &str| ledger.iter().find(|e| e["what"] == what && since(e).is_some());
    let taken = first("taken_over");
    let agreed = taken.and_then(since);
    let asking = taken.and_then(|event| event["timeline"]["agreed"].as_f64());
    let noticed = agreed.zip(asking).map(|(agreed, asking)| agreed - asking);
    [noticed, agreed, first("starting").and_then(since), first("running").and_then(since)]
}
