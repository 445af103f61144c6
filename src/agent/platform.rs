//! The agent's interface to the operating system, so that the same agent runs on a host and in the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::AsyncRuntime;

use crate::api::figures::Figures;
use crate::api::local::LocalFacts;
use crate::api::types::NotifyOutcome;
use crate::api::types::diagnostics::HostDiagnostics;
use crate::api::types::journal::{JournalPart, JournalWindow};
use crate::api::types::roll::RollOutput;
use crate::engine::lifecycle::jobs::TimerReading;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::model::state::DatagramKey;
use crate::engine::network::links::{Path, PathState};
use crate::engine::replication::{Adoption, CopyId, Lineage, ServerSearch};
use crate::engine::replication::{Details, Guidance, Observation};
use crate::engine::reporting::drift::FileTree;
use crate::engine::reporting::drift::sync::{Changes, Manifest, Selection, SyncOutcome, Transfer};
use crate::engine::reporting::scan::{EventStream, Scan};
use crate::engine::{ClusterId, LogIndex, NodeId, Nonce, SessionId, VoterTime, WallMillis};
use crate::keeper_protocol::Configuration;
use crate::package::ResourceName;
use crate::package::kind::ContainerResource;
use crate::package::{CheckMethod, Examination, IpResource, Millis, NodeName, Package, PackageName, Requirement};
use crate::package::{Occasion, Outcome};
use crate::raft::peers::Peers;
use crate::resource::inspector::Inspector;
use crate::resource::replica::Request;
use crate::resource::{Credentials, OperationError, ProgramSpec, Ran};

const NO_FILES: &str = "this platform has no files";

/// Reads a part of a file on another node, by its path and offset.
pub type FetchPart = Box<dyn Fn(String, u64) -> BoxFuture<'static, Result<Vec<u8>, String>> + Send>;

/// A node and its session.
pub type SessionRecord = (ClusterId, NodeId, SessionId);

/// Whether the event loop checks after each pass that it has missed no package. Only the simulation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Audit {
    Off,
    On,
    /// Also plants a bug for the check to find.
    WithoutRelatedPackages,
}

/// The host services that an agent uses. The default methods are stubs for platforms without real disks or processes.
/// A test checks that the production platform overrides all of them.
pub trait Platform: Clone + Send + Sync + 'static {
    /// The executor.
    type Rt: AsyncRuntime;
    /// The transport to other nodes.
    type Peers: Peers;

    /// The monotonic clock, for timeouts.
    fn now(&self) -> VoterTime;

    /// The wall clock, for timestamps.
    fn wall(&self) -> WallMillis;

    /// A random number.
    fn nonce(&self) -> Nonce;

    /// The findings and other facts for `status` that only the host knows.
    fn local_facts(&self) -> LocalFacts {
        LocalFacts::default()
    }

    /// Whether this node has a notification target.
    fn has_notify_target(&self) -> bool {
        false
    }

    /// A random key for the datagrams.
    fn datagram_key(&self) -> DatagramKey;

    /// Looks up and caches a user, so that [`Platform::credentials`] can answer without blocking.
    fn resolve_user(&self, _user: &str, _within: Duration) -> impl Future<Output = Result<(), OperationError>> + Send {
        async { Ok(()) }
    }

    /// Looks a user up by name or number. Must not block.
    ///
    /// # Errors
    /// There is no such user on this host.
    fn credentials(&self, user: &str) -> Result<Credentials, OperationError>;

    /// The environment variables of a user that has been resolved, such as `HOME`. Must not block.
    fn user_variables(&self, _user: &str) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    /// Reads a secret from a file. With `allow_cached`, an unreadable file yields its previous content, if there is one.
    fn read_secret(&self, path: &str, _allow_cached: bool) -> impl Future<Output = Result<String, String>> + Send {
        std::future::ready(Err(format!("cannot read {path}: this platform has no files")))
    }

    /// Whether a script has an LSB header; false if it cannot be read.
    fn has_lsb_header(&self, _script: &str) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Creates a directory for the runtime state of resource commands, unless it exists.
    fn make_directory(&self, _path: &str) {}

    /// Sends a test notification to each of this node's targets.
    fn test_notices(&self, _cluster: String, _node: NodeName) -> impl Future<Output = Vec<NotifyOutcome>> + Send {
        std::future::ready(Vec::new())
    }

    /// Measures for the given duration. Returns the longest CPU stall and the 99th percentile of disk sync latency.
    fn measure(&self, _over: Duration) -> impl Future<Output = Result<(Millis, Millis), String>> + Send {
        std::future::ready(Ok((Millis(0), Millis(0))))
    }

    /// This node's metrics.
    fn figures(&self) -> Figures {
        Figures::default()
    }

    /// The log file for a package's program output and events.
    fn log_file(&self, package: &PackageName) -> String;

    /// Whether a device is missing but may still appear.
    fn may_still_come(&self, _device: &str) -> bool {
        false
    }

    /// The devices that have a filesystem with this UUID and are entirely on `disks`.
    fn find_filesystem(
        &self,
        _uuid: &str,
        _disks: &[String],
        _within: Duration,
    ) -> impl Future<Output = Result<Vec<String>, String>> + Send {
        async { Ok(Vec::new()) }
    }

    /// Runs a fence agent with `input` on its standard input. With `whole`, its output is kept from the beginning;
    /// otherwise only the end is kept.
    fn run_fence_agent(
        &self,
        _agent: String,
        _input: String,
        _within: Duration,
        _whole: bool,
    ) -> impl Future<Output = CommandOutcome> + Send {
        async { CommandOutcome::Absent }
    }

    /// Runs a TCP or HTTP health check from this node. The error describes what was observed.
    fn ask(&self, _question: CheckMethod, _within: Duration) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }

    /// Whether an address answers an ICMP echo request within a second.
    fn ping(&self, _address: IpAddr) -> impl Future<Output = bool> + Send {
        async { true }
    }

    /// The addresses of a host name; none if it cannot be resolved.
    fn resolve(&self, _name: String) -> impl Future<Output = BTreeSet<IpAddr>> + Send {
        async { BTreeSet::new() }
    }

    /// Starts a systemd unit once the leash that ties it to the lease is open. Returns a status detail for display.
    fn unit_up(
        &self,
        _unit: String,
        _leash: impl Future<Output = Result<(), OperationError>> + Send,
        _within: Duration,
    ) -> impl Future<Output = Result<String, OperationError>> + Send {
        async { Err(OperationError::Failed("systemd is not available on this node".to_owned())) }
    }

    /// Writes the settings for the next start of a container's unit. `context` has its environment and log file.
    fn prepare_container(
        &self,
        _unit: String,
        _container: ContainerResource,
        _context: ProgramSpec,
    ) -> impl Future<Output = Result<(), String>> + Send {
        async { Err("this platform does not implement containers".to_owned()) }
    }

    /// Has a persistent timer make up for the runs since `from` at its next start. Returns whether it is persistent.
    fn prepare_timer(&self, _unit: &str, _from: Option<WallMillis>) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// The state of a timer and its job; none if systemd does not tell.
    fn read_timer(&self, _unit: &str) -> impl Future<Output = Option<TimerReading>> + Send {
        async { None }
    }

    /// Stops a systemd unit.
    fn unit_down(&self, _unit: String, _within: Duration) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }

    /// Checks the health of a systemd unit.
    fn unit_ask(&self, _unit: String, _within: Duration) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }

    /// Whether a systemd unit has stopped completely. False while it starts or stops, or if systemd does not answer.
    fn is_unit_stopped(&self, _unit: &str, _within: Duration) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Sets the systemd units that may run here only under a lease. Returns false if one could not be bound yet because
    /// it runs outside pkgctl.
    fn bind_units(&self, _units: BTreeSet<String>) -> impl Future<Output = Result<bool, String>> + Send {
        async { Ok(true) }
    }

    /// Returns when systemd has reloaded its units, which can remove a binding or give a timer another job.
    fn await_unit_reload(&self) -> impl Future<Output = Result<(), String>> + Send {
        std::future::pending()
    }

    /// The inspector of processes and units for containment checks; none on a platform without real processes.
    fn inspector(&self) -> Option<&dyn Inspector> {
        None
    }

    /// Runs a command as the agent's user, outside any leash; none on a platform without real processes.
    fn run_on_host(
        &self,
        _command: &ProgramSpec,
        _within: Duration,
    ) -> impl Future<Output = Option<Result<Ran, OperationError>>> + Send {
        async { None }
    }

    /// Runs a command on the host and leaves its children running. After `within`, it is killed if `ends_whole` is set.
    fn run_uncontained(
        &self,
        _command: &ProgramSpec,
        _within: Duration,
    ) -> impl Future<Output = Result<Ran, OperationError>> + Send {
        async { Err(OperationError::Failed("commands on the host are not supported".to_owned())) }
    }

    /// Ends the hooks of a resource that are still running. Returns whether there were any.
    fn end_hooks(&self, _package: &PackageName, _resource: &ResourceName) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Whether symbolic links lead a path below one of these mount points, even if its target does not exist.
    fn leads_into(&self, _path: &str, _mount_points: &[String]) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// The program and the socket of a package's replica controller.
    fn replica_paths(&self, package: &PackageName) -> (String, String) {
        ("pkgctl".to_owned(), package.to_string())
    }

    /// Sends [`Guidance`] to a replica controller and returns the [`Details`] of its copy; none if it does not answer.
    fn describe_replica(
        &self,
        _package: &PackageName,
        _pid: i32,
        _guidance: Guidance,
    ) -> impl Future<Output = Option<Details>> + Send {
        async { None }
    }

    /// Sends a request to the replica controller that has process id `pid`.
    fn ask_replica(
        &self,
        _package: &PackageName,
        _pid: i32,
        _request: Request,
    ) -> impl Future<Output = Result<Observation, String>> + Send {
        async { Err("this platform has no replicated resources".to_owned()) }
    }

    /// Why the latest replica controller of a package has given up its service, if it has.
    fn replica_failure(&self, _package: &PackageName) -> Option<String> {
        None
    }

    /// Whether a process catches or blocks a signal.
    fn handles_signal(&self, _pid: i32, _signal: i32) -> bool {
        false
    }

    /// Sends a signal to a process.
    ///
    /// # Errors
    /// The process is gone, or the platform has no real processes.
    fn send_signal(&self, _pid: i32, _signal: i32) -> Result<(), String> {
        Err("this platform cannot send signals".to_owned())
    }

    /// Examines what concerns a package as a whole on this node: containment, the network and a database's installation.
    fn examine(&self, _package: Package, _cluster_addresses: Vec<IpAddr>) -> impl Future<Output = Examination> + Send {
        async { Examination::default() }
    }

    /// Reads the lineage of this node's copy of a database.
    fn lineage(&self, _package: Package) -> impl Future<Output = Option<Lineage>> + Send {
        async { None }
    }

    /// Has this node's Redis save any data that is in no file. Returns whether it is on disk, or none if the server did not tell.
    fn save_copy(&self, _package: Package) -> impl Future<Output = Option<bool>> + Send {
        async { None }
    }

    /// Looks for a Redis that pkgctl did not start, and that has the package's data. None if the search did not complete.
    fn search_server(&self, _package: Package) -> impl Future<Output = Option<ServerSearch>> + Send {
        async { None }
    }

    /// Verifies this node's moved copy of a database, and returns its id.
    fn adopt_copy(&self, _adoption: Adoption) -> impl Future<Output = Result<CopyId, String>> + Send {
        async { Err("this node cannot adopt copies".to_owned()) }
    }

    /// Reads disk space, settings and, optionally, the daemons' logs.
    fn diagnose(&self, _logs: bool) -> impl Future<Output = HostDiagnostics> + Send {
        async { HostDiagnostics::default() }
    }

    /// Lists the files that these packages use, except below their mount points. `key` keys the digests.
    fn list_files(
        &self,
        _packages: Vec<(Package, Vec<String>)>,
        _key: [u8; 32],
    ) -> impl Future<Output = Vec<FileTree>> + Send {
        async { Vec::new() }
    }

    /// Lists the files that a sync would copy from this node.
    fn sync_manifest(&self, _selection: Selection) -> impl Future<Output = Result<Manifest, String>> + Send {
        async { Err(NO_FILES.to_owned()) }
    }

    /// Reads a part of one of these files.
    fn sync_part(&self, _path: String, _offset: u64) -> impl Future<Output = Result<Vec<u8>, String>> + Send {
        async { Err(NO_FILES.to_owned()) }
    }

    /// What a sync would write on this node, or why it cannot.
    fn sync_changes(
        &self,
        _selection: Selection,
        _manifest: Manifest,
    ) -> impl Future<Output = Result<Changes, String>> + Send {
        async { Err(NO_FILES.to_owned()) }
    }

    /// Replaces this node's files, and keeps the previous ones under `label`.
    fn sync_install(
        &self,
        _transfer: Arc<Transfer>,
        _label: String,
        _fetch: FetchPart,
    ) -> impl Future<Output = SyncOutcome> + Send {
        async { SyncOutcome::Failed { why: NO_FILES.to_owned() } }
    }

    /// Undoes [`Self::sync_install`].
    fn sync_restore(
        &self,
        _transfer: Arc<Transfer>,
        _label: String,
    ) -> impl Future<Output = Result<(), String>> + Send {
        async { Err(NO_FILES.to_owned()) }
    }

    /// The output of a roll's command on this node.
    fn roll_output(
        &self,
        _cluster: ClusterId,
        _run: LogIndex,
    ) -> impl Future<Output = Result<RollOutput, String>> + Send {
        async { Err(NO_FILES.to_owned()) }
    }

    /// Has systemd read its unit files again.
    fn reload_units(&self) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }

    /// Local settings whose values must not appear in a bug report.
    fn sensitive_settings(&self) -> impl Future<Output = Vec<toml::Value>> + Send {
        async { Vec::new() }
    }

    /// Reads files whose contents must not appear in a bug report. Unreadable files are skipped.
    fn sensitive_files(&self, _paths: Vec<String>) -> impl Future<Output = Vec<String>> + Send {
        async { Vec::new() }
    }

    /// Reads the journal of these units.
    fn journal(
        &self,
        _units: Vec<String>,
        _window: JournalWindow,
    ) -> impl Future<Output = Result<JournalPart, String>> + Send {
        async { Ok(JournalPart::default()) }
    }

    /// Checks one requirement on this node. Some checks have several outcomes, and one that is met may have none.
    fn check(&self, requirement: &Requirement, occasion: Occasion) -> impl Future<Output = Vec<Outcome>> + Send;

    /// Describes the host's resource pressure, if it is significant.
    fn pressure(&self) -> Option<String> {
        None
    }

    /// Whether anything accepts connections at the address, other than a node that is waiting to join a cluster.
    fn answers(&self, _address: SocketAddr) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Other machines whose replies show that the network of this node's address `own` works.
    fn neighbours(&self, _own: IpAddr) -> impl Future<Output = Vec<IpAddr>> + Send {
        async { Vec::new() }
    }

    /// `links` in agent.toml. With `None`, the registered links never change and are not probed.
    fn configured_links(&self) -> Option<Vec<SocketAddr>> {
        None
    }

    /// Applies the keeper's next configuration to the probes of links, and frees the ports that the keeper will bind.
    fn configure_probes(&self, _configuration: &Configuration) {}

    /// Checks a link's address, and makes a pending link answer the probes of other members. Must not block.
    ///
    /// # Errors
    /// The host does not have the address, or its port is in use.
    fn prepare_link(&self, _link: SocketAddr) -> Result<(), String> {
        Ok(())
    }

    /// Probes a path to another member over UDP and, with `tests_tcp`, over TCP.
    fn probe_path(&self, _path: Path, _tests_tcp: bool) -> impl Future<Output = PathState> + Send {
        async { PathState::Silent }
    }

    /// The next hops of this node's default routes.
    fn default_gateways(&self) -> impl Future<Output = Vec<IpAddr>> + Send {
        async { Vec::new() }
    }

    /// Records that a keeper of a pair has held a session, or removes the record. It must not outlast this boot of the node.
    fn record_session(&self, _record: Option<SessionRecord>) {}

    /// The last record of [`Self::record_session`] in this boot.
    fn recorded_session(&self) -> Option<SessionRecord> {
        None
    }

    /// Whether the store's disk, which was full, accepts writes again.
    fn has_room(&self) -> impl Future<Output = bool> + Send {
        async { true }
    }

    /// Whether a machine responds within a second, to a ping or on this port.
    fn host_answers(&self, _address: SocketAddr) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// The member that the server at this address claims to be. The claim is not authenticated.
    fn member_at(&self, _address: SocketAddr) -> impl Future<Output = Option<(ClusterId, NodeId)>> + Send {
        async { None }
    }

    /// Whether a floating address responds within a second, to a ping or, with `uses_arp`, to a duplicate probe.
    fn address_answers(&self, _ip: IpResource, _uses_arp: bool) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// How long an agent may be unresponsive before its node counts as failed.
    fn agent_grace(&self) -> Duration {
        Duration::from_secs(15)
    }

    /// The events that this node has archived.
    fn history(&self, _scan: Scan) -> EventStream {
        Box::pin(futures::stream::empty())
    }

    fn audit(&self) -> Audit {
        Audit::Off
    }

    /// Reports that the event loop is alive, with a one-line status.
    fn turned(&self, status: &str);

    /// Appends one of the agent's lines to a package's log, on a best-effort basis.
    fn log_line(&self, package: &PackageName, line: &str);
}
