//! Measurements that a node collects for `/metrics`. Clones share their histograms.

use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::engine::reporting::incident::{Incident, IncidentKind};

/// Metrics collected since the agent started.
#[derive(Clone, Debug)]
pub struct Figures {
    /// Duration of disk syncs.
    pub syncs: Histogram,
    /// Package downtime by kind of incident.
    pub outages: Family<Vec<(&'static str, &'static str)>, Histogram, Outages>,
    /// Bytes of the store on disk: Raft's log and snapshots.
    pub store_bytes: u64,
}

/// Constructor of the outage histograms, whose buckets range from 5 ms to about three minutes.
#[derive(Clone, Debug, Default)]
pub struct Outages;

impl MetricConstructor<Histogram> for Outages {
    fn new_metric(&self) -> Histogram {
        Histogram::new(exponential_buckets(0.005, 2.0, 16))
    }
}

impl Default for Figures {
    fn default() -> Self {
        let syncs = Histogram::new(exponential_buckets(0.000_25, 2.0, 15));
        let outages = Family::new_with_constructor(Outages);
        // Prometheus's `increase()` misses the first outage of a series that did not exist before it.
        for kind in [IncidentKind::Start, IncidentKind::Move, IncidentKind::Failover, IncidentKind::Restart] {
            drop(outages.get_or_create(&vec![("kind", kind.word())]));
        }
        Self { syncs, outages, store_bytes: 0 }
    }
}

impl Figures {
    /// Records the downtime of a finished incident.
    pub fn count(&self, incident: &Incident) {
        let Some(away) = incident.away else { return };
        self.outages.get_or_create(&vec![("kind", incident.kind.word())]).observe(away.duration().as_secs_f64());
    }
}
