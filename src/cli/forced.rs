//! Reports the resources that a command could not stop gracefully, the writes that it lost, and the hooks that failed during it.

use serde::Serialize;

use super::client::Client;
use super::exit::Failed;
use super::follow::follow_events;
use super::print::Out;
use crate::engine::LogIndex;
use crate::engine::reporting::event::Event;
use crate::engine::reporting::outcome::Outcome;
use crate::engine::reporting::outcome::side_effects::{ForcedStop, SideEffect, SideEffects};
use crate::engine::reporting::view::PackageView;
use crate::package::PackageName;

/// The forced stops seen by one command.
#[derive(Default)]
pub(super) struct ForcedStops(Vec<ForcedStop>);

#[derive(Serialize)]
struct Answer<T> {
    #[serde(flatten)]
    value: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    forced: Vec<ForcedStop>,
}

impl ForcedStops {
    /// Waits for a verdict, and warns of each forced stop after the entry `began`. A hook that has failed since is an error.
    pub(super) async fn follow(
        &mut self,
        client: &Client,
        out: &Out,
        package: &PackageName,
        began: LogIndex,
        judge: impl Fn(&PackageView) -> Outcome,
    ) -> Result<PackageView, Failed> {
        let mut effects = SideEffects::after(package, began);
        let on_event = |event: &Event| {
            let Some(effect) = effects.read(event) else { return };
            out.warn(&effect.to_string());
            if let SideEffect::ForcedStop(stop) = effect {
                self.0.push(stop);
            }
        };
        let view = follow_events(client, out, package, Some(began), judge, on_event).await?;
        effects.failure().map_or(Ok(view), |why| Err(Failed::outcome(why)))
    }

    /// The command's JSON answer, with the key `forced` if there were any.
    pub(super) fn added_to(self, value: impl Serialize) -> impl Serialize {
        Answer { value, forced: self.0 }
    }
}
