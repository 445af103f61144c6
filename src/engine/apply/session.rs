//! Voter incarnations (rules 9 and 11) and sessions (rules 4 and 5).

use super::step::{NewEvent, Step};
use crate::engine::apply::wording;
use crate::engine::lease::Fact;
use crate::engine::model::command::{TTL_MAX, TTL_MIN};
use crate::engine::model::state::{Ending, Session, VoterLife};
use crate::engine::reporting::event::EventKind;
use crate::engine::{Feature, Incarnation, LogIndex, NodeId, Nonce, Rejected, Reply, SessionId};
use crate::package::Millis;

/// Starts a new incarnation, because the voter's keeper has restarted or needs to clear its fences. Its earlier
/// agreements no longer count (rule 12). A duplicate entry is harmless: it only invalidates agreements again.
pub(super) fn voter_up(step: &mut Step, voter: NodeId, nonce: Nonce) -> Result<Reply, Rejected> {
    let name = step.member(voter)?;
    let incarnation = Incarnation::from(step.index);
    let before = step.state.voter_lives.insert(voter, VoterLife { nonce, incarnation });
    let why = match before {
        Some(life) if life.nonce == nonce => wording::expiry_votes_discarded(step.state.level, &name),
        Some(_) | None => wording::voter_up(step.state.level, &name),
    };
    step.record(NewEvent::new(EventKind::VoterUp, why).node(Some(name)));
    step.fact(Fact::VoterUp { voter, nonce, incarnation });
    Ok(Reply::Incarnation(incarnation))
}

/// Creates a session for a keeper (rule 4).
///
/// A keeper whose lease has expired supersedes its session using the same nonce (rule 8a). A request is therefore a
/// duplicate only if the nonce matches *and* the request does not supersede the live session.
pub(super) fn register(
    step: &mut Step,
    node: NodeId,
    nonce: Nonce,
    ttl: Millis,
    supersedes: Option<SessionId>,
) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    if step.state.leaving.contains(&node) {
        return Err(Rejected::NodeLeaving { name });
    }
    if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
        return Err(Rejected::Invalid(format!(
            "the lease duration must be between {TTL_MIN} and {TTL_MAX}, not {ttl}"
        )));
    }
    let mut of_node = step.state.sessions.iter().filter(|(_, s)| s.node == node);
    let live = of_node.next().map(|(id, s)| (*id, *s));
    let old = match live {
        Some((id, _)) if supersedes == Some(id) => Some(id),
        Some((id, s)) if s.nonce == nonce => return Ok(Reply::Session(id)),
        Some((id, _)) => return Err(Rejected::SessionInTheWay { node, live: id }),
        None => None,
    };
    let session = SessionId::from(step.index);
    if let Some(old) = old {
        supersede(step, old, session, node);
    }
    // A keeper registers only after it has verified that no resources of earlier sessions remain, even if there is no
    // session to supersede (rules 4 and 5).
    let clean = wording::keeper_returned(step.state.level, &name);
    super::fence::end_waits(step, node, session, &clean);
    super::owed_stop::registered(step, node);
    super::reboot::node_is_up(step, node);
    step.state.down.remove(&node);
    step.state.sessions.insert(session, Session { node, nonce, ttl });
    if step.state.supports(Feature::InterfaceReports)
        && !step.state.interfaces.get(&node).is_some_and(|dead| dead.has_interface())
    {
        step.state.well_since.insert(node, step.wall);
    }
    step.fact(Fact::Registered { session, node, nonce, ttl });
    let why = wording::keeper_registered(step.state.level, &name, session, ttl);
    step.record(NewEvent::new(EventKind::Session, why).node(Some(name)));
    Ok(Reply::Session(session))
}

/// Changes the ttl of a live session (rule 4a). A node proposes a longer ttl before its keeper requests it, and a
/// shorter one once the lease no longer depends on the longer one. `after` lets only one of two concurrent changes
/// apply.
pub(super) fn retime(step: &mut Step, session: SessionId, ttl: Millis, after: LogIndex) -> Result<Reply, Rejected> {
    let node = step.live(session)?;
    if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
        return Err(Rejected::Invalid(format!(
            "the lease duration must be between {TTL_MIN} and {TTL_MAX}, not {ttl}"
        )));
    }
    if step.state.timed(session) != after {
        return Err(Rejected::Invalid(format!("the lease duration was changed concurrently (lease {session})")));
    }
    let nonce = {
        let Some(live) = step.state.sessions.get_mut(&session) else {
            return Err(Rejected::SessionNotLive { session });
        };
        live.ttl = ttl;
        live.nonce
    };
    step.state.retimed.insert(session, step.index);
    step.fact(Fact::Registered { session, node, nonce, ttl });
    let name = step.name(node);
    let of = name.as_ref().map_or_default(ToString::to_string);
    step.record(
        NewEvent::new(EventKind::Session, wording::lease_duration_changed(step.state.level, of, ttl)).node(name),
    );
    Ok(Reply::Done)
}

/// Rule 5: the keeper has verified that no resources of the old session remain, so no agreements are needed.
fn supersede(step: &mut Step, old: SessionId, new: SessionId, node: NodeId) {
    let name = step.name(node);
    let why = wording::lease_replaced(step.state.level, step.state.name_of(node), old, new);
    let shutdown = super::reboot::session_ends(step, node, old);
    let owned = step.end_session(old, &why);
    step.record(NewEvent::new(EventKind::Expired, shutdown.unwrap_or_else(|| why.clone())).node(name));
    for package in &owned {
        super::expire::record_unowned(step, package, node, &why);
    }
    step.halt_unless_autostart(&owned);
}

/// Records that a node is shutting down, and whether it stops all its packages. `None` cancels the shutdown.
pub(super) fn shutdown(step: &mut Step, session: SessionId, stops: Option<bool>) -> Result<Reply, Rejected> {
    let node = step.live(session)?;
    let name = step.member(node)?;
    let wall = step.wall;
    if let (Some(ending), Some(stops)) = (step.state.ending.get_mut(&session), stops)
        && ending.stops == stops
    {
        // The node repeats the report during a slow shutdown.
        ending.since = wall;
        return Ok(Reply::Already);
    }
    if stops.is_none() && !step.state.ending.contains_key(&session) {
        return Ok(Reply::Already);
    }
    let why = match stops {
        Some(stops) => {
            step.state.ending.insert(session, Ending { since: step.wall, stops });
            wording::shutting_down(step.state.level, &name)
        }
        None => {
            super::reboot::node_is_up(step, node);
            step.state.ending.remove(&session);
            wording::shutdown_cancelled(step.state.level, &name)
        }
    };
    step.record(NewEvent::new(EventKind::ShutdownAnnounced, why).node(Some(name)));
    Ok(Reply::Done)
}
