//! Changed definitions, with and without a rollout.

use super::super::update::SWITCHOVER_WITHIN;
use super::*;
use crate::engine::LogIndex;
use crate::engine::lifecycle::rollout::{Stage, Wait};

fn running() -> Bench {
    let mut bench = Bench::new(own(&package(3)));
    bench.settle();
    bench.stays();
    bench
}

fn stop(wait: Wait) -> Stage {
    Stage::Stop { id: LogIndex(1), keep: 1, interrupts: true, wait }
}

#[test]
fn resources_before_the_changed_one_keep_running() {
    let mut bench = running();
    let mut changed = package(3).as_ref().clone();
    changed.resources[1].name = name("other");
    bench.give(Input::Duty(own(&Arc::new(changed))));
    assert_eq!(bench.settle(), ["stop web", "start other"]);
}

#[test]
fn an_exit_during_a_planned_stop_is_no_crash() {
    let mut bench = running();
    bench.supervisor.set_stage(stop(Wait::Nothing));
    assert_eq!(bench.due(), "stop web");
    bench.supervisor.reports();
    bench.exit();
    assert_eq!(bench.supervisor.reports(), []);
}

#[test]
fn a_stop_waits_for_dependents_without_limit_and_for_a_switchover_briefly() {
    for (wait, stops) in [(Wait::Dependents, "nothing"), (Wait::Switchover, "stop web")] {
        let mut bench = running();
        bench.supervisor.set_stage(stop(wait));
        assert_eq!((bench.due().as_str(), bench.last_phase()), ("nothing", Some(Phase::Starting)));
        assert_eq!(bench.supervisor.wake(), (wait == Wait::Switchover).then(|| bench.now + SWITCHOVER_WITHIN));
        bench.runs_for(SWITCHOVER_WITHIN);
        assert_eq!((bench.due().as_str(), bench.supervisor.wake()), (stops, None));
    }
}

#[test]
fn a_failed_start_waits_for_the_cluster_and_releases_the_package_only_if_nothing_is_restored() {
    let mut bench = running();
    let start = Stage::Start { id: LogIndex(2), watches: true };
    bench.supervisor.set_stage(stop(Wait::Nothing));
    assert_eq!(bench.settle(), ["stop web"]);
    assert_eq!(bench.supervisor.stage_outcome(), Some((stop(Wait::Nothing), None)));
    bench.supervisor.set_stage(start);
    assert_eq!(bench.due(), "start web");
    bench.give(Input::Settled(Settled::Failed { why: "broken".into() }));
    assert_eq!((bench.due().as_str(), bench.supervisor.wake()), ("nothing", None));
    assert_eq!(bench.supervisor.stage_outcome(), Some((start, Some("web (/bin/true) did not start: broken"))));
    bench.supervisor.set_stage(Stage::Idle);
    assert_eq!(bench.settle(), ["stop web", "stop ip", "release: web (/bin/true) did not start: broken"]);
}

#[test]
fn only_a_start_that_can_be_undone_is_watched() {
    for (watches, seconds) in [(true, 10), (false, 1)] {
        let mut bench = running();
        let start = Stage::Start { id: LogIndex(2), watches };
        bench.supervisor.set_stage(stop(Wait::Nothing));
        bench.settle();
        bench.supervisor.set_stage(start);
        assert_eq!(bench.settle(), ["start web"]);
        for _ in 0..seconds {
            assert_eq!(bench.supervisor.stage_outcome(), None);
            bench.runs_for(Duration::from_secs(1));
            assert_eq!(bench.due(), "nothing");
        }
        assert_eq!(bench.supervisor.stage_outcome(), Some((start, None)));
    }
}
