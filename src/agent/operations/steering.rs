//! Calls a provider's API for a `cloud_ip` resource. The calls run in the resource's leash, and so end with the lease.

use super::KeeperHost;
use crate::agent::platform::Platform;
use crate::engine::lifecycle::supervisor::CheckResult;
use crate::engine::network::steering::Destination;
use crate::package::kind::CloudIpResource;
use crate::raft::Consensus;
use crate::resource::{Host, ProgramSpec, Target, program};

/// The exit code with which `where` reports another destination.
const ELSEWHERE: i32 = 3;

impl<P: Platform> KeeperHost<P> {
    /// Makes the calls that are due, and returns the latest result.
    pub(crate) async fn steer(
        &self,
        consensus: &Consensus<P::Rt, P::Peers>,
        target: &Target,
        cloud: &CloudIpResource,
    ) -> CheckResult {
        let place = target.place();
        let (newest_session, in_maintenance) = consensus.read(|state| {
            (state.sessions.keys().next_back().copied(), state.maintenance.of(&target.package).is_some())
        });
        let mut schedule = self.ops.schedule(&place);
        if schedule.is_due(newest_session, self.platform.now()) {
            let mut answer = Destination::Here;
            if schedule.must_take() && !in_maintenance {
                answer = self.call(target, cloud, "take").await;
                if answer == Destination::Here {
                    schedule.record_take();
                }
            }
            if answer == Destination::Here {
                answer = self.call(target, cloud, "where").await;
            }
            schedule.record(answer, self.platform.now());
        }
        let finding = match schedule.problem() {
            None => CheckResult::Healthy,
            Some(why) if schedule.must_take() => CheckResult::Gone { why },
            Some(why) => CheckResult::Unhealthy { why },
        };
        self.ops.set_schedule(place, schedule);
        finding
    }

    async fn call(&self, target: &Target, cloud: &CloudIpResource, action: &str) -> Destination {
        let within = target.resource.check.as_ref().map_or(target.resource.start_timeout, |check| check.timeout);
        let ran = async {
            let settings = cloud.call(action);
            let spec = program::spec(self, target, &settings, &settings.command)?;
            self.run(target.place(), ProgramSpec { ends_whole: true, ..spec }, within).await
        };
        match ran.await {
            Ok(ran) if ran.code == Some(0) => Destination::Here,
            Ok(ran) if ran.code == Some(ELSEWHERE) && action == "where" => Destination::Elsewhere,
            Ok(ran) if ran.said.is_empty() => Destination::Unknown(format!("`{action}` failed with {}", ran.how)),
            Ok(ran) => Destination::Unknown(format!("`{action}` failed: {}", ran.said)),
            Err(trouble) => Destination::Unknown(format!("`{action}` failed: {trouble}")),
        }
    }
}
