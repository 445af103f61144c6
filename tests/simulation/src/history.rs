//! A machine's history. The production code decides what is archived, and a list stands in for the files.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use openraft::AsyncRuntime;
use pkgctl::api::backend::Backend;
use pkgctl::engine::reporting::event::Event;
use pkgctl::engine::reporting::recent::HistoryEnd;
use pkgctl::engine::reporting::scan::{EventStream, Scan};

use crate::agent::SimAgent;
use crate::machine::Machine;
use crate::members::{REQUEST, any_agent};
use crate::rt::HostRt;
use crate::world::World;

const ARCHIVE_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct History {
    events: Vec<Arc<Event>>,
    end: HistoryEnd,
}

impl History {
    pub fn scan(&self, scan: &Scan) -> EventStream {
        let selected = self.events.iter().filter(|event| scan.selects(event));
        futures::stream::iter([Ok(selected.map(|event| Event::clone(event)).collect())]).boxed()
    }
}

/// Archives the agent's events until its process ends.
pub async fn archive(agent: SimAgent, machine: Arc<Machine>) {
    loop {
        agent.consensus.with_events(|_, recent| {
            let mut history = machine.history();
            for event in recent.unarchived(history.end) {
                history.end.advance(&event);
                history.events.push(event);
            }
            recent.release(history.end);
        });
        HostRt::sleep(ARCHIVE_EVERY).await;
    }
}

/// The selected events, as a random node's API reads them.
///
/// # Errors
/// No agent answers.
pub async fn read(world: &World, scan: Scan) -> Result<Vec<Event>, String> {
    let process = any_agent(world).ok_or("no agent runs")?;
    let agent = process.agent().ok_or("no agent runs")?;
    let events = async move {
        agent.linearize().await.ok()?;
        agent.history(scan).try_concat().await.ok()
    };
    process.ask(REQUEST, events).await.flatten().ok_or_else(|| "the history cannot be read".to_owned())
}
