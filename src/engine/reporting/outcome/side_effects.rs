//! What an operation has done besides reaching its goal: forced stops, lost writes and failed hooks. Only events record these.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::engine::LogIndex;
use crate::engine::reporting::event::{Event, EventKind};
use crate::engine::reporting::marker::{Marker, forced_stop};
use crate::package::{NodeName, PackageName};

/// A resource that did not stop gracefully.
#[derive(Serialize)]
pub(crate) struct ForcedStop {
    package: PackageName,
    node: Option<NodeName>,
    resource: String,
    why: String,
}

/// Something to warn of, which does not change the outcome.
pub(crate) enum SideEffect {
    WritesLost(String),
    ForcedStop(ForcedStop),
}

impl fmt::Display for SideEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WritesLost(why) => f.write_str(why),
            Self::ForcedStop(ForcedStop { package, node, resource, why }) => {
                let on = node.as_ref().map_or_default(|node| format!(" on {node}"));
                write!(f, "resource '{resource}' of '{package}'{on} was {}{why}", Marker::ForcedStop)
            }
        }
    }
}

/// Reads the events of one package in their order. They may be read repeatedly.
pub(crate) struct SideEffects<'p> {
    package: &'p PackageName,
    began: LogIndex,
    /// The latest entry whose side effect was returned.
    seen: LogIndex,
    failed_hooks: BTreeMap<Option<NodeName>, String>,
}

impl<'p> SideEffects<'p> {
    pub(crate) fn after(package: &'p PackageName, began: LogIndex) -> Self {
        Self { package, began, seen: began, failed_hooks: BTreeMap::new() }
    }

    /// Returns each side effect once.
    pub(crate) fn read(&mut self, event: &Event) -> Option<SideEffect> {
        let kind = event.kind();
        if kind == EventKind::HookFailed && event.index > self.began {
            self.failed_hooks.insert(event.node.clone(), event.why.to_string());
        }
        if kind == EventKind::HookRecovered {
            self.failed_hooks.remove(&event.node);
        }
        if event.index <= self.seen {
            return None;
        }
        let text = event.why.to_string();
        let effect = if kind == EventKind::WritesLost {
            SideEffect::WritesLost(text)
        } else {
            let (resource, why) = forced_stop(&text)?;
            SideEffect::ForcedStop(ForcedStop {
                package: self.package.clone(),
                node: event.node.clone(),
                resource: resource.to_owned(),
                why: why.to_owned(),
            })
        };
        self.seen = event.index;
        Some(effect)
    }

    /// A hook that has failed turns a success into this failure.
    pub(crate) fn failure(&self) -> Option<String> {
        let why = self.failed_hooks.values().next()?;
        Some(format!("{why}; check the service there, and `pkgctl logs {}`", self.package))
    }
}
