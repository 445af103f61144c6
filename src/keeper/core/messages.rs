//! Handles messages from other keepers, and those that this keeper sends to itself.

use std::time::Duration;

use super::Core;
use super::limits::SOUGHT_LASTS;
use super::ports::{Effect, Now};
use crate::engine::lease::{Message, Notice};
use crate::engine::{HolderTime, NodeId};
use crate::keeper_protocol::FromKeeper;
use crate::net::datagram::JOINER;
use crate::package::Millis;

impl Core {
    /// Handles a datagram. Datagrams are dropped until the agent has configured this node's identity.
    pub(super) fn receive(&mut self, from: NodeId, message: Message, now: Now) {
        if self.node().is_none() {
            return;
        }
        if from == JOINER {
            // A joining node has no id yet and may only ping.
            if let Message::Ping { nonce } = message {
                let ready = self.voter.is_ready(&self.knowledge);
                self.out.push(Effect::Send { to: JOINER, message: Message::Pong { nonce, ready } });
            }
            return;
        }
        if matches!(message, Message::Ack { .. } | Message::Refuse { .. }) {
            self.answered_at.insert(from, now.holder);
        }
        self.detect_stale_holder(&message, now.holder);
        self.deliver(from, message, now);
    }

    fn deliver(&mut self, from: NodeId, message: Message, now: Now) {
        match message {
            Message::Renew { .. } | Message::Query { .. } | Message::Ask { .. } => {
                let notices = self.voter.receive(from, &message, &self.knowledge, now.voter);
                self.forward_notices(notices);
            }
            Message::Ack { .. } | Message::Refuse { .. } => self.own_session.receive(from, &message, now.holder),
            Message::Agreed { session, incarnation } => {
                let report = self.collections.agreed(session, from, incarnation, now.voter);
                if let Some(report) = report {
                    self.out.send_to_agent(report);
                }
            }
            Message::AskSet { nonce } => {
                // Rule 16: confirm only a set that is known under rule 7.
                let set = self.knowledge.newest_set().map(|(set, _)| set);
                self.send(from, Message::KnowsSet { nonce, set });
            }
            Message::KnowsSet { nonce, set } => self.surveys.knows_set(nonce, from, set),
            Message::Ping { nonce } => {
                self.last_pinged = (Some(from) != self.node()).then_some(now.holder).or(self.last_pinged);
                if !self.apart.is_empty() {
                    // The agent may be waiting for `is_sought` to become true.
                    self.report_lease(now);
                }
                let ready = self.voter.is_ready(&self.knowledge);
                self.send(from, Message::Pong { nonce, ready });
            }
            Message::Pong { nonce, ready } => self.surveys.pong(nonce, from, ready),
        }
    }

    /// Whether a leader is probing this node; only leaders have keepers pinged. While the `listen` network is
    /// partitioned, a ping proves nothing if it predates the partition, or comes from a leader that was also cut off
    /// and has not noticed yet. A leader that misses this node starts pinging one lease duration after the partition.
    pub(super) fn is_sought(&self, now: HolderTime) -> bool {
        let settled = self.configuration.as_ref().map_or(Duration::ZERO, |c| c.profile.ttl().duration() / 2);
        let is_news = |at: HolderTime| self.apart.values().all(|cut| at.since(*cut) >= settled);
        self.last_pinged.is_some_and(|at| now.since(at) < SOUGHT_LASTS && is_news(at))
    }

    /// The other voters that have answered within half a lease, which is before their own lease can have expired.
    pub(super) fn answering_voters(&self, now: HolderTime) -> Vec<NodeId> {
        let recently = self.own_session.ttl().duration() / 2;
        self.answered_at.iter().filter(|(_, at)| now.since(**at) < recently).map(|(node, _)| *node).collect()
    }

    /// Forwards the voter's output to other keepers and to the agent.
    pub(super) fn forward_notices(&mut self, notices: Vec<Notice>) {
        for notice in notices {
            match notice {
                Notice::Send { to, message } => self.send(to, message),
                Notice::Silent { session, since } => {
                    self.out.send_to_agent(FromKeeper::Silent { session, since: Millis::from(since) });
                }
                Notice::Heard { session } => self.out.send_to_agent(FromKeeper::Heard { session }),
            }
        }
    }

    /// Sends to another keeper, or to this one.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        if self.node() == Some(to) {
            self.loopback.push_back(message);
        } else {
            self.out.push(Effect::Send { to, message });
        }
    }

    /// Delivers this node's messages to itself. The loop terminates because replies cause no further messages.
    pub(super) fn deliver_loopback(&mut self, now: Now) {
        let Some(me) = self.node() else { return };
        while let Some(message) = self.loopback.pop_front() {
            self.deliver(me, message, now);
        }
    }
}
