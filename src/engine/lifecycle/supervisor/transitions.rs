//! Records when a package's resources started, stopped or failed, and how long each transition took.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::engine::VoterTime;
use crate::engine::model::state::ResourceState;
use crate::engine::reporting::event::{ResourceStep, StepEnd};
use crate::package::{Millis, ResourceName};

/// A completed state transition of a resource, timed on this node's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Turn {
    name: ResourceName,
    end: StepEnd,
    at: VoterTime,
    took: Duration,
}

impl Turn {
    /// Converts the transition for a report that is sent at `now`.
    pub fn told(&self, now: VoterTime) -> ResourceStep {
        let ago = Millis::from(now.since(self.at));
        let took = Millis::from(self.took);
        ResourceStep { name: self.name.clone(), end: self.end, ago, took }
    }
}

/// Tracks the states of resources, and buffers their transitions until they are reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct Course {
    /// Each resource's last state, and when it entered that state.
    seen: BTreeMap<ResourceName, (ResourceState, VoterTime)>,
    /// The resources that are being stopped because their health checks failed.
    unhealthy: BTreeSet<ResourceName>,
    turns: Vec<Turn>,
}

impl Course {
    /// Records the transitions to the current states. A health failure is dated from the first failed check.
    pub fn look<'a>(
        &mut self,
        states: impl Iterator<Item = (&'a ResourceName, ResourceState, Option<VoterTime>)>,
        now: VoterTime,
    ) {
        for (name, state, unhealthy_since) in states {
            let was_unhealthy = self.unhealthy.contains(name);
            match unhealthy_since {
                Some(at) if self.unhealthy.insert(name.clone()) => {
                    self.turns.push(Turn { name: name.clone(), end: StepEnd::Failed, at, took: Duration::ZERO });
                }
                Some(_) => {}
                None => drop(self.unhealthy.remove(name)),
            }
            let is_recorded = was_unhealthy || unhealthy_since.is_some();
            match self.seen.get_mut(name) {
                Some((before, _)) if *before == state => {}
                Some((before, since)) => {
                    let took = now.since(*since);
                    let end = match end(*before, state) {
                        Some(StepEnd::Failed) if is_recorded => (state == ResourceState::Down).then_some(StepEnd::Down),
                        end => end,
                    };
                    let turn = end.map(|end| {
                        let began = matches!(before, ResourceState::Starting | ResourceState::Stopping);
                        let took = if began { took } else { Duration::ZERO };
                        Turn { name: name.clone(), end, at: now, took }
                    });
                    self.turns.extend(turn);
                    (*before, *since) = (state, now);
                }
                None => {
                    self.seen.insert(name.clone(), (state, now));
                }
            }
        }
    }

    /// Prevents the resource's next transition from being recorded as a failure.
    pub(crate) fn expect_stop(&mut self, name: &ResourceName, now: VoterTime) {
        self.seen.insert(name.clone(), (ResourceState::Stopping, now));
    }

    /// The transitions that have not been reported yet.
    pub fn turns(&self) -> &[Turn] {
        &self.turns
    }

    /// Removes and returns the unreported transitions.
    pub fn take(&mut self) -> Vec<Turn> {
        std::mem::take(&mut self.turns)
    }
}

/// The outcome of a state change; `None` if the transition is still in progress.
fn end(before: ResourceState, after: ResourceState) -> Option<StepEnd> {
    match (before, after) {
        (_, ResourceState::Up) => Some(StepEnd::Up),
        (ResourceState::Stopping | ResourceState::Dying, ResourceState::Down) => Some(StepEnd::Down),
        (_, ResourceState::Failed) => Some(StepEnd::Failed),
        (ResourceState::Up | ResourceState::Starting, ResourceState::Down | ResourceState::Dying) => {
            Some(StepEnd::Failed)
        }
        // The resource failed and was restarted between two observations.
        (ResourceState::Up, ResourceState::Starting) => Some(StepEnd::Failed),
        (_, ResourceState::Starting | ResourceState::Stopping | ResourceState::Down | ResourceState::Dying) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_crashes_and_stops_are_reported_with_their_times() {
        let ip = ResourceName::new("ip").unwrap();
        let app = ResourceName::new("app").unwrap();
        let at = |ms| VoterTime::default() + Duration::from_millis(ms);
        let mut course = Course::default();
        let mut look = |states: [ResourceState; 2], ms| {
            course.look([&ip, &app].into_iter().zip(states).map(|(name, state)| (name, state, None)), at(ms))
        };
        look([ResourceState::Down, ResourceState::Down], 0);
        look([ResourceState::Starting, ResourceState::Down], 10);
        look([ResourceState::Up, ResourceState::Starting], 35);
        look([ResourceState::Up, ResourceState::Up], 40);
        look([ResourceState::Up, ResourceState::Starting], 100);
        look([ResourceState::Up, ResourceState::Up], 105);
        look([ResourceState::Up, ResourceState::Stopping], 200);
        look([ResourceState::Stopping, ResourceState::Down], 230);
        look([ResourceState::Down, ResourceState::Down], 232);
        let told: Vec<_> = course.take().iter().map(|turn| turn.told(at(300))).collect();
        let step = |name: &ResourceName, end, ago, took| ResourceStep {
            name: name.clone(),
            end,
            ago: Millis(ago),
            took: Millis(took),
        };
        assert_eq!(
            told,
            [
                step(&ip, StepEnd::Up, 265, 25),
                step(&app, StepEnd::Up, 260, 5),
                step(&app, StepEnd::Failed, 200, 0),
                step(&app, StepEnd::Up, 195, 5),
                step(&app, StepEnd::Down, 70, 30),
                step(&ip, StepEnd::Down, 68, 2),
            ]
        );
        assert!(course.turns().is_empty());
    }

    #[test]
    fn a_health_failure_is_reported_once_and_dated_from_the_first_failed_check() {
        let web = ResourceName::new("web").unwrap();
        let at = |ms| VoterTime::default() + Duration::from_millis(ms);
        let mut course = Course::default();
        for (state, unhealthy, ms) in [
            (ResourceState::Up, None, 0),
            (ResourceState::Starting, Some(1000), 5000),
            (ResourceState::Starting, Some(1000), 5010),
            (ResourceState::Down, None, 5030),
            (ResourceState::Starting, None, 5030),
            (ResourceState::Up, None, 5080),
        ] {
            course.look([(&web, state, unhealthy.map(at))].into_iter(), at(ms));
        }
        let told: Vec<_> =
            course.take().iter().map(|turn| turn.told(at(5100))).map(|t| (t.end, t.ago.0, t.took.0)).collect();
        assert_eq!(told, [(StepEnd::Failed, 4100, 0), (StepEnd::Down, 70, 30), (StepEnd::Up, 20, 50)]);
    }
}
