//! The commands of a replicated resource's two processes, and the protocol of its controller.
//!
//! The *controller* runs the copy in an unleased leash on every node. The *anchor* runs in a leased leash on the owner, and the
//! kernel kills the copy when the anchor dies. A controller outlives the agent's upgrade, so messages may only be extended.

use serde::{Deserialize, Serialize};

use super::{Credentials, Host, OperationError, ProgramSpec, StopOutcome, Target, program, secrets, verbs};
use crate::engine::Token;
use crate::engine::replication::{Guidance, Observation, Orders};
use crate::package::kind::{
    DrbdResource, MariadbResource, PostgresqlResource, RedisResource, Replicated, ReplicationMode, Verb,
};
use crate::package::{Check, Millis};

/// The hidden subcommands.
pub(crate) const CONTROLLER: &str = "replica-controller";
pub(crate) const ANCHOR: &str = "replica-anchor";
pub(crate) const INSPECTOR: &str = "replica-inspector";
/// The variables with the inspector's package, and with its [`CopyQuestion`] if it is not asked for findings.
pub(crate) const DEFINITION_VARIABLE: &str = "PKG_DEFINITION";
pub(crate) const QUESTION_VARIABLE: &str = "PKG_QUESTION";
/// How long the inspector waits for a snapshot.
pub(crate) const SAVE_WITHIN: std::time::Duration = std::time::Duration::from_secs(15);
/// The inspector's time limit. It may read all WAL since the last checkpoint.
pub(crate) const INSPECTION_WITHIN: std::time::Duration = std::time::Duration::from_secs(60);
/// The variable that tells the inspector the nodes' cluster addresses and the package's addresses.
pub(crate) const INTENDED_VARIABLE: &str = "PKG_INTENDED_NETWORKS";
/// The internal command that verifies a moved copy, and the variable with its input.
pub(crate) const ADOPTER: &str = "replica-adopter";
pub(crate) const ADOPTION_VARIABLE: &str = "PKG_ADOPTION";
/// It reads the metadata of every file.
pub(crate) const ADOPTION_WITHIN: std::time::Duration = std::time::Duration::from_secs(60);

/// What the inspector can tell about the copy on its node. The answer is null if it cannot.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum CopyQuestion {
    /// Where the data comes from.
    Lineage,
    /// Whether the running Redis has its data on disk, after it has been told to save what is not.
    Save,
    /// Which running Redis a takeover must stop.
    RunningServer,
}

/// The addresses on whose subnets a database is meant to be reachable.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct IntendedNetworks {
    /// The cluster does not store their prefix lengths.
    pub nodes: Vec<std::net::IpAddr>,
    pub package: Vec<ipnet::IpNet>,
}

/// A message to a controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Answered by an [`Observation`] once it differs from `known`, or after a short time.
    Exchange {
        /// New orders, if the sender is the agent's monitor.
        orders: Option<Box<Orders>>,
        /// The previous answer.
        known: Option<Box<Observation>>,
    },
    /// From an anchor, with the read end of a pipe that closes when it dies.
    Bind {
        /// The fencing token of the ownership.
        token: Token,
    },
    /// From an anchor. Answered by an empty value once the copy accepts no writes and is no longer tied.
    Demote,
    /// Answered immediately by `Details`.
    Describe(Box<Guidance>),
    /// Reloads the service within this time. Answered by an [`Observation`] whose `problem` is the reload's error.
    Reload(Millis),
    /// Replaces the limits of [`Settings::Commands`] or [`Settings::Redis`]. A changed check is tried first, and applies only if it passes. Answered by an
    /// [`Observation`] whose `problem` is its failure.
    Limit { timeout: Millis, check: Box<Check> },
}

/// What a controller is started with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Settings {
    /// A database.
    Postgresql {
        database: PostgresqlResource,
        /// The credentials of the database's user.
        credentials: Credentials,
    },
    /// A mirrored block device.
    Drbd(DrbdResource),
    /// A script or OCF agent. Its environment is the controller's.
    Commands {
        /// The executable, which takes the action as its argument.
        program: String,
        /// It is an OCF agent.
        is_ocf: bool,
        /// Whether it has the actions for synchronous replication.
        mode: ReplicationMode,
        /// Limits each action except `follow`.
        timeout: Millis,
        /// The timing of its health check.
        check: Option<Check>,
    },
    /// A Redis or Valkey server.
    Redis(RedisSettings),
    /// A MariaDB database.
    Mariadb {
        database: MariadbResource,
        /// The credentials of the database's user.
        credentials: Credentials,
    },
}

/// What the controller of a Redis copy is started with. The passwords stay in the server's configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RedisSettings {
    pub(crate) resource: RedisResource,
    /// The credentials of the server's user.
    pub(crate) credentials: Credentials,
    /// The resource's `start_timeout`.
    pub(crate) timeout: Millis,
    pub(crate) check: Option<Check>,
}

/// The controller's command. `executable` is the agent's program, because a leash may have been forked by an older one.
pub(crate) async fn controller<H: Host>(
    host: &H,
    target: &Target,
    service: Replicated<'_>,
    (executable, socket): (String, String),
) -> Result<ProgramSpec, OperationError> {
    let timeout = target.resource.start_timeout;
    let (settings, spec) = match service {
        Replicated::Postgresql(database) => {
            host.resolve_user(&database.user, Millis(timeout.0 / 4 * 3)).await?;
            let credentials = host.credentials(&database.user)?;
            // Every user can read the command line, so the configuration follows over the socket.
            let mut database = database.clone();
            database.configuration = Box::default();
            (Settings::Postgresql { database, credentials }, program::as_root(host, target, Vec::new()))
        }
        Replicated::Mariadb(database) => {
            host.resolve_user(&database.user, Millis(timeout.0 / 4 * 3)).await?;
            let credentials = host.credentials(&database.user)?;
            (Settings::Mariadb { database: database.clone(), credentials }, program::as_root(host, target, Vec::new()))
        }
        Replicated::Drbd(drbd) => (Settings::Drbd(drbd.clone()), program::as_root(host, target, Vec::new())),
        Replicated::Redis(redis) => {
            host.resolve_user(&redis.user, Millis(timeout.0 / 4 * 3)).await?;
            let credentials = host.credentials(&redis.user)?;
            let check = target.resource.check.clone();
            let settings = RedisSettings { resource: redis.clone(), credentials, timeout, check };
            (Settings::Redis(settings), program::as_root(host, target, Vec::new()))
        }
        Replicated::Script(commands, _) | Replicated::Agent(commands) => {
            commands.directory().inspect(|directory| host.make_directory(directory));
            let settings = Settings::Commands {
                program: commands.command(Verb::Start).into_iter().next().unwrap_or_default(),
                is_ocf: matches!(service, Replicated::Agent(_)),
                mode: service.capabilities().mode,
                timeout,
                check: target.resource.check.clone(),
            };
            let spec = verbs::spec(host, target, commands, Verb::Start, Vec::new());
            (settings, secrets::with_file_variables_listed(spec))
        }
    };
    let settings = serde_json::to_string(&settings).map_err(|error| OperationError::Failed(error.to_string()))?;
    Ok(ProgramSpec { command: vec![executable, CONTROLLER.to_owned(), socket, settings], ..spec })
}

/// The anchor's command.
pub(crate) fn anchor<H: Host>(host: &H, target: &Target, (executable, socket): (String, String)) -> ProgramSpec {
    program::as_root(host, target, vec![executable, ANCHOR.to_owned(), socket, target.token.to_string()])
}

/// Stops the controller or the anchor. Either first has the copy demoted.
pub(crate) async fn stop<H: Host>(host: &H, target: &Target) -> Result<StopOutcome, OperationError> {
    program::terminate(host, target, libc::SIGTERM, target.resource.stop_timeout).await
}
