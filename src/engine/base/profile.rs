//! Timing profiles. A profile sets all intervals together, so that the constraints between them hold by construction.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::package::Millis;

/// Bound on each node's clock rate error against true time (leases.md, `rho`), in parts per thousand.
pub const RHO_PERMILLE: u64 = 10;
/// The maximum latency of a kernel timer (leases.md, `j`).
pub(crate) const KERNEL_LATENESS: Duration = Duration::from_millis(25);
/// Longer than the round-trip time of any usable link.
const WITNESS_HEARTBEAT_MAX: Duration = Duration::from_millis(200);

/// A named set of intervals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Profile {
    /// ttl 1500 ms; for most clusters.
    #[default]
    Default,
    /// ttl 400 ms; only where SCHED_FIFO is granted.
    Fast,
    /// ttl 4 s; for virtual machines, which their host may pause for a second.
    Vm,
    /// ttl 10 s; between sites.
    Wan,
    /// ttl 250 ms; only where SCHED_FIFO is granted and no core stalls. Needs level 3.
    Fastest,
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(given: &str) -> Result<Self, String> {
        let found = Profile::BY_LEASE.into_iter().find(|profile| profile.word() == given);
        found.ok_or_else(|| "expected default, fast, fastest, vm or wan".to_owned())
    }
}

impl Profile {
    /// Every profile, the shortest lease first.
    pub(crate) const BY_LEASE: [Self; 5] = [Self::Fastest, Self::Fast, Self::Default, Self::Vm, Self::Wan];

    /// Whether the keeper must run with SCHED_FIFO.
    pub(crate) fn needs_real_time(self) -> bool {
        matches!(self, Profile::Fast | Profile::Fastest)
    }

    /// The word used in files and tables.
    pub fn word(self) -> &'static str {
        self.into()
    }

    /// A session's lease time.
    pub fn ttl(self) -> Millis {
        match self {
            Profile::Default => Millis(1500),
            Profile::Fast => Millis(400),
            Profile::Fastest => Millis(250),
            Profile::Vm => Millis(4000),
            Profile::Wan => Millis(10_000),
        }
    }

    /// Time between two renewals.
    pub(crate) fn renew_every(self) -> Duration {
        match self {
            Profile::Default => Duration::from_millis(100),
            Profile::Fast => Duration::from_millis(20),
            Profile::Fastest => Duration::from_millis(12),
            Profile::Vm => Duration::from_millis(250),
            Profile::Wan => Duration::from_millis(1000),
        }
    }

    /// Raft's minimum and maximum election timeout. openraft starts an election after the maximum *plus* a random timeout
    /// (plus twice the maximum on a node that saw a longer log), so twice the maximum stays within 0.45·ttl.
    pub fn election(self) -> (Duration, Duration) {
        let (min, max) = match self {
            Profile::Default => (150, 300),
            Profile::Fast => (45, 90),
            Profile::Fastest => (28, 56),
            Profile::Vm => (400, 800),
            Profile::Wan => (1000, 2000),
        };
        (Duration::from_millis(min), Duration::from_millis(max))
    }

    /// Raft's heartbeat interval.
    pub fn heartbeat(self) -> Duration {
        Duration::from_millis(match self {
            Profile::Default => 100,
            Profile::Fast => 15,
            Profile::Fastest => 9,
            Profile::Vm => 120,
            Profile::Wan => 200,
        })
    }

    /// The pause before Raft tries a member again, or looks for a new leader again.
    pub(crate) fn retry_pause(self) -> Duration {
        self.heartbeat().min(self.election().0 / 3)
    }

    /// The heartbeat interval in a cluster with or without a witness. A heartbeat times out when the next one is due, and the
    /// quorum may depend on a distant witness.
    pub(crate) fn heartbeat_with(self, witness: bool) -> Duration {
        let longer = (self.election().0 * 4 / 5).min(WITNESS_HEARTBEAT_MAX);
        if witness { longer.max(self.heartbeat()) } else { self.heartbeat() }
    }
}

/// Length of a lease on the holder's clock for a session of that ttl: ttl − 2·rho·ttl − 2 ms (rule 1).
pub fn lease_length(ttl: Millis) -> Duration {
    let ttl = ttl.duration();
    let drift = ttl * u32::try_from(2 * RHO_PERMILLE).unwrap_or(u32::MAX) / 1000;
    ttl.saturating_sub(drift).saturating_sub(Duration::from_millis(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_end_before_promises_do() {
        for profile in Profile::BY_LEASE {
            assert!(2 * profile.election().1 * 100 <= profile.ttl().duration() * 45, "{profile:?}");
        }
    }

    #[test]
    fn a_lease_is_shorter_than_its_promise_by_both_clocks_errors() {
        assert_eq!(lease_length(Millis(1500)), Duration::from_millis(1500 - 30 - 2));
        assert_eq!(lease_length(Millis(400)), Duration::from_millis(400 - 8 - 2));
    }
}
