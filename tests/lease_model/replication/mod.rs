//! Replication rules R1 to R13, R21 and R25 to R27, and invariant I7, checked exhaustively on the production `apply` and `orders`.
//!
//! One write is watched. It can be made at any moment on any primary, so it stands for every write. There is no lease:
//! a primary runs on after its ownership ends. The bounds are one failed disk, one overtaken primary at a time and
//! one `Admit` in flight. Timelines, the floor, reports, `min_copies` above 1, a second seed, changes of membership and
//! asynchronous mode are left out.
//!
//! A copy is assumed to know how far it has confirmed (R12). Any owner may propose `Resume`, even if it has run as a
//! replica: that condition of R13 concerns timelines, and omitting it only adds runs.
//!
//! Adopted data is complete or lacks the file of the write, and the check of its files is assumed to tell which (R21).
//!
//! The search does not use stateright, because recoverability needs the reversed graph.

mod log;
mod scenarios;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use self::world::{Model, Step, World, Write};

const COPIES_MAX: usize = 3;
const TWO: Bounds = Bounds { copies: 2, erases_disks: true, delays_replay: true, adopts: false, is_mariadb: false };
const TWO_ADOPTING: Bounds = Bounds { delays_replay: false, adopts: true, ..TWO };
const THREE: Bounds = Bounds { copies: 3, delays_replay: false, ..TWO };
/// A twentieth of the states, and enough for the counterexamples that need three copies.
const THREE_INTACT: Bounds = Bounds { erases_disks: false, ..THREE };
/// Three copies are explored with erased disks or with delayed replay, because both together take too long.
const THREE_DELAYED: Bounds = Bounds { delays_replay: true, ..THREE_INTACT };
const TWO_MARIADB: Bounds = Bounds { is_mariadb: true, ..TWO };
const THREE_MARIADB: Bounds = Bounds { is_mariadb: true, ..THREE_DELAYED };

#[derive(Clone, Copy)]
struct Bounds {
    copies: usize,
    /// Copies are rebuilt, and one disk is replaced.
    erases_disks: bool,
    /// Replay is a step of its own, and the WAL of one copy becomes unreadable.
    delays_replay: bool,
    /// A stale copy is replaced by a standby or a backup, any number of times.
    adopts: bool,
    /// Any one acknowledgement releases a commit, a restart loses the relay log, and a recovery can truncate the binary log.
    is_mariadb: bool,
}

/// R1 to R13, R21 and R25 to R27 in order. R6, R12, R21 and R25 have two parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    OnlyInSyncCopiesArePromoted,
    DiskMatchesTheLog,
    ClaimPrecedesPromotion,
    CommitsWaitForAll,
    DropPrecedesShrinking,
    WaitPrecedesBarrier,
    BarrierPrecedesAdmit,
    EntriesNameTheirRevision,
    OlderOrdersAreIgnored,
    ReplicasFollowTheNewestClaim,
    LastCopyIsNeverDropped,
    RebuildPrecedesOverwriting,
    ReplayPrecedesClaim,
    ReplayPrecedesPromotion,
    ResumedPrimaryWaitsAtOnce,
    CheckPrecedesJoin,
    AdoptedDataIsKept,
    OneReplicaJoins,
    OnlyTheMemberAcknowledges,
    RestartChangesTheId,
    PromotionPrecedesTruncation,
}

/// The reachable states, in breadth-first order.
struct Graph {
    worlds: Vec<World>,
    /// For each state, the state, step and node by which it was first reached.
    origins: Vec<Option<(usize, Step, usize)>>,
    predecessors: Vec<Vec<usize>>,
}

impl Graph {
    /// Fails with the shortest trace to a violation.
    fn explore(model: &mut Model, copies: usize) -> Result<Self, String> {
        let mut graph = Self { worlds: vec![World::default()], origins: vec![None], predecessors: vec![Vec::new()] };
        let mut numbers = BTreeMap::from([(World::default().key(), 0)]);
        let steps: Vec<_> = model.steps().into_iter().flat_map(|step| (0..copies).map(move |at| (step, at))).collect();
        let mut from = 0;
        while let Some(&before) = graph.worlds.get(from) {
            let (log, before_key) = (model.logs.summary(before.log), before.key());
            if let Some(violation) = before.violation(&log) {
                return Err(format!("{violation}: {}", graph.trace(from)));
            }
            for &(step, at) in &steps {
                let Some(world) = model.next(&before, &log, step, at) else { continue };
                let key = world.key();
                if key == before_key {
                    continue;
                }
                let to = *numbers.entry(key).or_insert_with(|| {
                    graph.worlds.push(world);
                    graph.origins.push(Some((from, step, at)));
                    graph.predecessors.push(Vec::new());
                    graph.worlds.len() - 1
                });
                graph.predecessors[to].push(from);
            }
            from += 1;
        }
        Ok(graph)
    }

    fn trace(&self, mut to: usize) -> String {
        let mut steps = Vec::new();
        while let Some((from, step, at)) = self.origins[to] {
            steps.push(format!("n{at} {step:?}"));
            to = from;
        }
        steps.reverse();
        steps.join(", ")
    }

    /// Unless a disk was lost, every state leads to a primary that has acknowledged the write, with all copies in sync that can be.
    fn assert_recoverable(&self, model: &Model, copies: usize) {
        let (mut is_recoverable, mut queue, mut primaries) =
            (vec![false; self.worlds.len()], Vec::new(), BTreeSet::new());
        for (number, world) in self.worlds.iter().enumerate() {
            let log = model.logs.summary(world.log);
            let is_whole = log.in_sync.count_ones() as usize == model.copies_in_sync() && !world.has_lost_disk;
            if let (Some(primary), Write::Acknowledged) = (world.primary(&log), world.write)
                && is_whole
                && log.orders[primary].promote
            {
                primaries.insert(primary);
                queue.push(number);
            }
        }
        assert_eq!(primaries.len(), copies, "some node never serves");
        while let Some(number) = queue.pop() {
            if !std::mem::replace(&mut is_recoverable[number], true) {
                queue.extend_from_slice(&self.predecessors[number]);
            }
        }
        for (number, world) in self.worlds.iter().enumerate() {
            // A crash can always end a pending write, and leaves a state that is also reached without it.
            let is_exempt = world.has_lost_disk || matches!(world.write, Write::Pending { .. });
            assert!(is_exempt || is_recoverable[number], "not recoverable: {}", self.trace(number));
        }
    }
}

fn check_all_rules(bounds: Bounds) {
    let mut model = Model::new(bounds, None);
    let graph = Graph::explore(&mut model, bounds.copies).unwrap_or_else(|trace| panic!("{trace}"));
    println!("{} copies: {} states", bounds.copies, graph.worlds.len());
    model.logs.assert_late_entries_are_refused();
    graph.assert_recoverable(&model, bounds.copies);
}

#[test]
fn two_copies_keep_every_acknowledged_write_and_recover() {
    check_all_rules(TWO);
}

#[lab_test::extended]
fn two_copies_with_adoptions_keep_every_acknowledged_write_and_recover() {
    check_all_rules(TWO_ADOPTING);
}

#[lab_test::extended]
fn three_copies_keep_every_acknowledged_write_and_recover() {
    check_all_rules(THREE);
}

#[lab_test::extended]
fn three_copies_with_delayed_replay_keep_every_acknowledged_write_and_recover() {
    check_all_rules(THREE_DELAYED);
}

#[test]
fn two_mariadb_copies_keep_every_acknowledged_write_and_recover() {
    check_all_rules(TWO_MARIADB);
}

#[lab_test::extended]
fn three_mariadb_copies_keep_every_acknowledged_write_and_recover() {
    check_all_rules(THREE_MARIADB);
}

#[lab_test::extended]
fn dropping_any_rule_loses_an_acknowledged_write_or_adopted_data() {
    for (rule, bounds) in [
        (Rule::OnlyInSyncCopiesArePromoted, TWO),
        (Rule::DiskMatchesTheLog, TWO),
        (Rule::ClaimPrecedesPromotion, TWO),
        (Rule::CommitsWaitForAll, THREE_INTACT),
        (Rule::DropPrecedesShrinking, TWO),
        (Rule::WaitPrecedesBarrier, TWO),
        (Rule::BarrierPrecedesAdmit, TWO),
        (Rule::EntriesNameTheirRevision, TWO),
        (Rule::OlderOrdersAreIgnored, TWO),
        (Rule::ReplicasFollowTheNewestClaim, THREE_INTACT),
        (Rule::LastCopyIsNeverDropped, TWO),
        (Rule::RebuildPrecedesOverwriting, TWO),
        (Rule::ReplayPrecedesClaim, TWO),
        (Rule::ReplayPrecedesPromotion, TWO),
        (Rule::ResumedPrimaryWaitsAtOnce, TWO),
        (Rule::CheckPrecedesJoin, TWO_ADOPTING),
        (Rule::AdoptedDataIsKept, TWO_ADOPTING),
        (Rule::OneReplicaJoins, THREE_MARIADB),
        (Rule::OnlyTheMemberAcknowledges, THREE_MARIADB),
        (Rule::RestartChangesTheId, TWO_MARIADB),
        (Rule::PromotionPrecedesTruncation, TWO_MARIADB),
    ] {
        let found = Graph::explore(&mut Model::new(bounds, Some(rule)), bounds.copies).err();
        println!("without {rule:?}, {}", found.unwrap_or_else(|| panic!("{rule:?} is not needed")));
    }
}
