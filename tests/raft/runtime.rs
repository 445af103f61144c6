//! The runtime in virtual time, on which these tests and the simulation depend.

use std::time::Duration;

use openraft::AsyncRuntime;
use sim_runtime::SimRuntime;

#[test]
fn the_runtime_passes_openrafts_conformance_suite() {
    openraft::rt::testing::Suite::<SimRuntime>::test_all();
}

#[test]
fn timers_fire_at_their_exact_deadlines_in_the_order_of_their_creation() {
    SimRuntime::with_seed(1).block_on(async {
        let (sender, fired) = std::sync::mpsc::channel();
        for (name, nanos) in [('a', 7), ('b', 3), ('c', 7), ('d', 3)] {
            let sender = sender.clone();
            drop(SimRuntime::spawn(async move {
                SimRuntime::sleep(Duration::from_nanos(nanos)).await;
                sender.send((name, sim_runtime::elapsed().as_nanos())).unwrap();
            }));
        }
        SimRuntime::sleep(Duration::from_hours(1)).await;
        assert_eq!(fired.try_iter().collect::<Vec<_>>(), [('b', 3), ('d', 3), ('a', 7), ('c', 7)]);
    });
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_deadlock_fails_instead_of_hanging() {
    SimRuntime::with_seed(1).block_on(std::future::pending::<()>());
}
