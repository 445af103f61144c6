//! The health check of a script or OCF agent, and the reaction to its failure.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use super::{Commands, report_connecting};
use crate::engine::replication::{Positions, Role, Upstream};
use crate::host::clock::boot_now;
use crate::host::needs::is_adopted_timeout;
use crate::package::Check;
use crate::replica::driver::STEADY;
use crate::replica::tool::{self, Ran};

/// A replica whose check takes longer than this, and than the interval, no longer counts as following.
const SLOW_CHECK: Duration = Duration::from_secs(5);

/// A check that has not found the expected role. The text names the action, its result and the end of its output.
#[derive(Debug, thiserror::Error)]
pub(super) enum FailedCheck {
    #[error("the health check found the service stopped: {0}")]
    Stopped(String),
    #[error("the health check failed: {0}")]
    TimedOut(String),
    #[error("the health check failed: {0}")]
    Other(String),
}

impl Commands {
    pub(super) async fn status(&self, limit: Duration) -> Result<Ran> {
        let action = if self.stand_ins.is_some() { "monitor" } else { "status" };
        tool::run(&mut self.command(action, self.known_upstream()), limit).await
    }

    /// Whether a status is that of the given role. A script does not tell the roles apart.
    pub(super) fn has_role(&self, status: &Ran, role: Role) -> bool {
        match (self.stand_ins.is_some(), role) {
            (true, Role::Stopped) => status.code == Some(7),
            (true, Role::Primary) => matches!(status.code, Some(8 | 191)),
            (true, _) => matches!(status.code, Some(0 | 190)),
            (false, Role::Stopped) => status.code == Some(3),
            (false, _) => status.code == Some(0) || (status.code == Some(2) && !self.is_lsb),
        }
    }

    /// Runs the check once.
    pub(super) async fn verify(&self, role: Role, limit: Duration) -> Result<(), FailedCheck> {
        let status = match self.status(limit).await {
            Ok(status) => status,
            Err(error) if error.is::<Elapsed>() => return Err(FailedCheck::TimedOut(error.to_string())),
            Err(error) => return Err(FailedCheck::Other(format!("{error:#}"))),
        };
        if self.has_role(&status, role) {
            return Ok(());
        }
        let summary = status.summary();
        if self.has_role(&status, Role::Stopped) {
            return Err(FailedCheck::Stopped(summary));
        }
        if self.has_role(&status, Role::Primary) || self.has_role(&status, Role::Replica) {
            return Err(FailedCheck::Other(format!("the service is not running as a {}: {summary}", role.word())));
        }
        Err(FailedCheck::Other(summary))
    }

    /// Puts a changed check in force if it passes. Without a role, the service is in no state to be tested.
    pub(super) async fn try_new_check(&self, role: Option<Role>) {
        let Some(new) = self.shared.new_check.borrow().as_ref().map(|(check, _)| check.clone()) else { return };
        let problem = match role {
            Some(role) => self.verify(role, new.timeout.duration()).await.err().map(|failed| failed.to_string()),
            None => None,
        };
        let Some((_, outcome)) = self.shared.new_check.borrow_mut().take_if(|(check, _)| *check == new) else { return };
        if problem.is_none() {
            self.shared.check.replace(Some(new));
        }
        let _ = outcome.send(problem);
    }

    /// Runs the health check when it is due; returns whether it did.
    pub(super) async fn check(&mut self, role: Role) -> Result<bool> {
        self.try_new_check(Some(role)).await;
        let Some(check) = self.shared.check.borrow().clone() else { return Ok(false) };
        let is_due = self.is_check_due();
        if is_due {
            self.run_check(role, &check).await?;
        }
        // Each pass repeats it, because a pass without an error withdraws the problem.
        if let Some(why) = &self.tolerated_failure {
            bail!("{why}");
        }
        Ok(is_due)
    }

    fn is_check_due(&self) -> bool {
        if self.tolerated_failure.is_some() && !self.is_in_maintenance() {
            return true;
        }
        self.checked_at.is_none_or(|at| boot_now().since(at) >= self.interval())
    }

    async fn run_check(&mut self, role: Role, check: &Check) -> Result<()> {
        let verified = self.verify(role, check.timeout.duration()).await;
        self.checked_at = Some(boot_now());
        let Err(failed) = verified else {
            self.failed_checks = 0;
            self.shared.report_passed_check();
            if self.tolerated_failure.take().is_some() {
                self.shared.observe(|seen| seen.positions = Some(Positions::default()));
            }
            return Ok(());
        };
        self.failed_checks += 1;
        let (FailedCheck::Stopped(why) | FailedCheck::TimedOut(why) | FailedCheck::Other(why)) = &failed;
        self.shared.report_failed_check(self.failed_checks, why);
        let is_final = match failed {
            FailedCheck::Stopped(_) => true,
            // Agents recommend long timeouts because Pacemaker acts on the first failure.
            FailedCheck::TimedOut(_) => {
                is_adopted_timeout(&self.program, self.stand_ins.is_some(), check.timeout).await
            }
            FailedCheck::Other(_) => false,
        };
        if is_final || self.failed_checks >= check.failures || self.tolerated_failure.is_some() {
            return Err(self.react_to(&failed));
        }
        Ok(())
    }

    /// The error of a pass whose check has failed for good. It ends the copy, unless maintenance protects a running service.
    pub(super) fn react_to(&mut self, failed: &FailedCheck) -> anyhow::Error {
        let why = failed.to_string();
        match failed {
            // There is nothing to stop, and an attempt would delay the failover.
            FailedCheck::Stopped(_) => self.is_started = false,
            FailedCheck::TimedOut(_) | FailedCheck::Other(_) if self.is_in_maintenance() => {
                // Without positions, the agent's own check fails and reports the problem.
                self.shared.observe(|seen| seen.positions = None);
                self.tolerated_failure = Some(why.clone());
                return anyhow!(why);
            }
            FailedCheck::TimedOut(_) | FailedCheck::Other(_) => {}
        }
        self.give_up(why)
    }

    /// Only an asynchronous copy is told.
    fn is_in_maintenance(&self) -> bool {
        self.shared.inputs.borrow().guidance.as_ref().is_some_and(|guidance| guidance.is_in_maintenance)
    }

    /// [`Self::check`] for a replica, which must not count as following while it hangs or fails.
    pub(super) async fn check_replica(&mut self, upstream: Option<&Upstream>) -> Result<bool> {
        let shared = self.shared.clone();
        let limit = self.interval().max(SLOW_CHECK);
        let mut check = pin!(self.check(Role::Replica));
        let in_time = timeout(limit, &mut check).await;
        if let Some(upstream) = upstream
            && !matches!(in_time, Ok(Ok(_)))
        {
            report_connecting(&shared, upstream);
        }
        match in_time {
            Ok(checked) => checked,
            Err(_) => check.await,
        }
    }

    /// Reports a `follow` that outlasts the check interval, and returns if the service stops meanwhile. Other results of the
    /// check do not count, because a service that loads a copy may fail it, and a restart would begin that copy again.
    pub(super) async fn watch_follow(&self, upstream: &Upstream) -> FailedCheck {
        loop {
            let since = boot_now();
            while boot_now().since(since) < self.interval() {
                sleep(STEADY).await;
                self.try_new_check(None).await;
            }
            report_connecting(&self.shared, upstream);
            let limit = self.shared.check.borrow().as_ref().map_or(self.timeout(), |check| check.timeout.duration());
            if let Err(stopped @ FailedCheck::Stopped(_)) = self.verify(Role::Replica, limit).await {
                return stopped;
            }
        }
    }
}
