//! Schedules containment inspections, fails starts that escape the lease, and reports hazards to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::duties::Part;
use super::{LocalPackages, PackageEvent};
use crate::agent::context::{Pass, packages_of};
use crate::agent::event_loop::Event;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::agent::schedule::{Task, Timer};
use crate::engine::lifecycle::containment::{ContainmentReport, Hazard, HazardClass};
use crate::engine::{Command, Level, LogIndex, NodeId, State, VoterTime};
use crate::keeper_protocol::RunningKind;
use crate::package::PackageName;
use crate::package::kind::Hold;
use crate::resource::inspector::{Inspection, Listed};
use crate::resource::instance::{Instance, service_unit};

/// Delay after a start or stop, in which a failover completes.
const SOON: Duration = Duration::from_millis(300);
/// No pause delays the inspection of a start for longer. It must end before the package counts as running.
const AFTER_START_MAX: Duration = Duration::from_millis(600);
/// Inspections are repeated for this long after a start.
const SETTLING: Duration = Duration::from_secs(2);
/// Interval while a start is recent or suspect, a copy blocks starts, or a report is undelivered.
const RETRY: Duration = Duration::from_secs(1);
/// The regular interval grows with the number of processes and resources, which keeps the CPU usage constant.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
const INTERVAL_PER_PROCESS: Duration = Duration::from_millis(20);
const INTERVAL_PER_RESOURCE: Duration = Duration::from_millis(200);
/// An inspection reads all processes, and every start or stop requests one. A pause lets many of those share the next one.
const PAUSE_PER_RESOURCE: Duration = Duration::from_millis(6);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// When to inspect next.
#[derive(Default)]
pub(super) struct Inspections {
    due: Option<VoterTime>,
    paused_until: VoterTime,
    is_running: bool,
    /// The level and the newest definition, a change of which calls for an inspection.
    definitions: Option<(Level, Option<LogIndex>)>,
}

impl Inspections {
    /// Requests an inspection because a resource has started or ended.
    pub(super) fn soon(&mut self, now: VoterTime) {
        self.by(now + SOON);
    }

    /// Ends the pause in time to fail a start that has just ended.
    pub(super) fn after_start(&mut self, now: VoterTime) {
        self.paused_until = self.paused_until.min(now + AFTER_START_MAX);
    }

    /// Requests an inspection without a pause, because services may have outlasted their lease.
    pub(super) fn urgently(&mut self, now: VoterTime) {
        self.paused_until = now;
        self.soon(now);
    }

    /// When the next inspection may begin.
    fn next(&self) -> Option<VoterTime> {
        if self.is_running {
            return None;
        }
        Some(self.due?.max(self.paused_until))
    }

    /// Returns whether an inspection must begin now.
    fn begin(&mut self, now: VoterTime, resources: impl FnOnce() -> usize) -> bool {
        if self.next().is_none_or(|next| now < next) {
            return false;
        }
        self.due = None;
        self.is_running = true;
        self.paused_until = now + PAUSE_MAX.min(PAUSE_PER_RESOURCE * u32::try_from(resources()).unwrap_or(u32::MAX));
        true
    }

    fn by(&mut self, at: VoterTime) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

impl<P: Platform> LocalPackages<P> {
    /// Begins an inspection if one is due. This needs no quorum, because cleanup after a lost lease depends on it.
    pub(super) fn inspect(&mut self, pass: &Pass, keeper: &KeeperConnection<P>) {
        let Some(inspector) = self.cx.platform.inspector() else { return };
        let inspections = &mut self.inspections;
        if pass.changed.affects_configuration() {
            let definitions = self.cx.read(|state| (state.level, state.packages.values().map(|it| it.revision).max()));
            if inspections.definitions.replace(definitions) != Some(definitions) {
                inspections.soon(pass.now);
            }
        }
        let is_due = inspections.begin(pass.now, || inspector.instances().with(|all| all.len()));
        self.cx.schedule().set(Timer::Inspection, inspections.next());
        if !is_due {
            return;
        }
        let is_current = pass.is_current && keeper.last_known().is_some();
        let (as_of, listed) =
            is_current.then(|| self.cx.read(|state| (state.applied, listed(state, self.cx.me)))).unzip();
        let listed = listed.unwrap_or_default();
        let instances = inspector.instances().select(|_| true);
        self.cx.spawn("containment inspection", |cx| async move {
            let has_work = !instances.is_empty() || !listed.is_empty();
            let result = if has_work && let Some(inspector) = cx.platform.inspector() {
                inspector.inspect(instances, listed).await
            } else {
                Ok(Inspection::default())
            };
            cx.send(Event::Package(PackageEvent::Inspected { result, as_of }));
        });
    }

    /// Acts on an inspection. `as_of` is the state that it was based on; none while the agent was still catching up.
    pub(super) fn inspected(
        &mut self,
        result: Result<Inspection, String>,
        as_of: Option<LogIndex>,
        keeper: &KeeperConnection<P>,
    ) {
        let cx = self.cx.clone();
        let now = cx.now();
        let Some(inspector) = cx.platform.inspector() else { return };
        self.inspections.is_running = false;
        let inspection = match result {
            Ok(inspection) => inspection,
            Err(why) => {
                tracing::warn!("cannot check whether services would be killed when this node's lease expires: {why}");
                return self.inspections.by(now + INTERVAL_MIN);
            }
        };
        let resources = u32::try_from(inspection.observations.len()).unwrap_or(u32::MAX);
        let interval = INTERVAL_PER_PROCESS * inspection.process_count + INTERVAL_PER_RESOURCE * resources;
        self.inspections.by(now + interval.clamp(INTERVAL_MIN, INTERVAL_MAX));
        let mut reports: BTreeMap<PackageName, ContainmentReport> = BTreeMap::new();
        for (package, hazard) in inspection.hazards {
            reports.entry(package).or_default().hazards.insert(hazard);
        }
        let now_us = inspector.now_us();
        let mut ended = BTreeSet::new();
        for (inspected, mut seen) in inspection.observations {
            seen.network_mounts.retain(|point| !self.cx.read(|state| mounts(state, &inspected.place.package, point)));
            let is_open = seen.is_leash_open;
            let Some(instance) = inspector.instances().observe(&inspected, seen, now_us) else { continue };
            if !is_open && !self.is_supervised(&instance, keeper) {
                ended.insert(instance.place.package.clone());
            }
            let is_suspect = instance.is_on_probation(now_us) && !instance.is_verified();
            let is_being_stopped = !is_open && instance.outlives_leash() && instance.evidence.stop_failure.is_none();
            if is_suspect || is_being_stopped || instance.is_younger_than(SETTLING, now_us) {
                self.inspections.by(now + RETRY);
            }
            if is_open && instance.awaits_check() {
                if let Some(runner) = self.runner_mut(&Part::of(&instance.place)) {
                    runner.supervisor.check_now(&instance.place.resource, now);
                }
                self.inspections.soon(now);
            }
            if !self.reject(&instance, now_us) {
                add_instance(reports.entry(instance.place.package.clone()).or_default(), &instance);
            }
        }
        for package in ended {
            self.clean_up(package);
        }
        if !as_of.is_some_and(|as_of| self.report_containment(reports, as_of)) {
            self.inspections.by(now + RETRY);
        }
        inspector.save();
    }

    /// Tracks the resources that were running before this agent started.
    pub(super) fn adopt_instances(&mut self, keeper: &KeeperConnection<P>) {
        let Some((inspector, keeper)) = self.cx.platform.inspector().zip(keeper.last_known()) else { return };
        for running in keeper.running.iter().filter(|running| running.place.is_leased()) {
            let RunningKind::Program { pid, .. } = &running.what else { continue };
            let place = &running.place;
            let unrecorded = self.cx.read(|state| {
                let resources = &state.packages.get(&place.package)?.definition.resources;
                let resource = resources.iter().find(|it| it.name == place.resource && it.has_leased_processes())?;
                let node = state.nodes.get(&self.cx.me)?;
                let required = state.requires_containment(&place.package, resource);
                Some(Instance::new(place.clone(), node.name.clone(), resource.clone(), required))
            });
            let Some(unrecorded) = unrecorded else { continue };
            inspector.instances().with(|all| {
                let instance = all.entry(place.clone()).or_insert(unrecorded);
                instance.leash = Some(*pid);
                instance.started_us.get_or_insert(inspector.now_us());
            });
        }
        self.inspections.soon(self.cx.now());
    }

    /// Whether the ownership continues. Its supervisor's next start, stop or release then cleans up.
    fn is_supervised(&self, instance: &Instance, keeper: &KeeperConnection<P>) -> bool {
        let Some(lease) = keeper.lease() else { return true };
        let has_lease = lease.session == Some(instance.place.session) && !lease.over;
        has_lease && (!self.is_supervising || self.runners.contains_key(&Part::of(&instance.place)))
    }

    /// Fails the start of an instance that has escaped. Returns false if the instance keeps running.
    fn reject(&mut self, instance: &Instance, now_us: u64) -> bool {
        if !instance.is_on_probation(now_us) {
            return false;
        }
        let Some(why) = instance.escape() else { return false };
        // A start command runs to its end first, or it could start more after the cleanup.
        let place = &instance.place;
        instance.operation.is_none()
            && self
                .runner_mut(&Part::of(place))
                .is_some_and(|it| it.supervisor.reject_start(&place.resource, place.token, why))
    }

    fn clean_up(&self, package: PackageName) {
        self.cx.run(Task::Package("cleanup", package.clone()), |cx| async move {
            if let Err(trouble) = cx.keeper_host.finish_ended(&package).await {
                tracing::warn!(%package, "a service is still running after the end of its lease, retrying: {trouble}");
            }
            true
        });
    }

    /// Proposes the reports that have changed. Returns whether the next inspection can wait for the regular interval.
    fn report_containment(&self, mut reports: BTreeMap<PackageName, ContainmentReport>, as_of: LogIndex) -> bool {
        let node = self.cx.me;
        let blocks_start =
            reports.values().flat_map(|report| &report.hazards).any(|one| one.class == HazardClass::Duplicate);
        let changed: Vec<(PackageName, ContainmentReport)> = self.cx.read(|state| {
            let inspected = packages_of(state, node).filter(|entry| entry.revision <= as_of);
            let changed = inspected.filter_map(|entry| {
                let name = entry.name();
                let report = reports.remove(name).unwrap_or_default().bounded();
                // A start waits for the first report on a service that systemd could be running.
                let is_awaited = || entry.definition.resources.iter().any(|resource| service_unit(resource).is_some());
                let is_news = match state.containment_report(name, node) {
                    Some(stored) => *stored != report,
                    None => report != ContainmentReport::default() || is_awaited(),
                };
                is_news.then(|| (name.clone(), report))
            });
            changed.collect()
        });
        let is_settled = changed.is_empty() && !blocks_start;
        for (package, report) in changed {
            self.cx.propose(
                Task::Package("containment", package.clone()),
                Command::ReportContainment { package, node, report },
            );
        }
        is_settled
    }
}

/// Whether the package itself mounts a filesystem there. That resource already shows the guarantee.
fn mounts(state: &State, package: &PackageName, point: &str) -> bool {
    let mut resources = state.packages.get(package).into_iter().flat_map(|entry| &entry.definition.resources);
    resources.any(|resource| matches!(resource.hold(), Hold::Mount(own) if own.mount == point))
}

fn add_instance(report: &mut ContainmentReport, instance: &Instance) {
    let name = &instance.resource.name;
    report.fingerprints.extend(instance.evidence.fingerprints.iter().map(|command| (name.clone(), *command)));
    if !instance.resource.is_unfenced() {
        let hazard = |message| Hazard { class: HazardClass::Uncontained, resource: name.clone(), message };
        report.hazards.extend(instance.risks().into_iter().map(hazard));
    }
}

fn listed(state: &State, me: NodeId) -> Vec<Listed> {
    let Some(node) = state.nodes.get(&me) else { return Vec::new() };
    let mut all = Vec::new();
    for definition in packages_of(state, me).map(|entry| &entry.definition) {
        let reports = state.containment.get(&definition.name).into_iter().flat_map(|entry| entry.reports.values());
        let reported = reports.flat_map(|report| &report.fingerprints);
        all.extend(
            definition
                .resources
                .iter()
                .filter(|resource| resource.kind.schema().has_processes && !resource.is_replicated())
                .map(|resource| {
                    let fingerprints =
                        reported.clone().filter(|(name, _)| *name == resource.name).map(|(_, sum)| *sum).collect();
                    Listed {
                        package: definition.name.clone(),
                        node: node.name.clone(),
                        resource: resource.clone(),
                        fingerprints,
                    }
                }),
        );
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::lifecycle::supervisor::STABLE_UPTIME;

    /// One inspection began at `start` and has ended, and another one has been requested.
    fn after_one(start: VoterTime, resources: usize) -> Inspections {
        let mut inspections = Inspections::default();
        inspections.by(start);
        assert!(inspections.begin(start, || resources));
        inspections.soon(start);
        assert_eq!(inspections.next(), None);
        inspections.is_running = false;
        inspections
    }

    #[test]
    fn a_start_is_inspected_before_its_package_counts_as_running() {
        let start = VoterTime::from_millis(1000);
        let mut busy = after_one(start, 1000);
        busy.after_start(start);
        assert_eq!(busy.next(), Some(start + AFTER_START_MAX));
        assert!(busy.next() < Some(start + STABLE_UPTIME));
    }

    #[test]
    fn only_many_resources_delay_an_inspection_and_not_after_a_lost_lease() {
        let start = VoterTime::from_millis(1000);
        assert_eq!(after_one(start, 50).next(), Some(start + SOON));
        let mut busy = after_one(start, 1000);
        assert_eq!(busy.next(), Some(start + PAUSE_MAX));
        assert!(!busy.begin(start + SOON, || 1000));
        busy.urgently(start);
        assert!(busy.begin(start + SOON, || 1000));
    }
}
