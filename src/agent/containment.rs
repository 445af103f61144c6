//! Schedules containment inspections, fails starts that escape the lease, and reports hazards to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::event_loop::{AgentEvent, EventLoop};
use super::parts::Part;
use super::platform::Platform;
use super::spawn;
use crate::engine::containment::{ContainmentReport, Hazard, HazardClass};
use crate::engine::state::PackageEntry;
use crate::engine::{Command, Level, LogIndex, NodeId, State, VoterTime};
use crate::keeper_protocol::RunningKind;
use crate::package::PackageName;
use crate::package::kind::Hold;
use crate::resource::inspector::{Inspection, Listed};
use crate::resource::instance::{Instance, service_unit};

/// Delay after a start or stop: after a failover has completed, but before the package counts as running.
const SOON: Duration = Duration::from_millis(300);
/// Inspections are repeated for this long after a start.
const SETTLING: Duration = Duration::from_secs(2);
/// Interval while a start is recent or suspect, a copy blocks starts, or a report is undelivered.
const RETRY: Duration = Duration::from_secs(1);
/// The regular interval grows with the number of processes and resources, which keeps the CPU usage constant.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
const INTERVAL_PER_PROCESS: Duration = Duration::from_millis(20);
const INTERVAL_PER_RESOURCE: Duration = Duration::from_millis(200);

/// When to inspect next.
#[derive(Default)]
pub(super) struct Schedule {
    due: Option<VoterTime>,
    is_running: bool,
    /// The last state that was checked for changes, and its level and newest definition.
    applied: LogIndex,
    definitions: Option<(Level, Option<LogIndex>)>,
}

impl Schedule {
    /// Requests an inspection because a resource has started or ended.
    pub(super) fn soon(&mut self, now: VoterTime) {
        self.by(now + SOON);
    }

    pub(super) fn wake(&self) -> Option<VoterTime> {
        self.due.filter(|_| !self.is_running)
    }

    fn by(&mut self, at: VoterTime) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

impl<P: Platform> EventLoop<P> {
    /// Begins an inspection if one is due. This needs no quorum, because cleanup after a lost lease depends on it.
    pub(super) fn inspect(&mut self, now: VoterTime) {
        let (schedule, me) = (&mut self.inspections, self.me);
        let Some(inspector) = self.platform.inspector() else {
            schedule.due = None;
            return;
        };
        self.consensus.read(|state| {
            if std::mem::replace(&mut schedule.applied, state.applied) != state.applied {
                let definitions = (state.level, state.packages.values().map(|entry| entry.revision).max());
                if schedule.definitions.replace(definitions) != Some(definitions) {
                    schedule.soon(now);
                }
            }
        });
        if schedule.is_running || schedule.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        schedule.is_running = true;
        let is_current = self.current && self.keeper.is_some();
        let (as_of, listed) =
            is_current.then(|| self.consensus.read(|state| (state.applied, listed(state, me)))).unzip();
        let listed = listed.unwrap_or_default();
        let instances = inspector.instances().select(|_| true);
        let (platform, back) = (self.platform.clone(), self.to_self.clone());
        spawn::<P>(async move {
            let Some(inspector) = platform.inspector() else { return };
            let result = match instances.is_empty() && listed.is_empty() {
                true => Ok(Inspection::default()),
                false => inspector.inspect(instances, listed).await,
            };
            let _ = back.send(AgentEvent::Inspected { result, as_of }).await;
        });
    }

    /// Acts on an inspection. `as_of` is the state that it was based on; none while the agent was still catching up.
    pub(super) fn inspected(&mut self, result: Result<Inspection, String>, as_of: Option<LogIndex>) {
        let (platform, now) = (self.platform.clone(), self.platform.now());
        let Some(inspector) = platform.inspector() else { return };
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
        let (now_us, mut ended) = (inspector.now_us(), BTreeSet::new());
        for (inspected, mut seen) in inspection.observations {
            seen.network_mounts
                .retain(|point| !self.consensus.read(|state| mounts(state, &inspected.place.package, point)));
            let is_open = seen.is_leash_open;
            let Some(instance) = inspector.instances().observe(&inspected, seen, now_us) else { continue };
            if !is_open && !self.is_supervised(&instance) {
                ended.insert(instance.place.package.clone());
            }
            let is_suspect = instance.is_on_probation(now_us) && !instance.is_verified();
            let is_being_stopped = !is_open && instance.outlives_leash() && instance.evidence.stop_failure.is_none();
            if is_suspect || is_being_stopped || instance.is_younger_than(SETTLING, now_us) {
                self.inspections.by(now + RETRY);
            }
            if !self.reject(&instance, now_us) {
                add_instance(reports.entry(instance.place.package.clone()).or_default(), &instance);
            }
        }
        ended.into_iter().for_each(|package| self.clean_up(package));
        if !as_of.is_some_and(|as_of| self.report_containment(reports, as_of)) {
            self.inspections.by(now + RETRY);
        }
        inspector.save();
    }

    /// Tracks the resources that were running before this agent started.
    pub(super) fn adopt_instances(&mut self) {
        let (Some(inspector), Some(keeper)) = (self.platform.inspector(), &self.keeper) else { return };
        for running in keeper.running.iter().filter(|running| running.place.is_leased()) {
            let (RunningKind::Program { pid, .. }, place) = (&running.what, &running.place) else { continue };
            let unrecorded = self.consensus.read(|state| {
                let resources = &state.packages.get(&place.package)?.definition.resources;
                let resource = resources.iter().find(|it| it.name == place.resource && it.has_leased_processes())?;
                let (node, required) =
                    (state.nodes.get(&self.me)?, state.requires_containment(&place.package, resource));
                Some(Instance::new(place.clone(), node.name.clone(), resource.clone(), required))
            });
            let Some(unrecorded) = unrecorded else { continue };
            inspector.instances().with(|all| {
                let instance = all.entry(place.clone()).or_insert(unrecorded);
                instance.leash = Some(*pid);
                instance.started_us.get_or_insert(inspector.now_us());
            });
        }
        self.inspections.soon(self.platform.now());
    }

    /// Whether the ownership continues. Its supervisor's next start, stop or release then cleans up.
    fn is_supervised(&self, instance: &Instance) -> bool {
        let keeper = self.keeper.as_ref();
        let has_lease =
            keeper.is_none_or(|keeper| keeper.lease.session == Some(instance.place.session) && !keeper.lease.over);
        has_lease && (keeper.is_none() || !self.is_supervising || self.runners.contains_key(&Part::of(&instance.place)))
    }

    /// Fails the start of an instance that has escaped. Returns false if the instance keeps running.
    fn reject(&mut self, instance: &Instance, now_us: u64) -> bool {
        let Some(why) = instance.escape().filter(|_| instance.is_on_probation(now_us)) else { return false };
        // A start command runs to its end first, or it could start more after the cleanup.
        let (place, is_done) = (&instance.place, instance.operation.is_none());
        is_done && self.runners.get_mut(&Part::of(place)).is_some_and(|runner| runner.reject_start(place, why))
    }

    fn clean_up(&mut self, package: PackageName) {
        let key = format!("cleanup {package}");
        if !self.in_flight.begin(&key, self.platform.now()) {
            return;
        }
        let (keeper_host, back) = (self.keeper_host.clone(), self.to_self.clone());
        spawn::<P>(async move {
            if let Err(trouble) = keeper_host.finish_ended(&package).await {
                tracing::warn!(%package, "a service is still running after the end of its lease, retrying: {trouble}");
            }
            let _ = back.send(AgentEvent::Finished { key, succeeded: true }).await;
        });
    }

    /// Proposes the reports that have changed. Returns whether the next inspection can wait for the regular interval.
    fn report_containment(&mut self, mut reports: BTreeMap<PackageName, ContainmentReport>, as_of: LogIndex) -> bool {
        let node = self.me;
        let blocks_start =
            reports.values().flat_map(|report| &report.hazards).any(|one| one.class == HazardClass::Duplicate);
        let changed: Vec<(PackageName, ContainmentReport)> = self.consensus.read(|state| {
            let inspected =
                packages_of(state, node).filter(|entry| state.level >= Level::THIRD && entry.revision <= as_of);
            let changed = inspected.filter_map(|entry| {
                let name = &entry.definition.name;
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
            self.propose(format!("containment {package}"), Command::ReportContainment { package, node, report });
        }
        is_settled
    }
}

/// Whether the package itself mounts a filesystem there. That resource already shows the guarantee.
fn mounts(state: &State, package: &PackageName, point: &str) -> bool {
    let mut resources = state.packages.get(package).into_iter().flat_map(|entry| &entry.definition.resources);
    resources.any(|resource| matches!(resource.kind.hold(), Hold::Mount(own) if own.mount == point))
}

fn add_instance(report: &mut ContainmentReport, instance: &Instance) {
    let name = &instance.resource.name;
    report.fingerprints.extend(instance.evidence.fingerprints.iter().map(|command| (name.clone(), *command)));
    if !instance.resource.is_unfenced() {
        let hazard = |message| Hazard { class: HazardClass::Uncontained, resource: name.clone(), message };
        report.hazards.extend(instance.risks().into_iter().map(hazard));
    }
}

/// The packages that list a node.
pub(super) fn packages_of(state: &State, node: NodeId) -> impl Iterator<Item = &PackageEntry> {
    let name = state.nodes.get(&node).map(|node| &node.name);
    state.packages.values().filter(move |entry| name.is_some_and(|name| entry.definition.nodes.contains(name)))
}

fn listed(state: &State, me: NodeId) -> Vec<Listed> {
    let (Some(node), mut all) = (state.nodes.get(&me), Vec::new()) else { return Vec::new() };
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
