//! What a kind may ask of the host. The agent answers through the keeper, tests and the simulator with fakes.

use std::collections::BTreeMap;
use std::future::Future;

use serde::{Deserialize, Serialize};

use crate::engine::{SessionId, Token, VoterTime};
use crate::package::kind::IpOptions;
use crate::package::{
    FilesystemResource, IpResource, LunResource, Millis, PackageName, Question, ResourceName, VolumeGroupResource,
};

/// Which resource of which ownership an operation is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    /// Its package.
    pub package: PackageName,
    /// Its name there.
    pub resource: ResourceName,
    /// The ownership it runs under. The keeper refuses a start at or below a released token and below the largest
    /// token it has seen for the package (rule 20).
    pub token: Token,
    /// The session of that ownership; the keeper refuses a start under any but its own live one.
    pub session: SessionId,
}

impl Place {
    /// Whether it is under a lease, and not what runs on every node.
    pub fn is_leased(&self) -> bool {
        self.session != SessionId::NONE
    }
}

/// A program, with everything looked up that must be looked up outside its namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSpec {
    /// Executable and arguments.
    pub command: Vec<String>,
    /// Numeric user, group and supplementary groups.
    pub credentials: Option<Credentials>,
    /// Working directory.
    pub working_directory: String,
    /// The whole environment, `PKG_TOKEN` included.
    pub environment: BTreeMap<String, String>,
    /// File that stdout and stderr are appended to.
    pub log: String,
    /// Whether what it leaves running in its session ends with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_whole: bool,
}

/// What the keeper takes and mounts, and gives up with the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Storage {
    /// A LUN.
    Lun(LunResource),
    /// A volume group.
    VolumeGroup(VolumeGroupResource),
    /// A filesystem.
    Filesystem(FilesystemResource),
}

/// How far the takeover of an address proceeds before it is answered.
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

/// A command that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    /// Its exit code; none if a signal ended it.
    pub code: Option<i32>,
    /// The same in words: `exit code 1`.
    pub how: String,
    /// The last that it wrote, in one line.
    pub said: String,
}

/// Whom a program runs as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

/// Why an operation did not end well.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    /// It was tried and failed; nothing of it is left up unless the text says so.
    #[error("{0}")]
    Failed(String),
    /// A rule refused it: no lease ahead, an old token, another session. The resource is not to blame.
    #[error("refused: {0}")]
    Refused(String),
}

/// The host as kinds see it.
pub trait Host: Clone + Send + Sync + 'static {
    /// Begins to take an address over; done when it is set, guarded and shut, and being asked for on the network, unless its last
    /// owner has just vacated it.
    fn ip_set(&self, place: Place, ip: IpResource, vacated: bool) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Takes an address over, duplicate check and announcement included.
    fn ip_up(&self, place: Place, ip: IpResource) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Takes over an address that has options. By default they are not supported.
    fn ip_take(
        &self,
        _place: Place,
        _ip: IpResource,
        _options: IpOptions,
        _step: AddressStep,
    ) -> impl Future<Output = Result<(), Trouble>> + Send {
        async { Err(Trouble::Failed("this host does not support announce, label or routes".to_owned())) }
    }

    /// Gives an address up.
    fn ip_down(&self, place: Place) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Starts a program in a fresh leash; answers its process id.
    fn program_up(&self, place: Place, program: ProgramSpec) -> impl Future<Output = Result<i32, Trouble>> + Send;

    /// Signals a program, waits, then ends everything it left.
    fn program_down(
        &self,
        place: Place,
        signal: i32,
        grace: Millis,
    ) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Like [`Host::program_down`]; returns false if processes had to be killed.
    fn stop_gracefully(
        &self,
        place: Place,
        signal: i32,
        grace: Millis,
    ) -> impl Future<Output = Result<bool, Trouble>> + Send {
        async move { self.program_down(place, signal, grace).await.map(|()| true) }
    }

    /// The monotonic clock. By default no time passes.
    fn now(&self) -> VoterTime {
        VoterTime::default()
    }

    /// Runs a command beside a program that is up, in its leash, for so long at most.
    fn run(
        &self,
        place: Place,
        command: ProgramSpec,
        within: Millis,
    ) -> impl Future<Output = Result<Ran, Trouble>> + Send;

    /// Runs a command where it can see a unit's processes, which are not in the leash.
    fn run_beside_unit(
        &self,
        place: Place,
        command: ProgramSpec,
        within: Millis,
    ) -> impl Future<Output = Result<Ran, Trouble>> + Send {
        self.run(place, command, within)
    }

    /// Asks whether something answers on this node's network, for so long at most; the error says what was seen.
    fn ask(&self, question: Question, within: Millis) -> impl Future<Output = Result<(), String>> + Send;

    /// Takes a LUN, activates a volume group, or mounts a filesystem.
    fn storage_up(&self, place: Place, storage: Storage) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Gives a LUN up, or unmounts a filesystem; done means that its device is free on this node. After `within` an
    /// answer comes that it is not done yet.
    fn storage_down(&self, place: Place, within: Millis) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Has a service of systemd's started once its leash is open, which holds its lease; answers what to show.
    fn unit_up(
        &self,
        unit: String,
        leash: impl Future<Output = Result<(), Trouble>> + Send,
        within: Millis,
    ) -> impl Future<Output = Result<String, Trouble>> + Send;

    /// Has it stopped in good order.
    fn unit_down(&self, unit: String, within: Millis) -> impl Future<Output = Result<(), Trouble>> + Send;

    /// Asks systemd how it is; the error says what is wrong.
    fn unit_ask(&self, unit: String, within: Millis) -> impl Future<Output = Result<(), String>> + Send;

    /// Queries the user database, so that [`Host::credentials`] need not.
    fn resolve_user(&self, _user: &str, _within: Millis) -> impl Future<Output = Result<(), Trouble>> + Send {
        async { Ok(()) }
    }

    /// Looks a user up by name or number. Must not block.
    ///
    /// # Errors
    /// [`Trouble::Failed`] when there is no such user on this host.
    fn credentials(&self, user: &str) -> Result<Credentials, Trouble>;

    /// Whether a script has an LSB header; false if it cannot be read.
    fn has_lsb_header(&self, _script: &str) -> impl Future<Output = bool> + Send {
        async { false }
    }

    /// Makes a directory for what commands keep of themselves, unless it is there.
    fn make_directory(&self, path: &str);

    /// The file that a package's programs write to.
    fn log_file(&self, package: &PackageName) -> String;
}
