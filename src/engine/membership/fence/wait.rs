//! What the next owner waits for when a lease has expired that does not stop all of a package's resources.

use super::Awaiting;
use crate::engine::lifecycle::containment::HazardClass;
use crate::engine::model::state::PackageEntry;
use crate::engine::{Feature, NodeId, SessionId, State};
use crate::package::kind::{Guarantee, Hold};
use crate::package::{Millis, On, PackageName, Resource};

/// Every wait also ends when the old owner returns with its resources stopped, or is confirmed off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TakeoverWait {
    /// Until the old owner's device has powered it off.
    Fencing,
    /// Without a limit, because two writers would corrupt the storage.
    Confirmation,
    /// For the time that the old owner's stop commands may take.
    Stop(Millis),
}

impl State {
    /// The wait that begins when the owner's session expires, if any.
    pub(crate) fn takeover_wait(
        &self,
        package: &PackageName,
        node: NodeId,
        session: SessionId,
    ) -> Option<TakeoverWait> {
        if self.must_fence(package, node, session) {
            return Some(TakeoverWait::Fencing);
        }
        if self.was_fenced_after(node, session) || !self.supports(Feature::ConfirmedTakeovers) {
            return None;
        }
        let entry = self.packages.get(package)?;
        if self.unprotected_storage(entry).is_some() {
            return Some(TakeoverWait::Confirmation);
        }
        self.stop_time(entry, node).map(TakeoverWait::Stop)
    }

    /// The limit of a wait for a stop. A fence device that was added meanwhile lifts it.
    pub(crate) fn wait_limit(&self, awaiting: &Awaiting) -> Option<Millis> {
        if self.has_fence_device(awaiting.node) { None } else { awaiting.limit }
    }

    /// Writable storage that only the old owner's stop protects. During an update, the owner may run the previous definition.
    pub(crate) fn unprotected_storage<'s>(&'s self, entry: &'s PackageEntry) -> Option<&'s Resource> {
        let progress = self.rollouts.get(entry.name()).and_then(|rollout| rollout.progress.as_ref());
        let mut definitions = std::iter::once(&entry.definition).chain(progress.map(|progress| &progress.from));
        definitions.find_map(|package| package.on(On::Owner).find(|resource| package.needs_confirmed_stop(resource)))
    }

    /// The time for the stop commands of the scripts and units whose effects outlast their processes. They run one after the other.
    fn stop_time(&self, entry: &PackageEntry, node: NodeId) -> Option<Millis> {
        let package = &entry.definition;
        let hazards = self.containment_report(&package.name, node).into_iter().flat_map(|report| &report.hazards);
        let uncontained: Vec<_> =
            hazards.filter(|it| it.class == HazardClass::Uncontained).map(|it| &it.resource).collect();
        // An owner that has lost its lease can withdraw its report before the stop has finished.
        let is_withdrawn = uncontained.is_empty()
            && self.was_unenforced.get(&package.name) == Some(&entry.last_token)
            && package.unenforced().is_none();
        let needs_time = |resource: &&Resource| {
            matches!(resource.hold(), Hold::Verbs(_) | Hold::Unit(_))
                && !resource.is_unfenced()
                && package.guarantee(resource) != Guarantee::Harmless
                && (is_withdrawn || uncontained.contains(&&resource.name))
        };
        package
            .on(On::Owner)
            .filter(needs_time)
            .map(|resource| resource.stop_timeout.0)
            .reduce(u64::saturating_add)
            .map(Millis)
    }
}
