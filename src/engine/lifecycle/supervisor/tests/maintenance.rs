//! During maintenance, resources are monitored but not started or stopped.

use super::*;

fn left_alone(definition: &Arc<Package>) -> Duty {
    Duty::Own { token: TOKEN, session: SESSION, definition: definition.clone(), is_in_maintenance: true }
}

#[test]
fn an_exit_during_maintenance_is_reported_and_restarted_afterwards() {
    let definition = package(0);
    let mut bench = Bench::new(own(&definition));
    bench.settle();
    bench.stays();
    bench.give(Input::Duty(left_alone(&definition)));
    bench.exit();
    assert_eq!(bench.due(), "nothing");
    assert!(bench.last_note().contains("no action is taken"));
    bench.give(Input::Duty(own(&definition)));
    assert_eq!(bench.settle(), ["start web"], "its end was nobody's failure, though it has no restarts");
}

#[test]
fn a_changed_definition_waits_until_maintenance_is_over() {
    let mut bench = Bench::new(own(&package(3)));
    bench.settle();
    let mut changed = package(3).as_ref().clone();
    changed.resources.remove(0);
    let changed = Arc::new(changed);
    bench.give(Input::Duty(left_alone(&changed)));
    assert_eq!(bench.settle(), [""; 0]);
    bench.give(Input::Duty(own(&changed)));
    assert_eq!(bench.settle(), ["stop web", "stop ip", "start web"]);
}

#[test]
fn maintenance_lets_the_current_start_finish_and_defers_the_next() {
    let definition = package(3);
    let mut bench = Bench::new(own(&definition));
    assert_eq!(bench.due(), "start ip");
    bench.give(Input::Duty(left_alone(&definition)));
    bench.done();
    assert_eq!(bench.due(), "open ip");
    bench.opened();
    assert_eq!(bench.due(), "nothing");
    bench.give(Input::Duty(own(&definition)));
    assert_eq!(bench.settle(), ["start web"]);
}

#[test]
fn a_restarted_agent_starts_nothing_during_maintenance() {
    let mut bench = Bench::new(left_alone(&package(3)));
    bench.give(Input::Adopt { token: TOKEN, up: BTreeSet::from([name("ip")]), said: Some(Phase::Running) });
    assert_eq!(bench.due(), "nothing", "an agent that restarts keeps its hands off too");
}
