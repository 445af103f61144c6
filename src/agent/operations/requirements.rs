//! Checks a requirement on this node, for the background check and for requests alike.

use super::KeeperHost;
use crate::agent::platform::Platform;
use crate::package::{Occasion, Outcome, PackageName, Requirement};

impl<P: Platform> KeeperHost<P> {
    /// The outcomes, apart from [`Outcome::Met`]. `mount_points` are those that the package can use on its owner.
    pub(crate) async fn check_requirement(
        &self,
        package: &PackageName,
        requirement: &Requirement,
        mount_points: &[String],
        occasion: Occasion,
    ) -> Vec<Outcome> {
        let check = self.platform.check(requirement, occasion);
        let mut outcomes = if requirement.may_use_storage() {
            let finished = self.ops.interruptions.run(package, None, check).await;
            finished.unwrap_or_else(|| vec![Outcome::Unknown("a resource of the package is stopping".to_owned())])
        } else {
            check.await
        };
        outcomes.retain(|outcome| *outcome != Outcome::Met);
        // A link into the package's own storage leads nowhere on a standby.
        let is_advice = |outcome: &Outcome| matches!(outcome, Outcome::Recommends(..));
        if !outcomes.iter().all(is_advice)
            && let Some(path) = requirement.path()
            && self.platform.leads_into(path, mount_points).await
        {
            outcomes.retain(is_advice);
        }
        outcomes
    }
}
