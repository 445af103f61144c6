//! The simulated network. Datagrams can be lost, delayed, duplicated and reordered. Links can be cut in one direction,
//! separately for datagrams and for the agents' streams.

use std::collections::{BTreeMap, BTreeSet};

use super::{MS, US};
use test_support::Random;

/// A kind of traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Keepers' datagrams.
    Datagram,
    /// Agents' streams, which carry log entries and proposals.
    Stream,
}

/// Fault rates that apply to every link.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    pub loss_permille: u64,
    pub duplicate_permille: u64,
    /// Datagrams that take far longer than usual.
    pub late_permille: u64,
    pub late_max_ms: u64,
}

impl Conditions {
    pub const RELIABLE: Self = Self { loss_permille: 0, duplicate_permille: 0, late_permille: 0, late_max_ms: 0 };
    pub const LOSSY: Self = Self { loss_permille: 100, duplicate_permille: 100, late_permille: 60, late_max_ms: 700 };
}

#[derive(Clone, Debug)]
pub struct Net {
    pub conditions: Conditions,
    cuts: BTreeSet<(Kind, usize, usize)>,
    slow_ms: BTreeMap<(usize, usize), u64>,
}

impl Net {
    pub fn new(conditions: Conditions) -> Self {
        Self { conditions, cuts: BTreeSet::new(), slow_ms: BTreeMap::new() }
    }

    pub fn cut(&mut self, kind: Kind, from: usize, to: usize) {
        self.cuts.insert((kind, from, to));
    }

    pub fn mend(&mut self, kind: Kind, from: usize, to: usize) {
        self.cuts.remove(&(kind, from, to));
    }

    pub fn slow(&mut self, from: usize, to: usize, ms: u64) {
        self.slow_ms.insert((from, to), ms);
    }

    pub fn heal(&mut self) {
        *self = Self::new(Conditions::RELIABLE);
    }

    /// Whether the link is up in this direction. A node always reaches itself.
    pub fn open(&self, kind: Kind, from: usize, to: usize) -> bool {
        from == to || !self.cuts.contains(&(kind, from, to))
    }

    /// Whether a call and its answer get through.
    pub fn both_ways(&self, kind: Kind, a: usize, b: usize) -> bool {
        self.open(kind, a, b) && self.open(kind, b, a)
    }

    /// The delay in nanoseconds of each delivered copy of a datagram. A copy in flight arrives even if the link is cut
    /// later.
    pub fn copies(&self, from: usize, to: usize, rng: &mut Random) -> Vec<u64> {
        if from == to {
            return vec![rng.between(5, 30) * US];
        }
        if !self.open(Kind::Datagram, from, to) || rng.chance(self.conditions.loss_permille) {
            return Vec::new();
        }
        let copies = 1 + usize::from(rng.chance(self.conditions.duplicate_permille));
        (0..copies).map(|_| self.delay(from, to, rng)).collect()
    }

    fn delay(&self, from: usize, to: usize, rng: &mut Random) -> u64 {
        let base = rng.between(50, 200) * US + self.slow_ms.get(&(from, to)).unwrap_or(&0) * MS;
        if rng.chance(self.conditions.late_permille) {
            base + rng.below(self.conditions.late_max_ms * MS)
        } else {
            base
        }
    }
}
