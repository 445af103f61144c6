//! Maintenance without an end, and its warning.

use super::*;
use crate::engine::reporting::marker::Author;
use crate::engine::reporting::notice::Severity;
use crate::engine::scheduling::maintenance::{LONG_AFTER, Scope};
use crate::engine::scheduling::planner::{Observations, Step, plan};

/// Applies the planner's commands about maintenance at this time, and returns their number.
fn plan_at(log: &mut Log, wall: WallMillis) -> usize {
    let decisions = plan(&log.state, &Observations { wall, ..Observations::default() }).decisions;
    let mut count = 0;
    for decision in decisions {
        if let Step::Propose(command @ (Command::WarnOfMaintenance { .. } | Command::EndMaintenance { .. })) =
            decision.step
        {
            let entry = Entry { wall, by: Author::Planner.on("n1"), command };
            let index = log.next();
            apply(&mut log.state, index, &entry);
            count += 1;
        }
    }
    count
}

#[test]
fn maintenance_without_an_end_outlasts_its_only_warning() {
    for scope in [Scope::Everything, Scope::Node(node_name(0)), Scope::Package(p1())] {
        let mut log = Log::three();
        log.say(Command::RaiseLevel { to: Level::PROGRAM });
        assert_eq!(log.say(Command::BeginMaintenance { scope, until: None }), Reply::Done);
        let since = log.state.worked_on()[0].1.since.0;
        let times = [LONG_AFTER.0 - 1, LONG_AFTER.0, LONG_AFTER.0 * 100];
        assert_eq!(times.map(|elapsed| plan_at(&mut log, WallMillis(since + elapsed))), [0, 1, 0]);
        let event = log.state.events.iter().last().unwrap();
        assert_eq!((event.kind().word(), event.severity()), ("long_maintenance", Severity::Warning));
        assert_eq!(log.state.worked_on().len(), 1);
    }
}
