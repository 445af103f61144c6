//! Random faults and planned steps, between which the replica resynchronizes. `PKGCTL_SOAK_FAULTS` and `PKGCTL_SOAK_SEED` adjust the run.
//!
//! Only the loss of the primary may lose acknowledged writes, and only those that the replica did not have.

use nix::sys::signal::Signal;
use pkgctl::lab::{Direction, Moment};
use test_support::Random;

use super::fixture::{Cache, PAIR, REDIS, other};
use crate::support::postgresql::until_copy;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    /// The node boots again at once, while its lease is still valid.
    Reset,
    PowerOff,
    Partition,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Move,
    Drain,
    Restart,
    LosePrimary(Fault),
    LoseReplica(Fault),
}

fn choose(random: &mut Random) -> Step {
    let faults = [Fault::Kill, Fault::Reset, Fault::PowerOff, Fault::Partition];
    let fault = faults[random.index(faults.len())];
    match random.below(10) {
        0..2 => Step::Move,
        2 => Step::Drain,
        3 => Step::Restart,
        4..8 => Step::LosePrimary(fault),
        _ => Step::LoseReplica(fault),
    }
}

/// Waits until the cluster has given up the node, and the other one serves.
fn until_served_without(cache: &Cache, node: &str) {
    cache.bench.until("the node is down", || cache.copy(node)["problem"] == "the node is down");
    until_copy(&cache.bench, other(node), "primary", "source");
    cache.until_written();
}

fn inject(cache: &Cache, fault: Fault, node: &str) {
    let lab = &cache.bench.lab;
    match fault {
        Fault::Kill => cache.signal(node, Signal::SIGKILL),
        Fault::Reset => {
            lab.power_off(node).unwrap();
            lab.power_on(node).unwrap();
        }
        Fault::PowerOff => {
            lab.power_off(node).unwrap();
            until_served_without(cache, node);
            lab.power_on(node).unwrap();
        }
        Fault::Partition => {
            lab.cut(node, Direction::Both).unwrap();
            until_served_without(cache, node);
            lab.heal(node).unwrap();
        }
    }
}

/// Returns the number of writes that the step has lost and was allowed to lose.
fn take(cache: &Cache, step: Step, primary: &str) -> usize {
    match step {
        Step::Move => cache.operate("move testpkg1"),
        Step::Drain => {
            cache.operate(&format!("node drain {primary}"));
            cache.operate(&format!("node undrain {primary}"));
        }
        Step::Restart => cache.operate("restart testpkg1"),
        Step::LoseReplica(fault) => inject(cache, fault, other(primary)),
        Step::LosePrimary(fault) => {
            let replicated = cache.until_received(other(primary));
            inject(cache, fault, primary);
            return cache.assert_kept_up_to(replicated);
        }
    }
    0
}

pub fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_planned_steps_lose_no_write_and_faults_no_replicated_key() {
    // Without snapshots, a restarted server is empty or far behind.
    let Some(cache) = &Cache::start(REDIS, PAIR, "save \"\"") else { return };
    let start = Moment::now();
    let steps = number("PKGCTL_SOAK_FAULTS").unwrap_or(100);
    let seed = number("PKGCTL_SOAK_SEED").unwrap_or(start.0);
    let mut random = Random::new(seed);
    let mut primary = "n1";
    let mut lost = 0;
    for done in 0..steps {
        let step = choose(&mut random);
        eprintln!(
            "seed {seed}, after {done} steps and {:.0?}: {step:?}, primary {primary}",
            Moment::now().since(start)
        );
        lost += take(cache, step, primary);
        primary = cache.until_replicated();
    }
    eprintln!("{steps} steps; {} writes kept, {lost} unreplicated ones lost with a primary", cache.writer.count());
}
