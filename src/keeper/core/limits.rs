//! Limits and intervals of the keeper's core.

use std::time::Duration;

/// Maximum number of active resources.
pub(crate) const ITEMS_MAX: usize = 65_536;
/// Maximum number of concurrent starts; further starts are queued. Keeps a machine busy without starving running
/// resources.
pub(crate) const STARTS_MAX: usize = 8;
/// After this time, a start no longer counts towards [`STARTS_MAX`].
pub(crate) const START_HOLDS_PLACE: Duration = Duration::from_secs(1);
/// Operations waiting for one resource.
pub(crate) const WAITERS_MAX: usize = 16;
/// Expiries being collected at one time.
pub(crate) const COLLECTIONS_MAX: usize = 256;
/// Concurrent surveys (`Reach`, `AskSets`).
pub(crate) const SURVEYS_MAX: usize = 64;
/// Nodes asked by one survey or collection.
pub(crate) const ASKED_MAX: usize = 128;

/// How long a survey waits for answers.
pub(crate) const SURVEY_WAIT: Duration = Duration::from_secs(1);
/// Retransmission interval of a survey.
pub(crate) const SURVEY_REPEAT: Duration = Duration::from_millis(100);
/// Lower bound on the interval between expiry requests to voters, which is otherwise a twentieth of the session's ttl.
pub(crate) const ASK_REPEAT_MIN: Duration = Duration::from_millis(5);
/// Interval at which an unchanged lease is reported to the agent.
pub(crate) const LEASE_VIEW_EVERY: Duration = Duration::from_secs(1);
/// Retry interval after removing an address or releasing storage has failed.
pub(crate) const STUCK_RETRY: Duration = Duration::from_secs(1);
/// Stop timeout when the keeper stops a resource on its own initiative.
pub(crate) const TEARDOWN_GRACE: Duration = Duration::from_secs(10);
/// How long a ping from another node counts as recent. A leader that is probing this node repeats its ping within two
/// seconds or so.
pub(crate) const SOUGHT_LASTS: Duration = Duration::from_secs(5);
/// How long a shutdown waits for the agent to stop and release the packages, before the keeper stops them itself. The
/// systemd unit allows five minutes.
pub(crate) const LEAVE_WAIT: Duration = Duration::from_secs(270);

/// How long a resource may outlive the lease before the keeper stops petting the watchdog. A killable process is gone
/// within 100 ms, even under load.
pub(crate) const WATCHDOG_GRACE: Duration = Duration::from_secs(3);
/// Minimum watchdog timeout, as a multiple of the lease duration.
pub(crate) const WATCHDOG_TTLS: u32 = 2;

/// Programs that the kernel kills per millisecond once their leashes die. Killing 300 took 71 ms on two busy cores.
pub(crate) const ENDED_PER_MS: usize = 3;

/// The graceful stop signal. Its number is the same on every Linux architecture.
pub const SIGTERM: i32 = 15;
/// The signal that kills a leash. Its number is the same on every Linux architecture.
pub const SIGKILL: i32 = 9;
