//! Reports the resources that a command could not stop gracefully, the writes that it lost, and the hooks that failed during it.

use std::collections::BTreeMap;

use serde::Serialize;

use super::client::Client;
use super::exit::Failed;
use super::follow::{GoalStatus, follow_events};
use super::print::Out;
use crate::engine::LogIndex;
use crate::engine::event::{Event, EventKind};
use crate::engine::marker::{Marker, forced_stop};
use crate::engine::view::PackageView;
use crate::package::{NodeName, PackageName};

/// The forced stops seen by one command.
#[derive(Default)]
pub(super) struct ForcedStops(Vec<ForcedStop>);

#[derive(Serialize)]
struct ForcedStop {
    package: PackageName,
    node: Option<NodeName>,
    resource: String,
    why: String,
}

#[derive(Serialize)]
struct Answer<T> {
    #[serde(flatten)]
    value: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    forced: Vec<ForcedStop>,
}

impl ForcedStops {
    /// Waits for a verdict, and warns of each forced stop after the entry `seen`. A hook that has failed since is an error.
    pub(super) async fn follow(
        &mut self,
        client: &Client,
        out: &Out,
        package: &PackageName,
        mut seen: LogIndex,
        judge: impl Fn(&PackageView) -> GoalStatus,
    ) -> Result<PackageView, Failed> {
        let began = seen;
        let mut failed_hooks = BTreeMap::new();
        let on_event = |event: &Event| {
            match event.kind() {
                EventKind::HookFailed if event.index > began => {
                    drop(failed_hooks.insert(event.node.clone(), event.why.clone()))
                }
                EventKind::HookRecovered => drop(failed_hooks.remove(&event.node)),
                EventKind::WritesLost if event.index > seen => {
                    seen = event.index;
                    out.warn(&event.why.to_string());
                }
                _ => {}
            }
            if event.index > seen
                && let Some((resource, why)) = forced_stop(&event.why.to_string())
            {
                seen = event.index;
                let on = event.node.as_ref().map_or_default(|node| format!(" on {node}"));
                out.warn(&format!("resource '{resource}' of '{package}'{on} was {}{why}", Marker::ForcedStop));
                let package = package.clone();
                let node = event.node.clone();
                self.0.push(ForcedStop { package, node, resource: resource.to_owned(), why: why.to_owned() });
            }
        };
        let view = follow_events(client, out, package, Some(began), judge, on_event).await?;
        match failed_hooks.values().next() {
            Some(why) => Err(Failed::outcome(format!("{why}; check the service there, and `pkgctl logs {package}`"))),
            None => Ok(view),
        }
    }

    /// The command's JSON answer, with the key `forced` if there were any.
    pub(super) fn added_to(self, value: impl Serialize) -> impl Serialize {
        Answer { value, forced: self.0 }
    }
}
