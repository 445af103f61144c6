//! Hands a timer's schedule from one owner to the next (`engine::lifecycle::jobs`).

use std::time::Duration;

use super::KeeperHost;
use crate::agent::platform::Platform;
use crate::engine::lifecycle::jobs::{RunResult, timer_of};
use crate::engine::model::command::Entry;
use crate::engine::reporting::marker::Author;
use crate::engine::{Command, WallMillis};
use crate::raft::Consensus;
use crate::resource::Target;

/// The package is down meanwhile. Without this record, a run that falls due is only in doubt.
const RECORD_WITHIN: Duration = Duration::from_millis(500);

impl<P: Platform> KeeperHost<P> {
    /// Says from when a timer that is about to start counts. Does nothing for other resources.
    pub(super) async fn prepare_timer(&self, consensus: &Consensus<P::Rt, P::Peers>, target: &Target) {
        let Some(unit) = timer_of(&target.resource) else { return };
        let resource = &target.resource.name;
        let now = self.platform.wall();
        let catch_up = consensus
            .read(|state| state.job(&target.package, resource, unit)?.catch_up(now, state.runs_jobs_without_quorum()));
        let is_persistent = self.platform.prepare_timer(unit, catch_up.map(|catch_up| catch_up.from)).await;
        if is_persistent && catch_up.is_none() {
            let line = format!(
                "{resource}: no run is made up, because the package was halted or its earlier runs are not recorded"
            );
            self.platform.log_line(&target.package, &line);
        }
    }

    /// Records the state of a timer whose stop began at `began`, before the release. Does nothing for other resources.
    pub(crate) async fn record_timer_stop(
        &self,
        consensus: &Consensus<P::Rt, P::Peers>,
        target: &Target,
        began: WallMillis,
    ) -> Option<()> {
        let mut reading = self.platform.read_timer(timer_of(&target.resource)?).await?;
        // A timer that failed to start still shows an earlier activation.
        let owned_since = consensus.read(|state| Some(state.packages.get(&target.package)?.owner.as_ref()?.since))?;
        let is_known = consensus.read(|state| {
            let record = state.jobs.get(&target.package)?.get(&target.resource.name)?;
            Some(record.token == target.token && record.reading.as_ref()?.activated == reading.activated)
        });
        if is_known != Some(true) && reading.activated < owned_since {
            return None;
        }
        if let Some(run) = reading.run.as_mut().filter(|run| run.ended.is_some_and(|ended| ended >= began)) {
            run.result = RunResult::Interrupted;
            run.detail.clear();
        }
        let command = Command::ReportTimer {
            package: target.package.clone(),
            token: target.token,
            resource: target.resource.name.clone(),
            reading,
        };
        let entry = Entry { wall: self.platform.wall(), by: Author::Agent.on(&target.node), command };
        consensus.submit(entry, RECORD_WITHIN).await.ok().map(drop)
    }
}
