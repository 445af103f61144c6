//! The agent process: reads its configuration, opens its listeners and connects the `agent` logic to a real host.
//!
//! - `passive`: waits for `cluster init` or `cluster join`. `member`: runs Raft, the agent and the listeners in a cluster.
//! - `admission`, `removal`, `standalone`, `witness`: membership changes. `timing`: changes of the lease profile.
//! - `ca_rotation`: replaces this node's identity. `erase`: deletes a former member's secrets. `configuration`: loads agent.toml.
//! - `platform`, `users`, `pair_node`: the agent's access to the host. `calls`: requests from other members.
//! - `local_api`: the local API socket. `plain`: the plain HTTP listeners. `shared_port`: a port that several witnesses share.
//! - `links`: the listeners on redundant networks.
//! - `logs`, `history`, `metrics`, `notify`: log rotation, stored events, metrics and notifications.
//! - `event_log`: the cluster's events in the agent's log.
//! - `tasks`: watches the background tasks. `warnings`: their problems.

mod admission;
mod ca_rotation;
mod calls;
mod configuration;
mod connections;
mod diagnostics;
mod erase;
mod event_log;
mod file_limit;
mod history;
mod links;
mod local_api;
mod logs;
mod member;
mod metrics;
mod notify;
mod pair_node;
mod passive;
mod plain;
mod platform;
pub(crate) mod removal;
mod restart;
mod roll;
mod service;
mod shared_port;
mod standalone;
mod tasks;
mod timers;
mod timing;
mod users;
mod warnings;
mod witness;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tracing_subscriber::filter::{LevelFilter, Targets};

use self::configuration::ConfigFile;
use self::local_api::LocalApi;
use crate::config::http::HttpOptions;
use crate::config::{Config, PORT_DEFAULT, Places};
use crate::host::own_files;
use crate::host::systemd::Systemd;
use crate::host::units::Services;
use crate::keeper::daemon::log::{self, Lines};
use crate::net::http::RestartMarker;
use crate::net::identity::{Credentials, IdentityDir};
use crate::package::NodeName;

/// The agent's exit code after a disk failure (EX_IOERR of sysexits.h). systemd does not restart it then.
pub const EXIT_DISK_FAILED: u8 = 74;

/// The exit code when a restart is unlikely to help: the configuration is invalid, or the port is in use.
pub(crate) const EXIT_UNUSABLE: u8 = 2;

/// How long an exiting agent waits for blocked threads, and then for its log. Its successor must attach within `agent_grace`.
const EXIT_WAIT: Duration = Duration::from_secs(2);

/// How long a starting agent waits for the log directory. The shortest `agent_grace` is 5 s.
const LOG_DIR_WAIT: Duration = Duration::from_secs(1);

/// The queue in front of standard error, so that a stalled journal does not stall the process.
static LOG: OnceLock<Lines> = OnceLock::new();

/// The store has failed, other than by a full disk. It must not be reopened until an operator has checked the disk.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct DiskFailed(String);

/// The agent's resolved startup settings.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    places: Places,
    config_file: Arc<ConfigFile>,
    config: Config,
    http: HttpOptions,
    /// Set if agent.toml is invalid, and the last valid one is in use.
    config_problem: Option<String>,
    /// An agent has already run since the boot.
    is_restart: bool,
    name: NodeName,
    listen: std::net::SocketAddr,
    /// Start the keeper if it is not running. Used without systemd.
    start_keeper: bool,
    systemd: Arc<Systemd>,
}

/// Settings from the command line, which override the configuration file.
pub(crate) struct Options {
    pub root: Option<PathBuf>,
    pub config: Option<PathBuf>,
    pub name: Option<NodeName>,
    pub listen: Option<std::net::SocketAddr>,
    /// systemd runs the keeper.
    pub no_keeper: bool,
    /// The agent exits with this process.
    pub with_parent: Option<i32>,
}

/// Runs the agent until it is stopped. `host_setup` runs in the background once logging works.
pub(crate) fn run(options: &Options, host_setup: Option<fn()>) -> ExitCode {
    crate::host::allocator::limit_unused_memory();
    let start = match prepare(options) {
        Ok(start) => start,
        Err(error) => {
            anstream::eprintln!("pkgctl agent: {error:#}");
            return ExitCode::from(EXIT_UNUSABLE);
        }
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().thread_name("pkgctl-worker").enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            anstream::eprintln!("pkgctl agent: cannot start its threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    if let Some(host_setup) = host_setup {
        runtime.spawn_blocking(host_setup);
    }
    // Run on a worker thread, where most wakeups originate. Waking the main thread for each would dominate CPU usage.
    let places = start.places.clone();
    let ended = runtime.block_on(runtime.spawn(run_node(start)));
    // A restart does not return here, so any that was announced has failed.
    RestartMarker::beside(&places.api_socket()).clear();
    if matches!(&ended, Ok(Err(error)) if !error.is::<DiskFailed>()) {
        runtime.block_on(pair_node::keep_lease_without_disk(&places));
    }
    runtime.shutdown_timeout(EXIT_WAIT);
    let code = match ended.unwrap_or_else(|failed| std::panic::resume_unwind(failed.into_panic())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::from(exit_code(&error))
        }
    };
    drain_log();
    code
}

/// The exit code determines whether the agent is restarted.
fn exit_code(error: &anyhow::Error) -> u8 {
    let is_in_use = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref::<std::io::Error>().is_some_and(|e| e.kind() == std::io::ErrorKind::AddrInUse)
    };
    match error {
        error if error.is::<DiskFailed>() => EXIT_DISK_FAILED,
        error if error.chain().any(is_in_use) => EXIT_UNUSABLE,
        _ => 1,
    }
}

/// Arranges for this process to get SIGTERM when its parent exits or is killed.
fn exit_with_parent(parent: i32) -> Result<()> {
    nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGTERM).context("cannot set the parent-death signal")?;
    if nix::unistd::getppid().as_raw() != parent {
        bail!("the parent process {parent} has exited");
    }
    Ok(())
}

fn prepare(options: &Options) -> Result<Start> {
    options.with_parent.map_or(Ok(()), exit_with_parent)?;
    let places = Places::under(options.root.as_deref());
    let config_file = Arc::new(ConfigFile {
        path: options.config.clone().unwrap_or_else(|| places.config_file()),
        is_required: options.config.is_some(),
        listen_override: options.listen,
    });
    let mut loaded = configuration::load(&places, &config_file)?;
    let config = std::mem::take(&mut loaded.config);
    log_to_stderr(&config.log);
    let name = match options.name.clone().or_else(|| config.name.clone()) {
        Some(name) => name,
        None => host_name()?,
    };
    let Some(listen) = options.listen.or(config.listen) else {
        bail!(
            "no listen address is configured: add `listen = \"ADDRESS:{PORT_DEFAULT}\"` with this node's own address \
             to {}",
            config_file.path.display()
        );
    };
    own_directories(&places)?;
    file_limit::raise();
    let is_restart = places.last_valid_config().exists();
    loaded.remember(&places);
    Ok(Start {
        places,
        config_file,
        config,
        http: loaded.http,
        config_problem: loaded.problem,
        is_restart,
        name,
        listen,
        start_keeper: !options.no_keeper,
        systemd: Arc::new(Systemd::of_environment()),
    })
}

/// Creates the agent's directories, or verifies that no other user can change their contents.
fn own_directories(places: &Places) -> Result<()> {
    let own = |dir: PathBuf, mode| {
        own_files::dir(&dir, mode).with_context(|| format!("cannot use the directory {}", dir.display()))
    };
    // A group may need the socket in the run directory, and users need to read the logs.
    own(places.run_dir(), 0o755)?;
    own(places.state_dir(), 0o700)?;
    // The agent works without logs, so a hung or failed log filesystem must not keep a restarted agent from its keeper.
    let logs = places.log_dir();
    let (sender, checked) = mpsc::channel();
    thread::Builder::new().spawn(move || {
        let result = own(logs.clone(), 0o755).and_then(|()| own(logs.join("packages"), 0o755));
        if let Err(mpsc::SendError(Err(late))) = sender.send(result) {
            tracing::error!("{late:#}");
        }
    })?;
    let is_unsafe = |error: &std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
    match checked.recv_timeout(LOG_DIR_WAIT) {
        Ok(Ok(())) => {}
        Ok(Err(error)) if error.downcast_ref().is_some_and(is_unsafe) => return Err(error),
        Ok(Err(error)) => tracing::warn!("{error:#}; starting without the log directory"),
        Err(_) => {
            tracing::warn!("the log directory {} does not respond; starting without it", places.log_dir().display());
        }
    }
    Ok(())
}

pub(crate) fn host_name() -> Result<NodeName> {
    let name = nix::unistd::gethostname().context("cannot read the host name")?;
    let name = name.to_string_lossy().into_owned();
    NodeName::new(name).context("the host name is not a valid node name; set `name` in agent.toml")
}

/// The log filter for pkgctl's `level`. openraft logs every missed heartbeat, and every call after a store failure. Its
/// fatal errors are returned to pkgctl, which logs them once.
fn filter(level: &str) -> Targets {
    Targets::new()
        .with_default(LevelFilter::WARN)
        .with_target("openraft", LevelFilter::OFF)
        .with_target("sled", LevelFilter::ERROR)
        .with_target("pkgctl", level.parse().unwrap_or(LevelFilter::INFO))
}

pub(crate) fn log_to_stderr(level: &str) {
    let filter = log::parse_filter(&std::env::var("PKGCTL_LOG").unwrap_or_default()).unwrap_or_else(|| filter(level));
    // A second call in one process (tests) keeps the first logger.
    if let Some(lines) = log::install(filter, true) {
        LOG.get_or_init(|| lines);
    }
}

pub(crate) fn drain_log() {
    if let Some(lines) = LOG.get() {
        lines.drain(EXIT_WAIT);
    }
}

async fn run_node(start: Start) -> Result<()> {
    let state_dir = start.places.state_dir();
    if let Some(gone) = standalone::finish(&state_dir)? {
        tracing::warn!(
            "this node is now standalone: it was node {} of cluster {} and now forms cluster {}",
            gone.node,
            gone.from,
            gone.to
        );
    }
    let files = IdentityDir::open(state_dir.join(removal::IDENTITY_DIR))?;
    let local_api = LocalApi::open(start.places.api_socket())?;
    // The pending identity is complete, so the agent also works on a full disk.
    if let Err(error) = files.finish_replacement() {
        tracing::warn!("{error}");
    }
    let removed = removal::Record::read(&state_dir)?;
    let known = if removed.is_some() { None } else { files.load()? };
    let credentials: Arc<Credentials> = match known {
        Some(credentials) => Arc::new(credentials),
        None => {
            // Only after a removal: a member whose state directory is not mounted yet must keep its units bound.
            let unbinding = removed.as_ref().map(|_| tokio::spawn(Services::owned_by(&state_dir).unbind_all()));
            let credentials = passive::wait(&start, &files, &local_api, removed).await?;
            unbinding.inspect(tokio::task::JoinHandle::abort);
            credentials
        }
    };
    match member::run(start, credentials, local_api).await? {
        Ended::Stopped => Ok(()),
        Ended::MustRestart => Err(reexec()),
    }
}

/// Why a member shut down without an error.
enum Ended {
    /// It received SIGTERM or SIGINT.
    Stopped,
    /// Its membership or the cluster's timing changed, so the agent must restart.
    MustRestart,
}

/// Re-executes the agent to discard its in-memory state. Returns only on failure.
fn reexec() -> anyhow::Error {
    drain_log();
    let mut words = std::env::args_os();
    let mut command = std::process::Command::new("/proc/self/exe");
    command.arg0(words.next().unwrap_or_default()).args(words);
    anyhow::Error::new(command.exec())
        .context("the agent cannot restart itself after the cluster change; start it manually")
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn port_in_use_gives_an_exit_code_that_prevents_restarts() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let bound = runtime.block_on(async { crate::net::listener::Listener::bind(taken.local_addr().unwrap()) });
        assert_eq!(exit_code(&bound.map(drop).unwrap_err().into()), EXIT_UNUSABLE);
        assert_eq!(exit_code(&DiskFailed(String::new()).into()), EXIT_DISK_FAILED);
        assert_eq!(exit_code(&std::io::Error::from(std::io::ErrorKind::AddrNotAvailable).into()), 1, "it may come yet");
    }

    #[test]
    fn world_writable_directories_are_refused_with_a_remedy() {
        let root = tempfile::tempdir().unwrap();
        let places = Places::under(Some(root.path()));
        own_directories(&places).unwrap();
        let logs = places.log_dir();
        for dir in [places.run_dir(), logs.join("packages"), logs, places.state_dir()] {
            let before = fs::metadata(&dir).unwrap().permissions();
            fs::set_permissions(&dir, Permissions::from_mode(0o777)).unwrap();
            let why = format!("{:#}", own_directories(&places).unwrap_err());
            assert!(why.contains("chmod") && why.ends_with(&dir.display().to_string()), "{why}");
            fs::set_permissions(&dir, before).unwrap();
        }
        own_directories(&places).unwrap();
    }

    #[test]
    fn store_failure_is_logged_without_openraft_messages() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(log.reopen().unwrap())).with_ansi(false);
        tracing::subscriber::with_default(subscriber.finish().with(filter("info")), || {
            tracing::error!(target: "openraft::raft::raft_inner", "failed to send RaftMsg to RaftCore");
            tracing::error!(target: "pkgctl::raft::store::fault", "the store failed");
        });
        let said = std::fs::read_to_string(log.path()).unwrap();
        assert!(said.lines().count() == 1 && said.contains("the store failed"), "{said}");
    }
}
