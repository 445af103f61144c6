//! Verdicts on states whose ledger is empty, as it can be in a cluster with many packages.

use serde_json::{Value, json};

use super::Outcome;
use super::operation::{Facts, Operation};
use crate::engine::model::command::{Entry, ReleaseOutcome, StopScope};
use crate::engine::model::state::Phase;
use crate::engine::reporting::ledger::Ledger;
use crate::engine::reporting::view::explained_view;
use crate::engine::scheduling::fixtures::{cluster, package};
use crate::engine::scheduling::maintenance::Scope;
use crate::engine::scheduling::placement::ExcludedNodes;
use crate::engine::scheduling::placement::move_target::{Request, choose};
use crate::engine::scheduling::planner::Observations;
use crate::engine::{Command, Level, LogIndex, Reply, SessionId, State, WallMillis, apply};
use crate::package::{Constraints, Millis, PackageName};

fn p1() -> PackageName {
    PackageName::new("p1").unwrap()
}

fn submit(state: &mut State, command: Command) -> LogIndex {
    let index = LogIndex(state.applied.0 + 1);
    let reply = apply(state, index, &Entry { wall: WallMillis(0), by: "root".to_owned(), command }).reply;
    assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
    index
}

/// Two nodes, of which n1 runs `p1`.
fn running() -> State {
    let mut state = cluster(Level::PROGRAM, &[1, 1]);
    submit(&mut state, Command::DefinePackage { definition: package(1, 2, Constraints::default()), replaces: None });
    submit(&mut state, Command::RunPackage { package: p1(), node: None });
    assign(&mut state, 1);
    report_running(&mut state);
    state
}

fn assign(state: &mut State, node: u64) {
    let last = state.packages[&p1()].last_token;
    submit(state, Command::Assign { package: p1(), last, session: SessionId(node), why: "chosen".into() });
}

fn report_running(state: &mut State) {
    let token = state.packages[&p1()].last_token;
    let (resources, steps, note) = (Vec::new(), Vec::new(), String::new());
    submit(
        state,
        Command::Report { package: p1(), token, phase: Phase::Running, resources, after: Millis(0), note, steps },
    );
}

fn release(state: &mut State, outcome: ReleaseOutcome) {
    let owner = state.packages[&p1()].owner.clone().unwrap();
    submit(
        state,
        Command::Release { package: p1(), token: owner.token, session: owner.session, outcome, steps: Vec::new() },
    );
}

fn outcome(state: &State, operation: &Value) -> Outcome {
    let state = &State { events: Ledger::default(), ..state.clone() };
    let operation: Operation = serde_json::from_slice(operation.to_string().as_bytes()).unwrap();
    let view = |name: &PackageName| explained_view(state, name, &[]);
    let facts = Facts {
        state,
        seen: &Observations::default(),
        barred: &ExcludedNodes::default(),
        view: &view,
        is_overdue: false,
    };
    operation.verdict(&facts).outcome
}

#[track_caller]
fn assert_ended(outcome: &Outcome, word: &str, reason: &str) {
    assert!(outcome.is_final() && outcome.word() == word && outcome.reason().unwrap().contains(reason), "{outcome:?}");
}

#[test]
fn a_move_succeeds_on_its_target_and_is_rolled_back_on_its_origin() {
    let mut state = running();
    let request = Request { package: &p1(), to: None, by: "root", force: false };
    let choice = choose(&state, &ExcludedNodes::default(), &request).unwrap();
    let index = submit(&mut state, choice.command);
    let moving = json!({"operation": "move", "package": "p1", "from": "n1", "to": "n2", "index": index});
    assert_eq!(outcome(&state, &moving), Outcome::InProgress);
    release(&mut state, ReleaseOutcome::Stopped);
    assert_eq!(outcome(&state, &moving), Outcome::InProgress);

    let mut arrived = state.clone();
    report_running(&mut arrived);
    assert_ended(&outcome(&arrived, &moving), "succeeded", "moved from n1 to n2");

    release(&mut state, ReleaseOutcome::Failed { reason: "exit code 3".to_owned() });
    if state.packages[&p1()].owner.is_none() {
        assign(&mut state, 1);
    }
    report_running(&mut state);
    assert_ended(&outcome(&state, &moving), "rolled_back", "exit code 3");
}

#[test]
fn a_stop_fails_if_the_standby_does() {
    let mut state = running();
    let index = submit(&mut state, Command::StopPackage { package: p1(), scope: StopScope::Owner });
    let stop = json!({"operation": "stop", "package": "p1", "node": "n1", "index": index});
    release(&mut state, ReleaseOutcome::Stopped);
    assert_eq!(outcome(&state, &stop), Outcome::InProgress);
    assign(&mut state, 2);
    release(&mut state, ReleaseOutcome::Failed { reason: "exit code 3".to_owned() });
    assert_ended(&outcome(&state, &stop), "failed", "exit code 3");
}

#[test]
fn the_end_of_maintenance_waits_for_a_wider_one() {
    let mut state = running();
    submit(&mut state, Command::BeginMaintenance { scope: Scope::Everything, until: None });
    let end = json!({"operation": "end_maintenance", "scope": {"package": "p1"}, "index": state.applied});
    assert_ended(&outcome(&state, &end), "waiting", "still covers 'p1'");
    submit(&mut state, Command::EndMaintenance { scope: Scope::Everything });
    assert_ended(&outcome(&state, &end), "succeeded", "has ended");
}

#[test]
fn an_entry_that_is_not_applied_has_no_outcome_and_a_missing_package_fails() {
    let state = running();
    let run =
        |package: &str, index: u64| outcome(&state, &json!({"operation": "run", "package": package, "index": index}));
    assert_eq!(run("p1", state.applied.0 + 1), Outcome::InProgress);
    assert_ended(&run("p1", state.applied.0), "succeeded", "runs on n1");
    assert_ended(&run("gone", state.applied.0), "failed", "does not exist");
}
