//! A package has two parts, each with its own supervisor: the owner's resources and the every-node resources. This
//! module computes each part's duty (desired state), and adopts resources that a previous agent left running.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::event_loop::EventLoop;
use super::platform::Platform;
use super::runner::ended;
use super::spawn;
use crate::engine::state::PackageEntry;
use crate::engine::supervisor::{Duty, Grounds, Input, duty, duty_everywhere};
use crate::engine::{SessionId, State, Token};
use crate::package::{Millis, On, PackageName};
use crate::resource::{Host, Place};

/// A program that is no longer configured gets this signal, and is killed after the grace period.
const SIGTERM: i32 = 15;
const UNCONFIGURED_GRACE: Millis = Millis(10_000);

/// Identifies either the owner's resources or the every-node resources of a package.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) package: PackageName,
    pub(super) on: On,
}

impl Part {
    /// The part to which a place belongs.
    pub(super) fn of(place: &Place) -> Self {
        Self { package: place.package.clone(), on: side(place) }
    }

    pub(super) fn has(&self, place: &Place) -> bool {
        self.on == side(place) && self.package == place.package
    }

    fn key(&self) -> (&PackageName, On) {
        (&self.package, self.on)
    }
}

fn side(place: &Place) -> On {
    if place.is_leased() { On::Owner } else { On::EveryNode }
}

impl<P: Platform> EventLoop<P> {
    /// The duties that differ from those last given to the supervisors. Packages and runners are both sorted by name,
    /// so one merge pass finds them.
    pub(super) fn new_duties(&self) -> Vec<(Part, Option<Grounds>, Duty)> {
        let session = self.session();
        self.consensus.read(|state| {
            let mut known = self.runners.iter().map(|(part, runner)| (part, runner.grounds)).peekable();
            let mut new = Vec::new();
            let gone = |(part, grounds): (&Part, Option<Grounds>)| grounds.map(|_| (part.clone(), None, Duty::None));
            for (name, entry) in &state.packages {
                for on in [On::Owner, On::EveryNode] {
                    while let Some(other) = known.next_if(|(other, _)| other.key() < (name, on)) {
                        new.extend(gone(other));
                    }
                    let given = known.next_if(|(other, _)| other.key() == (name, on)).and_then(|(_, grounds)| grounds);
                    let grounds = self.grounds(state, session, entry, on);
                    // Every-node resources need no release, so there is nothing to do if they are already stopped.
                    let nothing = on == On::EveryNode && given.is_none() && grounds.is_some_and(Grounds::yields);
                    if grounds != given && !nothing {
                        let part = Part { package: name.clone(), on };
                        new.push((part, grounds, self.duty(state, session, entry, on)));
                    }
                }
            }
            new.extend(known.filter_map(gone));
            new
        })
    }

    fn grounds(&self, state: &State, session: Option<SessionId>, entry: &PackageEntry, on: On) -> Option<Grounds> {
        let grounds = match on {
            On::Owner => Grounds::of(state, self.me, session?, entry)?,
            // Nothing can run until a keeper has attached.
            On::EveryNode if self.keeper.is_none() => return None,
            On::EveryNode => Grounds::everywhere(state, self.me, entry)?,
        };
        Some(grounds.or_yields(self.release_reason(&entry.definition.name, on, grounds.token).is_some()))
    }

    /// The duty from the log, changed to a release in two cases: the keeper is shutting down, or it has recorded the
    /// token as released for a previous agent that exited before committing the release (rule 20).
    fn duty(&self, state: &State, session: Option<SessionId>, entry: &PackageEntry, on: On) -> Duty {
        let duty = match on {
            On::Owner => session.map_or(Duty::None, |session| duty(state, self.me, session, entry)),
            On::EveryNode => duty_everywhere(state, self.me, entry),
        };
        let Duty::Own { token, session, definition, hands_off } = duty else { return duty };
        match self.release_reason(&definition.name, on, token) {
            Some(why) => Duty::Yield { token, session, definition, why: why.to_owned() },
            None => Duty::Own { token, session, definition, hands_off },
        }
    }

    /// The duty with the definition that running resources came from: the node may have been down during an update.
    fn adopted_duty(&self, state: &State, session: Option<SessionId>, entry: &PackageEntry, on: On) -> Duty {
        let mut duty = self.duty(state, session, entry, on);
        let missed = state.rollouts.get(&entry.definition.name).and_then(|rollout| rollout.missed.get(&self.me));
        if let (Duty::Own { definition, .. }, Some(missed), On::EveryNode) = (&mut duty, missed, on) {
            *definition = Arc::new(missed.part(on));
        }
        duty
    }

    fn release_reason(&self, package: &PackageName, on: On, token: Token) -> Option<&'static str> {
        let shutdown_reason = self.leaving.then_some("this node's keeper is shutting down");
        match on {
            On::Owner => shutdown_reason.or_else(|| {
                let released = self.keeper.as_ref()?.released.get(package)?;
                (token <= *released).then_some("the node had already begun to release the package")
            }),
            // Every-node resources stop last, because clients of the owned resources rely on them.
            On::EveryNode => shutdown_reason.filter(|_| !self.runners.keys().any(|part| part.on == On::Owner)),
        }
    }

    /// Adopts the resources that a previous agent started under this keeper, instead of restarting them.
    pub(super) fn adopt_running(&mut self) {
        self.adopt_instances();
        self.duties_computed_for = None;
        let (now, session) = (self.platform.now(), self.session());
        let running = self.keeper.as_ref().map(|k| k.running.clone()).unwrap_or_default();
        let duties: Vec<(Part, Duty)> = self.consensus.read(|state| {
            let both = |(name, entry): (&PackageName, _)| {
                let name = name.clone();
                [On::Owner, On::EveryNode]
                    .map(|on| (Part { package: name.clone(), on }, self.adopted_duty(state, session, entry, on)))
            };
            state.packages.iter().flat_map(both).collect()
        });
        // An unleased place with a token runs a stop command after a lost lease, and its cleanup closes it.
        let is_every_node = |place: &&Place| !place.is_leased() && place.token == Token::NONE;
        let mut unknown: BTreeSet<Place> = running.iter().map(|r| &r.place).filter(is_every_node).cloned().collect();
        for (part, duty) in duties {
            let (Duty::Own { token, definition, .. } | Duty::Yield { token, definition, .. }) = &duty else { continue };
            let token = *token;
            let mine = running.iter().filter(|r| part.has(&r.place) && r.place.token == token);
            let up: BTreeSet<_> = mine.clone().map(|r| r.place.resource.clone()).collect();
            for resource in definition.resources.iter().filter(|resource| up.contains(&resource.name)) {
                unknown.retain(|place| !(part.has(place) && place.resource == resource.name));
            }
            // A start requested by the previous agent may still be in progress. Owned resources need no such care,
            // because they are stopped before their release.
            let may_be_starting = part.on == On::EveryNode && matches!(duty, Duty::Yield { .. });
            if up.is_empty() && !may_be_starting {
                continue;
            }
            // Every-node resources are always reported again, because their report is dropped with the session.
            let said = self.consensus.read(|state| {
                let report = state.packages.get(&part.package).and_then(|entry| entry.report.as_ref());
                report.filter(|report| report.token == token).map(|report| report.phase)
            });
            let runner = self.runners.entry(part.clone()).or_default();
            runner.learn(&duty, false, now);
            runner.handle(Input::Duty(duty), now);
            runner.handle(Input::Adopt { token, up, said }, now);
            let ended: Vec<_> = mine.filter_map(|r| ended(&r.what).map(|exit| (r.place.clone(), exit))).collect();
            ended.into_iter().for_each(|(place, exit)| self.exited(&place, exit, false));
        }
        unknown.into_iter().for_each(|place| self.stop_unconfigured(place));
    }

    /// Stops a resource whose package was deleted or redefined while no agent was running.
    fn stop_unconfigured(&self, place: Place) {
        let keeper_host = self.keeper_host.clone();
        tracing::info!(package = %place.package, resource = %place.resource, "stopping a resource that is no longer configured");
        spawn::<P>(async move {
            if let Err(trouble) = keeper_host.program_down(place.clone(), SIGTERM, UNCONFIGURED_GRACE).await {
                tracing::warn!(package = %place.package, resource = %place.resource, "cannot stop the resource: {trouble}");
            }
        });
    }
}
