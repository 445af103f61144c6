//! The model's state. Times are relative to the present, so the state space is finite although time is unbounded.

use pkgctl::engine::lease::{Rule, Rules, majority};

use super::two_node::Weakening;

/// The maximum number of voters.
pub const VOTERS: usize = 4;
/// The maximum number of facts in the log.
pub const FACTS: usize = 3;

/// A rule that `Rules` cannot disable, because it is enforced outside the lease state machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverRule {
    /// Rule 5: a keeper stops all resources of its predecessor before it supersedes the old session.
    CleanFirst,
    /// Rule 7: a keeper's knowledge is a prefix of the log. If dropped, lease sets can be learned out of order.
    OnePrefix,
    /// Rule 12: a move requires that the expiring session owns the package. If dropped, the owner is not checked.
    OwnerCheck,
    /// Rule 12: agreements are checked when the entry is applied. If dropped, only the collector checks them.
    CheckedInApply,
    /// Rule 4a: a longer ttl is requested only after it is committed. If dropped, it can be requested at any time.
    LongerByLog,
    /// Rule 4a: a shorter ttl is committed once the lease no longer depends on the longer one. If dropped, it can be
    /// committed as soon as it is requested.
    ShorterAfterwards,
}

impl DriverRule {
    pub const ALL: [Self; 6] = [
        Self::CleanFirst,
        Self::OnePrefix,
        Self::OwnerCheck,
        Self::CheckedInApply,
        Self::LongerByLog,
        Self::ShorterAfterwards,
    ];
}

/// Which rules are in force.
#[derive(Clone, Copy, Debug, Default)]
pub struct EnabledRules {
    pub rules: Rules,
    pub dropped: Option<DriverRule>,
}

impl EnabledRules {
    pub fn holds(&self, rule: Rule) -> bool {
        self.rules.hold(rule)
    }

    pub fn drives(&self, rule: DriverRule) -> bool {
        self.dropped != Some(rule)
    }
}

/// The configuration and limits of one search.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The successive lease sets, each as a bit mask of voters.
    pub sets: Vec<u8>,
    /// The duration of a promise, in the voters' ticks.
    pub ttl: u8,
    /// The duration of a lease, in the holder's ticks.
    pub lease: u8,
    /// In each step, each clock can advance by one or two ticks.
    pub drift: bool,
    /// The maximum number of voter restarts. None means unlimited.
    pub restarts: Option<u8>,
    /// The maximum number of `VoterUp` entries without a restart (rule 11). None means unlimited.
    pub extra_voter_ups: Option<u8>,
    /// Renewals arrive at any age, instead of as soon as they are sent.
    pub late_renewals: bool,
    /// Voters accept replayed renewals, even after a restart. This shows that safety does not depend on rule 6a.
    pub replays: bool,
    /// Acks arrive at any age, instead of as soon as they are sent.
    pub late_acks: bool,
    /// The owner may release the package, and its keeper may die.
    pub owner_acts: bool,
    /// The session's ttl can change. `ttl` and `lease` are the longer values, and the session starts one tick shorter.
    pub retimes: bool,
    /// Disables the symmetry reduction, so that voters keep their indexes.
    pub keeps_voter_order: bool,
    pub enabled: EnabledRules,
    /// The voter on the holder's node. If set, two-node mode can be switched at any time.
    pub own_voter: Option<usize>,
    /// Voter 0 can take over from voter 1 whenever the next lease set is {0}.
    pub takeovers: bool,
    pub weakening: Option<Weakening>,
}

impl Bounds {
    /// One lease set of three voters, with delayed messages and unlimited restarts.
    pub fn three() -> Self {
        Self {
            sets: vec![0b111],
            ttl: 2,
            lease: 2,
            drift: false,
            restarts: None,
            extra_voter_ups: None,
            late_renewals: true,
            replays: true,
            late_acks: true,
            owner_acts: false,
            retimes: false,
            keeps_voter_order: false,
            enabled: EnabledRules::default(),
            own_voter: None,
            takeovers: false,
            weakening: None,
        }
    }

    pub fn sets(self, sets: &[u8]) -> Self {
        Self { sets: sets.to_vec(), ..self }
    }

    /// No restarts, and each message arrives immediately or is lost.
    pub fn lean(self) -> Self {
        Self { restarts: Some(0), extra_voter_ups: Some(0), late_renewals: false, late_acks: false, ..self }
    }

    /// Each clock has a rate error of one third. The lease allows for both clocks' errors, or for only one without rule
    /// 1.
    pub fn drifting(self) -> Self {
        let lease = if self.enabled.holds(Rule::TwoClocksErr) { 3 } else { 4 };
        Self { ttl: 6, lease, drift: true, ..self }
    }

    pub fn without(self, rule: Rule) -> Self {
        Self { enabled: EnabledRules { rules: Rules::without(rule), dropped: None }, ..self }
    }

    pub fn without_driver_rule(self, rule: DriverRule) -> Self {
        Self { enabled: EnabledRules { rules: Rules::ALL, dropped: Some(rule) }, ..self }
    }

    pub fn voters(&self) -> usize {
        let all = self.sets.iter().fold(0, |all, set| all | set);
        (u8::BITS - u8::leading_zeros(all)) as usize
    }

    pub fn is_majority(&self, voters: u8, set: u8) -> bool {
        let members = self.sets[usize::from(set)];
        (voters & members).count_ones() as usize >= majority(members.count_ones() as usize)
    }

    /// A bit of `Voter::acks`.
    pub fn ack(&self, set: u8, age: u8) -> u32 {
        1 << (u32::from(set) * u32::from(self.lease) + u32::from(age))
    }
}

/// A log entry that is relevant to voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Fact {
    #[default]
    Nothing,
    /// The next lease set.
    Set,
    /// The session has ended.
    End,
    /// The session has the longer ttl.
    Longer,
    /// The session has the shorter ttl.
    Shorter,
}

/// A voter's state, including its messages in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Voter {
    /// Ticks until the voter has been up for one ttl.
    pub until_up: u8,
    /// The number of facts that the voter has learned.
    pub known: u8,
    /// The newest lease set learned out of order (only without rule 7).
    pub ahead: u8,
    /// The voter has restarted and has not yet applied its `VoterUp`.
    pub fresh: bool,
    /// The number of facts before a `VoterUp` that is committed but that the voter has not yet applied.
    pub up_after: Option<u8>,
    /// Renewals of at least this age are rejected (rule 6a). `Bounds::lease` means that all are accepted.
    pub barred: u8,
    /// Ticks until the promise expires.
    pub promise: u8,
    pub fenced: bool,
    /// The voter has agreed to the expiry, in an incarnation that is still current.
    pub agreed: bool,
    /// The voter has confirmed the newest lease set to the leader.
    pub confirmed: bool,
    /// Acks in flight to the holder, with one bit for each combination of lease set and age of t0.
    pub acks: u32,
    /// The age of t0 in the newest ack that the holder has from this voter. `Bounds::lease` if none is valid.
    pub ack_age: u8,
}

/// The complete state of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub voters: [Voter; VOTERS],
    pub facts: [Fact; FACTS],
    pub length: u8,
    /// Lease sets retired so far.
    pub retired: u8,
    /// Ticks until the oldest lease set may be retired. None before the wait has begun.
    pub wait: Option<u8>,
    /// Ticks until the holder's lease expires.
    pub lease: u8,
    /// The newest lease set in any ack (n* in rule 8).
    pub newest_acked_set: Option<u8>,
    /// A bit mask of the other hosts that were assigned the package.
    pub new_owners: u8,
    /// The session still owns the package.
    pub owns: bool,
    /// The holder's keeper has recorded the release of its token.
    pub released: bool,
    /// The holder's keeper has crashed. Its resources may run until the lease expires.
    pub dead: bool,
    /// The crashed keeper's resources have been stopped.
    pub gone: bool,
    /// A collector has counted a majority of agreements (only without rule 12's check in `apply`).
    pub counted: bool,
    /// The holder asks for longer leases.
    pub asks_longer: bool,
    /// Ticks since the last and the first request for a longer lease, capped at `Bounds::lease`.
    pub last_longer: u8,
    pub first_longer: u8,
    /// The holder has reported the shorter ttl, and no ttl change has been committed since.
    pub reported_shorter: bool,
    pub restarts: u8,
    pub extra_voter_ups: u8,
    /// Two-node mode is on, as far as the holder's keeper knows.
    pub two_node: bool,
    pub taken_over: bool,
}

impl World {
    /// The initial state: the session owns the package, and no voter has made a promise.
    pub fn new(bounds: &Bounds) -> Self {
        let voter = Voter { ack_age: bounds.lease, barred: bounds.lease, ..Voter::default() };
        Self {
            voters: [voter; VOTERS],
            facts: [Fact::Nothing; FACTS],
            length: 0,
            retired: 0,
            wait: None,
            lease: 0,
            newest_acked_set: None,
            new_owners: 0,
            owns: true,
            released: false,
            dead: false,
            gone: false,
            counted: false,
            asks_longer: !bounds.retimes,
            last_longer: if bounds.retimes { bounds.lease } else { 0 },
            first_longer: if bounds.retimes { 0 } else { bounds.lease },
            reported_shorter: false,
            restarts: 0,
            extra_voter_ups: 0,
            two_node: false,
            taken_over: false,
        }
    }

    /// Whether the session's resources may still be active.
    pub fn acts(&self) -> bool {
        self.lease > 0 && !self.released && !self.gone
    }

    /// Whether the session has the longer ttl after this number of facts.
    pub fn is_longer(&self, bounds: &Bounds, facts: u8) -> bool {
        let timed = |fact: &&Fact| matches!(fact, Fact::Longer | Fact::Shorter);
        let newest = self.facts[..usize::from(facts)].iter().rev().find(timed);
        newest.map_or(!bounds.retimes, |fact| *fact == Fact::Longer)
    }

    /// The newest lease set after this number of facts.
    pub fn set_after(&self, facts: u8) -> u8 {
        let sets = self.facts[..usize::from(facts)].iter().filter(|fact| **fact == Fact::Set).count();
        u8::try_from(sets).expect("a few")
    }

    pub fn newest(&self) -> u8 {
        self.set_after(self.length)
    }

    pub fn ended(&self) -> bool {
        self.facts.contains(&Fact::End)
    }

    /// The newest lease set that a voter knows.
    pub fn set_of(&self, voter: usize) -> u8 {
        self.set_after(self.voters[voter].known).max(self.voters[voter].ahead)
    }

    pub fn knows_end(&self, voter: usize) -> bool {
        self.facts[..usize::from(self.voters[voter].known)].contains(&Fact::End)
    }

    pub fn write(&mut self, fact: Fact) -> Option<()> {
        *self.facts.get_mut(usize::from(self.length))? = fact;
        self.length += 1;
        Some(())
    }

    /// Retires the lease sets that precede `set`.
    pub fn retire_before(&mut self, set: u8) {
        self.retired = set;
        self.wait = None;
        self.voters.iter_mut().for_each(|voter| voter.confirmed = false);
    }

    /// A bit mask of the voters that satisfy a predicate.
    pub fn voters_where(&self, bounds: &Bounds, holds: impl Fn(&Voter) -> bool) -> u8 {
        (0..bounds.voters()).filter(|v| holds(&self.voters[*v])).fold(0, |bits, v| bits | 1 << v)
    }

    /// Symmetry reduction: sorts voters that belong to the same lease sets, because they are interchangeable.
    pub fn canonical(mut self, bounds: &Bounds) -> Self {
        if bounds.keeps_voter_order {
            return self;
        }
        let is_own = |v: usize| u8::from(bounds.own_voter == Some(v));
        let class = |v: usize| bounds.sets.iter().fold(is_own(v), |class, set| class << 1 | (set >> v & 1));
        for first in 0..bounds.voters() {
            for second in first + 1..bounds.voters() {
                if class(first) == class(second) && self.voters[second] < self.voters[first] {
                    self.voters.swap(first, second);
                }
            }
        }
        self
    }
}
