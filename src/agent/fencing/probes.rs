//! Tests in the background whether this standby could fence the owners of its packages. It only reads the power status.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::lock::Mutex;

use super::Fencer;
use crate::agent::platform::Platform;
use crate::engine::apply::clip;
use crate::engine::membership::fence::LeveledDevice;
use crate::engine::membership::fence::call::{CODE_OFF, CODE_ON, CommandOutcome, FenceAsk, FenceVerb};
use crate::engine::reporting::output::quoted;
use crate::engine::{NodeId, VoterTime};
use crate::package::PackageName;

/// Management controllers permit few sessions, and lock an account after repeated failed logins.
const REPEAT_AFTER: Duration = Duration::from_secs(600);
/// For a device that answers, but with the wrong power status.
const DISTRUSTED_REPEAT_AFTER: Duration = Duration::from_secs(60);

/// The latest result for each owner.
#[derive(Clone, Default)]
pub(crate) struct FenceProbes(Arc<Mutex<BTreeMap<NodeId, FenceProbe>>>);

/// When each node's devices last reported it as on. A successful `fence test` thereby ends a probe's warning.
#[derive(Clone, Default)]
pub(crate) struct Successes(Arc<std::sync::Mutex<BTreeMap<NodeId, VoterTime>>>);

impl Successes {
    pub(super) fn record(&self, node: NodeId, at: VoterTime) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(node, at);
    }

    fn is_since(&self, node: NodeId, since: VoterTime) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&node).is_some_and(|at| *at > since)
    }
}

struct FenceProbe {
    devices: Vec<LeveledDevice>,
    at: VoterTime,
    result: CommandOutcome,
    was_distrusted: bool,
}

impl FenceProbes {
    /// Why this node could not fence the package's owner, if a failover would need that.
    pub(crate) async fn failure<P: Platform>(&self, fencer: &Fencer<P>, package: &PackageName) -> Option<String> {
        let (node, name, devices) = fencer.consensus.read(|state| {
            let owner = state.packages.get(package)?.owner.as_ref().filter(|owner| owner.node != fencer.me)?;
            let is_needed =
                state.must_fence(package, owner.node, owner.session) || state.fences_automatically(fencer.me);
            let is_due = is_needed && state.to_be_fenced().is_empty();
            is_due.then(|| (owner.node, state.name_of(owner.node), state.fence_topology(owner.node)))
        })?;
        let distrust = || fencer.consensus.read(|state| state.distrust(node, &devices));
        let mut probes = self.0.lock().await;
        let now = fencer.platform.now();
        let is_current = |known: &FenceProbe| {
            let is_disputed =
                known.was_distrusted || matches!(known.result, CommandOutcome::Ran { code: CODE_OFF, .. });
            let lifetime = if is_disputed { DISTRUSTED_REPEAT_AFTER } else { REPEAT_AFTER };
            let is_repaired =
                known.result.expect("status", CODE_ON).is_err() && fencer.successes.is_since(node, known.at);
            !is_repaired
                && known.devices == devices
                && known.was_distrusted == distrust().is_some()
                && now < known.at + lifetime
        };
        if !probes.get(&node).is_some_and(is_current) {
            let result = fencer.answer(FenceAsk::Run { node, verb: FenceVerb::Status }).await;
            let was_distrusted = distrust().is_some();
            probes.insert(
                node,
                FenceProbe { devices: devices.clone(), at: fencer.platform.now(), result, was_distrusted },
            );
        }
        let why = distrust().or(match &probes.get(&node)?.result {
            CommandOutcome::Ran { code: CODE_ON, .. } => None,
            // The owner may just have lost power.
            CommandOutcome::Ran { code: CODE_OFF, .. } => None,
            CommandOutcome::Ran { code, output } => Some(format!("exit code {code}: {}", quoted(output))),
            CommandOutcome::Absent => Some("the fence agent is not installed".to_owned()),
            CommandOutcome::Failed { why } => Some(why.clone()),
        });
        why.map(|why| {
            clip(&format!(
                "cannot use the fence device of {name}: {why}; after a repair, run `pkgctl fence test {name}`"
            ))
        })
    }
}
