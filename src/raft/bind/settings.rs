//! Openraft's configuration, from a profile.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, ConfigError, SnapshotPolicy, StepDownPolicy};

use crate::engine::Profile;

/// Maximum lag, in entries, at which openraft considers a new member caught up.
const BEHIND_MAX: u64 = 6000;
/// Maximum number of entries per append request.
const APPEND_ENTRIES: u64 = 256;
/// Maximum number of entries per write to the log.
const WRITE_ENTRIES: u64 = 1024;

/// Timeout of an append request with entries, which includes the follower's disk sync.
pub(crate) fn append_within(profile: Profile) -> Duration {
    2 * profile.election().1
}

/// How long a restarted voter neither votes nor campaigns, except in a leadership transfer: an old leader may still
/// trust a lease that it gave.
pub(crate) fn quiet_after_restart(profile: Profile) -> Duration {
    profile.election().1
}

/// The configuration. Elections start disabled when `quiet`.
///
/// # Errors
/// When the profile's intervals contradict one another.
pub fn settings(profile: Profile, witness: bool, cluster: String, quiet: bool) -> Result<Arc<Config>, ConfigError> {
    let (min, max) = profile.election();
    let pause = millis(profile.retry_pause());
    let config = Config {
        cluster_name: cluster,
        election_timeout_min: millis(min),
        election_timeout_max: millis(max),
        heartbeat_interval: millis(profile.heartbeat_with(witness)),
        max_payload_entries: APPEND_ENTRIES,
        max_append_entries: Some(WRITE_ENTRIES),
        replication_lag_threshold: BEHIND_MAX,
        // `raft::compact` schedules snapshots and purges.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_elect: !quiet,
        // The agent makes a removed leader step down, after the lease sets have been updated (rule 14).
        removed_leader_step_down: StepDownPolicy::Never,
        // A leader that can send but not receive pauses its heartbeats periodically, so the others can hold an
        // election.
        quorum_loss_probe_interval: Some(2 * millis(max)),
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // Reconnect to a returning node sooner than after the default second.
        backoff: Some(format!("{pause}ms {pause}ms {pause}ms")),
        ..Config::default()
    };
    config.validate().map(Arc::new)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_profile_makes_a_valid_configuration() {
        for profile in Profile::BY_LEASE {
            let [near, far] = [false, true].map(|witness| settings(profile, witness, "c".into(), true).unwrap());
            assert!(!near.enable_elect);
            assert_eq!(near.snapshot_policy, SnapshotPolicy::Never);
            assert!(far.heartbeat_interval >= near.heartbeat_interval);
        }
    }
}
