//! The kinds of fault, and the schedule of one round, which is generated from the seed.

use std::time::Duration;

use pkgctl::lab::Direction;

use crate::testbed::{NODES, PACKAGES, SMALL};
use test_support::Random;

/// A selection of a node's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessGroup {
    Agent,
    Keeper,
    AgentAndKeeper,
    /// Leashes and the inits of their namespaces.
    Leashes,
    /// All of pkgctl's processes, but not the user's programs.
    Ours,
    /// The user's programs too.
    Everything,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// These nodes lose power together.
    PowerOff(Vec<&'static str>),
    Kill(&'static str, ProcessGroup),
    Pause(&'static str, ProcessGroup),
    Cut(&'static str, Direction),
    /// These two nodes cannot reach each other, but all others reach both.
    Apart(&'static str, &'static str),
    Loss(&'static str, u8),
    /// The link is cut and restored this many times.
    Flap(&'static str, Direction, u32),
    /// The leader's agent receives SIGTERM, and transfers leadership.
    StepDown,
    /// The leader's agent is killed.
    KillLeader,
    /// A node loses power and is removed from the cluster; it comes back as a new one.
    Remove(&'static str),
    /// The state filesystem of [`SMALL`] is full.
    FillDisk,
    KillProgram(usize),
    KillLeash(usize),
}

/// A fault with its time in the round.
#[derive(Clone, Debug)]
pub struct Planned {
    pub fault: Fault,
    pub begins: Duration,
    /// When the fault is undone.
    pub ends: Duration,
}

fn node(random: &mut Random) -> &'static str {
    NODES[random.index(NODES.len())]
}

fn direction(random: &mut Random) -> Direction {
    [Direction::Both, Direction::In, Direction::Out][random.index(3)]
}

fn group(random: &mut Random) -> ProcessGroup {
    let all = [
        ProcessGroup::Agent,
        ProcessGroup::Keeper,
        ProcessGroup::AgentAndKeeper,
        ProcessGroup::Leashes,
        ProcessGroup::Ours,
        ProcessGroup::Everything,
    ];
    all[random.index(all.len())]
}

/// Picks `count` distinct nodes.
fn several(random: &mut Random, count: usize) -> Vec<&'static str> {
    let mut nodes = NODES.to_vec();
    while nodes.len() > count {
        nodes.remove(random.index(nodes.len()));
    }
    nodes
}

fn draw(random: &mut Random) -> Fault {
    match random.below(100) {
        0..10 => Fault::PowerOff(several(random, 1)),
        10..13 => Fault::PowerOff(several(random, 2)),
        13..15 => Fault::PowerOff(several(random, 3)),
        15..18 => Fault::PowerOff(NODES.to_vec()),
        18..28 => Fault::Kill(node(random), group(random)),
        28..42 => Fault::Pause(node(random), group(random)),
        42..54 => Fault::Cut(node(random), direction(random)),
        54..62 => {
            let pair = several(random, 2);
            Fault::Apart(pair[0], pair[1])
        }
        62..70 => Fault::Loss(node(random), u8::try_from(random.between(5, 50)).unwrap_or(50)),
        70..76 => Fault::Flap(node(random), direction(random), u32::try_from(random.between(2, 6)).unwrap_or(2)),
        76..80 => Fault::StepDown,
        80..84 => Fault::KillLeader,
        84..89 => {
            let others: Vec<_> = NODES.into_iter().filter(|node| *node != SMALL).collect();
            Fault::Remove(others[random.index(others.len())])
        }
        89..92 => Fault::FillDisk,
        92..96 => Fault::KillProgram(random.index(PACKAGES)),
        _ => Fault::KillLeash(random.index(PACKAGES)),
    }
}

/// One to three faults that may overlap, sorted by start time. Each lasts from 200 ms to many lease durations.
pub fn plan(random: &mut Random, longest: Duration) -> Vec<Planned> {
    let longest = u64::try_from(longest.as_millis()).unwrap_or(u64::MAX);
    let count = random.between(1, 3);
    let mut planned: Vec<Planned> = (0..count)
        .map(|_| {
            let begins = Duration::from_millis(random.between(0, 4000));
            let length = match random.below(3) {
                0 => random.between(200, 1000),
                1 => random.between(1000, 4000),
                _ => random.between(4000, longest.max(4000)),
            };
            Planned { fault: draw(random), begins, ends: begins + Duration::from_millis(length) }
        })
        .collect();
    planned.sort_by_key(|p| p.begins);
    planned
}

impl Fault {
    /// The nodes on which this fault may legitimately stop programs or expire the lease. Killing an agent or changing
    /// the leader must do neither (I5).
    pub fn touches(&self) -> Vec<&'static str> {
        match self {
            Fault::PowerOff(nodes) => nodes.clone(),
            Fault::Kill(_, ProcessGroup::Agent) | Fault::StepDown | Fault::KillLeader => Vec::new(),
            Fault::Kill(node, _)
            | Fault::Pause(node, _)
            | Fault::Cut(node, _)
            | Fault::Loss(node, _)
            | Fault::Flap(node, _, _)
            | Fault::Remove(node) => vec![node],
            Fault::Apart(one, other) => vec![one, other],
            Fault::FillDisk => vec![SMALL],
            Fault::KillProgram(_) | Fault::KillLeash(_) => Vec::new(),
        }
    }

    /// The package whose program this fault kills.
    pub fn package(&self) -> Option<usize> {
        match self {
            Fault::KillProgram(package) | Fault::KillLeash(package) => Some(*package),
            Fault::PowerOff(_)
            | Fault::Kill(..)
            | Fault::Pause(..)
            | Fault::Cut(..)
            | Fault::Apart(..)
            | Fault::Loss(..)
            | Fault::Flap(..)
            | Fault::StepDown
            | Fault::KillLeader
            | Fault::Remove(_)
            | Fault::FillDisk => None,
        }
    }
}
