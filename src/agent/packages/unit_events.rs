//! Queries systemd on behalf of the supervisors, so that they can tell a unit's failure from its restart or upgrade.

use super::duties::Part;
use super::{LocalPackages, PackageEvent};
use crate::agent::context::Context;
use crate::agent::event_loop::Event;
use crate::agent::operations::check;
use crate::agent::platform::Platform;
use crate::engine::Token;
use crate::engine::lifecycle::supervisor::{CheckResult, Ended, UnitActivity, UnitCheck};
use crate::package::{Millis, Resource, ResourceName};
use crate::resource::inspector::Inspector;
use crate::resource::{Place, Target};

/// An answer about one resource's unit.
#[derive(Debug)]
pub(crate) struct UnitEvent {
    part: Part,
    resource: ResourceName,
    token: Token,
    answer: Answer,
}

#[derive(Debug)]
enum Answer {
    StartTimeout(Millis),
    Exited { activity: Option<UnitActivity>, failure: Option<String> },
    Checked(UnitCheck),
}

impl<P: Platform> LocalPackages<P> {
    /// Spawns a unit's health check. systemd is queried only if the check fails, or instead of it during an upgrade.
    pub(super) fn check_unit(&self, part: Part, target: Target, is_awaited: bool) {
        let awaits_upgrade =
            self.runners.get(&part).is_some_and(|runner| runner.supervisor.awaits_upgrade(&target.resource.name));
        self.cx.spawn("health check", |cx| async move {
            let inspector = cx.platform.inspector();
            let began_us = inspector.map_or(0, Inspector::now_us);
            let finding = if awaits_upgrade {
                CheckResult::Unknown { why: "the unit is being upgraded".to_owned() }
            } else if is_awaited {
                check::finding(&cx.keeper_host, &target).await
            } else {
                check::routine_finding(&cx.keeper_host, &target).await
            };
            let activity = match inspector.zip(target.resource.hold().unit()) {
                Some((inspector, unit)) if finding != CheckResult::Healthy => inspector.unit_activity(unit).await,
                Some(_) | None => None,
            };
            let answer = Answer::Checked(UnitCheck { finding, began_us, activity });
            let event = UnitEvent { part, resource: target.resource.name, token: target.token, answer };
            cx.send(Event::Package(PackageEvent::Unit(event)));
        });
    }

    /// Spawns a query for the cause of a unit's exit. Returns false if the exit is to be handled immediately.
    pub(super) fn defer_unit_exit(&mut self, place: &Place, ended: &Ended) -> bool {
        let part = Part::of(place);
        let has_inspector = self.cx.platform.inspector().is_some();
        let Some(runner) = self.runner_mut(&part) else { return false };
        if !has_inspector {
            return false;
        }
        let Some(unit) = runner.supervisor.defer_exit(&place.resource, place.token, ended) else { return false };
        let Place { resource, token, .. } = place.clone();
        self.cx.spawn("unit query", |cx| async move {
            let Some(inspector) = cx.platform.inspector() else { return };
            let (activity, failure) =
                futures::future::join(inspector.unit_activity_after_exit(&unit), inspector.unit_failure(&unit)).await;
            let answer = Answer::Exited { activity, failure };
            cx.send(Event::Package(PackageEvent::Unit(UnitEvent { part, resource, token, answer })));
        });
        true
    }

    pub(super) fn unit_event(&mut self, event: UnitEvent) {
        let UnitEvent { part, resource, token, answer } = event;
        if let Answer::Checked(check) = &answer {
            self.log_finding(&part, &resource, &check.finding);
        }
        let now = self.cx.now();
        let Some(runner) = self.runner_mut(&part) else { return };
        let is_planned_stop = match answer {
            Answer::StartTimeout(timeout) => {
                runner.supervisor.extend_start(&resource, token, timeout);
                false
            }
            Answer::Exited { activity, failure } => {
                if let Some(how) = failure {
                    runner.supervisor.describe_exit(&resource, token, how);
                }
                runner.supervisor.resolve_exit(&resource, token, activity, now)
            }
            Answer::Checked(check) => runner.supervisor.checked_unit(&resource, token, check, now),
        };
        if is_planned_stop {
            runner.course.expect_stop(&resource, now);
        }
    }
}

/// The resource to start, with its unit's start timeout if that applies. The supervisor is notified of the longer timeout.
pub(super) async fn with_unit_timeout<P: Platform>(
    cx: &Context<P>,
    part: &Part,
    resource: &Resource,
    token: Token,
) -> Resource {
    let own = match cx.platform.inspector().zip(resource.hold().unit()) {
        Some((inspector, unit)) => inspector.unit_start_timeout(unit).await,
        None => None,
    };
    let start_timeout = resource.start_timeout_with(own);
    if start_timeout != resource.start_timeout {
        let answer = Answer::StartTimeout(start_timeout);
        let event = UnitEvent { part: part.clone(), resource: resource.name.clone(), token, answer };
        cx.send(Event::Package(PackageEvent::Unit(event)));
    }
    Resource { start_timeout, ..resource.clone() }
}
