//! Randomized fault injection on real processes: five nodes, ten packages, concurrent clients and operators, and a
//! nemesis that generates faults from a seed.
//!
//! `cargo extended random_faults` runs a few rounds. For a soak test, run
//! `PKGCTL_NEMESIS_SECONDS=3600 cargo extended random_faults -- --nocapture`, which prints each step
//! and ends with a summary in JSON. `PKGCTL_NEMESIS_SEED=S` sets the first seed. A seed reproduces the faults, but not
//! the exact timing of the processes.
//!
//! Each round overlaps up to three faults from `fault.rs`, and each file in `check/` states one requirement. The suite
//! does not inject `fdatasync` failures, and uses pauses in place of network delay because some kernels lack netem.

mod api_client;
mod check;
mod clients;
mod disks;
mod fault;
mod history;
mod lap;
mod latch;
mod nemesis;
mod operators;
mod resources;
mod testbed;
mod timeline;
mod totals;

use std::time::Duration;

use fault::{Fault, Planned};
use lap::{Faults, LapSettings};
use pkgctl::lab::{Direction, Moment};
use totals::Totals;

const SECONDS_VARIABLE: &str = "PKGCTL_NEMESIS_SECONDS";
const SEED_VARIABLE: &str = "PKGCTL_NEMESIS_SEED";
/// After this long, a new cluster is built with the next seed, which lets another lab run in between.
const LAP: Duration = Duration::from_secs(240);
/// The settings of the default, short run.
const SHORT_ROUNDS: usize = 4;
const SHORT_TIME: Duration = Duration::from_secs(75);
const SHORT_SEED: u64 = 3;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|value| value.parse().ok())
}

/// The settings for the short run, or for one lap of a soak test with this much time left.
fn settings(soak_left: Option<Duration>) -> LapSettings {
    let longest = Duration::from_secs(if soak_left.is_some() { 13 } else { 6 });
    LapSettings {
        rounds: if soak_left.is_some() { usize::MAX } else { SHORT_ROUNDS },
        time: soak_left.map_or(SHORT_TIME, |left| left.min(LAP)),
        faults: Faults::Drawn { longest },
        leased: true,
        verbose: soak_left.is_some(),
    }
}

#[lab_test::extended]
fn random_faults_cause_no_split_brain_or_data_loss() {
    let soak = variable(SECONDS_VARIABLE).map(Duration::from_secs);
    let mut seed = variable(SEED_VARIABLE).unwrap_or(SHORT_SEED);
    let (mut totals, begun) = (Totals::default(), Moment::now());
    let failure = loop {
        let left = soak.map(|soak| soak.saturating_sub(Moment::now().since(begun)));
        match lap::run(seed, &settings(left), &mut totals) {
            // Namespaces are unavailable, and the skip has been reported.
            Ok(false) => return,
            Ok(true) => {}
            Err(failure) => break Some(failure),
        }
        if soak.is_none_or(|soak| Moment::now().since(begun) >= soak) {
            break None;
        }
        seed += 1;
    };
    println!("\n{}", totals.summary(Moment::now().since(begun), failure.as_ref()));
    if let Some(failure) = failure {
        let again = format!("{SEED_VARIABLE}={seed} {SECONDS_VARIABLE}=240");
        panic!("{}\nagain: {again} cargo extended random_faults -- --nocapture", failure.why);
    }
}

#[lab_test::extended]
fn without_leases_the_same_checks_see_two_nodes_acting() {
    if variable(SECONDS_VARIABLE).is_some() {
        // The soak test needs the whole machine.
        return;
    }
    let cut = |node| {
        let (begins, ends) = (Duration::ZERO, Duration::from_secs(5));
        Planned { fault: Fault::Cut(node, Direction::Both), begins, ends }
    };
    let faults = Faults::These(vec![cut("n1"), cut("n2")]);
    let settings = LapSettings { rounds: 1, faults, leased: false, ..settings(None) };
    let failure = match lap::run(SHORT_SEED, &settings, &mut Totals::default()) {
        Ok(false) => return,
        Ok(true) => panic!("two nodes acted, and nobody saw it"),
        Err(failure) => failure,
    };
    assert_eq!(failure.check, "activity", "{}", failure.why);
    assert!(failure.double_activity_ms > 100, "{}", failure.why);
    let log_dir = failure.log_dir.expect("its logs are kept");
    assert!(log_dir.join("timeline").exists() && log_dir.join("n1/console").exists(), "{log_dir:?}");
    std::fs::remove_dir_all(log_dir).expect("what was kept can be removed");
}
