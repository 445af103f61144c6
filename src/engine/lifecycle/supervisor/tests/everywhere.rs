//! Every-node resources are restarted indefinitely and have no release.

use super::*;

fn definition() -> Arc<Package> {
    let mut package = package(0).as_ref().clone();
    package.resources.remove(0);
    package.resources[0].on = On::EveryNode;
    Arc::new(package)
}

fn duty(definition: &Arc<Package>) -> Duty {
    Duty::Own { token: Token::NONE, session: SessionId::NONE, definition: definition.clone(), is_in_maintenance: false }
}

fn no_duty(definition: &Arc<Package>) -> Duty {
    let why = "the package is stopped everywhere".to_owned();
    Duty::Yield { token: Token::NONE, session: SessionId::NONE, definition: definition.clone(), why }
}

fn exits(bench: &mut Bench) {
    let ended = Ended { how: "exit code 1".into(), is_well: false, left_others: false };
    bench.give(Input::Exited { resource: name("web"), token: Token::NONE, ended });
}

/// Advances the clock until the next action, and returns the elapsed time.
fn started_again(bench: &mut Bench) -> Duration {
    let began = bench.now;
    while bench.due() == "nothing" {
        bench.now = bench.supervisor.wake().expect("it asks to be woken");
    }
    bench.now - began
}

#[test]
fn a_crashing_resource_backs_off_and_runs_only_once_it_is_stable() {
    let mut bench = Bench::new(duty(&definition()));
    assert_eq!(bench.settle(), ["start web"]);
    bench.stays();
    assert_eq!(bench.last_phase(), Some(Phase::Running));
    let mut pauses = Vec::new();
    for _ in 0..12 {
        exits(&mut bench);
        assert_eq!(bench.last_phase(), Some(Phase::Starting), "it is said at once");
        pauses.push(started_again(&mut bench));
        bench.done();
    }
    assert!(pauses.is_sorted() && pauses[0].is_zero() && pauses[11] == Duration::from_secs(10), "{pauses:?}");
    assert_eq!(bench.due(), "nothing");
    assert_ne!(bench.last_phase(), Some(Phase::Running));
    bench.stays();
    assert_eq!(bench.last_phase(), Some(Phase::Running));
}

#[test]
fn a_failed_start_is_retried_until_an_operator_stops_it() {
    let definition = definition();
    let mut bench = Bench::new(duty(&definition));
    let mut pauses = Vec::new();
    for _ in 0..10 {
        pauses.push(started_again(&mut bench));
        bench.give(Input::Settled(Settled::Failed { why: "no such file".into() }));
        assert_eq!(bench.due(), "stop web");
        assert_eq!(bench.last_phase(), Some(Phase::Stopping));
        bench.done();
    }
    assert!(pauses.is_sorted() && pauses[9] > Duration::from_secs(1), "{pauses:?}");

    bench.give(Input::Duty(no_duty(&definition)));
    bench.settle();
    assert!(bench.supervisor.is_idle());
    bench.give(Input::Duty(duty(&definition)));
    assert_eq!(bench.settle(), ["start web"]);
}

#[test]
fn an_unwanted_or_deleted_resource_is_stopped_once() {
    let definition = definition();
    for end in [no_duty(&definition), Duty::None] {
        let mut bench = Bench::new(duty(&definition));
        bench.settle();
        bench.give(Input::Duty(end));
        assert_eq!(bench.settle(), ["stop web"]);
        assert!(bench.supervisor.is_idle());
    }
}
