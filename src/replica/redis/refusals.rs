//! Decides whether a primary refuses every write, from its successive readings. No I/O.
//!
//! A trial write would be simpler, but `CLIENT PAUSE` would block it, and the server would then count as hung.

use std::time::Duration;

use super::connection::Failure;
use super::reading::{Memory, Reading};
use crate::engine::BootTime;
use crate::engine::replication::WriteRefusal;

/// A shorter refusal is not reported. After a switchover, the replicas need a moment to connect.
const REPORTED_AFTER: Duration = Duration::from_secs(3);
/// How long a write that was refused for lack of memory remains a warning.
const WARNED_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Refusals {
    previous: Option<Counters>,
    /// Memory is tight, and no write has been accepted since one was refused for that reason.
    was_last_write_refused: bool,
    /// When a write was last refused while memory was tight.
    refused_at: Option<BootTime>,
    /// Since when writes have been refused without interruption.
    since: Option<BootTime>,
}

#[derive(Clone, Copy)]
struct Counters {
    evicted_keys: u64,
    memory_errors: u64,
    changes: u64,
}

impl Refusals {
    pub(super) fn after_reading(
        &mut self,
        reading: &Reading,
        min_replicas: u64,
        now: BootTime,
    ) -> Option<WriteRefusal> {
        let is_full = self.is_full(reading, now);
        let refusal = if reading.upstream.is_some() {
            None
        } else if reading.good_replicas.is_some_and(|good| good < min_replicas) {
            Some(WriteRefusal::TooFewReplicas)
        } else {
            is_full.then_some(WriteRefusal::OutOfMemory)
        };
        self.lasting(refusal, now)
    }

    pub(super) fn after_failure(&mut self, failure: &Failure, now: BootTime) -> Option<WriteRefusal> {
        self.lasting(matches!(failure, Failure::Busy).then_some(WriteRefusal::Busy), now)
    }

    /// Whether some writes are refused. A full server still accepts those that need no memory, such as `EXPIRE` and `DEL`.
    pub(super) fn lacks_memory(&self, now: BootTime) -> bool {
        self.refused_at.is_some_and(|at| now.since(at) < WARNED_FOR)
    }

    /// The policy does not tell: `volatile-lru` without expiring keys is like `noeviction`.
    fn is_full(&mut self, reading: &Reading, now: BootTime) -> bool {
        let &Reading { evicted_keys, memory_errors, changes, memory, .. } = reading;
        let current = Counters { evicted_keys, memory_errors, changes };
        let previous = self.previous.replace(current).unwrap_or(current);
        let has_accepted = changes > previous.changes;
        let has_refused = memory_errors > previous.memory_errors;
        if has_refused || memory == Memory::Available {
            self.refused_at = (memory != Memory::Available).then_some(now);
        }
        self.was_last_write_refused =
            memory != Memory::Available && (has_refused || (self.was_last_write_refused && !has_accepted));
        let is_evicting = evicted_keys > previous.evicted_keys;
        match memory {
            Memory::Available => false,
            Memory::Tight => self.was_last_write_refused && !has_accepted && !is_evicting,
            Memory::Exceeded => !is_evicting,
        }
    }

    fn lasting(&mut self, refusal: Option<WriteRefusal>, now: BootTime) -> Option<WriteRefusal> {
        self.since = refusal.map(|_| self.since.unwrap_or(now));
        refusal.filter(|_| self.since.is_some_and(|since| now.since(since) >= REPORTED_AFTER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::redis::reading::tests::reading;

    const LIMIT: u64 = 10_000_000;

    /// The verdict after ten seconds of readings. `lines` has the fields that depend on the second.
    fn verdict(policy: &str, used: u64, lines: impl Fn(u64) -> String) -> Option<WriteRefusal> {
        let mut refusals = Refusals::default();
        let mut verdict = None;
        for second in 0..10 {
            let memory = format!("maxmemory:{LIMIT}\nmaxmemory_policy:{policy}\nused_memory:{used}");
            let reading = reading(&format!("role:master\nconnected_slaves:0\n{memory}\n{}", lines(second)));
            verdict = refusals.after_reading(&reading, 1, BootTime::from_millis(second * 1000));
        }
        verdict
    }

    #[test]
    fn a_full_server_refuses_writes_unless_it_can_evict() {
        let full = Some(WriteRefusal::OutOfMemory);
        let exceeded = |_| "current_eviction_exceeded_time:5".to_owned();
        assert_eq!(verdict("noeviction", LIMIT, |_| String::new()), full);
        assert_eq!(verdict("volatile-lru", LIMIT, exceeded), full);
        assert_eq!(verdict("allkeys-lru", LIMIT + 100, |_| String::new()), None);
        assert_eq!(verdict("allkeys-lru", LIMIT * 2, |at| format!("{}\nevicted_keys:{at}", exceeded(at))), None);
    }

    #[test]
    fn just_below_the_limit_the_last_write_decides() {
        let refused_once = |second: u64| format!("errorstat_OOM:count={}", second.min(1));
        assert_eq!(verdict("noeviction", LIMIT - 100, refused_once), Some(WriteRefusal::OutOfMemory));
        assert_eq!(verdict("noeviction", LIMIT / 2, refused_once), None, "the value was too large");
        let then_accepted = |second| format!("{}\nrdb_changes_since_last_save:{}", refused_once(second), second / 5);
        assert_eq!(verdict("noeviction", LIMIT - 100, then_accepted), None);
    }

    #[test]
    fn refused_writes_among_accepted_ones_are_a_warning_for_a_while() {
        let mut refusals = Refusals::default();
        for second in 0..30 {
            let counters = format!("errorstat_OOM:count={}\nrdb_changes_since_last_save:{second}", second.min(10));
            let memory = format!("maxmemory:{LIMIT}\nmaxmemory_policy:noeviction\nused_memory:{}", LIMIT - 100);
            let now = BootTime::from_millis(second * 1000);
            let reading = reading(&format!("role:master\nconnected_slaves:0\n{memory}\n{counters}"));
            assert_eq!(refusals.after_reading(&reading, 1, now), None);
            assert_eq!(refusals.lacks_memory(now), (1..20).contains(&second), "at {second}");
        }
    }

    #[test]
    fn only_a_lasting_lack_of_replicas_is_reported() {
        let alone_from = |from| move |second| format!("min_slaves_good_slaves:{}", u8::from(second < from));
        assert_eq!(verdict("noeviction", 0, alone_from(5)), Some(WriteRefusal::TooFewReplicas));
        assert_eq!(verdict("noeviction", 0, alone_from(8)), None);
    }
}
