//! Reconciles the supervisors with the keeper's inventory, after an agent restart or a broken connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::LocalPackages;
use super::duties::Part;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::engine::Token;
use crate::engine::lifecycle::supervisor::{Duty, Input};
use crate::keeper_protocol::{Exit, Running, RunningKind};
use crate::package::{Millis, On};
use crate::resource::{Host, Place};

/// A program that is no longer configured gets this signal, and is killed after the grace period.
const SIGTERM: i32 = 15;
const UNCONFIGURED_GRACE: Millis = Millis(10_000);

/// The keeper's inventory by part and token.
fn inventory<P: Platform>(keeper: &KeeperConnection<P>) -> BTreeMap<(Part, Token), Vec<&Running>> {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for running in keeper.last_known().into_iter().flat_map(|keeper| &keeper.running) {
        all.entry((Part::of(&running.place), running.place.token)).or_default().push(running);
    }
    all
}

fn exit_of(running: &Running) -> Option<Exit> {
    match running.what {
        RunningKind::Ip(_) | RunningKind::Storage(_) => None,
        RunningKind::Program { exited, .. } => exited,
    }
}

impl<P: Platform> LocalPackages<P> {
    /// Adopts the resources that a previous agent started under this keeper, instead of restarting them.
    pub(super) fn adopt_running(&mut self, keeper: &KeeperConnection<P>) {
        self.adopt_instances(keeper);
        self.cx.schedule().mark_all();
        let now = self.cx.now();
        let inventory = inventory(keeper);
        // An unleased place with a token runs a stop command after a lost lease, and its cleanup closes it.
        let is_every_node = |place: &&Place| !place.is_leased() && place.token == Token::NONE;
        let places = inventory.values().flatten().map(|running| &running.place);
        let mut unconfigured: BTreeSet<&Place> = places.filter(is_every_node).collect();
        for (part, duty) in self.adopted_duties(keeper) {
            let (Duty::Own { token, definition, .. } | Duty::Yield { token, definition, .. }) = &duty else { continue };
            let token = *token;
            let running = inventory.get(&(part.clone(), token)).map_or(&[][..], Vec::as_slice);
            for Running { place, .. } in running {
                if definition.resources.iter().any(|resource| resource.name == place.resource) {
                    unconfigured.remove(place);
                }
            }
            // A start requested by the previous agent may still be in progress. Owned resources need no such care,
            // because they are stopped before their release.
            let may_be_starting = part.on == On::EveryNode && matches!(duty, Duty::Yield { .. });
            if running.is_empty() && !may_be_starting {
                continue;
            }
            // Every-node resources are always reported again, because their report is dropped with the session.
            let reported = self.cx.read(|state| {
                let report = state.packages.get(&part.package)?.report.as_ref();
                report.filter(|report| report.token == token).cloned()
            });
            let up = running.iter().map(|running| running.place.resource.clone()).collect();
            let runner = self.runners.entry(part).or_default();
            runner.learn(&duty, false, now);
            runner.supervisor.handle(Input::Duty(duty), now);
            runner.supervisor.handle(Input::Adopt { token, up, said: reported.as_ref().map(|it| it.phase) }, now);
            runner.supervisor.adopt_failures(reported.as_ref().map_or(&[], |it| &it.resources));
            for (running, exit) in running.iter().filter_map(|running| Some((running, exit_of(running)?))) {
                self.exited(&running.place, exit, false);
            }
        }
        for place in unconfigured {
            self.stop_unconfigured(place.clone());
        }
    }

    /// The duties with the definitions that running resources came from: the node may have been down during an update.
    fn adopted_duties(&self, keeper: &KeeperConnection<P>) -> Vec<(Part, Duty)> {
        let facts = self.local_facts(keeper);
        let mut duties = Vec::new();
        self.cx.read(|state| {
            for (package, entry) in &state.packages {
                duties.push((Part::new(package, On::Owner), facts.duty(state, entry, On::Owner)));
                let mut duty = facts.duty(state, entry, On::EveryNode);
                let missed = state.rollouts.get(package).and_then(|rollout| rollout.missed.get(&self.cx.me));
                if let (Duty::Own { definition, .. }, Some(missed)) = (&mut duty, missed) {
                    *definition = Arc::new(missed.part(On::EveryNode));
                }
                duties.push((Part::new(package, On::EveryNode), duty));
            }
        });
        duties
    }

    /// Stops a resource whose package was deleted or redefined while no agent was running.
    fn stop_unconfigured(&self, place: Place) {
        tracing::info!(package = %place.package, resource = %place.resource, "stopping a resource that is no longer configured");
        self.cx.spawn("resource stop", |cx| async move {
            if let Err(trouble) = cx.keeper_host.program_down(place.clone(), SIGTERM, UNCONFIGURED_GRACE).await {
                tracing::warn!(package = %place.package, resource = %place.resource, "cannot stop the resource: {trouble}");
            }
        });
    }

    /// Notifies the supervisors of resources that went down while the connection to the keeper was broken.
    pub(super) fn report_missed_exits(&mut self, keeper: &KeeperConnection<P>) {
        let inventory = inventory(keeper);
        let expected: Vec<_> =
            self.runners.iter().map(|(part, runner)| (part.clone(), runner.supervisor.up())).collect();
        for (part, resources) in expected {
            for (resource, token) in resources {
                let mut running = inventory.get(&(part.clone(), token)).into_iter().flatten();
                let Some(running) = running.find(|running| running.place.resource == resource) else {
                    let why = "the resource stopped while the keeper was unreachable".to_owned();
                    self.send_input(&part, Input::Lapsed { resource, token, why });
                    continue;
                };
                if let Some(exit) = exit_of(running) {
                    self.exited(&running.place, exit, false);
                }
            }
        }
    }
}
