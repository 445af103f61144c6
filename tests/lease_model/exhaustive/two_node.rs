//! The lease rules of docs/internals/two-nodes.md: P1, and what P4, P5 and P7 say about leases.
//!
//! The keeper's mode changes at any step, independently of the log, which covers a keeper that learns of it late. The
//! holder even survives a restart of its own voter. A takeover extends the one log, as `crate::takeover` verifies; the
//! uncommitted entries that it adopts are facts that no keeper has learned yet.

use stateright::{Checker, Model, Property};

use super::model::Step;
use super::state::{Bounds, FACTS, Fact, World};
use super::{breaks, holds};

const SURVIVOR: usize = 0;
const PEER: usize = 1;

const OWN_ACK_SUFFICES: &str = "a set of two grants a lease without the peer";
const EXPIRES_WITHOUT_PEER: &str = "the session expires while the fenced peer stays off";

/// Every way in which one voter joins or leaves a set of two, as seen by a holder on voter 0.
pub const CHANGES: [&[u8]; 8] = [
    &[0b011, 0b001],
    &[0b001, 0b011],
    &[0b011, 0b010],
    &[0b010, 0b011],
    &[0b011, 0b111],
    &[0b111, 0b011],
    &[0b110, 0b111],
    &[0b111, 0b110],
];

/// A deliberate error in one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weakening {
    /// P1: a lease needs both acks, as without the mode.
    BothAcks,
    /// P1: the own ack also suffices in a set of three.
    AnySetSize,
    /// P1: the own ack also suffices in a set of two other voters.
    NonMember,
    /// P1: the peer's ack also suffices.
    EitherAck,
    /// P1: one voter of two can expire a session.
    OneAgrees,
    /// P1: one voter of two can retire their set.
    OneConfirms,
    /// P4: the survivor need only belong to the newest lease set.
    NewestSetOnly,
    /// P4: the survivor need only belong to the oldest unretired lease set.
    OldestSetOnly,
    /// P4: a third member does not prevent a takeover.
    ThirdIgnored,
    /// P5: the peer is not powered off.
    PeerRuns,
    /// P7: the earlier lease sets stay unretired.
    KeepsSets,
}

impl Bounds {
    /// The holder runs on voter 0, with delayed messages and unlimited restarts.
    pub fn two_node(sets: &[u8]) -> Self {
        Self { own_voter: Some(SURVIVOR), ..Self::three().sets(sets) }
    }

    fn has(&self, weakening: Weakening) -> bool {
        self.weakening == Some(weakening)
    }

    fn is_pair(&self, set: u8) -> bool {
        self.sets[usize::from(set)].count_ones() == 2
    }

    /// Rule 8 and P1: whether the acks of these voters grant a lease.
    pub fn grants(&self, world: &World, acked: u8, set: u8) -> bool {
        let members = self.sets[usize::from(set)];
        if let Some(own) = self.own_voter
            && world.two_node
            && !self.has(Weakening::BothAcks)
            && (self.is_pair(set) || self.has(Weakening::AnySetSize))
            && (members & 1 << own != 0 || self.has(Weakening::NonMember))
        {
            let sufficient = if self.has(Weakening::EitherAck) { members } else { 1 << own };
            return acked & sufficient != 0;
        }
        self.is_majority(acked, set)
    }

    /// Whether the voters are a majority of the set or, under the weakening, one of two.
    pub fn is_quorum(&self, voters: u8, set: u8, weakening: Weakening) -> bool {
        if self.has(weakening) && self.is_pair(set) {
            return voters & self.sets[usize::from(set)] != 0;
        }
        self.is_majority(voters, set)
    }

    pub fn two_node_steps(&self, world: &World, steps: &mut Vec<Step>) {
        if self.own_voter.is_some() {
            steps.push(Step::TwoNode(!world.two_node));
        }
        if self.takeovers
            && usize::from(world.length) < FACTS
            && self.sets.get(usize::from(world.newest()) + 1) == Some(&(1 << SURVIVOR))
            && self.is_current(world)
        {
            steps.push(Step::TakeOver);
        }
    }

    /// P4. A third node is a member at least as long as it is in a lease set.
    fn is_current(&self, world: &World) -> bool {
        let first = if self.has(Weakening::NewestSetOnly) { world.newest() } else { world.retired };
        let last = if self.has(Weakening::OldestSetOnly) { world.retired } else { world.newest() };
        self.sets[usize::from(first)..=usize::from(last)].iter().all(|members| {
            let has_third = members & !(1 << SURVIVOR | 1 << PEER) != 0;
            members & 1 << SURVIVOR != 0 && (!has_third || self.has(Weakening::ThirdIgnored))
        })
    }

    /// P5 and P7. The peer may boot at once, and its earlier acks can still arrive.
    pub fn take_over(&self, last: &World) -> Option<World> {
        let mut now = *last;
        if !self.has(Weakening::PeerRuns) {
            now = World { restarts: last.restarts, ..self.apply_voter_step(last, Step::Restart(PEER), PEER) };
            if self.own_voter == Some(PEER) {
                now = World { dead: true, gone: true, ..now };
            }
        }
        now.write(Fact::Set)?;
        if !self.has(Weakening::KeepsSets) {
            now.retire_before(now.newest());
        }
        Some(World { taken_over: true, ..now })
    }
}

/// The states that the mode must make reachable.
pub fn properties(bounds: &Bounds) -> Vec<Property<Bounds>> {
    let mut properties = Vec::new();
    if bounds.own_voter == Some(SURVIVOR) && bounds.sets[0] == 0b11 {
        properties.push(Property::sometimes(OWN_ACK_SUFFICES, |bounds: &Bounds, world: &World| {
            world.lease > 0 && world.newest_acked_set == Some(0) && world.voters[PEER].ack_age == bounds.lease
        }));
    }
    if bounds.takeovers && may_become_current(bounds) {
        properties.push(Property::sometimes(EXPIRES_WITHOUT_PEER, |_, world: &World| {
            let peer = &world.voters[PEER];
            let is_off = peer.fresh && peer.known == 0 && peer.up_after.is_none();
            world.taken_over && world.ended() && is_off && !peer.agreed
        }));
    }
    properties
}

fn may_become_current(bounds: &Bounds) -> bool {
    bounds.sets.windows(2).any(|change| change == [0b11, 0b01])
}

/// The sets around a takeover, which creates {0}: while the survivor returns or departs, and before the peer rejoins.
const RETURNING: &[u8] = &[0b10, 0b11, 0b01];
const DEPARTING: &[u8] = &[0b11, 0b10, 0b01];
const REJOINING: &[u8] = &[0b11, 0b01, 0b11];
/// The same while a third node joins or leaves.
const GROWING: &[u8] = &[0b011, 0b111, 0b001];
const SHRINKING: &[u8] = &[0b111, 0b011, 0b001];

fn takeover(sets: &[u8]) -> Bounds {
    Bounds { takeovers: true, ..Bounds::two_node(sets) }
}

fn holder_on_peer() -> Bounds {
    Bounds { own_voter: Some(PEER), ..takeover(&[0b11, 0b01]) }
}

/// Unlimited restarts, but each message arrives immediately or is lost.
fn undelayed(bounds: Bounds) -> Bounds {
    Bounds { late_acks: false, late_renewals: false, ..bounds }
}

fn one_restart(bounds: Bounds) -> Bounds {
    Bounds { restarts: Some(1), ..bounds.lean() }
}

fn check(bounds: Bounds) {
    holds(&format!("two-node mode, sets {:?}", bounds.sets), bounds);
}

#[test]
fn own_ack_is_safe_in_a_set_of_two() {
    check(Bounds::two_node(&[0b11]));
    check(Bounds::two_node(&[0b11]).lean().drifting());
}

#[lab_test::extended]
fn own_ack_is_safe_while_a_voter_joins_or_leaves() {
    for bounds in CHANGES.map(Bounds::two_node) {
        check(if bounds.voters() == 2 { one_restart(bounds) } else { bounds.lean() });
    }
}

#[lab_test::extended]
fn takeover_is_safe_for_the_leases_of_both_nodes() {
    check(Bounds { late_acks: true, ..takeover(&[0b11, 0b01]).lean() });
    check(holder_on_peer().lean());
}

#[lab_test::extended]
fn takeover_is_safe_while_lease_sets_change() {
    for sets in [RETURNING, DEPARTING, REJOINING, GROWING, SHRINKING] {
        check(takeover(sets).lean());
    }
}

#[lab_test::extended]
fn weakened_safety_rule_causes_split_brain() {
    let cases = [
        (Weakening::AnySetSize, Bounds::two_node(&[0b011, 0b111])),
        (Weakening::NonMember, Bounds::two_node(&[0b111, 0b110])),
        (Weakening::OneAgrees, Bounds::two_node(&[0b11])),
        (Weakening::OneConfirms, Bounds::two_node(&[0b11, 0b10])),
        (Weakening::EitherAck, takeover(&[0b11, 0b01])),
        (Weakening::NewestSetOnly, takeover(RETURNING)),
        (Weakening::OldestSetOnly, takeover(DEPARTING)),
        (Weakening::ThirdIgnored, takeover(GROWING)),
        (Weakening::PeerRuns, holder_on_peer()),
    ];
    for (weakening, bounds) in cases {
        breaks(&format!("the rule against {weakening:?}"), Bounds { weakening: Some(weakening), ..bounds.lean() });
    }
}

#[lab_test::extended]
fn weakened_availability_rule_makes_the_survivor_wait_for_its_peer() {
    let cases = [
        (Weakening::BothAcks, Bounds::two_node(&[0b11]).lean(), OWN_ACK_SUFFICES),
        (Weakening::KeepsSets, holder_on_peer().lean(), EXPIRES_WITHOUT_PEER),
    ];
    for (weakening, bounds, goal) in cases {
        let reaches = |bounds: Bounds| bounds.checker().spawn_bfs().join().discovery(goal).is_some();
        assert!(reaches(bounds.clone()), "unreachable: {goal}");
        assert!(!reaches(Bounds { weakening: Some(weakening), ..bounds }), "despite {weakening:?}, {goal}");
    }
}

#[test]
#[ignore = "takes minutes"]
fn lease_sets_change_with_more_restarts() {
    for sets in [[0b11, 0b01], [0b01, 0b11], [0b11, 0b10], [0b10, 0b11]] {
        check(undelayed(Bounds::two_node(&sets)));
    }
    for sets in [[0b011, 0b111], [0b111, 0b011]] {
        check(one_restart(Bounds::two_node(&sets)));
    }
}
