//! Raises the cluster level once every member supports a higher one.

use std::collections::BTreeMap;

use super::{ChangeStep, Decision, Observations, Plan, Step, Waits};
use crate::engine::model::level::ProgramVersion;
use crate::engine::{Command, Level, NodeId, State};

/// Raises the level to the lowest one that the members report, or notes which members prevent that. A member that is
/// down counts with its last report; one that has never reported blocks the change.
pub(super) fn raise(state: &State, seen: &Observations, plan: &mut Plan) {
    let all = lowest(state, &seen.programs);
    if let Some(to) = all.filter(|level| *level > state.level) {
        let why = format!("all members run {} or later", to.release());
        plan.decisions.push(Decision { step: Step::Propose(Command::RaiseLevel { to }), why });
    }
    if let Some(why) = outdated_members(state, &seen.programs) {
        plan.waits.get_or_insert(Waits { step: ChangeStep::Level, why });
    }
}

fn lowest(state: &State, programs: &BTreeMap<NodeId, ProgramVersion>) -> Option<Level> {
    let each = state.nodes.keys().map(|node| programs.get(node).map(|program| program.level));
    each.collect::<Option<Vec<_>>>()?.into_iter().min()
}

/// A message that names the members with an outdated version.
pub(crate) fn outdated_members(state: &State, programs: &BTreeMap<NodeId, ProgramVersion>) -> Option<String> {
    let newest = programs.values().map(|program| program.level).max()?.max(state.level);
    let holds_back = |node: &&NodeId| match programs.get(node) {
        Some(program) => program.level < newest,
        // The node may just be down, and it supported the current level.
        None => state.level < newest,
    };
    let names: Vec<String> = state.nodes.keys().filter(holds_back).map(|node| named(state, programs, *node)).collect();
    if names.is_empty() {
        return None;
    }
    let names = names.join(", ");
    let release = newest.release();
    Some(if state.level < newest {
        format!(
            "the new features of {release} are disabled until every member runs it: {names}. Install it there and \
         restart the agent"
        )
    } else {
        format!(
            "{names}, which cannot read this cluster's data and cannot participate; install {release} or later there \
         and restart the agent"
        )
    })
}

fn named(state: &State, programs: &BTreeMap<NodeId, ProgramVersion>, node: NodeId) -> String {
    let name = state.name_of(node);
    match programs.get(&node) {
        Some(program) => format!("{name} runs pkgctl {}", program.version),
        None => format!("{name} has not reported its version"),
    }
}
