//! Tests in the background whether this standby could fence the owners of its packages. It only reads the power status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::lock::Mutex;

use super::fencing::Fencer;
use super::platform::Platform;
use crate::engine::apply::clip;
use crate::engine::fence::LeveledDevice;
use crate::engine::fence::call::{CODE_OFF, FenceAsk, FenceSaid, FenceVerb};
use crate::engine::output::quoted;
use crate::engine::{NodeId, VoterTime};
use crate::package::PackageName;

/// Management controllers permit few sessions, and lock an account after repeated failed logins.
const REPEAT_AFTER: Duration = Duration::from_secs(600);

/// The latest result for each owner.
#[derive(Clone, Default)]
pub(super) struct FenceProbes(Arc<Mutex<BTreeMap<NodeId, FenceProbe>>>);

struct FenceProbe {
    devices: Vec<LeveledDevice>,
    expires: VoterTime,
    failure: Option<String>,
}

impl FenceProbes {
    /// Why this node could not fence the package's owner, if a failover would need that.
    pub(super) async fn failure<P: Platform>(&self, fencer: &Fencer<P>, package: &PackageName) -> Option<String> {
        let (node, name, devices) = fencer.consensus.read(|state| {
            let owner = state.packages.get(package)?.owner.as_ref().filter(|owner| owner.node != fencer.me)?;
            let is_needed =
                state.must_fence(package, owner.node, owner.session) || state.fences_automatically(fencer.me);
            let is_due = is_needed && state.to_be_fenced().is_empty();
            is_due.then(|| (owner.node, state.name_of(owner.node), state.fence_topology(owner.node)))
        })?;
        let mut probes = self.0.lock().await;
        let now = fencer.platform.now();
        if let Some(known) = probes.get(&node).filter(|known| known.devices == devices && now < known.expires) {
            return known.failure.clone();
        }
        let why = match fencer.answer(FenceAsk::Run { node, verb: FenceVerb::Status }).await {
            FenceSaid::Ran { code: 0 | CODE_OFF, .. } => None,
            FenceSaid::Ran { code, output } => Some(format!("exit code {code}: {}", quoted(&output))),
            FenceSaid::Absent => Some("the fence agent is not installed".to_owned()),
            FenceSaid::Failed { why } => Some(why),
        };
        let failure = why.map(|why| clip(&format!("cannot use the fence device of {name}: {why}")));
        probes.insert(node, FenceProbe { devices, expires: now + REPEAT_AFTER, failure: failure.clone() });
        failure
    }
}
