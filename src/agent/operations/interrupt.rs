//! Ends the agent's own probes and host checks before a stop. One that works in a package's filesystem would keep it busy.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures::channel::oneshot;
use futures::future::{AbortHandle, Abortable};

use crate::package::{PackageName, ResourceName};

/// The interruptible work on this node, and the stops in progress.
#[derive(Clone, Default)]
pub(crate) struct Interruptions(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    work: Vec<Work>,
    stops: Vec<Weak<PackageName>>,
}

struct Work {
    package: PackageName,
    /// Set if only the stop of this resource ends the work.
    resource: Option<ResourceName>,
    abort: AbortHandle,
    /// Closed once the work has been dropped, which kills its processes.
    ended: oneshot::Receiver<()>,
}

/// No probe of the package starts while this exists.
pub(crate) struct Stopping {
    _package: Arc<PackageName>,
}

impl Interruptions {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work`, unless a stop interrupts it.
    pub(crate) async fn run<T>(
        &self,
        package: &PackageName,
        resource: Option<&ResourceName>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let (abort, registration) = AbortHandle::new_pair();
        let (_running, ended) = oneshot::channel();
        {
            let mut registry = self.lock();
            if resource.is_none() && registry.stops.iter().filter_map(Weak::upgrade).any(|stop| *stop == *package) {
                return None;
            }
            registry.work.retain_mut(|work| work.ended.try_recv().is_ok());
            registry.work.push(Work { package: package.clone(), resource: resource.cloned(), abort, ended });
        }
        Abortable::new(work, registration).await.ok()
    }

    /// Ends the work that the stop of a resource, or the release of its package, must not overlap.
    pub(crate) async fn begin_stop(&self, package: &PackageName, resource: Option<&ResourceName>) -> Stopping {
        let stop = Arc::new(package.clone());
        let interrupted: Vec<Work> = {
            let mut registry = self.lock();
            registry.stops.retain(|stop| stop.strong_count() > 0);
            registry.stops.push(Arc::downgrade(&stop));
            let is_affected = |work: &mut Work| {
                work.package == *package && work.resource.as_ref().is_none_or(|own| Some(own) == resource)
            };
            registry.work.extract_if(.., is_affected).collect()
        };
        for work in interrupted {
            work.abort.abort();
            let _ = work.ended.await;
        }
        Stopping { _package: stop }
    }
}
