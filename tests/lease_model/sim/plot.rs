//! Fault schedules. A plot is a family of runs whose clocks, delays and fault times depend on the seed.

use super::clock::Clocks;
use super::faults::{Direction, Fault, Target};
use super::net::Conditions;
use super::setup::TTL;
use test_support::Random;

/// A family of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plot {
    /// Random faults, with a leader that collects agreements only against unresponsive sessions.
    Chaos,
    /// Like `Chaos`, but the leader continuously collects against every session.
    Eager,
    /// The owner is cut off, both ways.
    CutOwner,
    /// Like `CutOwner`, with the slowest holder and the fastest voters.
    Drift,
    /// Acks reach the owner late; then it is cut off.
    LateAcks,
    /// The owner can send but not receive for the rest of the run.
    Deaf,
    /// The owner is cut off, and its earlier datagrams are replayed for the rest of the run.
    Replays,
    /// Like `Replays`, but all other voters also restart.
    RestartReplays,
    /// The owner is cut off and every other voter restarts at once.
    RestartVoters,
    /// One voter misses renewals, agrees to the expiry, and receives renewals again. Then the other voter misses them.
    Dance,
    /// Like `Dance`, but the first voter restarts in between.
    RestartDance,
    /// Like `RestartDance`, but the restarted voter's `VoterUp` is delayed.
    MuteDance,
    /// A host does not learn that its session, never renewed yet, has expired; the voters that agreed restart.
    StaleHost,
    /// One voter becomes three; the old one does not learn of it.
    GrowUnheard,
    /// One voter becomes three; later the first is cut off.
    GrowThenCut,
    /// Planned moves, after which agents restart with old logs.
    Moves,
}

/// The configuration and fault schedule of one run.
#[derive(Clone, Debug)]
pub struct Script {
    pub nodes: usize,
    /// Raft's voters at the start.
    pub voters: Vec<usize>,
    pub clocks: Clocks,
    pub conditions: Conditions,
    /// The only node that may become leader. None allows any.
    pub leader: Option<usize>,
    pub eager: bool,
    /// Entries are occasionally slow to commit and to replicate.
    pub slow_log: bool,
    pub faults: Vec<(u64, Fault)>,
    pub end_ms: u64,
    /// Nodes that do not count as running the package at the end.
    pub isolated_at_end: Vec<usize>,
}

impl Plot {
    pub const ALL: [Self; 16] = [
        Self::Chaos,
        Self::Eager,
        Self::CutOwner,
        Self::Drift,
        Self::LateAcks,
        Self::Deaf,
        Self::Replays,
        Self::RestartReplays,
        Self::RestartVoters,
        Self::Dance,
        Self::RestartDance,
        Self::MuteDance,
        Self::StaleHost,
        Self::GrowUnheard,
        Self::GrowThenCut,
        Self::Moves,
    ];

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|plot| format!("{plot:?}") == name)
    }

    pub fn script(self, rng: &mut Random) -> Script {
        let mut script = self.bare(rng);
        script.faults.sort_by_key(|(at, _)| *at);
        script
    }

    fn bare(self, rng: &mut Random) -> Script {
        let jitter = rng.below(60);
        match self {
            Self::Chaos => chaos(rng, false),
            Self::Eager => chaos(rng, true),
            Self::CutOwner => basic_script(vec![(1000 + jitter, cut_off(Target::Owner, Direction::Both))], 4000, 3000),
            Self::Drift => {
                let faults = vec![(1000 + jitter, cut_off(Target::Owner, Direction::Both))];
                Script { clocks: Clocks::FirstSlow, ..basic_script(faults, 2500, 2500) }
            }
            Self::LateAcks => {
                let ms = 60 + jitter / 3;
                let slow = (1000, Fault::SlowTo { who: Target::Owner, ms });
                basic_script(vec![slow, (1600 + jitter, cut_off(Target::Owner, Direction::Both))], 4000, 3000)
            }
            Self::Deaf => {
                let faults = vec![(1000 + jitter, cut_off(Target::Node(0), Direction::In))];
                Script { leader: Some(1), isolated_at_end: vec![0], ..basic_script(faults, 3000, 0) }
            }
            Self::Replays => replayed(vec![(1000 + jitter, cut_off(Target::Node(0), Direction::Both))]),
            Self::RestartReplays => replayed(restart_voters(rng, 1000 + jitter)),
            Self::RestartVoters => watched(restart_voters(rng, 1000 + jitter)),
            Self::Dance => watched(dance(rng, vec![])),
            Self::RestartDance => {
                let restart = (1500, Fault::Restart { who: Target::Node(2), down_ms: rng.between(5, 40) });
                watched(dance(rng, vec![restart]))
            }
            Self::MuteDance => {
                let restart = (1500, Fault::Restart { who: Target::Node(2), down_ms: rng.between(5, 40) });
                watched(dance(rng, vec![(1490, Fault::Mute { who: Target::Node(2), ms: 1500 }), restart]))
            }
            Self::StaleHost => stale_host(rng),
            Self::GrowUnheard => {
                let stall = (1000, Fault::Stall { who: Target::Node(0), ms: 1200 });
                let faults = vec![stall, (1001 + jitter, Fault::Voters(vec![0, 1, 2]))];
                Script { voters: vec![0], leader: Some(1), ..basic_script(faults, 4500, 2500) }
            }
            Self::GrowThenCut => {
                let faults = vec![
                    (1000, Fault::Voters(vec![0, 1, 2])),
                    (2600 + jitter, cut_off(Target::Node(0), Direction::Both)),
                ];
                Script { voters: vec![0], ..basic_script(faults, 5500, 4500) }
            }
            Self::Moves => moves(rng),
        }
    }
}

fn cut_off(who: Target, way: Direction) -> Fault {
    Fault::Isolate { who, way, streams: true }
}

/// Three voters, a good network, and these faults; healed at `heal_ms` if that is not 0.
fn basic_script(mut faults: Vec<(u64, Fault)>, end_ms: u64, heal_ms: u64) -> Script {
    if heal_ms > 0 && heal_ms < end_ms {
        faults.push((heal_ms, Fault::Heal));
    }
    Script {
        nodes: 3,
        voters: vec![0, 1, 2],
        clocks: Clocks::Any,
        conditions: Conditions::RELIABLE,
        leader: None,
        eager: false,
        slow_log: false,
        faults,
        end_ms,
        isolated_at_end: Vec::new(),
    }
}

/// A node is cut off and the other two restart.
fn restart_voters(rng: &mut Random, at: u64) -> Vec<(u64, Fault)> {
    let restart = |who, after, down_ms| (at + after, Fault::Restart { who: Target::Node(who), down_ms });
    let (one, two) = (restart(1, 2, rng.between(5, 40)), restart(2, 4, rng.between(5, 40)));
    vec![(at, cut_off(Target::Node(0), Direction::Both)), one, two]
}

/// Adds replays of the first node's datagrams after the faults, oldest first and half a ttl apart. That node never
/// returns.
fn replayed(faults: Vec<(u64, Fault)>) -> Script {
    let from = faults.iter().map(|(at, _)| *at).max().unwrap_or_default() + 50;
    let again = (0..).map(|n| from + n * TTL.0 / 2).take_while(|at| *at < REPLAYED_MS).enumerate();
    let again = again.map(|(number, at)| (at, Fault::Replay { who: Target::Node(0), number }));
    let faults = faults.into_iter().chain(again).collect();
    Script { isolated_at_end: vec![0], ..basic_script(faults, REPLAYED_MS, 0) }
}

/// The length of a run with replays, which allows ten ttls for the takeover.
const REPLAYED_MS: u64 = 1100 + 10 * TTL.0;

/// Three voters, watched by a fourth node that leads and collects against every session.
fn watched(faults: Vec<(u64, Fault)>) -> Script {
    Script { nodes: 4, leader: Some(3), eager: true, ..basic_script(faults, 4500, 3000) }
}

/// Moves the lease's majority from one voter to the other while each in turn agrees to the expiry.
fn dance(rng: &mut Random, between: Vec<(u64, Fault)>) -> Vec<(u64, Fault)> {
    let (owner, first, second) = (Target::Node(0), Target::Node(2), Target::Node(1));
    let mend = 1600 + rng.below(40);
    let mut faults = vec![
        // In the worst case, the owner never learns that it lost the package.
        (1300, Fault::Stall { who: owner, ms: 1600 }),
        (1000 + rng.below(40), Fault::Cut { from: owner, to: first }),
        (mend, Fault::Mend { from: owner, to: first }),
        // This must happen before rule 11 clears the first voter's fence, which takes one ttl.
        (mend - rng.below(80), Fault::Cut { from: owner, to: second }),
    ];
    faults.extend(between);
    faults
}

fn stale_host(rng: &mut Random) -> Script {
    let at = 1000 + rng.below(40);
    let owner = Target::Node(0);
    let datagrams = |way| Fault::Isolate { who: owner, way, streams: false };
    let faults = vec![
        (at, datagrams(Direction::Both)),
        (at, Fault::Restart { who: owner, down_ms: 10 }),
        // The node owns the package again under a session that no other voter has renewed, and then stops applying
        // entries.
        (at + 90, Fault::Stall { who: owner, ms: 1500 }),
        (at + 300, Fault::Restart { who: Target::Node(1), down_ms: rng.between(5, 20) }),
        (at + 300, Fault::Restart { who: Target::Node(2), down_ms: rng.between(5, 20) }),
    ];
    let mend = |a: usize, b: usize| (at + 400, Fault::Mend { from: Target::Node(a), to: Target::Node(b) });
    let mended = [1, 2, 3].into_iter().flat_map(|other| [mend(0, other), mend(other, 0)]);
    let faults = faults.into_iter().chain(mended).collect();
    Script { nodes: 4, leader: Some(3), ..basic_script(faults, 4500, 3000) }
}

fn moves(rng: &mut Random) -> Script {
    let mut faults = Vec::new();
    for round in 0..8 {
        let at = 800 + round * 250 + rng.below(50);
        faults.push((at, Fault::Move));
        faults.push((at + rng.between(3, 40), Fault::RestartReleasers { back: rng.between(1, 40) }));
    }
    basic_script(faults, 4500, 3200)
}

const CHAOS_ENDS_MS: u64 = 5200;
/// After all faults have ended, the package must run again within ten ttls.
const SETTLES_WITHIN_MS: u64 = 10 * TTL.0;

/// A random cluster with random faults.
fn chaos(rng: &mut Random, eager: bool) -> Script {
    let nodes = rng.between(3, 5) as usize;
    let voters = some_voters(rng, nodes);
    let (mut at, mut faults) = (600, Vec::new());
    while at < CHAOS_ENDS_MS {
        at += rng.between(5, 350);
        let fault = any_fault(rng, nodes);
        let duration = rng.between(20, 900);
        faults.push((at, fault));
        if rng.chance(500) {
            faults.push((at + duration, Fault::Heal));
        }
    }
    let conditions = if rng.chance(500) { Conditions::LOSSY } else { Conditions::RELIABLE };
    // `Heal` also ends the eager mode, in which liveness cannot be expected. An eager run therefore heals only at the
    // end.
    faults.retain(|(at, fault)| *at < CHAOS_ENDS_MS && !(eager && matches!(fault, Fault::Heal)));
    faults.push((CHAOS_ENDS_MS, Fault::Heal));
    let script = basic_script(faults, CHAOS_ENDS_MS + SETTLES_WITHIN_MS, 0);
    Script { nodes, voters, conditions, eager, slow_log: true, ..script }
}

fn some_voters(rng: &mut Random, nodes: usize) -> Vec<usize> {
    let count = rng.between(1, nodes as u64) as usize;
    let first = rng.index(nodes);
    (0..count).map(|at| (first + at) % nodes).collect()
}

fn any_fault(rng: &mut Random, nodes: usize) -> Fault {
    let ways = [Direction::Both, Direction::In, Direction::Out];
    let who = Target::Node(rng.index(nodes));
    let ms = rng.between(5, 900);
    match rng.below(16) {
        0 => Fault::Isolate { who, way: ways[rng.index(3)], streams: rng.chance(600) },
        1 | 13 => Fault::Isolate { who: Target::Holder, way: ways[rng.index(3)], streams: rng.chance(600) },
        14 => Fault::Restart { who: Target::Holder, down_ms: rng.between(1, 900) },
        15 => Fault::Freeze { who: Target::Holder, ms },
        2 | 3 => Fault::Cut { from: who, to: Target::Any },
        4 | 5 => Fault::Restart { who, down_ms: rng.between(1, 300) },
        6 => Fault::RestartAgent { who, back: rng.below(60) },
        7 => Fault::Stall { who, ms },
        8 => Fault::Freeze { who, ms },
        9 => Fault::Mute { who, ms },
        10 => Fault::NewLeader,
        11 => Fault::Move,
        _ => Fault::Voters(some_voters(rng, nodes)),
    }
}
