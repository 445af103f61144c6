//! Verifies that lease expiry would kill every process of a resource on this host. See docs/reference/containment.md.
//!
//! A process or unit is attributed to a resource only by evidence of its origin, never because it started at the same
//! time: a false attribution fails a takeover and stops an unrelated service.
//!
//! - `table`: a snapshot of the host's processes. `members`: those of one instance, inside and outside its lease.
//! - `clients`: catches short-lived commands such as `systemctl start`. `writes`: open files on network filesystems.
//! - `copies`: services that run without their package. `records`: instances saved for the next agent.
//! - `preflight`: escapes that are visible before the first start. `at_jobs`: cleanup of queued jobs.
//! - `host_commands`: mistakes in hooks and `on_host` checks.
//!
//! If `su` or `runuser` opens a login session for a server, a transient `pkgctl-session-*` unit keeps it open during a
//! shutdown until the package has stopped.
//!
//! If a service is stopped within 10 s of its start, pkgctl also stops any units that it is still launching, but not
//! those that its stop command starts.

mod at_jobs;
mod clients;
mod copies;
mod host_commands;
mod members;
pub(super) mod preflight;
mod records;
mod table;
mod writes;

pub(crate) use self::records::OWED_STOPS_FILE;
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::time::{sleep, timeout};

use self::clients::ClientWatch;
use self::members::Members;
use self::records::Records;
use self::table::{LEASH_INIT, NamespaceCache, Table};
use super::clock::monotonic_us;
use super::listeners::Listeners;
use super::process::signal_all;
use super::procfs;
use super::units::{Services, sessions};
use crate::blocking;
use crate::engine::lifecycle::supervisor::UnitActivity;
use crate::package::Millis;
use crate::resource::inspector::{Inspection, Inspector, Instances, Listed};
use crate::resource::instance::{Instance, Observation, service_unit};

/// Timeout for the systemd queries about one resource.
const SYSTEMD_WITHIN: Duration = Duration::from_secs(3);
/// Time to read /proc. A process that is blocked on a dead filesystem can block its readers too.
const PROCFS_WITHIN: Duration = Duration::from_secs(5);
/// Time for killed processes to disappear.
const KILL_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(100);
/// A service's ports are read in every inspection for this long after its start, and later at this interval.
const LISTENERS_EVERY: Duration = Duration::from_secs(60);

/// The inspector of a real host.
pub(crate) struct HostInspector {
    instances: Instances,
    services: Arc<Services>,
    records: Arc<Records>,
    clients: Arc<ClientWatch>,
    namespaces: Arc<NamespaceCache>,
    /// When the ports of all instances were last read.
    listeners_read_us: AtomicU64,
}

impl HostInspector {
    /// Loads the previous agent's instances.
    pub fn new(run_dir: &Path, state_dir: &Path, services: Arc<Services>) -> Self {
        let (records, instances) = Records::load(run_dir, state_dir);
        let clients = Arc::new(ClientWatch::new(instances.clone()));
        Self {
            instances,
            services,
            records: Arc::new(records),
            clients,
            namespaces: Arc::default(),
            listeners_read_us: AtomicU64::new(0),
        }
    }

    /// Whether the ports of all instances must be read, and not only those of recent starts.
    fn are_listeners_due(&self, now_us: u64) -> bool {
        let age = Duration::from_micros(now_us.saturating_sub(self.listeners_read_us.load(Ordering::Relaxed)));
        let is_due = age >= LISTENERS_EVERY;
        if is_due {
            self.listeners_read_us.store(now_us, Ordering::Relaxed);
        }
        is_due
    }

    async fn inspect_all(&self, instances: Vec<Instance>, listed: Vec<Listed>) -> Result<Inspection, String> {
        let now_us = self.now_us();
        let reads_all_listeners = !instances.is_empty() && self.are_listeners_due(now_us);
        let mut asked = Vec::new();
        for instance in instances {
            let main = match instance.resource.hold().unit() {
                Some(unit) => query_systemd(self.services.main_process(unit)).await.flatten(),
                None => None,
            };
            asked.push((query_systemd(self.escaped_units(&instance)).await, main, instance));
        }
        let mut hazards = Vec::new();
        for resource in &listed {
            hazards.extend(
                query_systemd(copies::in_systemd(&self.services, &self.instances, resource)).await.unwrap_or_default(),
            );
        }
        let clients = self.clients.clone();
        let all = self.instances.clone();
        let scanned = self.scan(move |table| {
            clients.refresh();
            hazards.extend(listed.iter().filter_map(|resource| copies::in_table(table, &all, resource)));
            let mounts = writes::NetworkMounts::read();
            let listeners = LazyCell::new(Listeners::read);
            let has_sessions = sessions::may_exist();
            let mut scopes = BTreeSet::new();
            let observe = |(units, main, instance): (_, Option<Pid>, Instance)| {
                let members = Members::of(table, &instance, main);
                if has_sessions {
                    scopes.extend(members.contained.iter().copied().filter_map(sessions::of));
                }
                let network_mounts = mounts.written_by(&members.contained);
                let seen = Observation { units, network_mounts, ..members.observation(table, &instance) };
                let reads_listeners = reads_all_listeners || instance.is_younger_than(LISTENERS_EVERY, now_us);
                if reads_listeners && seen.has_processes == Some(true) {
                    let own = listeners.owned_by(&members.contained);
                    all.update(&instance.place, |current| current.observe_listeners(own));
                }
                (instance, seen)
            };
            let observations = asked.into_iter().map(observe).collect();
            (Inspection { observations, hazards, process_count: table.count() }, scopes)
        });
        let (inspection, scopes) = scanned.await?;
        join_all(scopes.iter().map(|scope| query_systemd(self.services.order_session(scope)))).await;
        Ok(inspection)
    }

    /// The services that systemd runs for an instance outside any lease.
    async fn escaped_units(&self, instance: &Instance) -> Result<BTreeSet<String>, String> {
        let since_us = instance.began_us.unwrap_or(0);
        let mut found = BTreeSet::new();
        for unit in service_unit(&instance.resource).iter().chain(&instance.evidence.units) {
            found.extend(self.services.running_unbound(unit, since_us).await?);
        }
        for launch in &instance.evidence.launches {
            found.extend(self.services.launched(launch, since_us).await?);
        }
        Ok(found)
    }

    /// Signals the escaped processes, and waits until none remains.
    async fn signal_escaped(&self, instance: &Instance, signal: Signal) -> Result<(), String> {
        let mut first = true;
        loop {
            let instance = instance.clone();
            let escaped = self.scan(move |table| Vec::from_iter(Members::of(table, &instance, None).escaped)).await?;
            if escaped.is_empty() {
                return Ok(());
            }
            // Processes that appear after SIGTERM are part of the service's shutdown.
            if std::mem::take(&mut first) || signal == Signal::SIGKILL {
                signal_all(&escaped, signal);
            }
            sleep(POLL_EVERY).await;
        }
    }

    async fn scan<T: Send + 'static>(&self, read: impl FnOnce(&Table) -> T + Send + 'static) -> Result<T, String> {
        let namespaces = self.namespaces.clone();
        let scanned = blocking::run("process table", move || read(&Table::read(&namespaces)));
        let scanned = timeout(PROCFS_WITHIN, scanned).await;
        scanned.map_err(|_| "reading /proc timed out".to_owned())?.map_err(|error| error.to_string())
    }
}

async fn query_systemd<T>(question: impl Future<Output = Result<T, String>>) -> Option<T> {
    timeout(SYSTEMD_WITHIN, question).await.ok()?.inspect_err(|why| tracing::debug!("containment: {why}")).ok()
}

impl Inspector for HostInspector {
    fn instances(&self) -> &Instances {
        &self.instances
    }

    fn now_us(&self) -> u64 {
        monotonic_us()
    }

    fn set_unfenced(&self, unit: &str, unfenced: bool) {
        self.services.set_unfenced(unit, unfenced);
    }

    fn was_killed<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move { query_systemd(self.services.was_killed(unit)).await == Some(true) })
    }

    fn unit_activity<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, Option<UnitActivity>> {
        Box::pin(query_systemd(self.services.activity(unit)))
    }

    fn unit_activity_after_exit<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, Option<UnitActivity>> {
        Box::pin(query_systemd(self.services.activity_after_exit(unit)))
    }

    fn unit_failure<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move { query_systemd(self.services.failed_command(unit)).await.flatten() })
    }

    fn unit_start_timeout<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, Option<Millis>> {
        Box::pin(async move { query_systemd(self.services.start_timeout(unit)).await.flatten() })
    }

    fn unit_kill_delay<'a>(&'a self, unit: &'a str, stop_timeout: Millis) -> BoxFuture<'a, Option<Millis>> {
        Box::pin(async move {
            query_systemd(self.services.kill_delay(unit, stop_timeout.duration())).await.map(Millis::from)
        })
    }

    fn inspect(&self, instances: Vec<Instance>, listed: Vec<Listed>) -> BoxFuture<'_, Result<Inspection, String>> {
        Box::pin(self.inspect_all(instances, listed))
    }

    fn stop_escaped(&self, instance: Instance) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move {
            let within = instance.resource.stop_timeout.duration();
            let used_at = instance.evidence.launches.iter().any(|launch| launch.client() == Some("at"));
            if used_at && instance.is_on_probation(self.now_us()) {
                let instance = instance.clone();
                blocking::run("at jobs", move || at_jobs::cancel(&instance))
                    .await
                    .map_err(|error| error.to_string())?;
            }
            let units = instance.evidence.units.iter().map(String::as_str);
            for unit in instance.resource.hold().unit().into_iter().chain(units) {
                tracing::info!(package = %instance.place.package,
                    "stopping {unit}, which would keep running if this node lost its lease");
                self.services.stop(unit, within).await.map_err(|why| format!("{unit}: {why}"))?;
            }
            if let Ok(ended) = timeout(within, self.signal_escaped(&instance, Signal::SIGTERM)).await {
                return ended.map(|()| false);
            }
            let killed = timeout(KILL_WITHIN, self.signal_escaped(&instance, Signal::SIGKILL)).await;
            killed
                .map_err(|_| {
                    "processes that the resource started outside pkgctl's control did not exit after SIGKILL".to_owned()
                })?
                .map(|()| true)
        })
    }

    fn is_leash_open(&self, instance: &Instance) -> BoxFuture<'_, bool> {
        let main = instance.leash.map(Pid::from_raw);
        let parent = blocking::run(format!("leash {main:?}"), move || procfs::stat(procfs::stat(main?)?.parent));
        Box::pin(async move { parent.await.ok().flatten().is_some_and(|stat| stat.name == LEASH_INIT) })
    }

    fn save(&self) {
        if self.records.request_save() {
            let records = self.records.clone();
            let instances = self.instances.clone();
            tokio::task::spawn_blocking(move || records.save_requested(&instances));
        }
    }
}
