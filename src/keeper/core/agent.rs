//! Handles messages from the agent and tracks its health.

use std::time::Duration;

use super::ports::{Effect, Now};
use super::{Core, operations};
use crate::engine::HolderTime;
use crate::engine::lease::Learn;
use crate::keeper_protocol::{Configuration, FromKeeper, Hosts, OLDEST_VERSION, ToKeeper, VERSION, Welcome};
use crate::package::Millis;

#[derive(Clone, Debug)]
pub(crate) struct AgentHealth {
    /// The time of the last `Alive` message, or of the keeper's start if there has been none.
    last_alive: HolderTime,
    /// Renewals have stopped because the agent is unresponsive.
    unresponsive: bool,
    /// Why the node is going out of service (permanent store failure or shutdown). Cleared when the session is over.
    pub(super) retired: Option<String>,
}

impl AgentHealth {
    pub(super) fn new(now: HolderTime) -> Self {
        Self { last_alive: now, unresponsive: false, retired: None }
    }

    /// Whether the agent has reported itself healthy within the grace period.
    pub(super) fn is_healthy(&self, grace: Duration, now: HolderTime) -> bool {
        now.since(self.last_alive) < grace
    }

    pub(super) fn grace_ends(&self, grace: Duration) -> HolderTime {
        self.last_alive + grace
    }

    /// Whether renewals have stopped because the agent is unresponsive.
    pub(super) fn is_unresponsive(&self) -> bool {
        self.unresponsive
    }

    /// Records the agent's health and returns whether it changed.
    pub(super) fn set_healthy(&mut self, healthy: bool) -> bool {
        let changed = self.unresponsive == healthy;
        self.unresponsive = !healthy;
        changed
    }
}

impl Core {
    /// Handles a connect or disconnect. In both cases, no agent is attached until the next handshake.
    pub(super) fn agent_changed(&mut self) {
        self.out.next_connection();
        // A new agent requests them again if it is the leader.
        self.collections.clear();
    }

    pub(super) fn frame(&mut self, frame: ToKeeper, now: Now) {
        match frame {
            ToKeeper::Hello { version, program } => self.hello(version, &program, now),
            _ if !self.out.is_attached() => self.disconnect("the first message was not a Hello"),
            ToKeeper::Configure(configuration) => self.configure(configuration, now),
            ToKeeper::Learn(step) => self.learn(step, now),
            ToKeeper::KeepRunning(order) => {
                if let Some(report) = self.own_session.receive_order(order) {
                    self.out.send_to_agent(FromKeeper::KeepRunning(report));
                }
            }
            ToKeeper::TwoNode { on, index } => self.two_node = self.two_node.max(Some((index, on))),
            ToKeeper::Infrastructure(hosts) => self.set_infrastructure(hosts),
            ToKeeper::Alive => self.agent.last_alive = now.holder,
            ToKeeper::Retire { why } => self.retire(why, now),
            ToKeeper::Upgrade => self.out.push(Effect::Upgrade),
            ToKeeper::End { why } => {
                self.retire(why, now);
                self.shut_down_without_agent();
            }
            ToKeeper::Collect { session, ttl, voters } => {
                if let Err(why) = self.collections.begin(session, ttl, voters, now.voter) {
                    self.out.note(None, why);
                }
            }
            ToKeeper::Abandon { session } => self.collections.abandon(session),
            ToKeeper::Do { id, op } => self.operate(operations::waiter(&self.out, id), op, now),
        }
    }

    fn disconnect(&mut self, why: &str) {
        self.out.push(Effect::Disconnect { why: why.to_owned() });
    }

    fn hello(&mut self, version: u32, program: &str, now: Now) {
        if self.out.is_attached() {
            return self.disconnect("received a second Hello message");
        }
        if version < OLDEST_VERSION {
            return self.disconnect(&format!(
                "agent {program} uses protocol {version}, but this keeper supports {OLDEST_VERSION} to {VERSION}; \
                 install the same version of pkgctl for both, drain this node and restart the keeper"
            ));
        }
        self.out.attach();
        let welcome = Welcome {
            version: version.min(VERSION),
            program: self.settings.program.clone(),
            nonce: self.settings.nonce,
            scheduling: self.settings.scheduling.clone(),
            lease: self.lease_view(now),
            released: self.tokens.released().clone(),
            largest: self.tokens.largest().clone(),
            running: self.holdings.hand_over(),
            clean: true,
        };
        self.out.send_to_agent(FromKeeper::Welcome(welcome));
        for (session, since) in self.voter.unresponsive_sessions(now.voter) {
            self.out.send_to_agent(FromKeeper::Silent { session, since: Millis::from(since) });
        }
        self.report_shutdown();
    }

    /// Applies a configuration. The cluster and node ids cannot change during the life of the process.
    fn configure(&mut self, mut new: Configuration, now: Now) {
        if let Some(old) = self.configuration.as_ref().filter(|old| (old.cluster, old.node) != (new.cluster, new.node))
        {
            let text = format!(
                "this keeper belongs to node {} of cluster {}, not to node {} of cluster {}; nothing was changed. \
                 Restart the keeper to use it for another node",
                old.node, old.cluster, new.node, new.cluster
            );
            return self.out.note(None, text);
        }
        let before = self.configuration.as_ref();
        if let Some(old) = before.filter(|old| old.keys_at > new.keys_at) {
            (new.keys, new.sealing_key, new.keys_at) = (old.keys.clone(), old.sealing_key, old.keys_at);
        }
        let rekeyed = before.is_none_or(|old| old.keys_at != new.keys_at);
        if before != Some(&new) {
            self.voter.begin(new.node);
            self.watchdog_ttl(new.profile.ttl(), now);
            self.out.push(Effect::Configure(Box::new(new.clone())));
            self.configuration = Some(new);
        }
        if rekeyed {
            self.report_lease(now);
        }
    }

    fn set_infrastructure(&mut self, mut hosts: Hosts) {
        for (host, addresses) in hosts.iter_mut().filter(|(_, addresses)| addresses.is_empty()) {
            *addresses = self.infrastructure.get(host).cloned().unwrap_or_default();
        }
        if hosts == self.infrastructure {
            return;
        }
        self.infrastructure = hosts;
        // The driver reads `Core::infrastructure` whenever it applies the configuration, which lists the members.
        if let Some(configuration) = &self.configuration {
            self.out.push(Effect::Configure(Box::new(configuration.clone())));
        }
    }

    fn learn(&mut self, step: Learn, now: Now) {
        let known = self.knowledge.index;
        if self.knowledge.learn(step) {
            // A node registers a new session once the resources of its previous one are gone.
            if self.knowledge.sessions.last_key_value().is_some_and(|(session, _)| session.0 > known.0) {
                self.node_returned(now.holder);
            }
            self.collections.learn(&self.knowledge);
            let notices = self.voter.due(&self.knowledge, now.voter);
            self.forward_notices(notices);
        }
    }

    /// Stops renewing, and stops all leased resources gracefully within the remaining lease time.
    fn retire(&mut self, why: String, now: Now) {
        self.out.note(
            None,
            format!("taking this node out of service: {why}; stopping its packages and no longer renewing the lease"),
        );
        self.agent.retired = Some(why);
        // If a shutdown was waiting for the agent, the keeper now completes it.
        self.stop_waiting_for_agent();
        if self.own_session.held().is_some() && !self.own_session.has_lease() {
            self.end_session("the agent took this node out of service while the node had no valid lease", now);
        }
    }
}
