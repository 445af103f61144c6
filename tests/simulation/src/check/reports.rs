//! No report says OK while clients are not served. The machines' kernels tell whether they are.
//!
//! Once a package has served no client for the detection time plus [`REPORTED_WITHIN`], and the faults have not changed meanwhile,
//! every node that answers must report the outage.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use pkgctl::api::backend::Backend;
use pkgctl::api::routes::status_of;
use pkgctl::engine::model::state::{Desired, Eligibility, PackageEntry};
use pkgctl::engine::reporting::event::Event;
use pkgctl::engine::reporting::notice::{Choice, Severity};
use pkgctl::engine::reporting::scan::{Packages, Scan};
use pkgctl::engine::scheduling::dependencies::is_halted_with;
use pkgctl::engine::{LogIndex, State};
use pkgctl::keeper_protocol::Place;
use pkgctl::package::{NodeName, On, Package, PackageName};
use serde_json::Value;

use crate::machine::Machine;
use crate::replicated::server;
use crate::world::{FaultRates, World, now, sleep, spawn};

/// The time from the detection of a failure until every report shows it.
pub const REPORTED_WITHIN: Duration = Duration::from_secs(15);
/// The longest time that the simulated health checks need to reach their limit of failures.
const CHECKS_FAIL_WITHIN: Duration = Duration::from_secs(1);
const SAMPLE_EVERY: Duration = Duration::from_millis(250);
const VERIFY_EVERY: Duration = Duration::from_secs(1);
/// A node without a leader needs 3 s for each of two requests.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// How long pkgctl may need to notice a failure.
pub fn detection_time(world: &World) -> Duration {
    let leases = newest_state(world).into_iter().flat_map(|state| state.sessions.values().map(|it| it.ttl).max());
    leases.map(|ttl| ttl.duration()).fold(CHECKS_FAIL_WITHIN, Duration::max)
}

/// Whether a client of the package would get an answer now.
pub fn is_served(world: &World, package: &Package) -> bool {
    let active = world.acts.now(now());
    world.machines().iter().any(|machine| {
        let owned = active.values().filter(|act| act.package == package.name && act.machine == machine.index);
        owned.count() >= package.on(On::Owner).count() && answers(machine, package)
    })
}

fn answers(machine: &Machine, package: &Package) -> bool {
    let is_replicated = package.resources.iter().any(|resource| resource.kind.word() == "postgresql");
    if is_replicated && !server::of(machine).is_some_and(|server| server.lock().is_primary) {
        return false;
    }
    let kernel = machine.kernel();
    let is_local = |place: &Place| place.package == package.name && !place.is_leased();
    let local = kernel.leashes.iter().filter(|(place, leash)| is_local(place) && leash.is_up());
    local.count() >= package.on(On::EveryNode).count() && !kernel.is_hung(&package.name)
}

/// What one node reports about one package.
#[derive(Debug)]
pub struct Reports {
    pub node: NodeName,
    /// The node reports that it or the cluster has no quorum, as a critical finding.
    pub lacks_quorum: bool,
    /// The worst finding about the package's service.
    pub severity: Severity,
    /// The value of `pkgctl_package_missed`.
    pub is_missed: bool,
    /// `unavailable` has been sent, and `available` has not followed.
    pub is_notified: bool,
    pub in_maintenance: bool,
    /// The node holds no lease. An owner then sends `quorum_lost` itself, which is not simulated.
    pub lacks_lease: bool,
    pub causes: Vec<String>,
}

impl Reports {
    fn show_outage(&self) -> bool {
        if self.lacks_quorum {
            return true;
        }
        if self.in_maintenance {
            return self.severity > Severity::Info;
        }
        self.severity == Severity::Critical && self.is_missed && (self.is_notified || self.lacks_lease)
    }

    pub fn are_ok(&self) -> bool {
        !self.lacks_quorum && self.severity == Severity::Info && !self.is_missed && !self.is_notified
    }
}

/// The reports of all nodes that answer.
pub async fn gather(world: &World, package: &PackageName) -> Vec<Reports> {
    let each = world.machines().iter().map(|machine| reports_of(machine, package.clone()));
    join_all(each).await.into_iter().flatten().collect()
}

async fn reports_of(machine: &Machine, package: PackageName) -> Option<Reports> {
    let process = machine.agent()?;
    let agent = process.agent()?;
    let of_package = Scan { packages: Packages::One(package.clone()), ..Scan::default() };
    let query = async move {
        let status = status_of(&agent).await;
        let findings = status.findings.clone();
        let events = agent.history(of_package).try_concat().await;
        (status, findings, events, agent.consensus.state())
    };
    let (status, findings, events, state) = process.ask(ANSWER_WITHIN, query).await?;
    let mut reports = Reports {
        node: machine.name.clone(),
        lacks_quorum: false,
        severity: Severity::Info,
        is_missed: status.packages.iter().any(|view| view.name == package && view.is_missed()),
        is_notified: is_outage_notified(&events.ok()?, &state, &package),
        in_maintenance: state.maintenance.of(&package).is_some(),
        lacks_lease: status.local.lease.left.duration().is_zero(),
        causes: Vec::new(),
    };
    for finding in findings {
        // The kind and the subject are public only as JSON.
        let json = serde_json::to_value(&finding).ok()?;
        let is_own = json["subject"]["packages"].as_array()?.contains(&Value::from(package.as_str()));
        match json["kind"].as_str()? {
            "stale" | "voters_down" => reports.lacks_quorum |= finding.severity == Severity::Critical,
            "package" | "unavailable" if is_own => reports.severity = reports.severity.max(finding.severity),
            _ => continue,
        }
        reports.causes.push(finding.cause);
    }
    // A node that has not received the cluster's state answers UNKNOWN.
    status.cluster.map(|_| reports)
}

/// Whether the last notification about an outage of the package has reported its beginning.
fn is_outage_notified(events: &[Event], state: &State, package: &PackageName) -> bool {
    let choice =
        Choice { events: ["unavailable".to_owned()].into(), packages: [package.clone()].into(), ..Choice::default() };
    let last = events.iter().rfind(|event| matches!(event.what.as_str(), "unavailable" | "available" | "history_gap"));
    // Another node has sent what fell into a gap.
    if last.is_some_and(|event| event.package.is_none()) {
        return state.outages.iter().any(|outage| serde_json::json!(outage) == serde_json::json!({"package": package}));
    }
    choice.notices(last.into_iter(), LogIndex(0)).iter().any(|notice| notice.severity == Severity::Critical)
}

/// The state of the node that has applied the most entries.
pub fn newest_state(world: &World) -> Option<Arc<State>> {
    let agents = world.machines().iter().filter_map(|machine| machine.agent()?.agent());
    agents.map(|agent| agent.consensus.state()).max_by_key(|state| state.applied)
}

fn is_wanted(state: &State, entry: &PackageEntry) -> bool {
    let is_enabled = |it: &Eligibility| matches!(it, Eligibility::Eligible | Eligibility::Failed { .. });
    entry.desired == Desired::Running && entry.eligibility.values().any(is_enabled) && !is_halted_with(state, entry)
}

/// Since when each package has served no client under the present faults.
#[derive(Clone, Default)]
struct Outages(Arc<Mutex<BTreeMap<PackageName, u64>>>);

impl Outages {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<PackageName, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn longer_than(&self, limit: Duration) -> Vec<PackageName> {
        let outages = self.lock();
        let long = outages.iter().filter(|(_, since)| Duration::from_nanos(now() - **since) > limit);
        long.map(|(package, _)| package.clone()).collect()
    }
}

/// Checks every package until the run ends.
pub async fn watch(world: Arc<World>) {
    let outages = Outages::default();
    spawn(sample(world.clone(), outages.clone()));
    while !world.allows_split_brain() {
        sleep(VERIFY_EVERY).await;
        let limit = detection_time(&world) + REPORTED_WITHIN;
        for package in outages.longer_than(limit) {
            let reports = gather(&world, &package).await;
            world.count_verified_outage();
            // The service may have returned between two samples.
            sleep(SAMPLE_EVERY).await;
            if let Some(wrong) = reports.iter().find(|reports| !reports.show_outage())
                && outages.longer_than(limit).contains(&package)
            {
                world.broken(format!("'{package}' has served no client for {limit:?}, but the reports are {wrong:?}"));
            }
        }
    }
}

async fn sample(world: Arc<World>, outages: Outages) {
    let mut faults = Vec::new();
    loop {
        sleep(SAMPLE_EVERY).await;
        let present: Vec<String> = world.machines().iter().map(|it| it.faults()).chain([world.net.faults()]).collect();
        let mut outages = outages.lock();
        let before = std::mem::take(&mut *outages);
        if present != faults || world.fault_rates() != FaultRates::NONE {
            faults = present;
            continue;
        }
        let Some(state) = newest_state(&world) else { continue };
        for (name, entry) in &state.packages {
            if is_wanted(&state, entry) && !is_served(&world, &entry.definition) {
                outages.insert(name.clone(), before.get(name).copied().unwrap_or(now()));
            }
        }
    }
}
