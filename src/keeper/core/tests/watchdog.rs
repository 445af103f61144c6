//! A running keeper pets the watchdog, unless a resource outlives the lease.

use std::assert_matches;

use super::*;
use crate::engine::model::state;

const TIMEOUT: Millis = Millis::from_secs(10);
const PET: &str = "watchdog Pet";
const DISARM: &str = "watchdog Disarm";

fn opened(b: &mut Bench, timeout: Millis) {
    b.input(Input::Watchdog(WatchdogEvent::Opened { timeout, is_chosen: true }));
}

fn watched() -> (Bench, SessionId) {
    let (mut b, session) = Bench::leased();
    opened(&mut b, TIMEOUT);
    (b, session)
}

/// Consumes the effects and counts those equal to `what`.
fn count(b: &mut Bench, what: &str) -> usize {
    b.done().iter().filter(|done| *done == what).count()
}

fn view(b: &mut Bench) -> Option<state::Watchdog> {
    b.last_view().expect("a word about the lease").watchdog
}

#[test]
fn the_watchdog_is_petted_regularly_with_or_without_a_lease() {
    let (mut b, _) = watched();
    assert_eq!(count(&mut b, PET), 1);
    assert_eq!(view(&mut b), Some(state::Watchdog::Armed { timeout: TIMEOUT }));
    b.live(10_000);
    assert!((4..=6).contains(&count(&mut b, PET)));
    // Losing the lease is harmless without active resources.
    b.run(20_000);
    assert!((9..=11).contains(&count(&mut b, PET)));
}

#[test]
fn a_stalled_keeper_does_not_pet_the_watchdog() {
    let (mut b, _) = watched();
    count(&mut b, PET);
    b.frozen(60_000);
    assert_eq!(count(&mut b, PET), 0);
    b.run(1);
    assert_eq!(count(&mut b, PET), 1, "thawed in time, it goes on");
}

#[test]
fn a_program_that_outlives_the_lease_starves_the_watchdog() {
    let (mut b, session) = watched();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    b.run(LEASE_MS + 500);
    assert!(b.done().contains(&"kill program".to_owned()));
    b.told();
    b.run(limits::WATCHDOG_GRACE.as_millis() as u64);
    let Some(state::Watchdog::Starved { why }) = view(&mut b) else { panic!("not starved") };
    assert!(why.contains("program 'program' of package 'p'"), "{why}");
    b.done();
    b.run(30_000);
    assert_eq!(count(&mut b, PET), 0);
    // The program finally dies before the machine is reset.
    b.gone(&p);
    assert_eq!(count(&mut b, PET), 1);
    assert_eq!(view(&mut b), Some(state::Watchdog::Armed { timeout: TIMEOUT }));
}

#[test]
fn an_address_that_outlives_the_lease_starves_the_watchdog() {
    let (mut b, session) = watched();
    let i = place("p", "ip", 9, session);
    b.start_ip(&i);
    b.address(&i, AddressEvent::Up);
    b.run(LEASE_MS + 500);
    b.address(&i, AddressEvent::Stuck { why: "no".to_owned() });
    b.done();
    b.run(limits::WATCHDOG_GRACE.as_millis() as u64 + 10_000);
    assert_matches!(view(&mut b), Some(state::Watchdog::Starved { .. }));
    assert!(count(&mut b, PET) <= 2);
}

#[test]
fn an_exit_within_the_grace_period_does_not_starve_the_watchdog() {
    let (mut b, session) = watched();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    b.run(LEASE_MS + limits::WATCHDOG_GRACE.as_millis() as u64 - 500);
    b.gone(&p);
    b.run(20_000);
    assert!(
        !b.told()
            .iter()
            .any(|f| matches!(f, FromKeeper::Lease(LeaseView { watchdog: Some(state::Watchdog::Starved { .. }), .. })))
    );
}

#[test]
fn a_hung_stop_with_a_valid_lease_does_not_starve_the_watchdog() {
    let (mut b, session) = watched();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    b.op(Op::StopProgram { place: p.clone(), signal: 15, grace: Millis(10) });
    b.live(20_000);
    assert!(count(&mut b, PET) >= 9);
    assert_eq!(view(&mut b), Some(state::Watchdog::Armed { timeout: TIMEOUT }));
}

#[test]
fn a_graceful_shutdown_disarms_the_watchdog() {
    let (mut b, session) = watched();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    b.input(Input::AgentGone);
    b.input(Input::Terminate);
    assert_eq!(count(&mut b, DISARM), 0, "not with something up");
    b.gone(&p);
    assert_eq!(b.done(), [DISARM, "exit"]);
}

#[test]
fn a_short_default_timeout_is_extended() {
    let (mut b, _) = Bench::leased();
    let least = Millis(TTL.0 * 2);
    b.input(Input::Watchdog(WatchdogEvent::Opened { timeout: Millis(least.0 - 1), is_chosen: false }));
    let stretch = format!("watchdog {:?}", WatchdogOrder::Stretch { timeout: least });
    assert_eq!(b.done().last(), Some(&stretch));
    b.live(least.0 / 2);
    assert!(count(&mut b, &stretch) > 0, "it is petted and asked again until the driver answers");
    b.input(Input::Watchdog(WatchdogEvent::Opened { timeout: least, is_chosen: true }));
    assert_eq!(b.done(), [PET]);
    assert_eq!(view(&mut b), Some(state::Watchdog::Armed { timeout: least }));
    b.input(Input::Watchdog(WatchdogEvent::Opened { timeout: Millis(least.0 - 1), is_chosen: true }));
    assert_eq!(b.done().last().map(String::as_str), Some(DISARM), "its driver bears no more");
}

#[test]
fn a_short_configured_timeout_disarms_the_watchdog() {
    let (mut b, _) = Bench::leased();
    opened(&mut b, Millis(TTL.0 * 2 - 1));
    assert_eq!(b.done().last().map(String::as_str), Some(DISARM));
    let Some(state::Watchdog::Unusable { why }) = view(&mut b) else { panic!("in use") };
    assert!(why.contains("watchdog_timeout = \"3s\""), "{why}");
    b.run(20_000);
    assert_eq!(count(&mut b, PET), 0);
    // Exactly the minimum timeout.
    let (mut b, _) = Bench::leased();
    opened(&mut b, Millis(TTL.0 * 2));
    assert_eq!(count(&mut b, PET), 1);
}

#[test]
fn an_unusable_watchdog_is_reported_and_renewals_continue() {
    let (mut b, _) = Bench::leased();
    b.input(Input::Watchdog(WatchdogEvent::Unusable { why: "gone fishing".to_owned() }));
    let told = b.told();
    assert!(told.iter().any(|f| matches!(f, FromKeeper::Note { text, .. } if text.contains("gone fishing"))));
    b.live(3000);
    assert!(b.last_view().unwrap().is_live());
}
