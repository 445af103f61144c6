//! Concurrent starts are queued, and the queue delays no other work.

use std::assert_matches;

use super::*;
use crate::keeper::core::limits::{ENDED_PER_MS, START_HOLDS_PLACE, STARTS_MAX};

/// A few more resources than may start concurrently, each in its own package.
fn crowd(session: SessionId) -> Vec<Place> {
    (0..STARTS_MAX + 3).map(|n| place(&format!("p{n}"), &format!("r{n}"), 9, session)).collect()
}

fn stop(place: &Place) -> Op {
    Op::StopProgram { place: place.clone(), signal: 15, grace: Millis(1000) }
}

fn spawned(b: &mut Bench) -> Vec<String> {
    b.done().into_iter().filter_map(|done| done.strip_prefix("spawn ").map(str::to_owned)).collect()
}

#[test]
fn concurrent_starts_are_limited_and_queued_in_order() {
    let (mut b, session) = Bench::leased();
    let places = crowd(session);
    let ids: Vec<u64> =
        places.iter().map(|place| b.op(Op::StartProgram { place: place.clone(), program: program() })).collect();
    let all: Vec<&str> = places.iter().map(|place| place.resource.as_str()).collect();
    assert_eq!(spawned(&mut b), all[..STARTS_MAX]);
    b.program(&places[2], ProgramEvent::Started { pid: 100 });
    assert_eq!(b.outcome(ids[2]), Some(OperationOutcome::Started { pid: 100 }));
    b.program(&places[0], ProgramEvent::Failed { why: "no such file".to_owned() });
    assert_eq!(spawned(&mut b), all[STARTS_MAX..STARTS_MAX + 2], "in the order in which they were asked for");
}

#[test]
fn a_slow_start_delays_others_for_at_most_a_second() {
    let (mut b, session) = Bench::leased();
    for place in crowd(session) {
        b.op(Op::StartProgram { place, program: program() });
    }
    assert_eq!(spawned(&mut b).len(), STARTS_MAX);
    b.live(START_HOLDS_PLACE.as_millis() as u64 - 200);
    assert_eq!(spawned(&mut b).len(), 0);
    b.live(400);
    assert_eq!(spawned(&mut b).len(), 3);
}

#[test]
fn stops_renewals_and_deadlines_wait_for_no_start() {
    let (mut b, session) = Bench::leased();
    let runs = place("runs", "program", 9, session);
    b.running(&runs, 100);
    for place in crowd(session) {
        b.op(Op::StartProgram { place, program: program() });
    }
    b.done();
    b.op(stop(&runs));
    assert_eq!(b.done(), ["signal program 15"]);
    let until = at_ms(b.renewed()) + LEASE_MS;
    // Killing many programs takes longer than killing one.
    let longer = (STARTS_MAX + 4) / ENDED_PER_MS;
    assert_eq!(b.done(), [format!("lease Some({until})"), format!("arm {}", until - MARGIN_MS - longer as u64)]);
}

#[test]
fn a_cancelled_queued_start_never_runs_or_blocks_the_release() {
    let (mut b, session) = Bench::leased();
    let places = crowd(session);
    let ids: Vec<u64> =
        places.iter().map(|place| b.op(Op::StartProgram { place: place.clone(), program: program() })).collect();
    b.done();
    let waits = places.last().unwrap();
    let stopped = b.op(stop(waits));
    let told = b.told();
    let outcome = |id| {
        let of = told.iter().find(|f| matches!(f, FromKeeper::Done { id: done, .. } if *done == id));
        of.map(|f| if let FromKeeper::Done { outcome, .. } = f { outcome.clone() } else { unreachable!() })
    };
    assert_matches!(outcome(*ids.last().unwrap()), Some(OperationOutcome::Failed { .. }));
    assert_eq!(outcome(stopped), Some(OperationOutcome::Ok));
    assert_eq!(b.ask(Op::Release { package: waits.package.clone(), token: Token(9) }), Some(OperationOutcome::Ok));
    for place in &places[..STARTS_MAX] {
        b.program(place, ProgramEvent::Started { pid: 7 });
    }
    assert_eq!(spawned(&mut b), ["r8", "r9"]);
}

#[test]
fn queued_starts_are_dropped_when_the_session_ends() {
    let (mut b, session) = Bench::leased();
    let mut places = crowd(session);
    for place in &places {
        b.op(Op::StartProgram { place: place.clone(), program: program() });
    }
    let (mounts, answers) = (place("m", "filesystem", 9, session), place("i", "ip", 9, session));
    b.op(Op::StartStorage { place: mounts, storage: filesystem() });
    b.op(Op::StartIp { place: answers.clone(), ip: ip() });
    b.done();
    b.learn(Fact::Expired { session });
    assert!(
        !b.done().iter().any(|done| done.starts_with("spawn") || done.starts_with("take") || done.starts_with("up"))
    );
    assert_eq!(b.last_view().map(|view| view.over), Some(false));
    for place in places.drain(..STARTS_MAX) {
        b.gone(&place);
    }
    b.address(&answers, AddressEvent::Down);
    assert_eq!(b.last_view().map(|view| view.over), Some(true), "nothing is waited for that never began");
}
