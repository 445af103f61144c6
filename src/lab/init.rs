//! `pkgctl lab-init`: PID 1 of a lab node. It configures the node, reaps orphans, and starts and restarts the node's
//! command as systemd would.
//!
//! The init of a loopback node is a subreaper instead of pid 1. On SIGTERM it kills all its descendants and exits.

use std::io::{BufReader, Result};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, chdir, dup2_stdin, sethostname, setsid};
use serde::{Deserialize, Serialize};

use super::bridge::DEVICE;
use super::order::{receive, send};
use super::spec::Wiring;
use super::{link, process};
use crate::host::loopback_demo::INIT_ARGUMENTS;

/// systemd's RestartSec default.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// The configuration that the testbed sends to a new init.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InitSpec {
    pub name: String,
    pub wiring: Wiring,
    /// The command that init keeps running; empty for a node that runs nothing.
    pub command: Vec<String>,
}

/// Init's response to an [`InitSpec`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum InitReport {
    Up,
    Failed { reason: String },
}

/// Runs as pid 1 until it is killed, or, on a loopback node, as a subreaper until SIGTERM.
pub fn main(args: &[String]) -> ExitCode {
    match run(*args == INIT_ARGUMENTS[1..]) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("lab-init: {e}; this internal command is started only by the testbed");
            ExitCode::FAILURE
        }
    }
}

fn run(is_loopback: bool) -> Result<()> {
    let _ = prctl::set_name(c"lab-init");
    setsid()?;
    let socket = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    dup2_stdin(std::fs::File::open("/dev/null")?)?;
    // End of file before the first message means that the testbed has died.
    let Some(spec) = receive::<InitSpec>(BufReader::new(&socket))? else { return Ok(()) };
    let prepared = if is_loopback { adopt_orphans() } else { set_up(&spec) };
    match prepared.and_then(|()| Service::start(spec.command, is_loopback)) {
        Ok(mut service) => {
            let reported = send(&socket, &InitReport::Up);
            drop(socket);
            let watched = reported.and_then(|()| service.watch());
            if is_loopback {
                process::kill_descendants();
            }
            watched
        }
        Err(e) => send(&socket, &InitReport::Failed { reason: e.to_string() }),
    }
}

fn adopt_orphans() -> Result<()> {
    prctl::set_child_subreaper(true)?;
    Ok(chdir("/")?)
}

fn set_up(spec: &InitSpec) -> Result<()> {
    sethostname(&spec.name)?;
    mounts()?;
    link::set_up("lo", true)?;
    link::set_up(DEVICE, true)?;
    for address in &spec.wiring.addresses {
        link::add_address(DEVICE, *address, spec.wiring.prefix_len)?;
    }
    chdir("/")?;
    Ok(())
}

/// Sets up mounts as systemd would. `/` propagates only within the node, /proc shows the node's processes, and an empty
/// /run hides the daemons of the host and of other nodes.
fn mounts() -> Result<()> {
    let propagate = |flag: MsFlags| mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | flag, None::<&str>);
    propagate(MsFlags::MS_PRIVATE)?;
    propagate(MsFlags::MS_SHARED)?;
    let safe = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), safe, None::<&str>)?;
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some("mode=755"))?;
    Ok(())
}

/// Keeps one command running.
struct Service {
    command: Vec<String>,
    running: Option<Pid>,
    signal_fd: SignalFd,
    delay: TimerFd,
}

impl Service {
    fn start(command: Vec<String>, is_loopback: bool) -> Result<Self> {
        let mut signals = SigSet::empty();
        signals.add(Signal::SIGCHLD);
        signals.extend(is_loopback.then_some(Signal::SIGTERM));
        signals.thread_block()?;
        let signal_fd = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        let delay = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        let mut service = Self { command, running: None, signal_fd, delay };
        service.spawn()?;
        Ok(service)
    }

    fn spawn(&mut self) -> Result<()> {
        let Some((program, arguments)) = self.command.split_first() else { return Ok(()) };
        let mut command = Command::new(program);
        // SAFETY: one system call, allowed between fork and exec.
        unsafe { command.pre_exec(|| Ok(SigSet::from(Signal::SIGTERM).thread_unblock()?)) };
        let child = command.args(arguments).stdin(Stdio::null()).spawn()?;
        eprintln!("lab-init: started {program}, pid {}", child.id());
        self.running = Some(Pid::from_raw(child.id().cast_signed()));
        Ok(())
    }

    fn watch(&mut self) -> Result<()> {
        loop {
            let (child, due) = self.wait()?;
            if child {
                while let Ok(Some(signal)) = self.signal_fd.read_signal() {
                    if signal.ssi_signo == Signal::SIGTERM as u32 {
                        return Ok(());
                    }
                }
                self.reap()?;
            }
            if due {
                self.delay.unset()?;
                if let Err(e) = self.spawn() {
                    eprintln!("lab-init: {e}; retrying");
                    self.start_again_later()?;
                }
            }
        }
    }

    /// Waits for a signal or the restart timer, and returns which of the two are ready.
    fn wait(&self) -> Result<(bool, bool)> {
        let mut fds = [
            PollFd::new(self.signal_fd.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.delay.as_fd(), PollFlags::POLLIN),
        ];
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        Ok((fds[0].any() == Some(true), fds[1].any() == Some(true)))
    }

    fn reap(&mut self) -> Result<()> {
        loop {
            let status = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return Ok(()),
                Ok(status) => status,
                Err(Errno::EINTR) => continue,
                Err(errno) => return Err(errno.into()),
            };
            if self.running.is_some() && status.pid() == self.running {
                eprintln!("lab-init: the command exited ({status:?}); restarting it in {RESTART_DELAY:?}");
                self.running = None;
                self.start_again_later()?;
            }
        }
    }

    fn start_again_later(&self) -> Result<()> {
        let once = Expiration::OneShot(TimeSpec::from_duration(RESTART_DELAY));
        Ok(self.delay.set(once, TimerSetTimeFlags::empty())?)
    }
}
