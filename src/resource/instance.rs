//! One run of a resource with processes, and the verdict on its containment. Observations and time are arguments.

use std::collections::BTreeSet;
use std::time::Duration;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::launch::{Launch, daemon_problem};
use super::{Place, Target};
use crate::package::kind::{Hold, Verb};
use crate::package::probe::Listener;
use crate::package::{NodeName, Resource};

/// An escape within this time after the start fails the start. A later one only lowers the guarantee: stopping a service
/// that has clients would cause an outage.
const PROBATION: Duration = Duration::from_secs(10);
/// Within this time, the exit of a program or unit closes its leash.
const EXIT_NOTICED_WITHIN: Duration = Duration::from_millis(250);
/// Limit on the distinct requests to systemd that are kept for one instance.
const LAUNCHES_MAX: usize = 32;
/// Set for health checks, whose processes are not part of the service.
pub(crate) const CHECK_VARIABLE: &str = "PKG_CHECK";
/// Set for stop commands, for the same reason.
pub(crate) const STOP_VARIABLE: &str = "PKG_STOP";
/// These keep init scripts, `pg_ctlcluster` and `apachectl` from handing the service to systemd.
const NO_REDIRECT: [&str; 4] =
    ["SYSTEMCTL_SKIP_REDIRECT", "_SYSTEMCTL_SKIP_REDIRECT", "SYSTEMD_NO_WRAP", "APACHE_STARTED_BY_SYSTEMD"];
const ACCEPT: &str = "or set unfenced = true to accept the risk";

/// A resource from the beginning of its start until nothing of it remains. Times are CLOCK_MONOTONIC microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub place: Place,
    pub node: NodeName,
    /// The definition that it was started with.
    pub resource: Resource,
    /// An escape fails its start.
    pub must_be_contained: bool,
    /// When the start began; none if an earlier agent started it and left no record.
    pub began_us: Option<u64>,
    /// When the start succeeded.
    pub started_us: Option<u64>,
    /// The main process of its leash.
    pub leash: Option<i32>,
    /// A start or stop is in progress, and will clean up by itself.
    #[serde(skip)]
    pub operation: Option<Verb>,
    pub evidence: Evidence,
}

/// The accumulated results of inspections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub launches: BTreeSet<Launch>,
    pub units: BTreeSet<String>,
    processes: BTreeSet<String>,
    network_mounts: BTreeSet<String>,
    /// Whether the lease covers any process of the service; none before the first inspection after the start.
    has_processes: Option<bool>,
    /// Since when a service that had processes has had none.
    empty_since_us: Option<u64>,
    /// Since when a service that never had a process has been seen without one, while a crash can still explain that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    suspected_since_us: Option<u64>,
    /// Taken once, because servers rewrite their command lines and each change would be a log entry.
    pub fingerprints: BTreeSet<u32>,
    /// A health check has passed while it had no process, so the service has not merely crashed.
    #[serde(default)]
    runs_elsewhere: bool,
    /// Why the latest attempt to stop the parts outside the lease has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stop_failure: Option<String>,
    /// It was started before the last boot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_rebooted: bool,
    /// The ports of the last inspection, each with whether the one before saw it too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    listeners: Vec<(Listener, bool)>,
}

/// The result of inspecting one instance once.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub is_leash_open: bool,
    /// Whether the lease covers any process of the service; none if the service is not up.
    pub has_processes: Option<bool>,
    /// Its clients of other daemons that are still running.
    pub launches: Vec<Launch>,
    /// The services that it started and that run outside any lease; none if systemd did not answer.
    pub units: Option<BTreeSet<String>>,
    /// The names of its processes that run outside the lease.
    pub processes: BTreeSet<String>,
    /// The network filesystems on which it has files open for writing.
    pub network_mounts: BTreeSet<String>,
    /// Checksums of the command lines of the daemons that a script or unit started.
    pub fingerprints: BTreeSet<u32>,
}

impl Instance {
    /// An instance about which nothing is known yet.
    pub fn new(place: Place, node: NodeName, resource: Resource, must_be_contained: bool) -> Self {
        Self {
            place,
            node,
            resource,
            must_be_contained,
            began_us: None,
            started_us: None,
            leash: None,
            operation: None,
            evidence: Evidence::default(),
        }
    }

    /// The resource and ownership that it was started for.
    pub fn target(&self) -> Target {
        let Place { package, token, session, .. } = self.place.clone();
        Target { package, resource: self.resource.clone(), token, session, node: self.node.clone(), vacated: false }
    }

    /// The variables to set to 1 for its next command.
    pub fn variables(&self) -> impl Iterator<Item = &'static str> + use<> {
        let no_redirect = self.must_be_contained.then_some(NO_REDIRECT).into_iter().flatten();
        let stop = (self.operation == Some(Verb::Stop)).then_some(STOP_VARIABLE);
        no_redirect.chain(self.operation.is_none().then_some(CHECK_VARIABLE)).chain(stop)
    }

    /// Whether an escape found now fails the start.
    pub(crate) fn is_on_probation(&self, now_us: u64) -> bool {
        self.must_be_contained && self.is_new(now_us)
    }

    /// Whether the service may still be launching its processes.
    pub(crate) fn is_new(&self, now_us: u64) -> bool {
        self.is_younger_than(PROBATION, now_us)
    }

    /// Whether it is starting, or started less than `age` ago.
    pub(crate) fn is_younger_than(&self, age: Duration, now_us: u64) -> bool {
        self.began_us.is_some()
            && self.started_us.is_none_or(|at| Duration::from_micros(now_us.saturating_sub(at)) < age)
    }

    /// Records a request that one of its processes made to a daemon.
    pub(crate) fn record_launch(&mut self, launch: Launch) {
        if self.evidence.launches.len() < LAUNCHES_MAX || launch.client().is_some() {
            self.evidence.launches.insert(launch);
        }
    }

    /// Adds the result of an inspection.
    pub fn observe(&mut self, seen: Observation, now_us: u64) {
        for launch in seen.launches {
            self.record_launch(launch);
        }
        // A service that has crashed has no processes either. Its health check gets time to notice that first.
        let patience = self.resource.check.as_ref().map(|check| check.every.duration() * (check.failures + 1));
        let known = &mut self.evidence;
        known.processes = seen.processes;
        known.network_mounts.extend(seen.network_mounts);
        if let Some(units) = seen.units {
            known.units = units;
        }
        if known.fingerprints.is_empty() {
            known.fingerprints = seen.fingerprints;
        }
        if (known.has_processes, seen.has_processes) == (None, Some(false)) {
            known.suspected_since_us = Some(now_us);
        }
        let has_lasted = |since: &mut u64| {
            Duration::from_micros(now_us.saturating_sub(*since)) >= patience.unwrap_or(EXIT_NOTICED_WITHIN)
        };
        known
            .suspected_since_us
            .take_if(|since| seen.has_processes == Some(true) || (seen.is_leash_open && has_lasted(since)));
        if (known.has_processes, seen.has_processes) == (Some(true), Some(false)) {
            let empty_for = now_us.saturating_sub(*known.empty_since_us.get_or_insert(now_us));
            known.has_processes = Some(Duration::from_micros(empty_for) < patience.unwrap_or_default());
        } else {
            (known.has_processes, known.empty_since_us) = (seen.has_processes.or(known.has_processes), None);
        }
    }

    /// Records a successful health check. A service that is healthy without its processes has not crashed, but runs elsewhere.
    pub(crate) fn passed_check(&mut self, began_us: u64) {
        if self.evidence.empty_since_us.is_some_and(|since| since <= began_us) {
            self.evidence.has_processes = Some(false);
        }
        self.evidence.suspected_since_us.take_if(|since| *since <= began_us);
        self.evidence.runs_elsewhere = self.evidence.has_processes == Some(false) && !self.awaits_check();
    }

    /// Whether it had no process at its first inspection, and no health check has shown yet that it has not simply crashed.
    pub(crate) fn awaits_check(&self) -> bool {
        self.evidence.suspected_since_us.is_some()
    }

    /// Whether a crash can explain why the service has no process.
    pub(crate) fn may_have_crashed(&self) -> bool {
        !self.resource.is_unfenced() && !self.evidence.runs_elsewhere
    }

    /// Records the ports on which the service listens now.
    pub(crate) fn observe_listeners(&mut self, seen: BTreeSet<Listener>) {
        let known = &self.evidence.listeners;
        let is_lasting = |listener| known.iter().any(|(other, _)| *other == listener);
        self.evidence.listeners = seen.into_iter().map(|listener| (listener, is_lasting(listener))).collect();
    }

    /// The ports that the service keeps open.
    pub(crate) fn listeners(&self) -> impl Iterator<Item = Listener> {
        self.evidence.listeners.iter().filter(|(_, is_lasting)| *is_lasting).map(|(listener, _)| *listener)
    }

    /// The instance as a reboot would leave it, if its stop command must run then.
    pub(crate) fn after_reboot(&self) -> Option<Self> {
        let has_command = matches!(self.resource.hold(), Hold::Verbs(_));
        (has_command && self.needs_stop_command()).then(|| Self {
            began_us: None,
            started_us: self.started_us.map(|_| 0),
            leash: None,
            operation: None,
            evidence: Evidence {
                has_processes: Some(false),
                has_rebooted: true,
                runs_elsewhere: self.evidence.runs_elsewhere,
                stop_failure: self.evidence.stop_failure.clone(),
                ..Evidence::default()
            },
            ..self.clone()
        })
    }

    /// The part of the service that is known to run outside the lease, and the remedy.
    pub fn escape(&self) -> Option<String> {
        let Evidence { launches, units, processes, .. } = &self.evidence;
        if let Some(unit) = units.first() {
            let all = units.iter().join(", ");
            let unit = unit.trim_end_matches(".service");
            let remedy = if self.used_systemd_run() {
                "start the command directly instead of with systemd-run".to_owned()
            } else {
                format!("define it as a resource of its own with kind = \"systemd\" and unit = \"{unit}\"")
            };
            return Some(format!(
                "systemd runs {all} for this resource, so the service would keep running if the node lost its lease: \
                 {remedy}, {ACCEPT}"
            ));
        }
        if let Some((problem, remedy)) = launches.iter().find_map(Launch::client).map(daemon_problem) {
            return Some(format!("{problem}: {remedy}"));
        }
        let remedy = match self.resource.hold().unit() {
            Some(_) => "start the server directly in ExecStart, with User= instead of su",
            None => "start the server directly, not through another daemon",
        };
        let all = processes.iter().join(", ");
        (!all.is_empty()).then(|| {
            format!(
                "processes of this resource ({all}) would keep running if the node lost its lease: {remedy}, {ACCEPT}"
            )
        })
    }

    /// The likely cause of a failed start command. Some versions of systemd-run cannot reach systemd from a leash.
    pub(crate) fn start_problem(&self) -> Option<String> {
        let (problem, remedy) = daemon_problem("systemd-run");
        self.escape().or(self.used_systemd_run().then(|| format!("{problem}: {remedy}")))
    }

    fn used_systemd_run(&self) -> bool {
        self.evidence.launches.iter().any(|launch| matches!(launch, Launch::Transient { .. }))
    }

    /// All reasons why the guarantee of its kind does not hold, each with its remedy.
    pub(crate) fn risks(&self) -> Vec<String> {
        let no_process = (self.evidence.has_processes == Some(false) && !self.awaits_check()).then(|| {
            format!(
                "the resource has no process to kill when the lease expires, so its effects can outlast a failover. \
                 If it starts a service elsewhere, define that service as a systemd or program resource, {ACCEPT}"
            )
        });
        let network = self.evidence.network_mounts.iter().map(|mount| {
            format!(
                "the resource writes to the network filesystem at {mount}, where delayed writes can overwrite the next \
                 owner's data: move the data to a lun, or configure fence devices and set unfenced = true"
            )
        });
        self.escape().or(no_process).into_iter().chain(network).collect()
    }

    /// Whether closing the leash is known or declared not to stop the service.
    pub(crate) fn outlives_leash(&self) -> bool {
        self.needs_stop_command() || self.escape().is_some()
    }

    /// Whether pkgctl knows of no process or unit whose end would end the service.
    pub(crate) fn needs_stop_command(&self) -> bool {
        let Evidence { has_processes, units, processes, .. } = &self.evidence;
        let is_invisible = *has_processes == Some(false) && units.is_empty() && processes.is_empty();
        self.resource.is_unfenced() || (is_invisible && matches!(self.resource.hold(), Hold::Verbs(_)))
    }

    /// Whether an inspection has shown that closing the leash leaves nothing to clean up.
    pub(crate) fn is_verified(&self) -> bool {
        self.evidence.has_processes.is_some() && self.evidence.launches.is_empty() && !self.outlives_leash()
    }
}

/// The unit that runs a resource's service: its own, or the one that systemd derives from an init script.
pub(crate) fn service_unit(resource: &Resource) -> Option<String> {
    let hold = resource.hold();
    let Hold::Verbs(verbs) = hold else { return hold.unit().map(str::to_owned) };
    let script = verbs.command(Verb::Start).into_iter().next()?;
    let name = ["/etc/init.d/", "/etc/rc.d/init.d/"].iter().find_map(|directory| script.strip_prefix(directory))?;
    Some(format!("{}.service", name.trim_end_matches(".sh")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{SessionId, Token};
    use crate::package::parse;

    const SECOND: u64 = 1_000_000;

    fn script() -> Instance {
        let text = "name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'script'\nscript = '/etc/init.d/db'\n\
                    check = { every = '1s', failures = 2 }\n";
        let mut package = parse("p", text).unwrap();
        let resource = package.resources.remove(0);
        let place =
            Place { package: package.name, resource: resource.name.clone(), token: Token(5), session: SessionId(2) };
        let new = Instance::new(place, package.nodes.remove(0), resource, true);
        Instance { began_us: Some(0), started_us: Some(SECOND), ..new }
    }

    fn seen(has_processes: bool) -> Observation {
        Observation { is_leash_open: true, has_processes: Some(has_processes), ..Observation::default() }
    }

    #[test]
    fn a_script_without_a_process_loses_its_guarantee_but_has_not_escaped() {
        let mut instance = script();
        instance.observe(seen(false), SECOND);
        instance.passed_check(SECOND);
        assert!(instance.risks()[0].contains("no process"));
        assert_eq!(instance.escape(), None);
    }

    #[test]
    fn a_crash_before_the_first_inspection_is_no_risk_but_the_stop_command_is_owed() {
        let mut instance = script();
        instance.observe(seen(false), 2 * SECOND);
        instance.passed_check(SECOND);
        assert!(instance.risks().is_empty() && instance.may_have_crashed() && instance.needs_stop_command());
        instance.observe(Observation::default(), 9 * SECOND);
        assert!(instance.risks().is_empty(), "its leash has closed");
        instance.observe(seen(false), 9 * SECOND);
        assert_eq!(instance.risks().len(), 1, "no check has reported a crash");
    }

    #[test]
    fn a_crash_is_left_to_the_health_check() {
        let mut instance = script();
        for (has_processes, at, risks) in [(true, 1, 0), (false, 5, 0), (false, 7, 0), (false, 8, 1), (true, 9, 0)] {
            instance.observe(seen(has_processes), at * SECOND);
            assert_eq!(instance.risks().len(), risks, "at {at} s");
        }
    }

    #[test]
    fn a_service_that_is_healthy_without_its_processes_loses_its_guarantee() {
        let mut instance = script();
        instance.observe(seen(true), SECOND);
        instance.observe(seen(false), 5 * SECOND);
        for (began, risks) in [(4, 0), (6, 1)] {
            instance.passed_check(began * SECOND);
            assert_eq!(instance.risks().len(), risks, "at {began} s");
            assert_eq!(instance.may_have_crashed(), risks == 0);
        }
    }

    #[test]
    fn an_escaped_unit_is_remembered_while_systemd_does_not_answer() {
        let mut instance = script();
        let units = service_unit(&instance.resource).into_iter().collect();
        instance.observe(Observation { units: Some(units), ..seen(true) }, SECOND);
        instance.observe(seen(true), SECOND);
        assert!(instance.escape().unwrap().contains("unit = \"db\""));
        instance.observe(Observation { units: Some(BTreeSet::new()), ..seen(true) }, SECOND);
        assert!(instance.is_verified());
    }

    #[test]
    fn writes_to_a_network_filesystem_remain_a_risk_after_the_file_is_closed() {
        let mut instance = script();
        instance.observe(Observation { network_mounts: ["/srv/db".to_owned()].into(), ..seen(true) }, SECOND);
        instance.observe(seen(true), SECOND);
        assert!(instance.risks()[0].contains("/srv/db") && instance.escape().is_none());
    }

    #[test]
    fn only_a_recent_start_that_must_be_contained_can_be_failed() {
        assert!(script().is_on_probation(10 * SECOND) && !script().is_on_probation(11 * SECOND));
        assert!(!Instance { must_be_contained: false, ..script() }.is_on_probation(SECOND));
        assert!(!Instance { began_us: None, ..script() }.is_on_probation(SECOND));
    }
}
