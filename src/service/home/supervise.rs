//! Supervises a directory's agent, which starts the keeper, and stops both gracefully on request. A failed agent is
//! restarted as under systemd, while its keeper keeps the packages running.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Home;
use super::enter::{BootstrapOptions, enter, node_options};
use super::serve::print_message;
use crate::cli::administration::node::Leave;
use crate::cli::exit::Failed;
use crate::cli::grammar::{self, GlobalOptions, NodeCommand};
use crate::cli::perform;
use crate::daemon::{EXIT_DISK_FAILED, EXIT_UNUSABLE};
use crate::host::{keeper_link, own_files};

/// The same restart delay as in the systemd unit.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// How long packages may take to move away.
const LEAVE_WITHIN: Duration = Duration::from_secs(60);
/// How long the agent may take to exit.
const AGENT_ENDS_WITHIN: Duration = Duration::from_secs(30);
/// How long the keeper may take to stop the remaining resources and exit.
const KEEPER_ENDS_WITHIN: Duration = Duration::from_secs(60);

/// The error code for a disk failure. The node must not restart until an operator has checked the disk.
pub(super) const DISK_FAILED: &str = "disk_failed";

/// Limits glibc to one malloc arena. A witness may have little memory, and its threads rarely contend.
const WITNESS_ENVIRONMENT: [(&str, &str); 1] = [("MALLOC_ARENA_MAX", "1")];

/// The number of stop requests received. The first stops gracefully, and the second skips moving the packages.
pub(super) type StopRequests = watch::Receiver<u32>;

/// The destination of the agent's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Log {
    /// The same as this process's.
    Here,
    /// The log file in its directory.
    Own,
}

/// Counts SIGTERM and SIGINT.
pub(super) fn signals() -> Result<StopRequests, Failed> {
    let stop = |e: io::Error| Failed::outcome(format!("cannot listen for signals: {e}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(stop)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(stop)?;
    let (count, stop_requests) = watch::channel(0);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            count.send_modify(|times| *times += 1);
        }
    });
    Ok(stop_requests)
}

/// Waits for that many stop requests. Also returns if the sender is dropped.
pub(super) async fn wait_for_stop(stop_requests: &mut StopRequests, wanted: u32) {
    let _ = stop_requests.wait_for(|times| *times >= wanted).await;
}

/// Why supervision ended.
enum StopReason {
    Requested,
    Failed(Failed),
    Agent(ExitStatus),
}

pub(super) async fn supervise(
    home: &Home,
    options: &BootstrapOptions,
    log: Log,
    mut stop_requests: StopRequests,
) -> Result<(), Failed> {
    let witness = options.witness || home.places.is_witness();
    let mut agent = start(home, witness, log)?;
    let reason = {
        let entry = enter(home, options);
        tokio::pin!(entry);
        let mut entered = false;
        loop {
            tokio::select! {
                () = wait_for_stop(&mut stop_requests, 1) => break StopReason::Requested,
                outcome = &mut entry, if !entered => match outcome {
                    Ok(()) => entered = true,
                    Err(failed) => break StopReason::Failed(failed),
                },
                ended = agent.wait() => {
                    let status = ended.map_err(|e| Failed::outcome(format!("cannot get the agent's exit status: {e}")))?;
                    if is_fatal(status) {
                        break StopReason::Agent(status);
                    }
                    print_message(&format!("the agent exited ({status}); restarting it"));
                    sleep(RESTART_AFTER).await;
                    match start(home, witness, log) {
                        Ok(next) => agent = next,
                        Err(failed) => break StopReason::Failed(failed),
                    }
                }
            }
        }
    };
    if matches!(reason, StopReason::Requested) && !witness {
        leave(
            home,
            false,
            " (press Ctrl-C or send SIGTERM again to stop without waiting)",
            wait_for_stop(&mut stop_requests, 2),
        )
        .await;
    }
    stop_daemons(home, &mut agent).await;
    match reason {
        StopReason::Requested => Ok(()),
        StopReason::Failed(failed) => Err(failed),
        StopReason::Agent(status) => {
            let has_disk = status.code() != Some(i32::from(EXIT_DISK_FAILED));
            let text = format!("stopping because the agent exited with a fatal error ({status}); see its log");
            Err(Failed::outcome(text).with_code((!has_disk).then(|| DISK_FAILED.to_owned())))
        }
    }
}

/// Whether the agent exited with an error that a restart would not fix.
fn is_fatal(status: ExitStatus) -> bool {
    status.code().is_some_and(|code| [EXIT_UNUSABLE, EXIT_DISK_FAILED].map(i32::from).contains(&code))
}

/// Spawns the agent. It has its own process group, so terminal signals do not reach it, and exits with this process.
fn start(home: &Home, witness: bool, log: Log) -> Result<Child, Failed> {
    let bad = |e: io::Error| Failed::outcome(format!("cannot start the agent: {e}"));
    let mut command = Command::new("/proc/self/exe");
    command.arg0("pkgctl").arg("--root").arg(&home.dir).arg("agent");
    command.args(["--with-parent", &std::process::id().to_string()]);
    if witness {
        command.envs(WITNESS_ENVIRONMENT);
    }
    if log == Log::Own {
        let file = own_files::append(&home.log()).map_err(bad)?;
        command.stdout(file.try_clone().map_err(bad)?).stderr(file);
    }
    command.process_group(0).stdin(Stdio::null()).spawn().map_err(bad)
}

/// Moves the packages to other nodes. Stops waiting if `impatient` completes.
pub(super) async fn leave(home: &Home, verbose: bool, hint: &str, impatient: impl Future<Output = ()>) {
    if !home.places.state_dir().join(super::CERTIFICATE).exists() {
        return;
    }
    print_message(&format!("stopping: moving packages to other nodes first{hint}"));
    let options = GlobalOptions { verbose, ..node_options(home) };
    let leave =
        grammar::Command::Node(NodeCommand::Leave(Leave { when_stopping: false, ends: true, force: false, verbose }));
    tokio::select! {
        left = timeout(LEAVE_WITHIN, perform(&options, &leave)) => match left {
            Ok(Ok(())) => {}
            Ok(Err(failed)) => print_message(&failed.message),
            Err(_) => print_message("packages did not move in time; stopping them on this node"),
        },
        () = impatient => {}
    }
}

/// Stops the agent, and then the keeper with any remaining resources.
async fn stop_daemons(home: &Home, agent: &mut Child) {
    // A child without an ID has already been reaped.
    if let Some(pid) = agent.id().and_then(|id| i32::try_from(id).ok()) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        if timeout(AGENT_ENDS_WITHIN, agent.wait()).await.is_err() {
            print_message(&format!("the agent did not exit within {AGENT_ENDS_WITHIN:?}; killing it"));
            let _ = agent.start_kill();
        }
    }
    let why = "this node was asked to shut down".to_owned();
    keeper_link::end_keeper(&home.places.keeper_socket(), why, KEEPER_ENDS_WITHIN).await;
}
