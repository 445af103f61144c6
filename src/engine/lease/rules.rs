//! Switches for the rules of docs/internals/leases.md. Production enforces all of them; tests drop one at a time to
//! show that it is necessary.
//!
//! Only tests may use [`Rules::without`]. `tests/lease_model/seeded.rs` scans the sources to enforce this.

/// A rule that a test can drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Rule 1: a lease is shorter than its promise by the error of both clocks. Dropped: by one clock's error only.
    TwoClocksErr,
    /// Rule 3: t0 is read before the send. Dropped: it is the time at which the ack arrives.
    SendTime,
    /// Rule 6: a voter refuses a session that the log has ended. Dropped: only its own fences make it refuse.
    LogRefuse,
    /// Rule 6a: a voter accepts only a seq that exceeds the session's earlier ones. Dropped: it accepts replays.
    TakenOnce,
    /// Rule 6a: a voter accepts only requests addressed to the current keeper process. Dropped: it ignores the nonce.
    ThisLife,
    /// Rule 8: the newest lease set in any ack counts. Dropped: the first one does.
    NewestSet,
    /// Rule 8a: without a majority's acks for ttl/4 a holder only queries, and once T has passed it never renews again.
    /// Dropped: it renews indefinitely.
    QueryMode,
    /// Rule 9: a voter acks only after its own `VoterUp`. Dropped: it acks from startup, but still needs an incarnation
    /// to agree.
    VoterUpFirst,
    /// Rule 10: a voter agrees only once its promise has expired. Dropped: it ignores the promise.
    PromiseLapsed,
    /// Rule 10: a voter agrees only once it has been up for the session's ttl. Dropped: it ignores its uptime.
    UpForTtl,
    /// Rule 10: a voter refuses a session that it has agreed to expire. Dropped: it keeps acking.
    Fence,
    /// Rule 12: only agreements of current incarnations count. Dropped: all count.
    CurrentIncarnation,
    /// Rule 12: a majority of every unretired lease set must agree. Dropped: only the newest set counts.
    EverySet,
    /// Rule 17: an old lease set is retired ttl_max after a majority of it has confirmed a newer one. Dropped: there is
    /// no wait.
    RetireWait,
    /// Rule 20: the keeper refuses a released token. Dropped: it does not remember releases.
    ReleasedToken,
}

impl Rule {
    /// Every rule that a test can drop.
    pub const ALL: [Self; 15] = [
        Self::TwoClocksErr,
        Self::SendTime,
        Self::LogRefuse,
        Self::TakenOnce,
        Self::ThisLife,
        Self::NewestSet,
        Self::QueryMode,
        Self::VoterUpFirst,
        Self::PromiseLapsed,
        Self::UpForTtl,
        Self::Fence,
        Self::CurrentIncarnation,
        Self::EverySet,
        Self::RetireWait,
        Self::ReleasedToken,
    ];

    /// Looks up a rule by its variant name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rule| format!("{rule:?}") == name)
    }
}

/// The rules in force.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    dropped: Option<Rule>,
}

impl Rules {
    /// Every rule.
    pub const ALL: Self = Self { dropped: None };

    /// Every rule but one. For tests only.
    pub const fn without(rule: Rule) -> Self {
        Self { dropped: Some(rule) }
    }

    /// Whether a rule is in force.
    pub fn hold(&self, rule: Rule) -> bool {
        self.dropped != Some(rule)
    }
}
