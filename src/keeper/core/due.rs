//! Time-driven work: renewals, queries to voters, deadlines and shutdown.

use super::Core;
use super::limits::LEAVE_WAIT;
use super::ports::{Effect, Now, Settings};
use super::tenure::KeeperLife;
use crate::engine::{HolderTime, VoterTime};
use crate::keeper_protocol::FromKeeper;
use crate::package::Millis;

/// The progress of the keeper's shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Leaving {
    /// No shutdown was requested.
    #[default]
    No,
    /// The agent was asked to stop and release the packages.
    Asked {
        /// When the keeper stops waiting for the agent.
        until: HolderTime,
    },
    /// The keeper stops everything itself.
    Alone,
    /// [`Effect::Exit`] was emitted.
    Gone,
}

impl Core {
    /// Begins a graceful shutdown. The agent goes first because it can release packages; the keeper can only stop them.
    pub(super) fn leave(&mut self, now: Now) {
        if self.leaving == Leaving::No {
            self.leaving = Leaving::Asked { until: now.holder + LEAVE_WAIT };
            self.tell_leaving();
        }
    }

    pub(super) fn tell_leaving(&mut self) {
        if let Leaving::Asked { .. } = self.leaving {
            self.out.tell(FromKeeper::Leaving { within: Millis::from(LEAVE_WAIT) });
        }
    }

    /// Shuts down without involving the agent.
    pub(super) fn end_alone(&mut self) {
        match self.leaving {
            Leaving::No | Leaving::Asked { .. } => self.leaving = Leaving::Alone,
            Leaving::Alone | Leaving::Gone => {}
        }
    }

    /// Stops waiting for the agent, if a shutdown is in progress.
    pub(super) fn leave_alone(&mut self) {
        match self.leaving {
            Leaving::Asked { .. } => self.leaving = Leaving::Alone,
            Leaving::No | Leaving::Alone | Leaving::Gone => {}
        }
    }

    /// The reason for refusing all starts, if there is one.
    pub(super) fn why_no_starts(&self) -> Option<String> {
        match (&self.agent.retired, self.leaving) {
            (Some(why), _) => Some(format!("this node is going out of service: {why}")),
            (None, Leaving::No) => None,
            (None, Leaving::Asked { .. } | Leaving::Alone | Leaving::Gone) => {
                Some("this node's keeper is being stopped".to_owned())
            }
        }
    }

    /// Does all work that is due. Expiry is checked first, so that an expired session is never renewed.
    pub(super) fn do_due(&mut self, now: Now) {
        self.mind_session(now);
        self.renew(now);
        self.ask(now);
        self.read_mail(now);
        // This node's own voter may just have refused the session.
        self.mind_session(now);
        self.pass_on(now);
        self.holdings.tick(self.leash_deadline(), now.holder, &mut self.out);
        self.runs.overdue(now.holder).into_iter().for_each(|effect| self.out.push(effect));
        self.mind_agent(now);
        self.mind_end(now);
        self.mind_watchdog(now);
        for (waiter, outcome) in self.surveys.ended(now.voter) {
            self.out.answer(waiter, outcome);
        }
        if self.view_at <= now.holder {
            self.tell_lease(now);
        }
    }

    /// Ends an expired session, reports it as over once its resources are gone, and adopts its successor.
    fn mind_session(&mut self, now: Now) {
        if self.settings.enforcement.is_on()
            && let Some(why) = self.tenure.doom(&self.knowledge, self.silence(), now.holder)
        {
            self.end_session(&why, now);
        }
        if self.leash_deadline().is_some_and(|deadline| deadline <= now.holder) {
            self.holdings.leased.lapse_programs("the node's lease expired", now.holder, &mut self.out);
        }
        if self.holdings.leased.is_empty() && self.tenure.nothing_left() {
            self.agent.retired = None;
            self.tell_lease(now);
        }
        let Some(configuration) = &self.configuration else { return };
        let renew_every = configuration.profile.renew_every();
        let Settings { nonce, rules, .. } = self.settings;
        let life = KeeperLife { node: configuration.node, nonce, renew_every, rules };
        let wanted = configuration.profile.ttl();
        if self.tenure.adopt(&self.knowledge, life, now.holder) {
            self.tell_lease(now);
        }
        self.tenure.pace(wanted, renew_every, &self.knowledge, now.holder);
    }

    /// The cause to report if the lease expires now.
    fn silence(&self) -> &'static str {
        match (&self.agent.retired, self.agent.is_silent()) {
            (Some(_), _) => "the node is going out of service",
            (None, true) => "renewals stopped because the agent was unresponsive or unhealthy",
            (None, false) => "quorum was lost (no majority of voters answered in time)",
        }
    }

    /// Ends the session and terminates its resources without waiting for the kernel's timers.
    pub(super) fn end_session(&mut self, why: &str, now: Now) {
        let ttl = self.tenure.ttl();
        self.tenure.end();
        self.out.note(None, format!("{why}; terminating all resources that depend on the lease"));
        self.out.push(Effect::Lease { until: None, ttl });
        self.holdings.leased.lapse_all(why, now.holder, &mut self.out);
        self.tell_lease(now);
    }

    fn may_renew(&self, now: Now) -> bool {
        self.agent.retired.is_none() && self.agent.is_fit(self.settings.agent_grace, now.holder)
    }

    fn renew(&mut self, now: Now) {
        if !self.may_renew(now) {
            return;
        }
        if let Some(report) = self.tenure.extend(now.holder) {
            self.out.tell(FromKeeper::KeepRunning(report));
        }
        for (to, message) in self.tenure.due(&self.knowledge, now.holder) {
            self.send(to, message);
        }
    }

    fn ask(&mut self, now: Now) {
        let notices = self.voter.due(&self.knowledge, now.voter);
        self.notice(notices);
        if self.voter.wants_voter_up(now.voter) {
            self.out.tell(FromKeeper::WantsVoterUp);
        }
        let questions = self.collections.due(now.voter).into_iter().chain(self.surveys.due(now.voter));
        for (to, message) in questions {
            self.send(to, message);
        }
    }

    /// Propagates a new lease deadline to the leashes and the guard (rule 22).
    fn pass_on(&mut self, now: Now) {
        let first = self.tenure.given().is_none();
        let Some(until) = self.tenure.advance() else { return };
        let until = self.settings.enforcement.end_of(until);
        self.out.push(Effect::Lease { until: Some(until), ttl: self.tenure.ttl() });
        if let Some(deadline) = self.leash_deadline() {
            self.out.push(Effect::Arm { deadline });
        }
        if first {
            self.tell_lease(now);
        }
    }

    fn mind_agent(&mut self, now: Now) {
        let fit = self.agent.is_fit(self.settings.agent_grace, now.holder);
        if !self.agent.turned(fit) || self.tenure.held().is_none() {
            return;
        }
        let text = if fit {
            "the agent is healthy again; resuming lease renewals".to_owned()
        } else {
            let grace = Millis::from(self.settings.agent_grace);
            format!(
                "the agent has been unresponsive or unhealthy for {grace}: the lease is no longer renewed, and this \
                 node's packages will be killed when it expires"
            )
        };
        self.out.note(None, text);
    }

    /// Stops resources gracefully when the node goes out of service, or during a shutdown that no longer waits for the
    /// agent.
    fn mind_end(&mut self, now: Now) {
        match self.leaving {
            Leaving::Asked { until } if !self.out.is_attached() || until <= now.holder => self.leave_alone(),
            Leaving::Asked { .. } | Leaving::No | Leaving::Alone | Leaving::Gone => {}
        }
        if self.leaving != Leaving::Alone {
            if self.agent.retired.is_some() {
                self.holdings.leased.tear_down("the node is going out of service", now.holder, &mut self.out);
            }
        } else if self.holdings.tear_down("the keeper is being stopped", now.holder, &mut self.out) {
            self.leaving = Leaving::Gone;
            self.watchdog.end(&mut self.out);
            self.out.push(Effect::Exit);
        }
    }

    pub(super) fn wake_holder(&self) -> Option<HolderTime> {
        let leaving = match self.leaving {
            Leaving::Asked { until } => Some(until),
            Leaving::No | Leaving::Alone | Leaving::Gone => None,
        };
        let fit = !self.agent.is_silent();
        let grace = fit.then(|| self.agent.grace_ends(self.settings.agent_grace));
        let deadline = self.leash_deadline().filter(|_| self.holdings.leased.has_armed());
        let renewing = fit && self.agent.retired.is_none();
        // Without enforcement, nothing is due when the lease expires.
        let tenure = self.tenure.wake(renewing).filter(|_| renewing || self.settings.enforcement.is_on());
        let all = [
            leaving,
            grace,
            deadline,
            tenure,
            self.holdings.wake(),
            self.runs.wake(),
            self.watchdog.wake(),
            Some(self.view_at),
        ];
        all.into_iter().flatten().min()
    }

    pub(super) fn wake_voter(&self) -> Option<VoterTime> {
        [self.voter.wake(), self.collections.wake(), self.surveys.wake()].into_iter().flatten().min()
    }
}
