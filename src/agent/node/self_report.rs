//! Builds the commands that record this node's state in the log: voter incarnation, session, watchdog, interfaces and
//! datagram keys. No I/O.

use std::net::SocketAddr;
use std::time::Duration;

use super::ping::Pings;
use crate::engine::access::keys::KeyStep;
use crate::engine::apply::matches_clipped;
use crate::engine::model::state::{PackageEntry, Watchdog};
use crate::engine::network::interfaces::{ContestedAddresses, DeadInterfaces};
use crate::engine::{Command, NodeId, Nonce, SessionId, State};
use crate::keeper_protocol::LeaseView;

/// A one-line status for systemd. `lease` is `None` while the keeper is disconnected.
pub(crate) fn status_line(state: &State, me: NodeId, leader: Option<NodeId>, lease: Option<&LeaseView>) -> String {
    let leader = match leader {
        Some(id) if id == me => "leader".to_owned(),
        Some(id) => format!("follower of {}", state.name_of(id)),
        None => "no leader".to_owned(),
    };
    let lease = match lease {
        None => "keeper not connected",
        Some(lease) if lease.is_live() => "lease held",
        Some(_) => "no lease",
    };
    let owns = |entry: &&PackageEntry| entry.is_owned_by(me);
    let owned = state.packages.values().filter(owns).count();
    let plural = if owned == 1 { "" } else { "s" };
    format!("{leader}, {lease}, owns {owned} package{plural}")
}

/// The `VoterUp` that is due, if any (rules 9 and 11).
pub(super) fn voter_up(state: &State, me: NodeId, nonce: Nonce, wanted: bool) -> Option<Command> {
    let votes = state.has_any_vote(me);
    let told = state.voter_lives.get(&me).is_some_and(|life| life.nonce == nonce);
    (votes && (!told || wanted)).then_some(Command::VoterUp { voter: me, nonce })
}

/// The `Register` that is due, if any: the keeper has no session, or the one it had is over (rules 4, 5 and 8a).
pub(super) fn register(state: &State, me: NodeId, nonce: Nonce, lease: &LeaseView) -> Option<Command> {
    let profile = state.cluster.as_ref()?.profile;
    let mine = state.sessions.iter().rev().find(|(_, session)| session.node == me);
    let usable =
        mine.is_some_and(|(id, session)| session.nonce == nonce && !(lease.over && lease.session == Some(*id)));
    // The log may have expired a session whose resources are still stopping, and a new one would confirm their stop.
    let has_stopped = lease.session.is_none() || lease.over;
    let member = state.nodes.contains_key(&me);
    (member && has_stopped && !usable).then(|| Command::Register {
        node: me,
        nonce,
        ttl: profile.ttl(),
        supersedes: mine.map(|(id, _)| *id),
    })
}

/// The `Retime` that is due, if any (rule 4a). A longer TTL is logged before the keeper requests it, and a shorter one
/// only once nothing depends on the longer leases.
pub(super) fn retime(state: &State, me: NodeId, lease: &LeaseView) -> Option<Command> {
    let wanted = state.cluster.as_ref()?.profile.ttl();
    let session = lease.session?;
    let ceiling = lease.ceiling?;
    let registered = state.sessions.get(&session).filter(|live| live.node == me)?.ttl;
    let after = state.timed(session);
    // The keeper has not yet learned of the latest TTL in the log.
    if ceiling.timed != after {
        return None;
    }
    let ttl = wanted.max(ceiling.ttl);
    (ttl != registered || wanted > ceiling.ttl).then_some(Command::Retime { session, ttl, after })
}

/// Reports the watchdog's status if it differs from the log. The state truncates long strings, so only a prefix can be
/// compared.
pub(super) fn watchdog(state: &State, me: NodeId, lease: &LeaseView) -> Option<Command> {
    let stated = state.watchdogs.get(&me).map(Watchdog::sentence);
    let said = lease.watchdog.as_ref().map(Watchdog::sentence);
    let as_stated = match (&stated, &said) {
        (Some(stated), Some(said)) => matches_clipped(stated, said),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    };
    let member = state.nodes.contains_key(&me);
    (member && !as_stated).then(|| Command::ReportWatchdog { node: me, watchdog: lease.watchdog.clone() })
}

/// Reports failed interfaces and address conflicts if they differ from the log. Requires level 2.
pub(super) fn interfaces(state: &State, me: NodeId, lease: &LeaseView, pings: &Pings) -> Option<Command> {
    let dead =
        DeadInterfaces::new(&lease.dead_interfaces).with_unanswered_pings(pings.unreachable(state.interfaces.get(&me)));
    let contested = ContestedAddresses::new(&lease.contested);
    let as_stated = state.interfaces.get(&me).map_or(dead.is_empty(), |stated| *stated == dead)
        && state.contested.get(&me).map_or(contested.is_empty(), |stated| *stated == contested);
    let is_member = state.nodes.contains_key(&me);
    (is_member && !as_stated).then_some(Command::ReportInterfaces { node: me, dead, contested })
}

/// Interval at which a shutdown announcement is renewed. Without renewal, it expires after two minutes.
pub(super) const SHUTDOWN_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Announces, or announces again, that the keeper is shutting down. The node then receives no packages, and its own
/// move to other nodes.
pub(super) fn announce_shutdown(state: &State, session: Option<SessionId>, is_renewal_due: bool) -> Option<Command> {
    let session = session?;
    let announced = state.ending.get(&session);
    let stops = announced.is_some_and(|ending| ending.stops);
    (announced.is_none() || is_renewal_due).then_some(Command::ReportShutdown { session, ends: true, stops })
}

/// Reports this node's plain HTTP address if it differs from the log.
pub(super) fn http(state: &State, me: NodeId, address: Option<SocketAddr>) -> Option<Command> {
    let stale = state.nodes.contains_key(&me) && state.http.get(&me).copied() != address;
    stale.then_some(Command::ReportHttp { node: me, address })
}

/// Reports whether this node has a notification target, if that differs from the log.
pub(super) fn notifier(state: &State, me: NodeId, has_target: bool) -> Option<Command> {
    let is_member = state.nodes.contains_key(&me);
    (is_member && state.notifiers.contains(&me) != has_target)
        .then_some(Command::ReportNotifier { node: me, has_target })
}

/// During a datagram key rotation, confirms that the keeper has the current keys.
pub(crate) fn have_keys(state: &State, me: NodeId, nonce: Nonce, lease: &LeaseView) -> Option<Command> {
    let waited = matches!(state.key_step(), Some(KeyStep::Use { .. } | KeyStep::Drop { .. }));
    let at = state.rotation.changed;
    let news = lease.keys_at == Some(at) && !state.has_keys(me, nonce) && state.nodes.contains_key(&me);
    (waited && news).then_some(Command::HaveKeys { node: me, nonce, at })
}

#[cfg(test)]
pub(crate) mod tests {
    use std::assert_matches;

    use super::*;
    use crate::engine::Level;
    use crate::engine::apply;
    use crate::engine::model::command::Entry;
    use crate::engine::model::command::NewNode;
    use crate::engine::model::state::Ending;
    use crate::engine::model::state::{Cluster, DatagramKey};
    use crate::engine::reporting::event::TEXT_MAX_BYTES;
    use crate::engine::{ClusterId, FOUNDER, LogIndex, Profile, WallMillis};
    use crate::package::Millis;

    /// The state of a single-node cluster.
    pub(in crate::agent) fn founded() -> State {
        let mut state = State::default();
        let cluster = Cluster {
            id: ClusterId(1),
            name: "test".to_owned(),
            profile: Profile::Default,
            ca_certificate: String::new(),
            ca_key: String::new(),
            datagram_keys: [(1, DatagramKey([1; 32]))].into(),
        };
        let address = "10.0.0.1:7420".parse().unwrap();
        let node =
            NewNode { name: crate::package::NodeName::new("n1").unwrap(), address, links: Vec::new(), witness: false };
        say(&mut state, Command::CreateCluster { cluster, node });
        state
    }

    /// Applies the next entry.
    pub(in crate::agent) fn say(state: &mut State, command: Command) {
        let next = LogIndex(state.applied.0 + 1);
        apply(state, next, &Entry { wall: WallMillis(1), by: "agent@n1".to_owned(), command });
    }

    /// Reports the watchdog and returns the stored status. Asserts that one proposal is enough.
    fn settle(state: &mut State, watchdog: Option<Watchdog>) -> Option<Watchdog> {
        let lease = LeaseView { watchdog, ..LeaseView::default() };
        if let Some(command) = super::watchdog(state, FOUNDER, &lease) {
            say(state, command);
        }
        assert_eq!(super::watchdog(state, FOUNDER, &lease), None, "it would be said again and again");
        state.watchdogs.get(&FOUNDER).cloned()
    }

    #[test]
    fn watchdog_status_is_reported_once_even_if_truncated() {
        let mut state = founded();
        let armed = Some(Watchdog::Armed { timeout: Millis(10_000) });
        assert_eq!(settle(&mut state, None), None);
        assert_eq!(settle(&mut state, armed.clone()), armed);
        let long = Watchdog::Unusable { why: "no ".repeat(TEXT_MAX_BYTES) };
        assert_matches!(settle(&mut state, Some(long)), Some(Watchdog::Unusable { .. }));
        assert_eq!(settle(&mut state, None), None);
    }

    #[test]
    fn a_clipped_text_keeps_its_released_ending_and_matches_its_original() {
        let original = "x".repeat(2 * TEXT_MAX_BYTES);
        let stored = apply::clip(&original);
        assert_eq!(stored, format!("{}...", "x".repeat(TEXT_MAX_BYTES - 3)));
        assert!(matches_clipped(&stored, &original));
        assert!(!matches_clipped(&stored, "x"));
    }

    #[test]
    fn shutdown_is_reported_once_and_renewed_periodically() {
        let mut state = founded();
        let session = SessionId(9);
        state.level = Level::SECOND;
        let says = |stops| Some(Command::ReportShutdown { session, ends: true, stops });
        assert_eq!(announce_shutdown(&state, Some(session), false), says(false));
        // The wall-clock timestamp of the announcement must not matter.
        state.ending.insert(session, Ending { since: WallMillis(0), stops: true });
        assert_eq!(announce_shutdown(&state, Some(session), false), None);
        assert_eq!(announce_shutdown(&state, Some(session), true), says(true));
    }
}
