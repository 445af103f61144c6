//! Text that is stored in the replicated state and whose wording depends on the cluster level.
//!
//! Members of different releases, and replays of old logs, must reach equal states. Any text that `apply` composes and
//! stores is therefore frozen once its level is released. That includes literals in `apply` and the `Display`
//! implementations they use; to reword one, move it here. Rejections and text carried inside commands are not frozen.

use std::fmt::Display;

use crate::engine::{Feature, Level};

/// One level for each wording, for a reader that must recognize them all.
pub(in crate::engine) const LEVELS: [Level; 2] = [Level::FIRST, Level::THIRD];

/// Defines one function per text. `frozen` is the wording of release 0.2.0, used below level 3: never edit it.
macro_rules! texts {
    ($($name:ident($($argument:ident),*) { frozen: $frozen:literal, current: $current:literal, })*) => {
        $(pub(in crate::engine) fn $name(level: Level $(, $argument: impl Display)*) -> String {
            if level.supports(Feature::StandardWording) { format!($current) } else { format!($frozen) }
        })*

        #[cfg(test)]
        const FROZEN: &[&str] = &[$($frozen),*];
    };
}

texts! {
    token_created() {
        frozen: "a join token was made; it works once, until it expires",
        current: "join token created; it is valid for one use until it expires",
    }
    removal_cancelled(name, id, by) {
        frozen: "{name} (node {id}) stays: {by} took its removal back",
        current: "removal of {name} (node {id}) cancelled by {by}",
    }
    profile_changed(before, now, by) {
        frozen: "the profile is {now} from now on, it was {before}; {by} said so",
        current: "profile changed from {before} to {now} by {by}",
    }
    key_exposed(name) {
        frozen: "{name} was removed, and knows the one before",
        current: "{name} was removed and knows the previous key",
    }
    node_removed(name, node) {
        frozen: "{name} (node {node}) is removed; it can come back as a new node only",
        current: "{name} (node {node}) was removed; it can rejoin only as a new node",
    }
    owner_lost(owner, session) {
        frozen: "session {session} of its owner has ended and no other node could take it over yet",
        current: "{owner} lost quorum or went down, and no other node could take over yet",
    }
    lease_expired(who, voters, session) {
        frozen: "{who} was silent; {voters} agreed that session {session} ends",
        current: "{who} was unresponsive; {voters} agreed that its lease expired",
    }
    fence_device_set(node, agent, action) {
        frozen: "{node} is fenced by {agent} ({action}) from now on",
        current: "fence device of {node} set to {agent} ({action})",
    }
    fence_device_deleted(node) {
        frozen: "{node} has no fence device any more",
        current: "fence device of {node} deleted",
    }
    fence_requested(by, node, action) {
        frozen: "{by} orders {node} to be fenced ({action})",
        current: "{by} requested fencing of {node} ({action})",
    }
    requested_by(by) {
        frozen: "{by} asked for it",
        current: "requested by {by}",
    }
    key_rotation_pending(why) {
        frozen: "the key of the datagrams is to be replaced: {why}",
        current: "datagram key rotation is pending: {why}",
    }
    key_added(id, why) {
        frozen: "datagram key {id} is there, and used once every keeper accepts it: {why}",
        current: "datagram key {id} was added and becomes active once every keeper accepts it: {why}",
    }
    key_activated(id) {
        frozen: "datagram key {id} is used from here on: whoever is there accepts it",
        current: "datagram key {id} is now active: all running keepers accept it",
    }
    old_keys_dropped(keep) {
        frozen: "datagram key {keep} is the only one from here on: nobody seals with an older one any more",
        current: "datagram key {keep} is now the only key: older keys are no longer in use",
    }
    node_drained(node) {
        frozen: "{node} is drained: what it has moves away, and it is given nothing",
        current: "{node} is drained: its packages move to other nodes, and it accepts no new ones",
    }
    node_undrained(node) {
        frozen: "{node} is given packages again",
        current: "{node} accepts packages again",
    }
    role_changed(name, role, by) {
        frozen: "operator {name} is {role} from now on; {by} said so",
        current: "role of remote user {name} changed to {role} by {by}",
    }
    operator_revoked(name, by) {
        frozen: "the certificates of operator {name} are void; {by} said so",
        current: "certificates of remote user {name} revoked by {by}",
    }
    stopped_gracefully(holder) {
        frozen: "{holder} has stopped it in good order",
        current: "{holder} stopped the package gracefully",
    }
    failed_everywhere() {
        frozen: "every node that may have it has failed it; it is tried again and again",
        current: "the package failed on every eligible node; retrying automatically",
    }
    package_deleted() {
        frozen: "its definition is forgotten",
        current: "package definition deleted",
    }
    run_on_node(node) {
        frozen: "should run; {node} may own it",
        current: "start requested; {node} is eligible",
    }
    run_anywhere(nodes) {
        frozen: "should run; every node of its list may own it: {nodes}",
        current: "start requested; all listed nodes are eligible: {nodes}",
    }
    stopped_on_node(node, by) {
        frozen: "stopped on {node} by {by}; {node} stays out until `run`",
        current: "stopped on {node} by {by}; {node} is ineligible until `pkgctl run`",
    }
    failure_cleared(node) {
        frozen: "its failure on {node} is cleared; {node} may be tried again",
        current: "failure on {node} cleared; {node} is eligible again",
    }
    expiry_votes_discarded(name) {
        frozen: "the keeper of {name} forgets which expiries it agreed to; they were abandoned",
        current: "the keeper of {name} discarded its votes for lease expiries that were abandoned",
    }
    keeper_returned(name) {
        frozen: "the keeper of {name} has come back, and nothing of its sessions before is left there",
        current: "the keeper of {name} is back and has confirmed that its earlier resources are stopped",
    }
    keeper_registered(name, session, ttl) {
        frozen: "the keeper of {name} has session {session} with leases of {ttl}",
        current: "the keeper of {name} registered with a lease duration of {ttl}",
    }
    lease_duration_changed(of, ttl) {
        frozen: "the leases of {of} are {ttl} long from now on",
        current: "lease duration of {of} changed to {ttl}",
    }
    lease_replaced(name, old, new) {
        frozen: "session {old} is superseded by {new} of the same node; nothing of it is left there",
        current: "{name} rejoined after a restart or a lost lease; its earlier resources are stopped",
    }
    shutting_down(name) {
        frozen: "{name} is about to end: what it has moves away, and it is given nothing",
        current: "{name} is shutting down: its packages move to other nodes, and it accepts no new ones",
    }
    shutdown_cancelled(name) {
        frozen: "{name} was about to end and is still there: it takes part again",
        current: "{name} did not shut down and accepts packages again",
    }
    lease_voters_added(voters) {
        frozen: "leases are now promised by {voters}; they follow Raft's voters",
        current: "leases are now granted by {voters}, following the Raft voters",
    }
    lease_voters_retired(voters) {
        frozen: "the lease set of {voters} is retired; a majority of it knows the newer one",
        current: "the previous set of lease voters ({voters}) is retired; a majority of them knows the new set",
    }
    former_confirmed(by, name) {
        frozen: "{by} has confirmed that {name} is off and acts no more under the old cluster",
        current: "{by} has confirmed that {name} is off and no longer active in the old cluster",
    }
    unlisted_confirmed(by) {
        frozen: "{by} has confirmed that no other machine acts under the old cluster",
        current: "{by} has confirmed that no other machine is active in the old cluster",
    }
    standalone_ended(by, old) {
        frozen: "{by} says that cluster {old} is gone for good; this one is whole",
        current: "{by} has confirmed that cluster {old} is permanently gone; standalone mode has ended",
    }
    autostart_disabled(name) {
        frozen: "its node was lost, and it does not start by itself; `pkgctl run {name}` starts it",
        current: "its owner was lost and autostart is disabled; `pkgctl run {name}` starts it",
    }
    forced_standalone(name, cluster, by, voters, old) {
        frozen: "{name} goes on alone as cluster {cluster}, by the word of {by}: it was one of {voters} voters of \
            cluster {old}",
        current: "{name} was forced standalone as cluster {cluster} by {by}; it was one of {voters} voters of cluster \
            {old}",
    }
    owner_before_standalone(owner, token) {
        frozen: "{owner} owned it under token {token} when this node went on alone; what became of that under the old \
            cluster is not known here",
        current: "{owner} owned it with fencing token {token} when this node was forced standalone; its state in the \
            old cluster is unknown",
    }
    address_conflict(address, by, node) {
        frozen: "{address} is up on {node}, and the machine with hardware address {by} has it too: clients may reach \
            either. Take the address from that machine",
        current: "address conflict: {address} is up on {node} and on the machine with MAC address {by}, so clients may \
            reach either; remove the address from that machine",
    }
    watchdog_armed(timeout) {
        frozen: "is reset by its watchdog when its keeper stands still for {timeout}",
        current: "is reset by its watchdog if its keeper stalls for {timeout}",
    }
    watchdog_unusable(why) {
        frozen: "goes without its watchdog: {why}",
        current: "cannot use its watchdog: {why}",
    }
    watchdog_removed(name) {
        frozen: "{name} has no watchdog configured any more",
        current: "{name} no longer has a watchdog",
    }
    voter_up(name) {
        frozen: "the keeper of {name} is up and counts as voter",
        current: "the keeper of {name} is ready to grant leases",
    }
    operator_added(name, by, role) {
        frozen: "operator {name} was given a certificate by {by}{role}",
        current: "remote user {name}{role} was given a certificate by {by}",
    }
}

// These have one wording at all levels, and `marker::is_recovery` recognizes them.

pub(in crate::engine) fn interfaces_work(name: impl Display) -> String {
    format!("all interfaces of {name} work again")
}

pub(in crate::engine) fn pings_answered(name: impl Display) -> String {
    format!("{name} has no unanswered pings any more")
}

pub(in crate::engine) fn listen_works(name: impl Display) -> String {
    format!("the `listen` network of {name} works again")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::apply::tests::{Log, p1};
    use crate::engine::model::state::Watchdog;
    use crate::engine::{Command, SessionId};

    /// The session of n1, and what is stored when n1 loses its watchdog and then its lease.
    fn stored_at(level: Level) -> (SessionId, [String; 2]) {
        let mut log = Log::three();
        log.say(Command::RaiseLevel { to: level });
        log.say(Command::ReportWatchdog {
            node: log.nodes[0],
            watchdog: Some(Watchdog::Unusable { why: "busy".into() }),
        });
        let event = log.state.events.back().unwrap().why.to_string();
        log.run();
        log.assign(0);
        log.say(log.expire(0, &[1, 2], Vec::new()));
        let cause = log.state.packages[&p1()].unowned.clone().unwrap();
        (log.sessions[0], [event, cause.why])
    }

    #[test]
    fn stored_wording_changes_only_at_level_3() {
        for level in [Level::FIRST, Level::SECOND] {
            let (session, [event, cause]) = stored_at(level);
            assert_eq!(event, "n1 goes without its watchdog: busy");
            assert_eq!(
                cause,
                format!("session {session} of its owner has ended and no other node could take it over yet")
            );
        }
        let (_, [event, cause]) = stored_at(Level::THIRD);
        assert_eq!(event, "n1 cannot use its watchdog: busy");
        assert_eq!(cause, "n1 lost quorum or went down, and no other node could take over yet");
    }

    #[test]
    fn frozen_wording_is_unchanged() {
        let checksum = FROZEN.concat().bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        assert_eq!(checksum, 1_988_163_313, "update the checksum only when adding a text");
    }
}
