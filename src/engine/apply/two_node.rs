//! Turns two-node mode on and off, and builds the state that follows a takeover.

use super::step::{NewEvent, Step};
use crate::engine::lease::Rules;
use crate::engine::membership::fence::{FenceAction, Fencing, TIMEOUT_MAX};
use crate::engine::membership::two_node::{FencingChoices, TwoNode};
use crate::engine::model::command::Entry;
use crate::engine::reporting::event::EventKind;
use crate::engine::{Command, Feature, LogIndex, NodeId, Rejected, Reply, SessionId, SetId, State, WallMillis};
use crate::package::Millis;

/// Changes the settings. The proposer must test the fence devices.
pub(super) fn set(
    step: &mut Step,
    on: bool,
    fence_delay: Option<Millis>,
    choices: FencingChoices,
) -> Result<Reply, Rejected> {
    let fence_delay = if on { fence_delay } else { None };
    check_two_node(step.state, on, fence_delay)?;
    let current = step.state.two_node;
    if current == (TwoNode { on, changed: current.changed, fence_delay, choices }) {
        return Ok(Reply::Already);
    }
    step.state.two_node = TwoNode { on, changed: step.index, fence_delay, choices };
    let why = match (on, fence_delay) {
        (false, _) => "two-node mode is off",
        (true, None) => "two-node mode is on, with manual takeover",
        (true, Some(_)) => "two-node mode is on, with automatic fencing",
    };
    step.record(NewEvent::new(EventKind::TwoNode, why));
    Ok(Reply::Done)
}

/// The preconditions of [`Command::SetTwoNode`].
pub(crate) fn check_two_node(state: &State, on: bool, fence_delay: Option<Millis>) -> Result<(), Rejected> {
    let refuse = |why: &str| Err(Rejected::TwoNode { why: why.to_owned() });
    if on && !is_pair(state) {
        return refuse("the mode needs exactly two members, and neither may be a witness");
    }
    if on != state.two_node.on && state.members_change() {
        return refuse("a node is absent, joining or being removed; retry when all members are voters");
    }
    let Some(delay) = fence_delay else { return Ok(()) };
    if delay > TIMEOUT_MAX {
        return Err(Rejected::Invalid(format!("the fence delay must be at most {TIMEOUT_MAX}, not {delay}")));
    }
    match state.nodes.iter().find(|(id, _)| !state.has_fence_device(**id)) {
        Some((_, node)) => Err(Rejected::NoFenceDevice { node: node.name.clone() }),
        None => Ok(()),
    }
}

fn is_pair(state: &State) -> bool {
    state.nodes.len() == 2 && state.nodes.values().all(|node| !node.witness)
}

/// Ends the mode once three voters grant the leases, or once a removal has left no pair.
pub(super) fn end_if_obsolete(step: &mut Step) {
    let state = &step.state;
    let has_grown = state.lease_sets.values().all(|set| set.len() > 2);
    let has_shrunk = state.nodes.len() <= 2 && !is_pair(state);
    if state.two_node.on && (has_grown || has_shrunk) {
        step.state.two_node = TwoNode { changed: step.index, ..TwoNode::default() };
        step.record(NewEvent::new(EventKind::TwoNode, "two-node mode is off: the cluster is no longer a pair"));
    }
}

/// A takeover whose peer is known to be powered off.
pub(crate) struct PeerOff {
    pub me: NodeId,
    pub peer: NodeId,
    /// What was asked of the fence device; none for an operator's confirmation.
    pub action: Option<FenceAction>,
    /// The time that the devices needed, if the peer was on before.
    pub took: Option<Millis>,
    pub wall: WallMillis,
    pub by: String,
}

/// P7: advances the state by one index, at which `me` becomes the only voter. The peer's session then expires as usual.
pub(crate) fn take_over(state: &mut State, PeerOff { me, peer, action, took, wall, by }: PeerOff) {
    let Some(name) = state.nodes.get(&peer).map(|node| node.name.clone()) else { return };
    let index = LogIndex(state.applied.0 + 1);
    let survivor = state.name_of(me);
    let why = match action {
        Some(_) => format!("{name} was fenced (off) by {survivor}, which continues alone"),
        None => format!("{by} has confirmed that {name} is off; {survivor} continues alone"),
    };
    let entry = Entry { wall, by, command: Command::ConfirmFence { node: name.clone() } };
    let mut step = Step::new(state, index, &entry, Rules::ALL);
    step.record(NewEvent::new(EventKind::Fenced, why.clone()).node(Some(name)));
    super::keep_running::node_was_off(&mut step, peer, SessionId::from(index));
    super::fence::end_waits(&mut step, peer, SessionId::from(index), &why);
    super::owed_stop::waive_all(&mut step, peer, &why);
    super::apply_membership(state, index, [me].into());
    state.lease_sets = [(SetId::from(index), [me].into())].into();
    state.leaving.remove(&me);
    state.fenced.insert(peer, index);
    if let Some(took) = took
        && state.supports(Feature::PowerOffTimes)
    {
        state.power_off_times.insert(peer, took);
    }
    state.fencing.clear();
    state.peer_reports.clear();
    // The leader powers the peer on again, so that the packages do not wait for it.
    if action == Some(FenceAction::Reboot) {
        state.fencing.insert(peer, Fencing { ordered: action, since: wall, ..Fencing::default() });
    }
}
