//! Performance targets. They apply to medians, and are skipped for anything that was not measured.

use pkgctl::engine::Profile;
use serde::Serialize;

use crate::fault::Fault;
use crate::figures::{Results, Series, Subject};

const PRIMARY_LOST_MS: f64 = 1800.0;
const PRIMARY_LOST_FAST_MS: f64 = 800.0;
const SWITCHOVER_MS: f64 = 500.0;
const REPLICA_LOST_MS: f64 = 2000.0;
/// The outage after the loss of the primary, relative to Patroni's.
const OF_PATRONI_PERCENT: f64 = 10.0;
const THROUGHPUT_PERCENT: f64 = 97.0;

/// One target and its result.
#[derive(Serialize)]
pub struct Target {
    pub name: String,
    pub measured: f64,
    pub limit: f64,
    #[serde(rename = "met")]
    pub is_met: bool,
    /// A miss is a failure even without `--check`.
    #[serde(skip)]
    pub is_mandatory: bool,
}

impl Target {
    fn at_most(name: String, measured: f64, limit: f64) -> Self {
        Self { name, measured, limit, is_met: measured <= limit, is_mandatory: false }
    }

    fn at_least(name: String, measured: f64, limit: f64) -> Self {
        Self { name, measured, limit, is_met: measured >= limit, is_mandatory: false }
    }
}

pub fn judge(results: &Results) -> Vec<Target> {
    let is_reference = |series: &&Series| series.subject == Subject::Patroni && series.fault == Fault::PrimaryLost;
    let patroni = results.series.iter().find(is_reference).map(Series::outage_ms);
    let (mut targets, mut lost) = (Vec::new(), None);
    for series in &results.series {
        let Subject::Pkgctl(profile) = series.subject else { continue };
        let (name, outage) = (format!("{}, {}", series.subject, series.fault.word()), series.outage_ms());
        targets.push(Target::at_most(format!("{name}: ms"), outage, outage_limit_ms(series.fault, profile)));
        if let Some(patroni) = patroni.filter(|_| series.fault == Fault::PrimaryLost) {
            let percent = 100.0 * outage / patroni;
            targets.push(Target::at_most(format!("{name}: % of Patroni"), percent, OF_PATRONI_PERCENT));
        }
        lost = lost.max(Some(series.lost_writes()));
    }
    if let Some(percent) = results.throughput_percent() {
        targets.push(Target::at_least("throughput: % of manual".to_owned(), percent.median, THROUGHPUT_PERCENT));
    }
    if let Some(lost) = lost {
        let target = Target::at_most("acknowledged writes lost".to_owned(), lost as f64, 0.0);
        targets.push(Target { is_mandatory: true, ..target });
    }
    targets
}

fn outage_limit_ms(fault: Fault, profile: Profile) -> f64 {
    match fault {
        Fault::PrimaryLost if profile == Profile::Fast => PRIMARY_LOST_FAST_MS,
        Fault::PrimaryLost => PRIMARY_LOST_MS,
        Fault::Switchover => SWITCHOVER_MS,
        Fault::ReplicaLost => REPLICA_LOST_MS,
    }
}
