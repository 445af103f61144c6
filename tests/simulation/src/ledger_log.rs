//! Prints the ledger and the final state for `--log`, so that two builds can be compared seed by seed.
//!
//! The lines bypass the trace, whose hash must not depend on whether the log is printed.

use std::sync::Arc;

use pkgctl::engine::base::codec;
use pkgctl::engine::reporting::event::Event;
use pkgctl::engine::reporting::incident::Incidents;
use pkgctl::engine::reporting::notice::{Choice, Severity};
use pkgctl::engine::reporting::view::package_view;
use pkgctl::engine::{LogIndex, State};

use crate::world::World;

/// The newest state that any node has shown so far.
#[derive(Default)]
pub struct LedgerLog {
    newest: Arc<State>,
}

impl LedgerLog {
    /// Prints the events that are new in this state, the notifications that they cause, and each changed package status.
    pub fn advance(&mut self, state: &Arc<State>) {
        let printed = self.newest.applied;
        if state.applied <= printed {
            return;
        }
        let new: Vec<&Event> = state.events.iter().filter(|event| event.index > printed).collect();
        for event in &new {
            println!("event {}: {}", severity(event), json(event));
        }
        if !new.is_empty() {
            for notice in Choice::default().notices(state.events.iter(), printed) {
                println!("notification: {}", json(&notice));
            }
        }
        for name in state.packages.keys() {
            let status = status(state, name);
            if status != self::status(&self.newest, name) {
                println!("status {name}: {status}");
            }
        }
        self.newest = state.clone();
    }
}

/// Prints the incidents and a digest of each node's encoded state.
pub fn finish(world: &World) {
    for machine in world.machines() {
        let Some(agent) = machine.agent().and_then(|life| life.agent()) else { continue };
        let state = agent.consensus.state();
        let mut incidents = Incidents::default();
        for event in state.events.iter() {
            incidents.read(event);
        }
        println!("n{} incidents: {}", machine.index + 1, json(&incidents.finish()));
        let encoded = codec::encode(&*state);
        let digest = crc32fast::hash(&encoded);
        println!("n{} final state: {} bytes, CRC-32 {digest:08x}", machine.index + 1, encoded.len());
    }
}

/// The severity with which a target that accepts everything receives the event. Other kinds are informational.
fn severity(event: &Event) -> &'static str {
    let everything = Choice { severity: Severity::Info, ..Choice::default() };
    let notices = everything.notices(std::iter::once(event), LogIndex(0));
    notices.first().map_or("info (not notified)", |notice| notice.severity.word())
}

fn status(state: &State, name: &pkgctl::package::PackageName) -> String {
    let Some(view) = package_view(state, name) else { return String::new() };
    format!("{} (digest {:08x})", view.headline(), crc32fast::hash(json(&view).as_bytes()))
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("the engine's types serialize")
}
