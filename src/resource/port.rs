//! The host interface for resource operations. The agent implements it through the keeper, and tests use fakes.

use std::collections::BTreeMap;
use std::future::Future;

use serde::{Deserialize, Serialize};

use crate::engine::{SessionId, Token, VoterTime};
use crate::package::kind::IpOptions;
use crate::package::{
    CheckMethod, FilesystemResource, IpResource, LunResource, Millis, PackageName, ResourceName, VolumeGroupResource,
};

/// Identifies one resource under one ownership.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    pub package: PackageName,
    pub resource: ResourceName,
    /// The ownership it runs under. The keeper refuses a start at or below a released token and below the largest
    /// token it has seen for the package (rule 20).
    pub token: Token,
    /// The session of that ownership; the keeper refuses a start under any but its own live one.
    pub session: SessionId,
}

impl Place {
    /// Whether the resource runs under a lease. Every-node resources do not.
    pub fn is_leased(&self) -> bool {
        self.session != SessionId::NONE
    }
}

/// A command to run. All lookups that cannot be done inside its namespace are already resolved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSpec {
    /// Executable and arguments.
    pub command: Vec<String>,
    /// Numeric user, group and supplementary groups.
    pub credentials: Option<Credentials>,
    pub working_directory: String,
    /// The whole environment, `PKG_TOKEN` included.
    pub environment: BTreeMap<String, String>,
    /// File that stdout and stderr are appended to.
    pub log: String,
    /// Whether the other processes in its session are killed when it exits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_whole: bool,
}

/// A storage resource, which the keeper acquires, and releases when the lease ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Storage {
    Lun(LunResource),
    VolumeGroup(VolumeGroupResource),
    Filesystem(FilesystemResource),
    /// A filesystem with `force_unmount`.
    ForcedFilesystem(FilesystemResource),
}

/// How far the takeover of an address proceeds before the keeper responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AddressStep {
    /// As [`Host::ip_set`].
    Set {
        /// The previous owner has just released the address.
        vacated: bool,
    },
    /// As [`Host::ip_up`].
    Open,
}

/// The result of running a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    /// The exit code, or `None` if it was killed by a signal.
    pub code: Option<i32>,
    /// The exit status for display, such as `exit code 1`.
    pub how: String,
    /// The end of its output, as one line.
    pub said: String,
}

/// The user and groups that a program runs as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

/// The error of a resource operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The operation was attempted and failed. Nothing remains up unless the message says so.
    #[error("{0}")]
    Failed(String),
    /// A lease rule refused the operation: no lease time left, a stale token or another session. The resource is not at
    /// fault.
    #[error("refused: {0}")]
    Refused(String),
}

/// The host operations that resource kinds use.
pub trait Host: Clone + Send + Sync + 'static {
    /// Begins an address takeover. Returns once the address is assigned and blocked by the guard. Duplicate address
    /// detection continues in the background, and is skipped if `vacated` is set.
    fn ip_set(
        &self,
        place: Place,
        ip: IpResource,
        vacated: bool,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Takes an address over, duplicate check and announcement included.
    fn ip_up(&self, place: Place, ip: IpResource) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Takes over an address that has options. By default they are not supported.
    fn ip_take(
        &self,
        _place: Place,
        _ip: IpResource,
        _options: IpOptions,
        _step: AddressStep,
    ) -> impl Future<Output = Result<(), OperationError>> + Send {
        async { Err(OperationError::Failed("this host does not support announce, label or routes".to_owned())) }
    }

    /// Releases an address.
    fn ip_down(&self, place: Place) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Starts a program in a new leash and returns its PID.
    fn program_up(
        &self,
        place: Place,
        program: ProgramSpec,
    ) -> impl Future<Output = Result<i32, OperationError>> + Send;

    /// Signals a program, waits up to `grace`, and then kills all remaining processes.
    fn program_down(
        &self,
        place: Place,
        signal: i32,
        grace: Millis,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Like [`Host::program_down`]; returns false if processes had to be killed.
    fn stop_gracefully(
        &self,
        place: Place,
        signal: i32,
        grace: Millis,
    ) -> impl Future<Output = Result<bool, OperationError>> + Send {
        async move { self.program_down(place, signal, grace).await.map(|()| true) }
    }

    /// The monotonic clock. By default no time passes.
    fn now(&self) -> VoterTime {
        VoterTime::default()
    }

    /// Runs a command in the leash of a running program, with a timeout.
    fn run(
        &self,
        place: Place,
        command: ProgramSpec,
        within: Millis,
    ) -> impl Future<Output = Result<Ran, OperationError>> + Send;

    /// Runs a command where it can see a unit's processes, which are not in the leash.
    fn run_beside_unit(
        &self,
        place: Place,
        command: ProgramSpec,
        within: Millis,
    ) -> impl Future<Output = Result<Ran, OperationError>> + Send {
        self.run(place, command, within)
    }

    /// Runs a command on the host and leaves its children running. After `within`, it is killed if `ends_whole` is set.
    fn run_uncontained(
        &self,
        _command: ProgramSpec,
        _within: Millis,
    ) -> impl Future<Output = Result<Ran, OperationError>> + Send {
        async { Err(OperationError::Failed("commands on the host are not supported".to_owned())) }
    }

    /// Runs a TCP or HTTP health check from this node. The error describes what was observed.
    fn ask(&self, question: CheckMethod, within: Millis) -> impl Future<Output = Result<(), String>> + Send;

    /// Reserves a LUN, activates a volume group, or mounts a filesystem.
    fn storage_up(&self, place: Place, storage: Storage) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Reverses [`Host::storage_up`]. Success means that the device is free on this node. Fails after `within` if the
    /// operation is still in progress.
    fn storage_down(&self, place: Place, within: Millis) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Starts a systemd unit once the leash that ties it to the lease is open. Returns a status detail for display.
    fn unit_up(
        &self,
        unit: String,
        leash: impl Future<Output = Result<(), OperationError>> + Send,
        within: Millis,
    ) -> impl Future<Output = Result<String, OperationError>> + Send;

    /// Stops a systemd unit gracefully.
    fn unit_down(&self, unit: String, within: Millis) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Checks the health of a systemd unit.
    fn unit_ask(&self, unit: String, within: Millis) -> impl Future<Output = Result<(), String>> + Send;

    /// Queries the user database, so that [`Host::credentials`] need not.
    fn resolve_user(&self, _user: &str, _within: Millis) -> impl Future<Output = Result<(), OperationError>> + Send {
        async { Ok(()) }
    }

    /// Looks a user up by name or number. Must not block.
    ///
    /// # Errors
    /// [`OperationError::Failed`] when there is no such user on this host.
    fn credentials(&self, user: &str) -> Result<Credentials, OperationError>;

    /// The environment variables of a user that has been resolved, such as `HOME`. Must not block.
    fn user_variables(&self, _user: &str) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    /// Whether a script has an LSB header; false if it cannot be read.
    fn has_lsb_header(&self, _script: &str) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Creates a directory for the runtime state of resource commands, unless it exists.
    fn make_directory(&self, path: &str);

    /// The file that a package's programs write to.
    fn log_file(&self, package: &PackageName) -> String;
}
