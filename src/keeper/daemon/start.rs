//! Startup: takes the lock, sets up privileges and cleans up after a previous keeper (rules 5 and 9).

use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use super::addresses::Addresses;
use super::agent_socket::AgentSocket;
use super::dispatch::ServiceStatus;
use super::event_loop::{Components, Daemon, now};
use super::inits::Inits;
use super::leashes::{Leashes, OWN_EXE};
use super::links::Links;
use super::resume::resume;
use super::startup_status::StartupStatus;
use super::storage_jobs::StorageJobs;
use super::storages::{self, Storages};
use super::upgrade::Inherited;
use super::watchdog::Watchdog;
use super::{KeeperError, Options, RUN_MODE, file, lock, system, thread};
use crate::config;
use crate::engine::lease::Rules;
use crate::host::clock::{Clock, boot_now};
use crate::host::sched::{HANDS_PRIORITY, KEEPER_PRIORITY, Scheduling, lock_memory, prefer_fifo, protect_from_oom};
use crate::host::systemd::Systemd;
use crate::host::{loopback_demo, own_files};
use crate::keeper::core::{Core, Settings};
use crate::keeper::ip::{self, IpEvent, IpWorker, Order, Setup};
use crate::keeper::leash::{Leash, LeashEvent, leash_margin};
use crate::keeper::storage::mounted;
use crate::net::random;

/// The file in the run directory that lists the addresses added by the keeper.
const ADDRESS_RECORD: &str = "addresses.json";
/// Retry interval of the cleanup.
const CLEAN_RETRY: Duration = Duration::from_secs(1);
/// Why a witness uses no guard, real-time scheduling or watchdog.
pub(super) const WITNESS: &str = "this node is a witness, which only votes";
/// Why a keeper of the demo guards no addresses.
pub(super) const LOOPBACK_DEMO: &str = "the loopback demo has no floating addresses";
/// How long the trial leash may live.
const TRIAL: Duration = Duration::from_secs(5);

/// Runs a keeper until it is stopped. Call [`block_signals`] first.
///
/// # Errors
/// Startup failed without making significant changes, or a system error stopped the running keeper.
pub fn run(options: &Options) -> Result<(), KeeperError> {
    let inherited = options.inherited.map(Inherited::read).transpose();
    let inherited = inherited.map_err(|why| KeeperError::Inherited { why })?;
    let run_dir = options.places.run_dir();
    own_files::dir(&run_dir, RUN_MODE).map_err(file("use the directory", &run_dir))?;
    let scheduling = if options.places.is_witness() { best_effort(WITNESS) } else { privileges(options.scheduling)? };
    // Every leash takes a handful of descriptors; programs get the usual limit back.
    raise_limit(Resource::RLIMIT_NOFILE);
    // The orphans of a dying leash are reparented to the keeper, which reaps them by pidfd.
    prctl::set_child_subreaper(true).map_err(system("become the subreaper for leash processes"))?;
    match inherited {
        Some(inherited) => resume(options, inherited, &scheduling, &run_dir)?.run(),
        None => begin(options, &scheduling, &run_dir)?.run(),
    }
}

/// Cleans up after the previous keeper and creates a new daemon.
fn begin(options: &Options, scheduling: &Scheduling, run_dir: &Path) -> Result<Daemon, KeeperError> {
    let systemd = Systemd::of_environment();
    let lock = lock::take(run_dir)?;
    let signals = signals()?;
    let clock = Arc::new(Clock::start());
    let inits = Inits::open(run_dir)?;
    let status = StartupStatus::new(&systemd, options.places.keeper_waits());
    await_inits(&inits, &signals, &status)?;
    let record = storages::clean(run_dir, &signals, &status)?;
    status.set("removing addresses left by a previous keeper");
    // Even a witness needs the worker if a previous keeper may have left addresses.
    let addresses = if loopback_demo::is_node() {
        // The nftables tables here are the host's, and may belong to a real keeper.
        Addresses::Unguarded { why: LOOPBACK_DEMO.to_owned() }
    } else if options.places.is_witness() && !run_dir.join(ADDRESS_RECORD).exists() {
        Addresses::Unguarded { why: WITNESS.to_owned() }
    } else {
        addresses(run_dir, &clock, scheduling.is_fifo(), &signals)?
    };
    let fifo = scheduling.is_fifo() && trial(&signals)?;

    // Only after the cleanup: petting earlier would keep a previous keeper's resources alive.
    let watchdog = start_watchdog(options, scheduling.is_fifo());
    status.clear();
    let agent = AgentSocket::listen(&options.places.keeper_socket())?;
    let settings = settings(options, fifo);
    tracing::info!(nonce = settings.nonce.0, scheduling = settings.scheduling, "keeper started");
    let (mounts, losses) = mounted::watch().map_err(system("watch mounts"))?;
    let storages = Storages::new(inits.clone(), record, options.places.own_dirs(), mounts);
    let storages = StorageJobs::start(storages, losses);
    let components = Components {
        lock,
        are_leashes_fifo: fifo,
        addresses,
        leashes: Leashes::start(inits.clone()).map_err(thread("start the program thread"))?,
        unleased: Leashes::start(inits).map_err(thread("start the thread for programs that run on every node"))?,
        storages: storages.map_err(thread("start the storage thread"))?,
    };
    let core = Core::new(settings, now(&clock));
    let mut daemon = Daemon::new(core, clock, signals, agent, components, ServiceStatus::new(systemd))?;
    daemon.watchdog = watchdog;
    daemon.is_witness = options.places.is_witness();
    daemon.links = Links::new(options.places.shared_port());
    Ok(daemon)
}

/// `fifo` is whether leashes have real-time scheduling.
pub(super) fn settings(options: &Options, fifo: bool) -> Settings {
    let scheduling = if fifo { Scheduling::Fifo } else { Scheduling::BestEffort { refusal: String::new() } };
    Settings {
        nonce: random::nonce(),
        agent_grace: options.agent_grace,
        leash_margin: leash_margin(fifo),
        scheduling: scheduling.word().to_owned(),
        program: crate::engine::model::level::program_version().to_owned(),
        enforcement: options.enforcement,
        rules: Rules::ALL,
    }
}

pub(super) fn start_watchdog(options: &Options, fifo: bool) -> Watchdog {
    let watchdog = if options.places.is_witness() { None } else { options.watchdog.clone() };
    Watchdog::start(watchdog, realtime(fifo, KEEPER_PRIORITY))
}

/// The shutdown signals, and SIGHUP, which the loop ignores.
fn end_signals() -> SigSet {
    SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP])
}

/// Blocks signals so that they arrive through a signalfd. Call this before starting any thread, which would otherwise
/// receive them. Leashes reset their own signal masks.
///
/// # Errors
/// The signal mask cannot be set.
pub(crate) fn block_signals() -> Result<(), KeeperError> {
    end_signals().thread_block().map_err(system("block signals"))
}

pub(super) fn signals() -> Result<SignalFd, KeeperError> {
    SignalFd::with_flags(&end_signals(), SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)
        .map_err(system("watch for signals"))
}

fn best_effort(why: &str) -> Scheduling {
    Scheduling::BestEffort { refusal: why.to_owned() }
}

fn privileges(wanted: config::Scheduling) -> Result<Scheduling, KeeperError> {
    let scheduling = match wanted {
        config::Scheduling::Auto | config::Scheduling::Fifo => prefer_fifo(KEEPER_PRIORITY),
        config::Scheduling::BestEffort => best_effort("set in the configuration"),
    };
    match (&scheduling, wanted) {
        (Scheduling::BestEffort { refusal }, config::Scheduling::Fifo) => {
            return Err(KeeperError::Scheduling { refusal: refusal.clone() });
        }
        (Scheduling::BestEffort { refusal }, config::Scheduling::Auto) => {
            tracing::warn!(
                "{refusal}; using a wider safety margin for deadlines. Scheduling stalls may cause this node to lose \
                 its lease"
            );
        }
        (Scheduling::BestEffort { .. }, config::Scheduling::BestEffort) | (Scheduling::Fifo, _) => {}
    }
    if let Err(why) = lock_memory() {
        tracing::info!("{why}");
    }
    if let Err(why) = protect_from_oom() {
        tracing::info!("not protected from the OOM killer: {why}");
    }
    Ok(scheduling)
}

/// Raises a soft limit to the hard limit, which needs no privileges.
fn raise_limit(resource: Resource) {
    let raised = getrlimit(resource).and_then(|(_, hard)| setrlimit(resource, hard, hard));
    if let Err(why) = raised {
        tracing::warn!("cannot raise the keeper's {resource:?} to its hard limit: {why}");
    }
}

/// Waits until the previous keeper's processes, which the kernel has already sent SIGKILL, are gone. There is no
/// timeout, because the node must not be reported as clean before then.
fn await_inits(inits: &Inits, signals: &SignalFd, status: &StartupStatus<'_>) -> Result<(), KeeperError> {
    loop {
        let left = inits.survivors()?;
        if left.is_empty() {
            return Ok(());
        }
        let what = format!("the remaining processes of {} resource(s)", left.len());
        tracing::warn!("waiting for {what}");
        status.set(&format!("waiting for {what}, left by a previous keeper"));
        for init in &left {
            // It may have exited in the meantime.
            let _ = init.kill();
        }
        wait(left[0].as_fd(), signals, CLEAN_RETRY, &what)?;
    }
}

/// Waits until `fd` is readable or `time` has passed. A signal aborts the startup.
pub(super) fn wait(fd: impl AsFd, signals: &SignalFd, time: Duration, what: &str) -> Result<(), KeeperError> {
    let timeout = PollTimeout::try_from(time).unwrap_or(PollTimeout::MAX);
    let mut fds = [PollFd::new(fd.as_fd(), PollFlags::POLLIN), PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
    // Callers loop, so EINTR is harmless.
    let _ = poll(&mut fds, timeout);
    match fds[1].any() {
        Some(true) => Err(KeeperError::NotClean { what: what.to_owned() }),
        Some(false) | None => Ok(()),
    }
}

/// Returns a closure that gives its thread SCHED_FIFO at `priority`, if `fifo` is set.
fn realtime(fifo: bool, priority: i32) -> impl FnOnce() + Send + 'static {
    move || {
        if fifo {
            // Granted to the main thread, so granted here.
            let _ = prefer_fifo(priority);
        }
    }
}

pub(super) fn address_setup(run_dir: &Path, clock: &Arc<Clock>, fifo: bool) -> Setup {
    Setup {
        clock: ip::Clock::of(Arc::clone(clock)),
        record: run_dir.join(ADDRESS_RECORD),
        on_thread: Arc::new(move |name| {
            // The worker has a lower priority, so that takeovers cannot delay renewals.
            realtime(fifo, if name == ip::RENEWER { KEEPER_PRIORITY } else { HANDS_PRIORITY })();
        }),
    }
}

/// Starts the address worker and waits until it has cleaned up after the previous keeper.
fn addresses(run_dir: &Path, clock: &Arc<Clock>, fifo: bool, signals: &SignalFd) -> Result<Addresses, KeeperError> {
    let worker = match IpWorker::start(address_setup(run_dir, clock, fifo)) {
        Ok(worker) => worker,
        Err(why) => {
            tracing::warn!(
                "{why}; packages with a floating address cannot run on this node. Check that the kernel supports \
                 nftables, then restart the keeper"
            );
            return Ok(Addresses::Unguarded { why: why.to_string() });
        }
    };
    let mut ordered = false;
    loop {
        if !ordered {
            ordered = worker.order(Order::CleanAll).is_ok();
        }
        wait(&worker, signals, CLEAN_RETRY, "addresses")?;
        while let Some(event) = worker.next_event() {
            match event {
                IpEvent::Cleaned(Ok(())) => return Ok(Addresses::Guarded(worker)),
                IpEvent::Cleaned(Err(why)) => {
                    tracing::error!("{why}");
                    ordered = false;
                    wait(signals, signals, CLEAN_RETRY, &why)?;
                }
                IpEvent::Note { text, .. } => tracing::warn!("{text}"),
                IpEvent::Set { .. }
                | IpEvent::Done { .. }
                | IpEvent::Failed { .. }
                | IpEvent::Lapsed { .. }
                | IpEvent::DeadInterfaces(_)
                | IpEvent::Contested(_) => {}
            }
        }
    }
}

/// Starts a trial leash and returns whether it and its init get SCHED_FIFO, which determines the kill margin. A failure
/// is only logged, because every program start will report it again.
fn trial(signals: &SignalFd) -> Result<bool, KeeperError> {
    let mut leash = match Leash::spawn(Path::new(OWN_EXE), "trial", boot_now() + TRIAL) {
        Ok(leash) => leash,
        Err(why) => {
            tracing::error!("{why}");
            return Ok(false);
        }
    };
    let mut fifo = false;
    loop {
        wait(leash.events_fd(), signals, TRIAL, "the leash self-test")?;
        while let Some(event) = leash.next_event() {
            match event {
                LeashEvent::Ready { .. } => {
                    fifo = leash.fifo();
                    leash.kill();
                }
                LeashEvent::Failed(why) => tracing::error!(
                    "programs cannot run on this node: {why}. Check that the kernel supports PID and mount namespaces"
                ),
                LeashEvent::Gone(_) => return Ok(fifo),
                LeashEvent::Started { .. } | LeashEvent::Refused { .. } | LeashEvent::Exited { .. } => {}
            }
        }
    }
}
