//! Retries of labs on a stalled machine.
//!
//! A hypervisor stall can expire leases, so a lab that fails after a stall of over 200 ms is retried, at most twice.
//! Split-brain and data loss always fail the test. Long tests that allow no interruption use the `vm` profile.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use pkgctl::lab::Stalls;

use super::bench::{ALONE, DOUBLE, words_of};

/// The panic message for the loss of acknowledged data.
pub const LOST: &str = "something acknowledged is lost";

/// The maximum number of attempts.
const RUNS_MAX: u32 = 3;

/// Runs a lab concurrently with others.
pub fn running(lab: impl Fn()) {
    ALONE.set(false);
    run(lab);
}

/// Runs a lab exclusively, because it needs the whole machine or uses the same files as another lab.
pub fn running_alone(lab: impl Fn()) {
    ALONE.set(true);
    run(lab);
}

/// Runs a lab, and retries it if it failed after a core stalled for longer than a lease tolerates. Such a stall
/// correctly expires leases and changes leaders, which the test does not expect. [`DOUBLE`] and [`LOST`] are never
/// retried.
fn run(lab: impl Fn()) {
    for run in 1.. {
        let stalls = Stalls::watch();
        let Err(failed) = catch_unwind(AssertUnwindSafe(&lab)) else { return };
        let stall = stalls.take().filter(|_| run < RUNS_MAX && is_excusable(&*failed));
        let Some(stall) = stall else { resume_unwind(failed) };
        test_support::announce(&format!("RETRIED {}: the machine stalled for {stall:?}", test_support::test_name()));
    }
}

fn is_excusable(failed: &(dyn Any + Send)) -> bool {
    words_of(failed).is_some_and(|said| !said.contains(DOUBLE) && !said.contains(LOST))
}

#[test]
fn no_machine_excuses_two_owners_or_a_loss() {
    let failure = |assertion: fn()| catch_unwind(assertion).expect_err("it fails");
    assert!(is_excusable(&*failure(|| assert_eq!(1, 2, "the same process"))));
    assert!(is_excusable(&*failure(|| panic!("waited in vain"))));
    assert!(!is_excusable(&*failure(|| assert_eq!(1, 0, "{DOUBLE}"))));
    assert!(!is_excusable(&*failure(|| assert_eq!("7", "8", "{LOST}"))));
}
