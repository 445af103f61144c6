//! Model check of the Raft side of two-node mode (docs/internals/two-nodes.md).
//!
//! Any step can be delayed forever, which covers partitions and nodes that stay off. A node can be power-cycled at any
//! step, which covers late, mutual and overlapping fence commands. The number of failures is unlimited, but a log holds
//! at most two entries that either node has not applied.
//!
//! A node runs packages while it has applied a live session of its running keeper; ending that session means two owners.
//! Tokens are log indexes and in-sync sets are log entries, so both are safe if every commit extends the previous one.
//!
//! An election is one step, a snapshot travels as entries, and the third node never leads. The model omits unsynced
//! writes and restored disks, and leaves clocks and lease sets to `exhaustive::two_node`. It runs no production code.

mod model;
mod search;
mod state;

use model::Feature::{self, Demotion, Expiry, KeeperRestart, ModeSwitch, ThirdNode};
use model::{Bounds, Violation, Weakening};
use search::explore;

fn holds(depth: usize, features: &'static [Feature]) {
    let states = explore(Bounds { depth, features, weakening: None }).unwrap_or_else(|found| panic!("{found:?}"));
    println!("{features:?}, depth {depth}: {states} states");
}

#[lab_test::extended]
fn takeover_is_safe_while_nodes_give_up_their_votes() {
    holds(2, &[Demotion]);
}

#[lab_test::extended]
fn takeover_is_safe_while_sessions_expire() {
    holds(2, &[Expiry]);
}

#[lab_test::extended]
fn takeover_is_safe_after_a_keeper_has_restarted_in_the_same_boot() {
    holds(2, &[KeeperRestart]);
}

#[lab_test::extended]
fn takeover_is_safe_while_the_mode_is_switched() {
    holds(2, &[ModeSwitch]);
}

#[lab_test::extended]
fn takeover_is_safe_while_a_third_node_joins_or_leaves() {
    holds(2, &[ThirdNode]);
}

#[lab_test::extended]
fn every_weakening_has_a_counterexample() {
    let cases: [(Weakening, &[Feature], Violation); _] = [
        (Weakening::BothAcks, &[], Violation::OwnerStops),
        (Weakening::OneAgrees, &[Expiry], Violation::TwoOwners),
        (Weakening::SingleStep, &[Demotion], Violation::CommitLost),
        (Weakening::NoPromotion, &[], Violation::NoRejoin),
        (Weakening::AnyBoot, &[], Violation::CommitLost),
        (Weakening::UnappliedSession, &[], Violation::CommitLost),
        (Weakening::AnyVoterSet, &[Demotion], Violation::CommitLost),
        (Weakening::AppliedVoters, &[Demotion], Violation::CommitLost),
        (Weakening::ThirdIgnored, &[ThirdNode], Violation::CommitLost),
        (Weakening::FenceFirst, &[], Violation::StaleNodeFences),
        (Weakening::Unverified, &[], Violation::TwoOwners),
        (Weakening::NoRecheck, &[Demotion], Violation::CommitLost),
        (Weakening::OldProof, &[], Violation::TwoOwners),
        (Weakening::LiveSessionOnly, &[Expiry], Violation::CommitLost),
        (Weakening::DropTail, &[], Violation::CommitLost),
        (Weakening::SameTerm, &[], Violation::CommitLost),
    ];
    for (weakening, features, expected) in cases {
        let result = explore(Bounds { depth: 2, features, weakening: Some(weakening) });
        let Err(found) = result else { panic!("{weakening:?} does no harm") };
        println!("{weakening:?}: {:?} after {:?}", found.violation, found.trace);
        assert_eq!(found.violation, expected, "{weakening:?}");
    }
}
