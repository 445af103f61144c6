//! `pkgctl witness`: votes in several clusters from one machine. Each cluster has its own node in a subdirectory of
//! `clusters`, and all nodes share one port. Every such directory is run, and is deleted when its cluster removes the
//! witness.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::{Uid, User, geteuid};
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::enter::{BootstrapOptions, answers, joining, node_options};
use super::port_holder::PortHolder;
use super::serve::{check_own_address, print_message};
use super::server::take;
use super::settings::{self, Bootstrap, Terminal};
use super::supervise::{DISK_FAILED, Log, StopRequests, signals, supervise, wait_for_stop};
use super::{CERTIFICATE, Home, Node};
use crate::api::types::Joined;
use crate::cli::exit::Failed;
use crate::cli::grammar::GlobalOptions;
use crate::cli::installation::serve::Serve;
use crate::cli::installation::witness::{self as verb, WitnessArgs};
use crate::cli::print::Out;
use crate::cli::profile::ProfileArg;
use crate::cli::report;
use crate::config::REMOVAL_FILE;
use crate::engine::base::backoff::Backoff;
use crate::host::clock::boot_now;
use crate::host::own_files;
use crate::net::tls::short_name;
use crate::net::token::{BadToken, JoinToken};
use crate::raft::{self, Identity};

/// The parent of the nodes' directories.
const CLUSTERS: &str = "clusters";
/// Interval for rescanning the nodes' directories.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds of the exponential backoff for restarting a failed node.
const RESTART_BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(60) };
/// How long a node may take to learn that it was removed.
const REMOVAL_NOTICED_WITHIN: Duration = Duration::from_secs(5);
/// How long a new node may take to start before its join.
const STARTS_WITHIN: Duration = Duration::from_secs(30);

/// Runs `pkgctl witness`, which serves, joins or lists clusters. Prints any error and returns the exit code.
pub fn witness(args: &GlobalOptions, verb: &WitnessArgs) -> ExitCode {
    let done = open(args, verb).and_then(|home| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| Failed::outcome(format!("cannot start: {e}")))?;
        LocalSet::new().block_on(&runtime, perform(args, verb, &home))
    });
    crate::daemon::drain_log();
    done.map_or_else(|failed| report(args, &failed), |()| ExitCode::SUCCESS)
}

fn open(args: &GlobalOptions, verb: &WitnessArgs) -> Result<Home, Failed> {
    let dir = verb.dir.as_deref().or(args.root.as_deref()).unwrap_or(Path::new("."));
    if verb.list && !dir.is_dir() {
        return Err(Failed::usage(format!("there is no directory {}", dir.display())));
    }
    let home = Home::open(dir)?;
    if !verb.list {
        check_owner(&home.dir)?;
    }
    if home.has_state() {
        return Err(Failed::usage(format!(
            "{} belongs to a single node, created by `pkgctl serve` or `pkgctl first-boot`: start that node with \
             `pkgctl serve`, or use a different directory for `pkgctl witness`; nothing was started",
            home.dir.display()
        )));
    }
    Ok(home)
}

/// Requires the caller to own the directory, because the witness could not use files created by another user.
fn check_owner(dir: &Path) -> Result<(), Failed> {
    let owner = fs::metadata(dir).map_err(|e| Failed::usage(format!("cannot use {}: {e}", dir.display())))?.uid();
    if owner == geteuid().as_raw() {
        return Ok(());
    }
    let name =
        User::from_uid(Uid::from_raw(owner)).ok().flatten().map_or_else(|| format!("#{owner}"), |user| user.name);
    Err(Failed::usage(format!(
        "{} belongs to {name}, the user that runs this witness: run the command as {name} (sudo -u {name} pkgctl \
         witness ...); nothing was changed",
        dir.display()
    )))
}

async fn perform(args: &GlobalOptions, verb: &WitnessArgs, home: &Home) -> Result<(), Failed> {
    if verb.list {
        verb::list(directories(home).iter().map(|dir| node_options(&Home::at(dir))).collect(), args.json).await;
        return Ok(());
    }
    let tokens = verb.join.iter().map(|token| token.parse().map_err(|bad: BadToken| Failed::usage(bad.to_string())));
    let tokens = tokens.collect::<Result<Vec<JoinToken>, Failed>>()?;
    // If the witness already has a name, `--id` applies only to the clusters being joined now.
    let id = match &verb.id {
        Some(id) if tokens.is_empty() || home.config().is_ok_and(|config| config.is_none()) => Some(id.clone()),
        _ => None,
    };
    let serve = Serve { id, raft_addr: verb.raft_addr.clone(), witness: true, ..Serve::parse_from(["serve"]) };
    let node = settings::node(home, &serve, &mut Terminal)?;
    let name = verb.id.clone().unwrap_or_else(|| node.name.clone());
    let joining = Joining { home, node: Node { name, ..node.clone() }, tokens, as_json: args.json };
    match take(home)? {
        Ok(_serving) => run(home, &node, joining).await,
        Err(_) if !joining.tokens.is_empty() && holder(home).exists() => joining.run().await,
        Err(pid) => Err(Failed::rejected(format!(
            "{} is already in use by process {pid}; nothing was started. If that is a witness, add a cluster to it \
             with --join TOKEN, or show its clusters with --list",
            home.dir.display()
        ))),
    }
}

/// The port holder's control socket.
fn holder(home: &Home) -> PathBuf {
    home.places.run_dir().join("port/sock")
}

/// The nodes' directories.
fn directories(home: &Home) -> Vec<PathBuf> {
    let entries = fs::read_dir(home.dir.join(CLUSTERS)).into_iter().flatten().flatten();
    let mut all: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    all.retain(|dir| Home::at(dir).places.config_file().exists());
    all.sort();
    all
}

fn was_removed(dir: &Path) -> bool {
    Home::at(dir).places.state_dir().join(REMOVAL_FILE).exists()
}

async fn run(home: &Home, node: &Node, joining: Joining<'_>) -> Result<(), Failed> {
    crate::daemon::log_to_stderr("info");
    let mut stop_requests = signals()?;
    check_own_address(home, node)?;
    let port = PortHolder::bind(node.listen, holder(home))?;
    home.write(node)?;
    print_message(&format!("witness {} in {}: {} (tcp and udp)", node.name, home.dir.display(), node.listen));
    let mut nodes = Nodes { holder: holder(home), running: BTreeMap::new(), ended: JoinSet::new() };
    let mut is_joining = !joining.tokens.is_empty();
    if !is_joining && directories(home).is_empty() {
        print_message(
            "not a witness for any cluster yet: run `pkgctl witness --join TOKEN` with this directory to join one",
        );
    }
    let mut rescan = interval(POLL_INTERVAL);
    rescan.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let joined = {
        let holding = port.run();
        let joining = joining.run();
        tokio::pin!(holding, joining);
        loop {
            tokio::select! {
                () = &mut holding => {}
                () = wait_for_stop(&mut stop_requests, 1) => break Ok(()),
                outcome = &mut joining, if is_joining => match outcome {
                    // A failed join is fatal only if this witness serves no other cluster.
                    Err(failed) if directories(home).is_empty() => break Err(failed),
                    Err(failed) => { print_message(&failed.message); is_joining = false; }
                    Ok(()) => is_joining = false,
                },
                _ = rescan.tick() => nodes.reconcile(&directories(home)),
                Some(ended) = nodes.ended.join_next() => nodes.clean_up(ended.ok()),
            }
        }
    };
    nodes.end().await;
    print_message("stopped");
    joined
}

/// The nodes that run here.
struct Nodes {
    holder: PathBuf,
    running: BTreeMap<PathBuf, watch::Sender<u32>>,
    ended: JoinSet<PathBuf>,
}

impl Nodes {
    /// Starts a node for each new directory, and stops those that were deleted or removed from their cluster.
    fn reconcile(&mut self, present: &[PathBuf]) {
        for dir in present {
            if !self.running.contains_key(dir) {
                let (stop, stop_requests) = watch::channel(0);
                let home = Home::at(dir);
                let holder = self.holder.clone();
                self.ended.spawn_local(async move {
                    serve_with_restarts(&home, &holder, stop_requests).await;
                    home.dir
                });
                self.running.insert(dir.clone(), stop);
            }
        }
        let gone = self.running.iter().filter(|(dir, _)| !present.contains(dir) || was_removed(dir));
        for (_, stop) in gone {
            stop.send_modify(|times| *times = 1);
        }
    }

    /// Cleans up after a node that stopped because its directory is gone or its cluster removed it.
    fn clean_up(&mut self, ended: Option<PathBuf>) {
        let Some(dir) = ended else { return };
        self.running.remove(&dir);
        if was_removed(&dir) {
            print_message(&format!("a cluster has removed this witness: deleting {}", dir.display()));
        } else if Home::at(&dir).places.config_file().exists() {
            return;
        } else {
            print_message(&format!("stopped a witness whose directory is gone: {}", dir.display()));
        }
        // Leftover files, usually logs, would get in the way of restoring the directory.
        if let Err(e) = fs::remove_dir_all(&dir)
            && e.kind() != ErrorKind::NotFound
        {
            print_message(&format!("{} cannot be deleted: {e}", dir.display()));
        }
    }

    async fn end(mut self) {
        for stop in self.running.values() {
            stop.send_modify(|times| *times = 1);
        }
        while self.ended.join_next().await.is_some() {}
    }
}

/// Runs one node until it is stopped, and restarts it after a failure without affecting the others.
async fn serve_with_restarts(home: &Home, holder: &Path, mut stop_requests: StopRequests) {
    let mut pause = RESTART_BACKOFF.first;
    let mut last_error = String::new();
    while *stop_requests.borrow() == 0 {
        let begun = boot_now();
        let Err(failed) = serve(home, holder, stop_requests.clone()).await else { return };
        if *stop_requests.borrow() > 0 {
            return;
        }
        let is_final = failed.is_any_of(&[DISK_FAILED]);
        if failed.message != last_error {
            let next = if is_final { "check the disk, then restart this witness" } else { "retrying" };
            print_message(&format!(
                "{}: {}. Other clusters are not affected; {next}",
                home.dir.display(),
                failed.message
            ));
            last_error = failed.message;
        }
        if is_final {
            return wait_for_stop(&mut stop_requests, 1).await;
        }
        pause = if boot_now().since(begun) > RESTART_BACKOFF.max {
            RESTART_BACKOFF.first
        } else {
            RESTART_BACKOFF.after(pause)
        };
        let _ = timeout(pause, wait_for_stop(&mut stop_requests, 1)).await;
    }
}

/// Runs one node on the shared port.
async fn serve(home: &Home, holder: &Path, stop_requests: StopRequests) -> Result<(), Failed> {
    let _serving =
        take(home)?.map_err(|pid| Failed::rejected(format!("the directory is already in use by process {pid}")))?;
    let link = home.places.shared_port();
    let new = home.places.run_dir().join("shared-port.new");
    let _ = fs::remove_file(&new);
    // Replace the link atomically, because a running keeper exits if it disappears.
    symlink(holder, &new)
        .and_then(|()| fs::rename(&new, &link))
        .map_err(|e| Failed::usage(format!("cannot create {}: {e}", link.display())))?;
    let options = BootstrapOptions {
        bootstrap: Bootstrap::Done,
        patient: false,
        unless: Vec::new(),
        profile: ProfileArg::Default,
        witness: true,
    };
    supervise(home, &options, Log::Own, stop_requests).await
}

/// Joins clusters one at a time. The process that serves the directory runs their nodes.
struct Joining<'h> {
    home: &'h Home,
    /// This machine's name and address in those clusters.
    node: Node,
    tokens: Vec<JoinToken>,
    as_json: bool,
}

impl Joining<'_> {
    async fn run(&self) -> Result<(), Failed> {
        for token in &self.tokens {
            self.join(token).await?;
        }
        Ok(())
    }

    async fn join(&self, token: &JoinToken) -> Result<(), Failed> {
        let _one = self.lock_joins().await?;
        let cluster = Home::at(&self.home.dir.join(CLUSTERS).join(short_name(&token.authority)));
        let state = cluster.places.state_dir();
        // A node that was just removed learns of it only when it next contacts a member.
        let removed = async {
            while state.join(CERTIFICATE).exists() && !was_removed(&cluster.dir) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let is_member = timeout(REMOVAL_NOTICED_WITHIN, removed).await.is_err();
        while was_removed(&cluster.dir) {
            // The serving process is about to delete the directory.
            sleep(POLL_INTERVAL).await;
        }
        if is_member {
            print_message(&format!(
                "already a witness of that cluster, in {}; nothing was changed",
                cluster.dir.display()
            ));
            if let Ok(Some(Identity { cluster, node, .. })) = raft::identity(&state) {
                Out::new(self.as_json).value(&Joined { cluster, node });
            }
            return Ok(());
        }
        cluster.write(&self.node)?;
        let joined = match timeout(STARTS_WITHIN, answers(&cluster)).await {
            Ok(Ok(())) => {
                let options = GlobalOptions { json: self.as_json, ..node_options(&cluster) };
                crate::cli::perform(&options, &joining(token.to_string(), true)).await
            }
            Ok(Err(failed)) => Err(failed),
            Err(_) => Err(Failed::outcome(format!(
                "the node in {} has not started within {STARTS_WITHIN:?}: see the log of the running witness",
                cluster.dir.display()
            ))),
        };
        if joined.is_err() && !cluster.has_state() {
            // Let the next attempt start from scratch.
            let _ = fs::remove_dir_all(&cluster.dir);
        }
        joined
    }

    /// Acquires the lock that serializes joins in this directory.
    async fn lock_joins(&self) -> Result<Flock<File>, Failed> {
        let path = self.home.places.run_dir().join("join.lock");
        let mut file =
            own_files::lock_file(&path).map_err(|e| Failed::usage(format!("cannot use {}: {e}", path.display())))?;
        loop {
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => return Ok(lock),
                Err((back, _)) => file = back,
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
