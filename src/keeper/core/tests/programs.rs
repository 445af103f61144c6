//! The lifecycle of programs and addresses, including agent restarts.

use std::assert_matches;

use super::*;
use crate::keeper_protocol::{Running, RunningKind};

fn stop(place: &Place) -> Op {
    Op::StopProgram { place: place.clone(), signal: 15, grace: Millis(200) }
}

/// Takes the exits and lapses reported to the agent.
fn ends(b: &mut Bench) -> Vec<String> {
    let told = b.told().into_iter();
    told.filter_map(|frame| match frame {
        FromKeeper::Exited { place, exit, .. } => Some(format!("{} {exit:?}", place.resource)),
        FromKeeper::Lapsed { place, .. } => Some(format!("{} lapsed", place.resource)),
        _ => None,
    })
    .collect()
}

#[test]
fn a_programs_deadline_follows_the_lease() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    let id = b.op(Op::StartProgram { place: p.clone(), program: program() });
    let spawned = b.said.iter().find_map(|e| if let Effect::Spawn { deadline, .. } = e { *deadline } else { None });
    assert_eq!(spawned.map(at_ms), Some(10_000 + LEASE_MS - MARGIN_MS), "rule 22");
    b.program(&p, ProgramEvent::Started { pid: 4711 });
    assert_eq!(b.outcome(id), Some(OperationOutcome::Started { pid: 4711 }));
    b.done();
    let t0 = at_ms(b.renewed());
    let until = t0 + LEASE_MS;
    assert_eq!(b.done(), [format!("lease Some({until})"), format!("arm {}", until - MARGIN_MS)]);
}

#[test]
fn a_program_that_runs_is_found_and_not_started_twice() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    b.running(&p, 4711);
    let welcome = b.attach();
    let what = RunningKind::Program { pid: 4711, exited: None };
    assert_eq!(welcome.running, [Running { place: p.clone(), what }]);
    assert_eq!(b.start(&p), Some(OperationOutcome::Started { pid: 4711 }));
    assert!(b.done().is_empty(), "it is there already");
}

#[test]
fn a_new_agent_joins_a_start_in_progress() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    assert_eq!(b.start(&p), None);
    assert_eq!(b.attach().running, []);
    let id = b.op(Op::StartProgram { place: p.clone(), program: program() });
    b.program(&p, ProgramEvent::Started { pid: 5 });
    assert_eq!(b.outcome(id), Some(OperationOutcome::Started { pid: 5 }));
    assert_eq!(b.done().iter().filter(|d| d.starts_with("spawn")).count(), 1);
}

#[test]
fn an_exit_is_reported_only_when_the_whole_namespace_is_gone() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    b.program(&p, ProgramEvent::Exited { exit: Exit::Code(3), left_others: false });
    assert_eq!(b.done(), ["kill program"], "leftovers of it end with it");
    assert_eq!(ends(&mut b), [""; 0]);
    assert_matches!(
        b.start(&p),
        Some(OperationOutcome::Failed { .. }),
        "a restart never shares a namespace with leftovers"
    );
    b.gone(&p);
    assert_eq!(ends(&mut b), ["program Code(3)"]);
    assert_eq!(b.start(&p), None);
    assert_eq!(b.done(), ["spawn program"]);
}

#[test]
fn an_exit_without_an_agent_is_reported_once_on_attach() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    b.input(Input::AgentGone);
    b.program(&p, ProgramEvent::Exited { exit: Exit::Signal(11), left_others: false });
    b.gone(&p);
    let what = RunningKind::Program { pid: 100, exited: Some(Exit::Signal(11)) };
    assert_eq!(b.attach().running, [Running { place: p.clone(), what }]);
    assert_eq!(b.attach().running, []);
}

#[test]
fn a_stop_signals_waits_its_grace_kills_and_is_done_when_init_is_gone() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    let id = b.op(stop(&p));
    assert_eq!(b.done(), ["signal program 15"]);
    b.run(199);
    assert!(!b.done().contains(&"kill program".to_owned()));
    b.run(2);
    assert!(b.done().contains(&"kill program".to_owned()));
    assert_eq!(b.outcome(id), None);
    b.gone(&p);
    assert_eq!(b.outcome(id), Some(OperationOutcome::Ok));
    assert_eq!(ends(&mut b), [""; 0], "a stop is no exit");
    assert_eq!(b.ask(stop(&p)), Some(OperationOutcome::Ok), "what is not here is stopped");
}

#[test]
fn a_previous_agents_stop_is_reported_as_an_exit() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    b.op(stop(&p));
    b.attach();
    b.program(&p, ProgramEvent::Exited { exit: Exit::Code(0), left_others: false });
    b.gone(&p);
    assert_eq!(ends(&mut b), ["program Code(0)"]);
}

#[test]
fn a_stop_during_the_start_kills_and_answers_both() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    let start = b.op(Op::StartProgram { place: p.clone(), program: program() });
    let stop = b.op(stop(&p));
    b.gone(&p);
    let told = b.told();
    let outcome = |wanted: u64| {
        told.iter().find_map(|f| match f {
            FromKeeper::Done { id, outcome } if *id == wanted => Some(outcome.clone()),
            _ => None,
        })
    };
    assert_matches!(outcome(start), Some(OperationOutcome::Failed { .. }));
    assert_eq!(outcome(stop), Some(OperationOutcome::Ok));
}

#[test]
fn a_failed_start_is_answered_once_the_leash_is_gone() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    let id = b.op(Op::StartProgram { place: p.clone(), program: program() });
    b.program(&p, ProgramEvent::Failed { why: "no such file".to_owned() });
    assert_eq!(b.outcome(id), None);
    b.gone(&p);
    assert_eq!(b.outcome(id), Some(OperationOutcome::Failed { why: "no such file".to_owned() }));
    assert_eq!(b.start(&p), None, "it may be tried again");
}

#[test]
fn a_deadline_kill_is_a_lapse_and_an_external_kill_is_an_exit() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    b.running(&p, 100);
    b.program(&p, ProgramEvent::Gone { by_deadline: true });
    assert_eq!(ends(&mut b), ["program lapsed"]);
    b.running(&p, 101);
    b.gone(&p);
    assert_eq!(ends(&mut b), ["program Signal(9)"]);
}

#[test]
fn a_program_of_another_ownership_is_neither_started_over_nor_stopped() {
    let (mut b, session) = Bench::leased();
    let (old, new) = (place("p", "program", 9, session), place("p", "program", 12, session));
    b.running(&old, 100);
    assert!(is_refused(&b.start(&new)));
    assert!(is_refused(&b.ask(stop(&new))));
    assert!(b.done().is_empty());
}

#[test]
fn an_address_is_started_once_and_released() {
    let (mut b, session) = Bench::leased();
    let i = place("p", "ip", 9, session);
    let id = b.op(Op::StartIp { place: i.clone(), ip: ip() });
    b.address(&i, AddressEvent::Up);
    assert_eq!(b.outcome(id), Some(OperationOutcome::Ok));
    assert_eq!(b.start_ip(&i), Some(OperationOutcome::Ok), "it is there already");
    let id = b.op(Op::StopIp { place: i.clone() });
    b.address(&i, AddressEvent::Down);
    assert_eq!(b.outcome(id), Some(OperationOutcome::Ok));
    assert_eq!(b.done().iter().filter(|d| d.ends_with(" ip")).collect::<Vec<_>>(), ["up ip", "down ip"]);
}

#[test]
fn a_lapsed_address_is_reported_and_removed() {
    let (mut b, session) = Bench::leased();
    let i = place("p", "ip", 9, session);
    b.start_ip(&i);
    b.address(&i, AddressEvent::Up);
    b.address(&i, AddressEvent::Lapsed { why: "late".to_owned() });
    assert_eq!(ends(&mut b), ["ip lapsed"]);
    let package = i.package.clone();
    assert_eq!(b.ask(Op::Release { package, token: Token(9) }), Some(OperationOutcome::Ok));
}

#[test]
fn an_address_that_cannot_be_deleted_fails_the_stop_and_holds_the_release_back() {
    let (mut b, session) = Bench::leased();
    let i = place("p", "ip", 9, session);
    b.start_ip(&i);
    b.address(&i, AddressEvent::Up);
    let id = b.op(Op::StopIp { place: i.clone() });
    b.address(&i, AddressEvent::Stuck { why: "busy".to_owned() });
    assert_eq!(b.outcome(id), Some(OperationOutcome::Failed { why: "busy".to_owned() }));
    assert!(is_refused(&b.ask(Op::Release { package: i.package.clone(), token: Token(9) })));
    b.done();
    b.op(Op::StopIp { place: i.clone() });
    assert_eq!(b.done(), ["down ip"], "the agent may try again");
}

#[test]
fn the_keeper_completes_and_reports_a_previous_agents_failed_address_removal() {
    for fails_before_attach in [true, false] {
        let (mut b, session) = Bench::leased();
        let i = place("p", "ip", 9, session);
        let stuck = || AddressEvent::Stuck { why: "busy".to_owned() };
        b.start_ip(&i);
        b.address(&i, AddressEvent::Up);
        b.op(Op::StopIp { place: i.clone() });
        if fails_before_attach {
            b.address(&i, stuck());
        }
        b.attach();
        if !fails_before_attach {
            b.address(&i, stuck());
        }
        b.done();
        b.live(2_000);
        assert!(b.done().contains(&"down ip".to_owned()), "the keeper retries");
        b.address(&i, AddressEvent::Down);
        assert_eq!(ends(&mut b), ["ip lapsed"]);
    }
}

#[test]
fn an_address_left_by_a_lapse_or_rollback_is_reported_and_blocks_the_release() {
    for was_up in [true, false] {
        let (mut b, session) = Bench::leased();
        let i = place("p", "ip", 9, session);
        let release = || Op::Release { package: i.package.clone(), token: Token(9) };
        let id = b.op(Op::StartIp { place: i.clone(), ip: ip() });
        b.address(&i, if was_up { AddressEvent::Up } else { AddressEvent::Set });
        b.address(&i, AddressEvent::Stuck { why: "busy".to_owned() });
        if was_up {
            assert_eq!(ends(&mut b), ["ip lapsed"]);
        } else {
            assert_eq!(b.outcome(id), Some(OperationOutcome::Failed { why: "busy".to_owned() }));
        }
        assert!(is_refused(&b.ask(release())));
        b.live(2_000);
        assert!(b.done().contains(&"down ip".to_owned()), "the keeper retries");
        b.address(&i, AddressEvent::Down);
        assert_eq!(b.ask(release()), Some(OperationOutcome::Ok));
    }
}

#[test]
fn a_late_reply_to_a_stop_does_not_discard_a_starting_address() {
    let (mut b, session) = Bench::leased();
    let i = place("p", "ip", 9, session);
    let id = b.op(Op::StartIp { place: i.clone(), ip: ip() });
    b.address(&i, AddressEvent::Down);
    b.address(&i, AddressEvent::Up);
    assert_eq!(b.outcome(id), Some(OperationOutcome::Ok));
}

#[test]
fn an_operation_of_an_earlier_connection_is_not_answered_to_the_next() {
    let (mut b, session) = Bench::leased();
    let p = place("p", "program", 9, session);
    let id = b.op(Op::StartProgram { place: p.clone(), program: program() });
    b.attach();
    b.program(&p, ProgramEvent::Started { pid: 5 });
    assert_eq!(b.outcome(id), None);
}

#[test]
fn unleased_programs_outlive_sessions_and_stop_with_the_keeper() {
    let (mut b, session) = Bench::leased();
    let (owned, everywhere) = (place("p", "a", 9, session), place("p", "b", 0, SessionId::NONE));
    for place in [&owned, &everywhere] {
        b.running(place, 7);
    }
    assert_eq!(b.attach().running.len(), 2);
    b.done();

    b.learn(Fact::Expired { session });
    assert!(b.done().contains(&"kill a".to_owned()));
    b.gone(&owned);
    assert!(b.last_view().is_some_and(|view| view.over), "nothing under the session is left");
    b.register();
    assert!(
        is_refused(&b.ask(Op::StartIp { place: place("p", "ip", 0, SessionId::NONE), ip: ip() })),
        "it needs a lease"
    );
    let package = PackageName::new("p").unwrap();
    assert_eq!(
        b.ask(Op::Release { package, token: Token(9) }),
        Some(OperationOutcome::Ok),
        "it is no part of the ownership"
    );

    b.done();
    b.input(Input::Terminate);
    b.frame(ToKeeper::Retire { why: "test".to_owned() });
    assert!(b.done().contains(&"signal b 15".to_owned()));
    b.gone(&everywhere);
    assert!(b.done().contains(&"exit".to_owned()));
}
