//! The `Platform` implementation for a real Linux host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use openraft::impls::TokioRuntime;

use super::Start;
use super::configuration::ConfigFile;
use super::diagnostics;
use super::history::{self, HISTORY_DIR};
use super::logs::PackageLogs;
use super::metrics;
use super::notify;
use super::pair_node;
use super::users::UserCache;
use super::warnings::Warnings;
use crate::agent::platform::FetchPart;
use crate::agent::platform::{Audit, Platform, SessionRecord};
use crate::api::figures::Figures;
use crate::api::local::LocalFacts;
use crate::api::types::NotifyOutcome;
use crate::api::types::diagnostics::HostDiagnostics;
use crate::api::types::journal::{JournalPart, JournalWindow};
use crate::api::types::roll::RollOutput;
use crate::config::Places;
use crate::config::notify::Target;
use crate::engine::lifecycle::jobs::TimerReading;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::model::state::DatagramKey;
use crate::engine::network::links::{Path, PathState};
use crate::engine::replication::{Adoption, CopyId, Lineage, ServerSearch};
use crate::engine::replication::{Details, Guidance, Observation};
use crate::engine::reporting::drift::FileTree;
use crate::engine::reporting::drift::sync::{Changes, Manifest, Selection, SyncOutcome, Transfer};
use crate::engine::reporting::output::quoted;
use crate::engine::reporting::scan::{EventStream, Scan};
use crate::engine::{ClusterId, NodeId, Nonce, VoterTime, WallMillis};
use crate::host::block;
use crate::host::clock::{Clock, wall_now};
use crate::host::command::{self, Keep};
use crate::host::containment::HostInspector;
use crate::host::fence_agent;
use crate::host::inventory;
use crate::host::needs;
use crate::host::pressure;
use crate::host::process::{Process, handles_signal};
use crate::host::replica;
use crate::host::roll::StepFiles;
use crate::host::running_hooks::RunningHooks;
use crate::host::secrets::SecretCache;
use crate::host::systemd::Systemd;
use crate::host::units::Services;
use crate::host::{neighbour, ping, sync, uncontained};
use crate::keeper_protocol::Configuration;
use crate::net::datagram::Keys;
use crate::net::link_probe::{LinkProber, Membership};
use crate::net::peers::TlsPeers;
use crate::net::{health, presence, random};
use crate::package::kind::ContainerResource;
use crate::package::{
    CheckMethod, Examination, IpResource, Millis, NodeName, Package, PackageName, Prerequisite, Requirement,
    ResourceName,
};
use crate::package::{Occasion, Outcome};
use crate::resource::inspector::Inspector;
use crate::resource::replica::{CopyQuestion, Request};
use crate::resource::{Credentials, OperationError, ProgramSpec, Ran};

/// The state directory of resource commands is writable by root and readable by all.
const STATE_MODE: u32 = 0o1755;
/// A switchover waits for a reading, so an unresponsive systemd must not hold it up for long.
const TIMER_READ_WITHIN: Duration = Duration::from_secs(2);

/// Any of a package's files can be on a filesystem that does not respond.
async fn on_sync_thread<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    crate::blocking::run("sync", call).await.map_err(|error| error.to_string())?
}

/// Clones share everything, because the router clones the agent several times for each request.
#[derive(Clone)]
pub(super) struct HostPlatform(Arc<Facilities>);

impl Deref for HostPlatform {
    type Target = Facilities;

    fn deref(&self) -> &Facilities {
        &self.0
    }
}

pub(super) struct Facilities {
    clock: Arc<Clock>,
    places: Places,
    config_file: Arc<ConfigFile>,
    /// Where the other members expect this node.
    registered_address: SocketAddr,
    systemd: Arc<Systemd>,
    services: Arc<Services>,
    inspector: Arc<HostInspector>,
    logs: PackageLogs,
    users: Arc<UserCache>,
    secrets: Arc<SecretCache>,
    /// One measurement at a time, or they would measure each other.
    measuring: tokio::sync::Mutex<()>,
    figures: Figures,
    notify: Arc<[Target]>,
    peers: TlsPeers,
    agent_grace: Duration,
    pub(super) prober: LinkProber,
    pub(super) warnings: Warnings,
}

impl HostPlatform {
    pub(super) fn new(
        start: &Start,
        registered_address: SocketAddr,
        figures: Figures,
        notify: Arc<[Target]>,
        peers: TlsPeers,
    ) -> Self {
        let places = start.places.clone();
        let services = Arc::new(Services::owned_by(&places.state_dir()));
        let inspector = Arc::new(HostInspector::new(&places.run_dir(), &places.state_dir(), services.clone()));
        let clock = Arc::new(Clock::start());
        let logs = PackageLogs::start();
        let users = Arc::new(UserCache::load(places.run_dir().join("users.json")));
        Self(Arc::new(Facilities {
            clock,
            places,
            config_file: start.config_file.clone(),
            registered_address,
            systemd: start.systemd.clone(),
            services,
            inspector,
            logs,
            users,
            secrets: Arc::default(),
            measuring: tokio::sync::Mutex::default(),
            figures,
            notify,
            prober: LinkProber::new(peers.clone(), &start.config.links),
            peers,
            agent_grace: start.config.agent_grace.duration(),
            warnings: Warnings::default(),
        }))
    }
}

impl Platform for HostPlatform {
    type Rt = TokioRuntime;
    type Peers = TlsPeers;

    fn now(&self) -> VoterTime {
        self.clock.now().voter
    }

    fn wall(&self) -> WallMillis {
        wall_now()
    }

    fn nonce(&self) -> Nonce {
        random::nonce()
    }

    fn datagram_key(&self) -> DatagramKey {
        random::datagram_key()
    }

    fn credentials(&self, user: &str) -> Result<Credentials, OperationError> {
        let credentials = self.users.get(user).map(|account| account.credentials);
        credentials.ok_or_else(|| OperationError::Failed(format!("user \"{user}\" has not been looked up yet")))
    }

    fn user_variables(&self, user: &str) -> BTreeMap<String, String> {
        self.users.get(user).map_or_default(|account| account.variables)
    }

    async fn resolve_user(&self, user: &str, within: Duration) -> Result<(), OperationError> {
        self.users.clone().refresh(user, within).await.map_err(|error| OperationError::Failed(error.to_string()))
    }

    async fn read_secret(&self, path: &str, allow_cached: bool) -> Result<String, String> {
        self.secrets.read(path, allow_cached).await
    }

    async fn has_lsb_header(&self, script: &str) -> bool {
        needs::has_lsb_header(script).await
    }

    fn make_directory(&self, path: &str) {
        // A command that needs the directory reports its absence.
        let _ = DirBuilder::new().mode(STATE_MODE).create(path);
    }

    fn log_file(&self, package: &PackageName) -> String {
        self.places.package_log(package).display().to_string()
    }

    fn may_still_come(&self, device: &str) -> bool {
        block::may_still_come(device.as_ref())
    }

    async fn find_filesystem(&self, uuid: &str, disks: &[String], within: Duration) -> Result<Vec<String>, String> {
        crate::host::uuid::find(uuid, disks, within).await
    }

    async fn run_fence_agent(&self, agent: String, input: String, within: Duration, whole: bool) -> CommandOutcome {
        let keep = if whole { Keep::Beginning } else { Keep::End };
        fence_agent::run(&agent, &input, within, keep).await
    }

    async fn ask(&self, question: CheckMethod, within: Duration) -> Result<(), String> {
        match question {
            CheckMethod::Tcp(address) => health::tcp(address, within).await,
            CheckMethod::Http(page) => health::http(&page, within).await,
            CheckMethod::Request(check) => {
                let mut files = BTreeMap::new();
                for thing in check.needs() {
                    if let Prerequisite::Secret(path) | Prerequisite::Certificates(path) = thing {
                        files.insert(path.clone(), self.secrets.read(&path, true).await?);
                    }
                }
                health::request(&check, &files, within).await
            }
            CheckMethod::Command(_) | CheckMethod::HostCommand(_) | CheckMethod::Own => Ok(()),
        }
    }

    async fn unit_up(
        &self,
        unit: String,
        leash: impl Future<Output = Result<(), OperationError>> + Send,
        within: Duration,
    ) -> Result<String, OperationError> {
        self.services.start(&unit, leash, within).await
    }

    async fn prepare_container(
        &self,
        unit: String,
        container: ContainerResource,
        context: ProgramSpec,
    ) -> Result<(), String> {
        crate::host::units::container::prepare(unit, container, context).await
    }

    async fn unit_down(&self, unit: String, within: Duration) -> Result<(), String> {
        self.services.stop(&unit, within).await
    }

    async fn unit_ask(&self, unit: String, within: Duration) -> Result<(), String> {
        self.services.ask(&unit, within).await
    }

    async fn is_unit_stopped(&self, unit: &str, within: Duration) -> bool {
        self.services.is_stopped(unit, within).await
    }

    async fn bind_units(&self, units: BTreeSet<String>) -> Result<bool, String> {
        self.services.prepare(&units).await
    }

    async fn await_unit_reload(&self) -> Result<(), String> {
        self.services.await_reload().await
    }

    fn inspector(&self) -> Option<&dyn Inspector> {
        Some(self.inspector.as_ref())
    }

    async fn run_on_host(&self, command: &ProgramSpec, within: Duration) -> Option<Result<Ran, OperationError>> {
        let (program, arguments) = command.command.split_first()?;
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let outcome = if command.ends_whole {
            command::run_check(program, &arguments, &command.environment, within).await
        } else {
            command::run_with(program, &arguments, &command.environment, within, Keep::End).await
        };
        Some(match outcome {
            CommandOutcome::Ran { code, output } => {
                Ok(Ran { code: Some(code), how: format!("exit code {code}"), said: quoted(&output) })
            }
            CommandOutcome::Absent => Err(OperationError::Failed("no such file".to_owned())),
            CommandOutcome::Failed { why } => Err(OperationError::Failed(why)),
        })
    }

    async fn run_uncontained(&self, command: &ProgramSpec, within: Duration) -> Result<Ran, OperationError> {
        uncontained::run(command, within, &RunningHooks::new(&self.places.run_dir())).await
    }

    async fn end_hooks(&self, package: &PackageName, resource: &ResourceName) -> bool {
        RunningHooks::new(&self.places.run_dir()).end(package.as_str(), resource.as_str()).await
    }

    async fn leads_into(&self, path: &str, mount_points: &[String]) -> bool {
        needs::links::mount_of(vec![path.to_owned()], mount_points.to_vec()).await.is_some()
    }

    fn replica_paths(&self, package: &PackageName) -> (String, String) {
        // After an upgrade, the path names the new program.
        let program = std::env::current_exe().unwrap_or_default().display().to_string();
        let socket = self.places.run_dir().join(format!("replica-{package}.sock"));
        (program.trim_end_matches(" (deleted)").to_owned(), socket.display().to_string())
    }

    async fn ask_replica(&self, package: &PackageName, pid: i32, request: Request) -> Result<Observation, String> {
        let answer = replica::exchange(self.replica_paths(package).1.as_ref(), pid, &request).await;
        answer.map_err(|error| {
            format!("the pkgctl process that manages this node's copy of the data does not answer: {error}")
        })
    }

    fn replica_failure(&self, package: &PackageName) -> Option<String> {
        replica::FailureRecord::beside(self.replica_paths(package).1.as_ref()).read()
    }

    async fn describe_replica(&self, package: &PackageName, pid: i32, guidance: Guidance) -> Option<Details> {
        replica::exchange(self.replica_paths(package).1.as_ref(), pid, &Request::Describe(Box::new(guidance)))
            .await
            .ok()
    }

    fn handles_signal(&self, pid: i32, signal: i32) -> bool {
        handles_signal(pid, signal)
    }

    fn send_signal(&self, pid: i32, signal: i32) -> Result<(), String> {
        let sent = Process::open(nix::unistd::Pid::from_raw(pid)).and_then(|process| process.signal(signal));
        sent.map_err(|errno| format!("cannot signal pid {pid}: {}", errno.desc()))
    }

    async fn examine(&self, package: Package, cluster_addresses: Vec<IpAddr>) -> Examination {
        let certificates = health::certificate_warnings(&package, wall_now());
        let (mut examination, database, certificates) = tokio::join!(
            needs::examine(&package),
            needs::database::findings(&package, cluster_addresses),
            certificates
        );
        examination.findings.extend(database.into_iter().chain(certificates));
        examination
    }

    async fn lineage(&self, package: Package) -> Option<Lineage> {
        needs::database::ask(CopyQuestion::Lineage, &package).await
    }

    async fn save_copy(&self, package: Package) -> Option<bool> {
        needs::database::ask(CopyQuestion::Save, &package).await
    }

    async fn search_server(&self, package: Package) -> Option<ServerSearch> {
        needs::database::ask(CopyQuestion::RunningServer, &package).await
    }

    async fn adopt_copy(&self, adoption: Adoption) -> Result<CopyId, String> {
        needs::database::adopt(&adoption).await
    }

    async fn diagnose(&self, logs: bool) -> HostDiagnostics {
        diagnostics::collect(&self.places, self.config_file.clone(), self.registered_address, logs).await
    }

    async fn list_files(&self, packages: Vec<(Package, Vec<String>)>, key: [u8; 32]) -> Vec<FileTree> {
        inventory::list(&packages, key).await
    }

    async fn sync_manifest(&self, selection: Selection) -> Result<Manifest, String> {
        let scope = sync::Scope::new(selection, &self.places).await?;
        on_sync_thread(move || sync::manifest(&scope)).await
    }

    async fn sync_part(&self, path: String, offset: u64) -> Result<Vec<u8>, String> {
        // Not on the thread of the other steps: two nodes that copy from each other would wait for each other.
        let read = crate::blocking::run("sync part", move || sync::read_part(path.as_ref(), offset));
        read.await.flatten().map_err(|error| error.to_string())
    }

    async fn sync_changes(&self, selection: Selection, manifest: Manifest) -> Result<Changes, String> {
        let scope = sync::Scope::new(selection, &self.places).await?;
        on_sync_thread(move || sync::changes(&scope, &manifest)).await
    }

    async fn sync_install(&self, transfer: Arc<Transfer>, label: String, fetch: FetchPart) -> SyncOutcome {
        let scope = match sync::Scope::new(transfer.selection.clone(), &self.places).await {
            Ok(scope) => scope,
            Err(why) => return SyncOutcome::Failed { why },
        };
        let kept = self.places.replaced_files().join(label);
        let runtime = tokio::runtime::Handle::current();
        let install = move || {
            let fetch = |path: &str, offset| runtime.block_on(fetch(path.to_owned(), offset));
            Ok(sync::install(&scope, &transfer, &kept, &fetch))
        };
        on_sync_thread(install).await.unwrap_or_else(|why| SyncOutcome::Unknown { why })
    }

    async fn sync_restore(&self, transfer: Arc<Transfer>, label: String) -> Result<(), String> {
        let kept = self.places.replaced_files().join(label);
        on_sync_thread(move || sync::restore(&transfer, &kept)).await
    }

    async fn roll_output(
        &self,
        cluster: crate::engine::ClusterId,
        run: crate::engine::LogIndex,
    ) -> Result<RollOutput, String> {
        let files = StepFiles::new(&self.places, cluster, run);
        let file = files.output.display().to_string();
        let read = crate::blocking::run("roll output", move || files.read_output()).await.flatten();
        let (text, is_truncated) = read.map_err(|error| format!("{file}: {error}"))?;
        Ok(RollOutput { file, text, is_truncated })
    }

    async fn prepare_timer(&self, unit: &str, from: Option<WallMillis>) -> bool {
        self.services.prepare_timer(unit, from).await
    }

    async fn read_timer(&self, unit: &str) -> Option<TimerReading> {
        tokio::time::timeout(TIMER_READ_WITHIN, self.services.read_timer(unit)).await.ok()?.ok()?
    }

    async fn reload_units(&self) -> Result<(), String> {
        self.services.reload().await
    }

    async fn sensitive_settings(&self) -> Vec<toml::Value> {
        diagnostics::notify_settings(self.config_file.clone()).await.into_iter().collect()
    }

    async fn sensitive_files(&self, paths: Vec<String>) -> Vec<String> {
        diagnostics::read_files(paths).await
    }

    async fn journal(&self, units: Vec<String>, window: JournalWindow) -> Result<JournalPart, String> {
        let read = crate::host::units::journal::read(units, window.after.as_deref(), window.max_bytes);
        read.await.map(|(entries, cursor)| JournalPart { entries, cursor })
    }

    async fn check(&self, requirement: &Requirement, occasion: Occasion) -> Vec<Outcome> {
        needs::check(requirement, occasion).await
    }

    async fn ping(&self, address: std::net::IpAddr) -> bool {
        ping::answers(address, self.nonce().0).await
    }

    async fn resolve(&self, name: String) -> std::collections::BTreeSet<std::net::IpAddr> {
        use std::net::ToSocketAddrs;
        let found = crate::blocking::run(format!("resolve {name}"), move || (name, 0).to_socket_addrs()).await;
        found.into_iter().flatten().flatten().map(|address| address.ip()).collect()
    }

    fn local_facts(&self) -> LocalFacts {
        LocalFacts { findings: self.warnings.all(), refusals: self.peers.refusals(), ..LocalFacts::default() }
    }

    fn has_notify_target(&self) -> bool {
        !self.notify.is_empty()
    }

    fn pressure(&self) -> Option<String> {
        pressure::words()
    }

    async fn answers(&self, address: SocketAddr) -> bool {
        presence::answers(address).await
    }

    async fn member_at(&self, address: SocketAddr) -> Option<(ClusterId, NodeId)> {
        presence::member_at(address).await
    }

    fn configured_links(&self) -> Option<Vec<SocketAddr>> {
        Some(self.prober.configured().to_vec())
    }

    fn configure_probes(&self, configuration: &Configuration) {
        self.prober.configure(Membership {
            cluster: configuration.cluster,
            node: configuration.node,
            keys: Keys::new(&configuration.keys).sealing(configuration.sealing_key),
            addresses: configuration.peers.clone(),
        });
    }

    fn prepare_link(&self, link: SocketAddr) -> Result<(), String> {
        self.prober.prepare(link)
    }

    async fn probe_path(&self, path: Path, tests_tcp: bool) -> PathState {
        super::links::probe(&self.prober, path, tests_tcp).await
    }

    async fn default_gateways(&self) -> Vec<std::net::IpAddr> {
        crate::blocking::run("gateways", neighbour::default_gateways).await.unwrap_or_default()
    }

    async fn neighbours(&self, own: std::net::IpAddr) -> Vec<std::net::IpAddr> {
        let found = crate::blocking::run("neighbours", move || neighbour::on_network_of(own)).await;
        found.ok().flatten().unwrap_or_default()
    }

    fn record_session(&self, record: Option<SessionRecord>) {
        pair_node::record_session(&self.places, record);
    }

    fn recorded_session(&self) -> Option<SessionRecord> {
        pair_node::recorded_session(&self.places)
    }

    async fn has_room(&self) -> bool {
        pair_node::check_disk_space(&self.places).await.is_ok()
    }

    async fn host_answers(&self, address: SocketAddr) -> bool {
        let accepts = tokio::time::timeout(ping::ANSWER_WITHIN, tokio::net::TcpStream::connect(address));
        let (accepts, echoes) = tokio::join!(accepts, self.ping(address.ip()));
        matches!(accepts, Ok(Ok(_))) || echoes
    }

    async fn address_answers(&self, ip: IpResource, uses_arp: bool) -> bool {
        let echoes = self.ping(ip.address);
        let (echoes, is_claimed) = tokio::join!(echoes, async { uses_arp && neighbour::is_claimed(ip).await });
        echoes || is_claimed
    }

    fn agent_grace(&self) -> Duration {
        self.agent_grace
    }

    async fn measure(&self, over: Duration) -> Result<(Millis, Millis), String> {
        let Ok(_alone) = self.measuring.try_lock() else {
            return Err("a measurement is already in progress: wait for it to finish (at most ten minutes)".to_owned());
        };
        let measured = metrics::measure(self.clock.clone(), self.places.state_dir(), over).await;
        measured.map_err(|e| format!("cannot write to the state directory: {e}"))
    }

    async fn test_notices(&self, cluster: String, node: NodeName) -> Vec<NotifyOutcome> {
        notify::test(&self.notify, &cluster, &node, self.wall()).await
    }

    fn figures(&self) -> Figures {
        Figures { store_bytes: metrics::size(&self.places.state_dir()), ..self.figures.clone() }
    }

    fn history(&self, scan: Scan) -> EventStream {
        history::scan(self.places.state_dir().join(HISTORY_DIR), scan)
    }

    fn audit(&self) -> Audit {
        Audit::Off
    }

    fn turned(&self, status: &str) {
        self.systemd.status(status);
        self.systemd.turned();
    }

    fn log_line(&self, package: &PackageName, line: &str) {
        let line = format!("{} pkgctl: {line}\n", crate::engine::reporting::package_log::format_timestamp(wall_now()));
        self.logs.append(self.places.package_log(package), line);
    }
}
