//! Runs a fixed set of seeds and each plot once, and checks that runs are deterministic.
//!
//! `cargo run --release -p pkgctl-sim -- --seeds N` runs more; see docs/internals/testing.md.

use std::sync::atomic::{AtomicUsize, Ordering};

use simulation::downtime::PROFILES;
use simulation::plant::Plant;
use simulation::run::{Options, run};
use simulation::storm::plot::Plot;

/// The seeds that every test run covers.
const SEEDS: std::ops::Range<u64> = 0..2;

/// Runs seeds, each with its plot if one is named, on as many threads as there are cores.
fn all_hold(seeds: &[(u64, Option<Plot>)], tunes: bool) {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let next = AtomicUsize::new(0);
    let failed = std::sync::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                while let Some((seed, plot)) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let options = Options { plot: *plot, tunes, ..Options::default() };
                    let outcome = run(*seed, options);
                    assert!(outcome.faults > 0 || outcome.failure.is_some(), "seed {seed} had no fault at all");
                    if let Some(failure) = outcome.failure {
                        failed
                            .lock()
                            .unwrap()
                            .push(format!("seed {seed}: {failure}\n  again: {}", options.replay_command(*seed)));
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn a_fixed_set_of_seeds_and_each_plot_hold() {
    let drawn = SEEDS.map(|seed| (seed, None));
    let arranged = (100..).zip(Plot::ALL.map(Some));
    all_hold(&drawn.chain(arranged).collect::<Vec<_>>(), false);
}

#[test]
fn invariants_hold_while_the_profile_changes() {
    all_hold(&(200..202).map(|seed| (seed, None)).collect::<Vec<_>>(), true);
}

#[test]
fn no_sequence_of_routine_operations_leaves_a_healthy_package_down() {
    let options = Options { routine: true, ..Options::default() };
    for seed in 0..3 {
        assert_eq!(run(seed, options).failure, None, "again: {}", options.replay_command(seed));
    }
}

#[test]
fn overlapping_operations_spare_bystanders_and_roll_back_bad_updates() {
    let options = Options { overlap: true, ..Options::default() };
    // The high seeds assign a package to a node that shuts down, or where a package with `apart_from` is still stopping, or
    // repair or break a companion's every-node resources by an update.
    for seed in (0..8).chain([293, 479, 648, 1366, 1663, 1852, 1_109_070]) {
        assert_eq!(run(seed, options).failure, None, "again: {}", options.replay_command(seed));
    }
}

#[test]
fn a_replicated_database_keeps_every_acknowledged_write_and_recovers() {
    let options = Options { replicated: true, ..Options::default() };
    for seed in 0..2 {
        let outcome = run(seed, options);
        assert_eq!(outcome.failure, None, "again: {}", options.replay_command(seed));
        assert!(outcome.faults > 0 && outcome.answered > 0, "seed {seed} tested nothing: {outcome:?}");
    }
}

#[test]
fn links_change_without_disturbing_a_resource() {
    let options = Options { links: true, ..Options::default() };
    for seed in 0..4 {
        assert_eq!(run(seed, options).failure, None, "again: {}", options.replay_command(seed));
    }
}

#[test]
fn the_reported_tolerance_holds_during_membership_changes() {
    let options = Options { tolerance: true, ..Options::default() };
    // In the high seed, the expiry of the lost node needs a voter that joins after the collection of agreements has begun.
    for seed in (0..12).chain([19]) {
        assert_eq!(run(seed, options).failure, None, "again: {}", options.replay_command(seed));
    }
}

#[test]
fn downtime_stays_within_the_bounds_of_every_profile() {
    let options = Options { downtime: true, ..Options::default() };
    let mut verified_outages = 0;
    for seed in 0..4 * PROFILES.len() as u64 {
        let outcome = run(seed, options);
        assert_eq!(outcome.failure, None, "again: {}", options.replay_command(seed));
        verified_outages += outcome.verified_outages;
    }
    assert!(verified_outages > 0, "no outage lasted long enough to compare the reports with a client");
}

#[test]
fn an_hour_of_planned_work_raises_nothing() {
    let options = Options { planned: true, ..Options::default() };
    assert_eq!(run(0, options).failure, None, "again: {}", options.replay_command(0));
}

#[test]
fn a_bad_release_leaves_every_node_its_turn() {
    let options = Options { bad_release: true, ..Options::default() };
    for seed in 0..8 {
        assert_eq!(run(seed, options).failure, None, "again: {}", options.replay_command(seed));
    }
}

#[test]
fn a_standby_without_the_program_is_reported_and_passed_over() {
    let options = Options { requirements: true, ..Options::default() };
    for seed in 0..8 {
        assert_eq!(run(seed, options).failure, None, "again: {}", options.replay_command(seed));
    }
}

#[test]
fn a_pair_in_two_node_mode_survives_every_kind_of_failure() {
    let mut split_brains = 0;
    for (seed, replicated) in [(0, false), (1, false), (2, true)] {
        let options = Options { pair: true, replicated, ..Options::default() };
        let outcome = run(seed, options);
        assert_eq!(outcome.failure, None, "again: {}", options.replay_command(seed));
        let pair = outcome.pair;
        let counts = [pair.automatic_takeovers, pair.confirmed_takeovers, pair.demotions, outcome.answered];
        assert!(!counts.contains(&0), "seed {seed} left something untested: {outcome:?}");
        split_brains += pair.split_brains;
    }
    assert_eq!(split_brains, 2, "two seeds end with two false confirmations, and the last with a third node");
}

#[test]
fn a_report_that_reaches_the_log_after_its_successor_is_corrected() {
    let options = Options { pair: true, ..Options::default() };
    assert_eq!(run(106, options).failure, None, "again: {}", options.replay_command(106));
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let runs = std::thread::scope(|scope| {
        [4, 4, 5].map(|seed| scope.spawn(move || run(seed, Options::default()))).map(|run| run.join().unwrap())
    });
    let [one, two, other] = runs;
    assert_eq!((one.hash, one.lasted, one.acts), (two.hash, two.lasted, two.acts));
    assert_ne!(one.hash, other.hash, "another seed is another run");
}

#[test]
fn replay_command_includes_the_options() {
    let options = Options { plant: Some(Plant::LostFsync), tunes: true, ..Options::default() };
    assert!(
        options.replay_command(7).ends_with(" --seeds 1 --first 7 --plant LostFsync --tunes --log"),
        "{}",
        options.replay_command(7)
    );
    assert!(Options::default().replay_command(8).ends_with(" --seeds 1 --first 8 --log"));
}
